//! The cookie in which a browser keeps the token of whoever signed in.
//!
//! ```text
//! salt      time       token    tag
//! 16 bytes  8, sealed  sealed   16
//! ```
//!
//! The time is when the cookie was made, in milliseconds since 1970. HKDF derives a key for each cookie from the cluster's
//! secret, its name and the salt, so every node of the mesh can open the cookie, and none remembers it. While the secret is
//! changed, the old one opens too. A mesh without a secret has nothing that only its nodes know: there each node draws a key
//! at its start, and its cookies hold at that node alone.
//!
//! The salt also names the session. The mesh remembers the names of those that were ended early.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use bruit_config::Config;
use bruit_env::Env;
use bruit_gossip::Secret;
use http::{HeaderMap, header::COOKIE};

/// How long a browser stays signed in, s.
const SESSION: u64 = 12 * 3600;
const SALT_LEN: usize = 16;

/// Returns the cluster's secrets as they are now, if it has any.
type SharedSecrets = Box<dyn Fn() -> Option<Vec<Secret>> + Send + Sync>;

/// What a cookie holds.
pub(crate) struct Session {
    pub(crate) id: [u8; SALT_LEN],
    pub(crate) token: Vec<u8>,
}

/// Makes and opens the cookies of this node's cluster.
pub struct Cookies {
    /// Browsers send a cookie to every port of a host, so its name holds the cluster's.
    name: String,
    cluster: String,
    /// In place of the cluster's secret, if it has none.
    own: Secret,
    shared: SharedSecrets,
    env: Env,
}

impl Cookies {
    pub(crate) fn new(config: &Config, env: &Env, shared: SharedSecrets) -> Self {
        let cluster = config.mesh.cluster_name.clone();
        let name = format!("bruit-{}", BASE64.encode(&cluster));
        Self { name, cluster, own: Secret::new(env.random()), shared, env: env.clone() }
    }

    /// The session of a request. A cookie that is damaged, of another cluster, or too old counts as none.
    pub(crate) fn open(&self, headers: &HeaderMap) -> Option<Session> {
        let cookies = headers.get_all(COOKIE).iter().filter_map(|header| header.to_str().ok());
        let mut pairs = cookies.flat_map(|header| header.split("; ")).filter_map(|pair| pair.split_once('='));
        let (_, value) = pairs.find(|(name, _)| *name == self.name)?;
        let value = BASE64.decode(value).ok()?;
        let (salt, sealed) = value.split_first_chunk()?;
        let open = |secret: &Secret| secret.open_once(&self.cluster, &purpose(salt), sealed.to_vec());
        let opened = self.secrets().iter().find_map(open)?;
        let (made, token) = opened.split_first_chunk()?;
        // The clock of the node that made the cookie may be ahead.
        let age = self.env.wall_ms().abs_diff(u64::from_be_bytes(*made));
        (age < SESSION * 1000).then(|| Session { id: *salt, token: token.to_vec() })
    }

    /// The text of `Set-Cookie` that has a browser keep `token`.
    pub fn keep(&self, token: &[u8]) -> Option<String> {
        let salt = self.env.random();
        let content = [&self.env.wall_ms().to_be_bytes(), token].concat();
        let sealed = self.secrets().first()?.seal_once(&self.cluster, &purpose(&salt), content)?;
        Some(self.set(&BASE64.encode([&salt[..], &sealed].concat()), SESSION))
    }

    /// The text of `Set-Cookie` that has a browser forget its token.
    pub fn forget(&self) -> String {
        self.set("", 0)
    }

    fn set(&self, value: &str, seconds: u64) -> String {
        format!("{}={value}; Path=/; Max-Age={seconds}; HttpOnly; SameSite=Strict", self.name)
    }

    /// The secrets that may have sealed a cookie, first the one that seals now.
    fn secrets(&self) -> Vec<Secret> {
        (self.shared)().unwrap_or_else(|| vec![self.own.clone()])
    }
}

fn purpose(salt: &[u8; SALT_LEN]) -> String {
    format!("cookies: {}", BASE64.encode(salt))
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicU64, Ordering::Relaxed},
        },
        time::{Duration, SystemTime},
    };

    use bruit_env::{WallClock, real};
    use http::HeaderValue;
    use tokio::runtime::Handle;

    use super::*;

    /// Seconds since 1970.
    #[derive(Debug, Default)]
    struct Clock(AtomicU64);

    impl WallClock for Clock {
        fn now(&self) -> SystemTime {
            SystemTime::UNIX_EPOCH + Duration::from_secs(self.0.load(Relaxed))
        }
    }

    fn cookies(cluster: &str, clock: &Arc<Clock>) -> Cookies {
        let mut config = Config::default();
        config.mesh.cluster_name = cluster.to_owned();
        let wall: Arc<dyn WallClock> = Arc::clone(clock) as _;
        let env = Env { wall, ..real::env(Handle::current(), Handle::current()) };
        Cookies::new(&config, &env, Box::new(|| None))
    }

    fn token_in(cookies: &Cookies, headers: &HeaderMap) -> Option<Vec<u8>> {
        cookies.open(headers).map(|session| session.token)
    }

    fn headers(cookie: &str) -> HeaderMap {
        HeaderMap::from_iter([(COOKIE, HeaderValue::from_str(cookie).unwrap())])
    }

    #[tokio::test]
    async fn a_cookie_hides_its_token_and_ends() {
        let clock = Arc::new(Clock::default());
        clock.0.store(1_800_000_000, Relaxed);
        let cookies = cookies("shop", &clock);
        let set = cookies.keep(b"s3cret").unwrap();
        assert!(!set.contains("s3cret") && !set.contains(&BASE64.encode("s3cret")), "{set}");
        assert_ne!(set, cookies.keep(b"s3cret").unwrap(), "nobody can see that two have the same token");
        let sent = headers(&format!("a=b; {}; c=d", set.split(';').next().unwrap()));
        for (later, counts) in [(0, true), (SESSION - 1, true), (SESSION, false), (10 * SESSION, false)] {
            clock.0.store(1_800_000_000 + later, Relaxed);
            assert_eq!(token_in(&cookies, &sent).as_deref(), counts.then_some(&b"s3cret"[..]), "{later}");
        }
    }

    #[tokio::test]
    async fn damaged_and_foreign_cookies_count_as_none() {
        let clock = Arc::default();
        let shop = cookies("shop", &clock);
        let set = shop.keep(b"s3cret").unwrap();
        let (name, value) = set.split(';').next().and_then(|pair| pair.split_once('=')).unwrap();
        let token = |value: &str| token_in(&shop, &headers(&format!("{name}={value}")));
        assert!(token(value).is_some());
        let sealed = BASE64.decode(value).unwrap();
        for place in 0..sealed.len() {
            let mut damaged = sealed.clone();
            damaged[place] ^= 1;
            assert_eq!(token(&BASE64.encode(damaged)), None, "{place}");
            assert_eq!(token(&BASE64.encode(&sealed[..place])), None, "{place}");
        }
        assert_eq!(token("%%"), None);
        assert_eq!(token(&BASE64.encode("s3cret")), None);

        let bank = cookies("bank", &clock);
        assert_eq!(token_in(&bank, &headers(&set)), None);
        assert_eq!(token_in(&bank, &headers(&format!("{}={value}", bank.name))), None);
        let restarted = cookies("shop", &clock);
        assert_eq!(
            token_in(&restarted, &headers(&set)),
            None,
            "without a secret, each start has its own key"
        );
    }
}
