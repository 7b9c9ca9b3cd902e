//! The file of tokens, which replaces an authorisation server.
//!
//! The file is read again and again, and its changes take effect. If it is empty or contains a mistake, the previous tokens
//! stay in force. Secrets are looked up by a keyed digest, so that the time of a comparison reveals nothing about
//! them.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bruit_env::{Disk, Env, Open, Reload, WatchedFiles, exit::Exiting};
use bruit_wire::{auth::Grant, decode_text};
use bytes::Bytes;
use parking_lot::Mutex;
use ring::{digest, hmac};
use tokio::time::Instant;

use super::{
    AuthError,
    entries::{self, Entry},
    subjects::Subjects,
};

/// Maximum size of the file, in bytes.
const FILE_MAX: u64 = 4 * 1024 * 1024;
/// Most changes that wait to become events, and most identities that each names.
const CHANGES_MAX: usize = 100;
const NAMED_MAX: usize = 10;

/// The current tokens.
pub(super) struct Tokens {
    path: PathBuf,
    /// Random, so that digests mean nothing outside this process.
    key: hmac::Key,
    table: Mutex<Arc<Table>>,
    version: AtomicU64,
    file: WatchedFiles,
    loaded: Mutex<Instant>,
    /// The changes that no event has told yet.
    pub(super) untold: Mutex<Vec<String>>,
}

/// Which tokens a node goes by.
pub struct TokensStatus {
    pub count: usize,
    /// The same on all nodes whose tokens allow the same, however their files are written. It would confirm guesses, so keep it secret.
    pub digest: [u8; 32],
    /// How long ago they were loaded.
    pub age: Duration,
    /// Why the file that is there now is not in use.
    pub rejection: Option<String>,
}

#[derive(Default)]
struct Table {
    /// What each token allows, by its keyed digest.
    grants: BTreeMap<[u8; 32], Arc<Grant>>,
    subjects: Subjects,
    /// What is said of each pattern that does not count as it is written.
    warnings: Vec<String>,
    /// An old and a new token may share an access key.
    signers: BTreeMap<String, Vec<Signer>>,
    /// By identity, a digest of each token with what it allows.
    identities: BTreeMap<String, BTreeSet<[u8; 32]>>,
}

/// Why a file is not used.
#[derive(Debug)]
struct Refused {
    /// Each begins with its place, to follow the file's name.
    mistakes: Vec<String>,
    /// Those of its sound entries.
    warnings: Vec<String>,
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
        let file = WatchedFiles::open(env, vec![path.clone()]).await;
        let content = read(&*env.disk, &path).await.map_err(|error| cannot(format!(": {error}")))?;
        let table = table(&key, &content).map_err(|Refused { mistakes, warnings }| AuthError::Mistakes {
            mistakes: mistakes.iter().map(|mistake| format!("{}{mistake}", path.display())).collect(),
            warnings,
        })?;
        let tokens = Self {
            path,
            key,
            table: Mutex::new(Arc::new(table)),
            version: AtomicU64::new(1),
            file,
            loaded: Mutex::new(Instant::now()),
            untold: Mutex::default(),
        };
        let tokens = Arc::new(tokens);
        env.spawn_until(&exit, Arc::clone(&tokens).watch(env.clone()));
        Ok(tokens)
    }

    /// What `secret` allows, and the version of the tokens that says so.
    pub(super) fn look_up(&self, secret: &[u8]) -> (Option<Arc<Grant>>, u64) {
        let tag = tag(&self.key, digest::digest(&digest::SHA256, secret).as_ref());
        let table = self.table.lock();
        (table.grants.get(&tag).cloned(), self.version())
    }

    /// What the subject of a verified JWT may do.
    pub(super) fn grant_of_subject(&self, subject: &str) -> Option<Grant> {
        let table = Arc::clone(&self.table.lock());
        let grant = table.subjects.grant_of(subject)?;
        if let Some(why) = grant.why_narrowed() {
            tracing::warn!("{} gets less than its entries say. {why}", subject.escape_default());
        }
        Some(grant)
    }

    /// What is said of each pattern that does not count as it is written.
    pub(super) fn warnings(&self) -> Vec<String> {
        self.table.lock().warnings.clone()
    }

    pub(super) fn has_subjects(&self) -> bool {
        !self.table.lock().subjects.entries.is_empty()
    }

    pub(super) fn signers(&self, access_key: &str) -> Vec<Signer> {
        self.table.lock().signers.get(access_key).cloned().unwrap_or_default()
    }

    pub(super) fn status(&self) -> TokensStatus {
        let table = Arc::clone(&self.table.lock());
        TokensStatus {
            count: table.len(),
            digest: sha256(table.identities.values().flatten().map(|digest| &digest[..])),
            age: self.loaded.lock().elapsed(),
            rejection: self.file.rejection(),
        }
    }

    /// The version of the tokens, which rises with every change.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Have all decisions made anew.
    pub(super) fn raise_version(&self) {
        self.version.fetch_add(1, Ordering::Release);
    }

    async fn watch(self: Arc<Self>, env: Env) {
        let load = || async {
            let loaded = self.replacement(&env).await;
            loaded.map_err(|problem| format!("{}{problem}; keeping the previous tokens", self.path.display()))
        };
        self.file.follow(&Reload::default(), load, |table| self.replace(table)).await;
    }

    async fn replacement(&self, env: &Env) -> Result<Table, String> {
        let content = read(&*env.disk, &self.path).await.map_err(|error| format!(": {error}"))?;
        let table = table(&self.key, &content).map_err(|Refused { mistakes, .. }| match &mistakes[..] {
            [first, more @ ..] if !more.is_empty() => {
                format!("{first} (and {} more, which `bruit config check` lists)", more.len())
            }
            one => one.concat(),
        })?;
        // A program that fails to write the file leaves nothing. Comments are left by somebody who revokes the last token.
        let is_blank = |text: String| text.trim().is_empty();
        if decode_text(&content).is_ok_and(is_blank) && self.table.lock().len() > 0 {
            return Err(": it is empty; to revoke all tokens, write `tokens = []`".to_owned());
        }
        Ok(table)
    }

    fn replace(&self, table: Table) {
        let table = Arc::new(table);
        let mut current = self.table.lock();
        let before = std::mem::replace(&mut *current, Arc::clone(&table));
        self.raise_version();
        drop(current);

        tracing::info!(path = %self.path.display(), tokens = table.len(), "the tokens have changed");
        self.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
        if let Some(change) = table.difference_from(&before) {
            *self.loaded.lock() = Instant::now();
            let mut untold = self.untold.lock();
            untold.truncate(CHANGES_MAX - 1);
            untold.push(change);
        }
    }
}

impl Table {
    fn len(&self) -> usize {
        self.grants.len() + self.subjects.entries.len()
    }

    /// Whose tokens were added, removed or changed, in words.
    fn difference_from(&self, before: &Self) -> Option<String> {
        let none = BTreeSet::new();
        let mut parts = Vec::new();
        for name in BTreeSet::from_iter(self.identities.keys().chain(before.identities.keys())) {
            let [old, new] = [before, self].map(|table| table.identities.get(name).unwrap_or(&none));
            let verb = match (old.is_subset(new), new.is_subset(old)) {
                (true, true) => continue,
                (true, false) => "added",
                (false, true) => "removed",
                (false, false) => "changed",
            };
            parts.push(if name.is_empty() {
                format!("{verb} without an identity")
            } else {
                format!("{verb} for {name}")
            });
        }
        let more = parts.split_off(parts.len().min(NAMED_MAX)).len();
        parts.extend((more > 0).then(|| format!("and {more} more")));
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}

fn sha256<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> [u8; 32] {
    let mut context = digest::Context::new(&digest::SHA256);
    parts.into_iter().for_each(|part| context.update(part));
    let mut digest = [0; 32];
    digest.copy_from_slice(context.finish().as_ref());
    digest
}

pub(super) async fn read(disk: &dyn Disk, path: &Path) -> io::Result<Bytes> {
    let file = disk.open(path, Open::Read).await?;
    let size = file.size().await?;
    if size > FILE_MAX {
        return Err(io::Error::other(format!("it has {size} bytes; the limit is {FILE_MAX}")));
    }
    file.read_at(0, FILE_MAX as usize).await
}

/// Build the table from a file's content. A file counts as a whole or not at all.
fn table(key: &hmac::Key, content: &[u8]) -> Result<Table, Refused> {
    let text = decode_text(content)
        .map_err(|error| Refused { mistakes: vec![format!(": {error}")], warnings: Vec::new() })?;
    let (entries, mistakes) = entries::parse(&text);

    let mut table = Table::default();
    for Entry { digest, grant, signs_as, subject } in entries {
        let grant = Arc::new(grant);
        match subject {
            Some(entry) => table.subjects.add(entry),
            None => drop(table.grants.insert(tag(key, &digest), Arc::clone(&grant))),
        }
        let access_key = signs_as.as_ref().map_or("", |(access_key, _)| access_key);
        let allows = format!("{access_key} {:?} {}", grant.identity, grant.permissions_text());
        table
            .identities
            .entry(grant.identity.clone())
            .or_default()
            .insert(sha256([&digest[..], allows.as_bytes()]));

        if let Some((access_key, secret)) = signs_as {
            table.signers.entry(access_key).or_default().push(Signer { secret, grant });
        }
    }
    table.warnings = table.subjects.warnings();
    if mistakes.is_empty() {
        return Ok(table);
    }
    Err(Refused { mistakes: mistakes.iter().map(|it| format!(":{it}")).collect(), warnings: table.warnings })
}

fn tag(key: &hmac::Key, digest: &[u8]) -> [u8; 32] {
    let mut tag = [0; 32];
    tag.copy_from_slice(hmac::sign(key, digest).as_ref());
    tag
}

#[cfg(test)]
mod tests {
    use bruit_wire::auth::Scope;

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

    fn problem(content: impl AsRef<[u8]>) -> String {
        table(&key(), content.as_ref()).err().unwrap().mistakes.join("\n")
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
            "authorizations": [{"topic": "^a$", "channels": [".*"], "permissions": ["publish", "subscribe"]}]}]}"#;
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
        assert!(problem(b"a\n\xff").starts_with(": line 2 has the byte 0xFF"));
        assert!(table(&key(), b"\xef\xbb\xbf{\"tokens\": []}").is_ok());
    }

    #[test]
    fn all_mistakes_are_told_at_once_in_both_formats() {
        let toml = r"tokens = [
            { token = 'a', authorizations = [
                { topic = 'orders', permissions = [] },
                { topic = '^a$|b', permissions = [] }] },
            { token = 'b', scope = [] },
            { subject = 's:{n}', authorizations = [
                { topic = '\.{n}\.', permissions = [] }] },
            { token = 'c', access_key = 'k' },
            { token = 'd', access_key = 'k', identity = 'other' }]";
        let json = r#"{"tokens": [
            { "token": "a", "authorizations": [
                { "topic": "orders", "permissions": [] },
                { "topic": "^a$|b", "permissions": [] }] },
            { "token": "b", "scope": [] },
            { "subject": "s:{n}", "authorizations": [{ "topic": "^a$", "permissions": [],
                "channels": ["\\.{n}\\."] }] },
            { "token": "c", "access_key": "k" },
            { "token": "d", "access_key": "k", "identity": "other" }]}"#;
        let expected = [
            ":3: the topic 'orders'",
            ":4: the topic '^a$|b'",
            ":5: unknown field",
            r":7: '\.{n}\.' would",
            ":9: two tokens",
        ];
        for told in [toml, json].map(problem) {
            assert_eq!(told.lines().count(), expected.len(), "{told}");
            assert!(told.lines().zip(expected).all(|(line, start)| line.starts_with(start)), "{told}");
        }
    }
}
