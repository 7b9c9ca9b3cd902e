//! Reads the entries of the file of tokens, and finds the mistakes of all of them at once. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bruit_wire::{
    auth::{Grant, Scope},
    mistake::Mistake,
};
use ring::digest;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;
use toml::{
    Spanned,
    de::{DeTable, DeValue, ValueDeserializer},
};

use super::subjects::{Allowed, Fault, Place, Rights, SubjectEntry};

/// Longest token, in bytes.
const TOKEN_MAX: usize = 4096;
const ACCESS_KEY_MAX: usize = 128;

/// A token and what it allows.
pub(super) struct Entry {
    /// SHA-256 of the token.
    pub(super) digest: [u8; 32],
    pub(super) grant: Grant,
    /// Its access key, and the token itself.
    pub(super) signs_as: Option<(String, Arc<str>)>,
    /// Set if it names a subject instead. It then has no digest, and its grant is only a sample.
    pub(super) subject: Option<SubjectEntry>,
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

/// The file, with each entry left as it is. They are read one by one, so that a mistake in one does not hide those in the next.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File<T> {
    #[serde(default = "Vec::new")]
    tokens: Vec<T>,
}

/// An entry once more, with nothing but the places of its patterns. Each format has its own type for a place.
#[derive(Deserialize)]
struct Places<T> {
    #[serde(default = "Vec::new")]
    authorizations: Vec<PatternPlaces<T>>,
}

#[derive(Deserialize)]
struct PatternPlaces<T> {
    topic: T,
    channels: Option<T>,
}

/// An entry that has the right keys and types, with the lines of its parts.
struct Located {
    written: Written,
    line: usize,
    patterns: BTreeMap<Place, usize>,
}

/// The offsets at which the lines of a text end. Counting them anew for each of thousands of entries would take too long.
struct Lines(Vec<usize>);

/// Parse TOML, or JSON if the text begins with a brace. Return the sound entries, and the mistakes of all others.
pub(super) fn parse(text: &str) -> (Vec<Entry>, Vec<Mistake>) {
    let lines = Lines(text.match_indices('\n').map(|(at, _)| at).collect());
    let all = if text.trim_start().starts_with('{') { in_json(text, &lines) } else { in_toml(text, &lines) };

    let (mut entries, mut mistakes) = (Vec::new(), Vec::new());
    let mut seen = Seen::default();
    for (index, located) in all.unwrap_or_else(|mistake| vec![Err(mistake)]).into_iter().enumerate() {
        let Located { written, line, patterns } = match located {
            Ok(located) => located,
            Err(mistake) => {
                mistakes.push(mistake);
                continue;
            }
        };
        match Entry::checked(line, written).and_then(|entry| seen.admit(index, entry)) {
            Ok(entry) => entries.push(entry),
            Err(faults) => mistakes.extend(faults.into_iter().map(|Fault { place, problem }| Mistake {
                line: patterns.get(&place).copied().unwrap_or(line),
                problem,
            })),
        }
    }
    mistakes.sort_by_key(|mistake| mistake.line);
    (entries, mistakes)
}

fn in_toml(text: &str, lines: &Lines) -> Result<Vec<Result<Located, Mistake>>, Mistake> {
    let root =
        DeTable::parse(text).map_err(|error| Mistake::not_toml(text, error.span(), error.message()))?;
    let wrong = |error: toml::de::Error| Mistake::in_toml(text, error.span(), error.message());
    File::<IgnoredAny>::deserialize(toml::de::Deserializer::from(root.clone())).map_err(wrong)?;

    let locate = |entry: &Spanned<DeValue<'_>>| {
        let written = Written::deserialize(ValueDeserializer::from(entry.clone())).map_err(wrong)?;
        let places = Places::<Spanned<IgnoredAny>>::deserialize(ValueDeserializer::from(entry.clone()));
        let patterns = places.map_err(wrong)?.lines(|place| lines.at(place.span().start));
        Ok(Located { written, line: lines.at(entry.span().start), patterns })
    };
    let tokens = root.get_ref().get("tokens").and_then(|tokens| tokens.get_ref().as_array());
    Ok(tokens.into_iter().flat_map(|all| all.iter()).map(locate).collect())
}

fn in_json(text: &str, lines: &Lines) -> Result<Vec<Result<Located, Mistake>>, Mistake> {
    let file: File<&RawValue> = serde_json::from_str(text).map_err(|error| Mistake::in_json(text, &error))?;
    // A raw value is a slice of the text.
    let line_of = |part: &RawValue| lines.at(part.get().as_ptr().addr().saturating_sub(text.as_ptr().addr()));

    let locate = |entry: &RawValue| {
        let line = line_of(entry);
        let wrong = |error| {
            let within = Mistake::in_json(entry.get(), &error);
            Mistake { line: line + within.line.saturating_sub(1), ..within }
        };
        let written = serde_json::from_str(entry.get()).map_err(wrong)?;
        let places: Places<&RawValue> = serde_json::from_str(entry.get()).map_err(wrong)?;
        Ok(Located { written, line, patterns: places.lines(line_of) })
    };
    Ok(file.tokens.into_iter().map(locate).collect())
}

impl Lines {
    /// The line, from 1, of the byte at `offset`.
    fn at(&self, offset: usize) -> usize {
        self.0.partition_point(|end| *end < offset) + 1
    }
}

impl<T> Places<T> {
    fn lines(self, line_of: impl Fn(T) -> usize) -> BTreeMap<Place, usize> {
        let mut lines = BTreeMap::new();
        for (index, PatternPlaces { topic, channels }) in self.authorizations.into_iter().enumerate() {
            lines.insert(Place::Topic(index), line_of(topic));
            lines.extend(channels.map(|channels| (Place::Channels(index), line_of(channels))));
        }
        lines
    }
}

/// What the entries so far have, and no later one may have too.
#[derive(Default)]
struct Seen {
    digests: BTreeSet<[u8; 32]>,
    /// The identity of each access key.
    access_keys: BTreeMap<String, String>,
}

impl Seen {
    /// Refuse a duplicate: it would be unclear which of the two holds.
    fn admit(&mut self, index: usize, entry: Entry) -> Result<Entry, Vec<Fault>> {
        let identity = &entry.grant.identity;
        if entry.subject.is_none() && !self.digests.insert(entry.digest) {
            return Err(vec![
                format!("token {} ({identity:?}) is the same as one before it", index + 1).into(),
            ]);
        }
        if let Some((key, _)) = &entry.signs_as
            && self.access_keys.entry(key.clone()).or_insert_with(|| identity.clone()) != identity
        {
            return Err(vec![
                format!("two tokens have the access key {key:?}, and different identities").into(),
            ]);
        }
        Ok(entry)
    }
}

impl Entry {
    fn checked(line: usize, written: Written) -> Result<Self, Vec<Fault>> {
        let Written { token, sha256, subject, access_key, identity, identity_url, authorizations, scopes } =
            written;
        let rights = Rights { identity, identity_url, authorizations, scopes };
        let mut unanchored = rights.unanchored_topics();

        let of_token = |digest: Result<[u8; 32], String>, rights: Rights| {
            let both = digest.and_then(|digest| Ok((digest, rights.grant()?, None)));
            both.map_err(|problem| vec![Fault::from(problem)])
        };
        let read = match (&token, sha256, subject) {
            (Some(token), None, None) => of_token(digest_of(token), rights),
            (None, Some(hexadecimal), None) => of_token(from_hex(&hexadecimal), rights),
            (None, None, Some(subject)) => SubjectEntry::new(line, &subject, rights)
                .map(|(entry, sample)| ([0; 32], sample, Some(entry))),
            _ => Err(vec!["this needs either token or sha256 or subject".to_owned().into()]),
        };
        let signs_as = access_key.map(|key| signs_as(key, token.as_deref())).transpose();

        match (read, signs_as) {
            (Ok((digest, grant, subject)), Ok(signs_as)) if unanchored.is_empty() => {
                Ok(Self { digest, grant, signs_as, subject })
            }
            (read, signs_as) => {
                let mut faults = read.err().unwrap_or_default();
                // The remedy for a pattern's other fault anchors it too.
                unanchored.retain(|it| faults.iter().all(|other| other.place != it.place));
                faults.extend(signs_as.err().map(Fault::from).into_iter().chain(unanchored));
                Err(faults)
            }
        }
    }
}

fn digest_of(token: &str) -> Result<[u8; 32], String> {
    if !(1..=TOKEN_MAX).contains(&token.len()) {
        return Err(format!("a token has from 1 to {TOKEN_MAX} bytes"));
    }
    let mut bytes = [0; 32];
    bytes.copy_from_slice(digest::digest(&digest::SHA256, token.as_bytes()).as_ref());
    Ok(bytes)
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
    for (byte, pair) in bytes.iter_mut().zip(digits.as_chunks::<2>().0) {
        *byte = pair.iter().fold(0, |value, digit| value << 4 | *digit as u8);
    }
    Ok(bytes)
}
