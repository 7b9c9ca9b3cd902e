//! The file of tokens, which replaces an authorisation server.
//!
//! The file is read again and again, and its changes take effect. If it contains a mistake, the previous tokens
//! stay in force. Secrets are looked up by a keyed digest, so that the time of a comparison reveals nothing about
//! them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bruit_env::{Disk, Env, Open, exit::Exiting};
use bruit_wire::{
    auth::{Authorization, Grant, Pattern, Scope},
    decode_text,
};
use bytes::Bytes;
use parking_lot::Mutex;
use ring::{digest, hmac};
use serde::{
    Deserialize, Deserializer,
    de::{self, SeqAccess, Visitor},
};

use super::AuthError;

/// Maximum size of the file, in bytes.
const FILE_MAX: u64 = 4 * 1024 * 1024;
/// Longest token, in bytes.
const TOKEN_MAX: usize = 4096;
const ACCESS_KEY_MAX: usize = 128;
/// How often to read the file.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The current tokens.
pub(super) struct Tokens {
    path: PathBuf,
    /// Random, so that digests mean nothing outside this process.
    key: hmac::Key,
    table: Mutex<Arc<Table>>,
    version: AtomicU64,
}

#[derive(Default)]
struct Table {
    /// What each token allows, by its keyed digest.
    grants: BTreeMap<[u8; 32], Arc<Grant>>,
    signers: BTreeMap<String, Signer>,
}

/// A token with an access key. Clients sign their requests with it, so it has to be kept as it is.
#[derive(Clone)]
pub struct Signer {
    pub secret: Arc<str>,
    pub grant: Arc<Grant>,
}

impl Tokens {
    /// Read the file, and again every second from then on.
    ///
    /// # Errors
    /// The file cannot be read, or contains a mistake.
    pub(super) async fn open(path: PathBuf, env: &Env, exit: Exiting) -> Result<Arc<Self>, AuthError> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &env.random::<32>());
        let cannot = |problem: String| AuthError::Tokens { path: path.clone(), problem };
        let content = read(&*env.disk, &path).await.map_err(|error| cannot(format!(": {error}")))?;
        let table = table(&key, &content).map_err(&cannot)?;
        let tokens = Self { path, key, table: Mutex::new(Arc::new(table)), version: AtomicU64::new(1) };
        let tokens = Arc::new(tokens);
        env.spawn_until(&exit, Arc::clone(&tokens).watch(env.clone(), content));
        Ok(tokens)
    }

    /// What `secret` allows, and the version of the tokens that says so.
    pub(super) fn look_up(&self, secret: &[u8]) -> (Option<Arc<Grant>>, u64) {
        let tag = tag(&self.key, digest::digest(&digest::SHA256, secret).as_ref());
        let table = self.table.lock();
        (table.grants.get(&tag).cloned(), self.version())
    }

    pub(super) fn signer(&self, access_key: &str) -> Option<Signer> {
        self.table.lock().signers.get(access_key).cloned()
    }

    /// The version of the tokens, which rises with every change.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    async fn watch(self: Arc<Self>, env: Env, mut known: Bytes) {
        let mut said = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let problem = match read(&*env.disk, &self.path).await {
                Ok(content) if content == known => None,
                Ok(content) => match table(&self.key, &content) {
                    Ok(table) => {
                        tracing::info!(path = %self.path.display(), tokens = table.grants.len(), "the tokens have changed");
                        self.replace(table);
                        known = content;
                        None
                    }
                    Err(problem) => Some(problem),
                },
                Err(error) => Some(format!(": {error}")),
            };
            // Log each problem once, not every second.
            if let Some(problem) = problem.as_ref().filter(|problem| said.as_ref() != Some(*problem)) {
                tracing::error!("{}{problem}; keeping the previous tokens", self.path.display());
            }
            said = problem;
        }
    }

    fn replace(&self, table: Table) {
        let mut current = self.table.lock();
        *current = Arc::new(table);
        self.version.fetch_add(1, Ordering::Release);
    }
}

async fn read(disk: &dyn Disk, path: &Path) -> io::Result<Bytes> {
    let file = disk.open(path, Open::Read).await?;
    let size = file.size().await?;
    if size > FILE_MAX {
        return Err(io::Error::other(format!("it has {size} bytes; the limit is {FILE_MAX}")));
    }
    file.read_at(0, FILE_MAX as usize).await
}

/// Build the table from a file's content. An error begins with its place in the file.
fn table(key: &hmac::Key, content: &[u8]) -> Result<Table, String> {
    let mut table = Table::default();
    for Entry { digest, grant, signs_as } in parse(content)?.tokens {
        let grant = Arc::new(grant);
        table.grants.insert(tag(key, &digest), Arc::clone(&grant));
        if let Some((access_key, secret)) = signs_as
            && table.signers.insert(access_key.clone(), Signer { secret, grant }).is_some()
        {
            return Err(format!(": two tokens have the access key {access_key:?}"));
        }
    }
    Ok(table)
}

/// Parse TOML, or JSON if the content begins with a brace.
fn parse(content: &[u8]) -> Result<File, String> {
    let text = decode_text(content).map_err(|error| format!(": {error}"))?;
    if text.trim_start().starts_with('{') {
        return serde_json::from_str(&text).map_err(|error| {
            let message = error.to_string();
            let message = message.split(" at line ").next().unwrap_or_default();
            format!(":{}: {message}", error.line())
        });
    }
    parse_toml(&text).map_err(|(offset, message)| {
        let line = text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
        format!(":{line}: {}", message.trim_end())
    })
}

/// Parse TOML. An error comes with its offset.
fn parse_toml(text: &str) -> Result<File, (usize, String)> {
    let file: TomlFile = toml::from_str(text)
        .map_err(|error| (error.span().map_or(0, |span| span.start), error.message().to_owned()))?;
    let mut tokens = Vec::with_capacity(file.tokens.len());
    let mut seen = BTreeSet::new();
    for written in file.tokens {
        let start = written.span().start;
        let entry = Entry::try_from(written.into_inner()).map_err(|message| (start, message))?;
        if !seen.insert(entry.digest) {
            return Err((start, same(tokens.len(), &entry)));
        }
        tokens.push(entry);
    }
    Ok(File { tokens })
}

fn same(index: usize, entry: &Entry) -> String {
    format!("token {} ({:?}) is the same as one before it", index + 1, entry.grant.identity)
}

fn tag(key: &hmac::Key, digest: &[u8]) -> [u8; 32] {
    let mut tag = [0; 32];
    tag.copy_from_slice(hmac::sign(key, digest).as_ref());
    tag
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default, deserialize_with = "different")]
    tokens: Vec<Entry>,
}

/// Like [`File`], but with the place of each token, which TOML's errors would not tell.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TomlFile {
    #[serde(default)]
    tokens: Vec<toml::Spanned<Written>>,
}

/// A token and what it allows.
#[derive(Debug, Deserialize)]
#[serde(try_from = "Written")]
struct Entry {
    /// SHA-256 of the token.
    digest: [u8; 32],
    grant: Grant,
    /// Its access key, and the token itself.
    signs_as: Option<(String, Arc<str>)>,
}

/// A token as the file gives it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    token: Option<String>,
    sha256: Option<String>,
    access_key: Option<String>,
    #[serde(default)]
    identity: String,
    #[serde(default)]
    identity_url: String,
    #[serde(default)]
    authorizations: Vec<Allowed>,
    #[serde(default)]
    scopes: Vec<Scope>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Allowed {
    topic: Pattern,
    /// All channels, if none are named.
    channels: Option<Vec<Pattern>>,
    #[serde(deserialize_with = "known_permissions")]
    permissions: Vec<String>,
}

/// Refuse a wrong permission while the parser still knows its line.
fn known_permissions<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    const KNOWN: &[&str] = &["publish", "subscribe", "manage"];
    let names = Vec::<String>::deserialize(from)?;
    match names.iter().find(|name| !KNOWN.contains(&name.as_str())) {
        Some(unknown) => Err(de::Error::unknown_variant(unknown, KNOWN)),
        None => Ok(names),
    }
}

impl TryFrom<Written> for Entry {
    type Error = String;

    fn try_from(written: Written) -> Result<Self, String> {
        let Written { token, sha256, access_key, identity, identity_url, authorizations, scopes } = written;
        let signs_as = access_key.map(|key| signs_as(key, token.as_deref())).transpose()?;
        let mut digest = [0; 32];
        match (token, sha256) {
            (Some(token), None) if (1..=TOKEN_MAX).contains(&token.len()) => {
                digest.copy_from_slice(digest::digest(&digest::SHA256, token.as_bytes()).as_ref());
            }
            (Some(_), None) => return Err(format!("a token has from 1 to {TOKEN_MAX} bytes")),
            (None, Some(hexadecimal)) => digest = from_hex(&hexadecimal)?,
            _ => return Err("this needs either token or sha256".to_owned()),
        }
        let all = Pattern::new("").map_err(|error| error.to_string())?;
        let allowed = authorizations.into_iter().map(|Allowed { topic, channels, permissions }| {
            Authorization::named(topic, channels.unwrap_or_else(|| vec![all.clone()]), &permissions)
        });
        let unknown = |name| format!("{name:?} is no permission");
        let authorizations = allowed.collect::<Result<_, _>>().map_err(unknown)?;
        let grant = Grant { identity, identity_url, ttl: Duration::MAX, authorizations, scopes };
        Ok(Self { digest, grant, signs_as })
    }
}

fn signs_as(access_key: String, token: Option<&str>) -> Result<(String, Arc<str>), String> {
    // Signatures separate their parts by slashes, commas and spaces.
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if !(1..=ACCESS_KEY_MAX).contains(&access_key.len()) || !access_key.chars().all(is_allowed) {
        return Err(format!("an access_key has 1 to {ACCESS_KEY_MAX} letters, digits, or any of ._-"));
    }
    let token = token.ok_or("access_key needs token: a signature cannot be checked with sha256")?;
    Ok((access_key, token.into()))
}

fn from_hex(text: &str) -> Result<[u8; 32], String> {
    let wrong = || "sha256 has 64 hexadecimal digits, as sha256sum prints them".to_owned();
    let digits: Option<Vec<u32>> = text.chars().map(|c| c.to_digit(16)).collect();
    let digits = digits.filter(|digits| digits.len() == 64).ok_or_else(wrong)?;
    let mut bytes = [0; 32];
    for (byte, pair) in bytes.iter_mut().zip(digits.chunks_exact(2)) {
        *byte = pair.iter().fold(0, |value, digit| value << 4 | *digit as u8);
    }
    Ok(bytes)
}

/// Read the tokens. Reject duplicates: it would be unclear which of the two holds.
fn different<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Entry>, D::Error> {
    struct Different;
    impl<'de> Visitor<'de> for Different {
        type Value = Vec<Entry>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list of tokens")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<Entry>, A::Error> {
            let (mut entries, mut seen) = (Vec::new(), BTreeSet::new());
            while let Some(entry) = list.next_element::<Entry>()? {
                if !seen.insert(entry.digest) {
                    return Err(de::Error::custom(same(entries.len(), &entry)));
                }
                entries.push(entry);
            }
            Ok(entries)
        }
    }
    deserializer.deserialize_seq(Different)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOML: &str = r#"
[[tokens]]
token = "s3cret"
identity = "orders"
scopes = ["read"]
[[tokens.authorizations]]
topic = "^orders$"
channels = ["^billing$"]
permissions = ["subscribe"]
[[tokens.authorizations]]
topic = "^orders$"
permissions = ["publish"]

[[tokens]]
# printf %s other | sha256sum
sha256 = "d9298a10d1b0735837dc4bd85dac641b0f3cef27a47e5d53a54f2f3f5b2fcffa"
identity = "all"
scopes = ["admin"]
"#;

    fn key() -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, b"key")
    }

    fn grant(table: &Table, secret: &str) -> Option<Arc<Grant>> {
        let digest = digest::digest(&digest::SHA256, secret.as_bytes());
        table.grants.get(&tag(&key(), digest.as_ref())).cloned()
    }

    fn problem(content: &str) -> String {
        parse(content.as_bytes()).unwrap_err()
    }

    #[test]
    fn tokens_allow_what_is_written() {
        let table = table(&key(), TOML.as_bytes()).unwrap();
        let orders = grant(&table, "s3cret").unwrap();
        assert_eq!(orders.identity, "orders");
        assert!(orders.may_subscribe("orders", "billing") && !orders.may_subscribe("orders", "x"));
        assert!(orders.may_publish("orders") && !orders.may_publish("other"));
        assert!(orders.may(Scope::Read) && !orders.may(Scope::Admin));
        assert!(grant(&table, "other").unwrap().may(Scope::Admin));
        assert!(grant(&table, "").is_none() && grant(&table, "s3cre").is_none());
    }

    #[test]
    fn json_of_the_same_shape_is_the_same() {
        let json = r#"{"tokens": [{"token": "t", "identity": "me",
            "authorizations": [{"topic": "a", "channels": [".*"], "permissions": ["publish", "subscribe"]}]}]}"#;
        let table = table(&key(), json.as_bytes()).unwrap();
        assert!(grant(&table, "t").unwrap().may_publish("a"));
    }

    #[test]
    fn a_file_of_nothing_lets_nobody_in() {
        assert_eq!(table(&key(), b"").unwrap().grants.len(), 0);
        assert_eq!(table(&key(), b"{}").unwrap().grants.len(), 0);
    }

    #[test]
    fn a_mistake_is_told_with_its_line() {
        for (content, expected) in [
            ("\n[[tokens]]\ntoken = \"a\nidentity = \"x\"\n", ":3:"),
            (
                "[[tokens]]\ntoken = \"a\"\n[[tokens.authorizations]]\ntopic = \"(\"\npermissions = []\n",
                ":4: \"(\" is no",
            ),
            (
                "[[tokens]]\ntoken = \"a\"\n[[tokens.authorizations]]\ntopic = \"\"\npermissions = [\"read\"]\n",
                ":5: unknown variant",
            ),
            ("[[tokens]]\ntoken = \"a\"\nscope = [\"read\"]\n", ":3: unknown field `scope`"),
            (
                "[[tokens]]\ntoken = \"a\"\n\n[[tokens]]\nidentity = \"x\"\n",
                ":4: this needs either token or sha256",
            ),
            ("[[tokens]]\nsha256 = \"abc\"\n", ":1: sha256 has 64"),
            ("[[tokens]]\ntoken = \"\"\n", ":1: a token has from 1"),
            ("[[token]]\ntoken = \"a\"\n", ":1: unknown field `token`"),
            ("{\"tokens\": [\n{\"token\": \"a\",\n\"x\": 1}]}", ":3: unknown field `x`"),
            (
                "{\"tokens\": [\n{\"token\": \"a\", \"authorizations\": [\n{\"topic\": \"[\"}]}]}",
                ":3: \"[\" is no",
            ),
            ("{\"tokens\": [\n{\"token\": \"a\"},\n{\"token\": \"a\"}]}", ":3: token 2 (\"\") is the same"),
            ("{\"tokens\": 1}", ":1: invalid type"),
        ] {
            let problem = problem(content);
            assert!(problem.starts_with(expected), "{content}\n{problem}");
        }
        let twice = problem("[[tokens]]\ntoken = \"a\"\n[[tokens]]\ntoken = \"a\"\nidentity = \"x\"\n");
        assert_eq!(twice, ":3: token 2 (\"x\") is the same as one before it");
        assert!(parse(b"a\n\xff").unwrap_err().starts_with(": line 2 has the byte 0xFF"));
        assert!(parse(b"\xef\xbb\xbf{\"tokens\": []}").is_ok());
    }
}
