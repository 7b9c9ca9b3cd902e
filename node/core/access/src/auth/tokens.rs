//! The file of tokens, which replaces an authorisation server.
//!
//! The file is read again and again, and its changes take effect. If it is empty or contains a mistake, the previous tokens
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

use bruit_env::{Disk, Env, Open, Reload, WatchedFiles, exit::Exiting};
use bruit_wire::{
    auth::{Grant, Scope},
    decode_text,
    mistake::{Mistake, line_at},
};
use bytes::Bytes;
use parking_lot::Mutex;
use ring::{digest, hmac};
use serde::{
    Deserialize, Deserializer,
    de::{self, SeqAccess, Visitor},
};
use tokio::time::Instant;
use toml::de::DeTable;

use super::{
    AuthError,
    subjects::{Allowed, Rights, SubjectEntry, Subjects},
};

/// Maximum size of the file, in bytes.
const FILE_MAX: u64 = 4 * 1024 * 1024;
/// Longest token, in bytes.
const TOKEN_MAX: usize = 4096;
const ACCESS_KEY_MAX: usize = 128;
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
    /// An old and a new token may share an access key.
    signers: BTreeMap<String, Vec<Signer>>,
    /// By identity, a digest of each token with what it allows.
    identities: BTreeMap<String, BTreeSet<[u8; 32]>>,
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
        let table = table(&key, &content).map_err(&cannot)?;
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
        self.table.lock().subjects.entries.iter().flat_map(|entry| entry.warnings.clone()).collect()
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
        let table = table(&self.key, &content)?;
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

/// Build the table from a file's content. An error begins with its place in the file.
fn table(key: &hmac::Key, content: &[u8]) -> Result<Table, String> {
    let mut table = Table::default();
    for Entry { digest, grant, signs_as, subject } in parse(content)?.tokens {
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
            let signers = table.signers.entry(access_key.clone()).or_default();
            if signers.iter().any(|other| other.grant.identity != grant.identity) {
                return Err(format!(
                    ": two tokens have the access key {access_key:?}, and different identities"
                ));
            }
            signers.push(Signer { secret, grant });
        }
    }
    Ok(table)
}

/// Parse TOML, or JSON if the content begins with a brace.
fn parse(content: &[u8]) -> Result<File, String> {
    let text = decode_text(content).map_err(|error| format!(": {error}"))?;
    let parsed = match text.trim_start().starts_with('{') {
        true => serde_json::from_str(&text).map_err(|error| Mistake::in_json(&text, &error)),
        false => parse_toml(&text),
    };
    parsed.map_err(|mistake| format!(":{mistake}"))
}

fn parse_toml(text: &str) -> Result<File, Mistake> {
    let root =
        DeTable::parse(text).map_err(|error| Mistake::not_toml(text, error.span(), error.message()))?;
    let file = TomlFile::deserialize(toml::de::Deserializer::from(root))
        .map_err(|error| Mistake::in_toml(text, error.span(), error.message()))?;
    let mut tokens = Vec::with_capacity(file.tokens.len());
    let mut seen = BTreeSet::new();
    for written in file.tokens {
        let span = written.span();
        let wrong = |problem| Mistake { line: line_at(text, span.start), problem };
        let entry = Entry::try_from(written.into_inner()).map_err(wrong)?;
        if entry.subject.is_none() && !seen.insert(entry.digest) {
            return Err(wrong(same(tokens.len(), &entry)));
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
    /// Set if it names a subject instead. It then has no digest, and its grant is only a sample.
    subject: Option<SubjectEntry>,
}

/// A token as the file gives it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    token: Option<String>,
    sha256: Option<String>,
    subject: Option<String>,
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

impl TryFrom<Written> for Entry {
    type Error = String;

    fn try_from(written: Written) -> Result<Self, String> {
        let Written { token, sha256, subject, access_key, identity, identity_url, authorizations, scopes } =
            written;
        let rights = Rights { identity, identity_url, authorizations, scopes };
        let signs_as = access_key.map(|key| signs_as(key, token.as_deref())).transpose()?;
        let mut digest = [0; 32];
        match (token, sha256, subject) {
            (Some(token), None, None) if (1..=TOKEN_MAX).contains(&token.len()) => {
                digest.copy_from_slice(digest::digest(&digest::SHA256, token.as_bytes()).as_ref());
            }
            (Some(_), None, None) => return Err(format!("a token has from 1 to {TOKEN_MAX} bytes")),
            (None, Some(hexadecimal), None) => digest = from_hex(&hexadecimal)?,
            (None, None, Some(subject)) => {
                let (entry, grant) = SubjectEntry::new(&subject, rights)?;
                return Ok(Self { digest, grant, signs_as, subject: Some(entry) });
            }
            _ => return Err("this needs either token or sha256 or subject".to_owned()),
        }
        Ok(Self { digest, grant: rights.grant()?, signs_as, subject: None })
    }
}

fn signs_as(access_key: String, token: Option<&str>) -> Result<(String, Arc<str>), String> {
    // Signatures separate their parts by slashes, commas and spaces.
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if !(1..=ACCESS_KEY_MAX).contains(&access_key.len()) || !access_key.chars().all(is_allowed) {
        return Err(format!("an access_key has 1 to {ACCESS_KEY_MAX} letters, digits, or any of ._-"));
    }
    let token =
        token.ok_or("access_key needs token: a signature cannot be checked with sha256 or subject")?;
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
                if entry.subject.is_none() && !seen.insert(entry.digest) {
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
