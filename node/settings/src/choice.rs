//! Settings that take one of a few words. One table of words per type serves parsing, display and error messages.

use bruit_access::auth::{AuthMethod, HttpGuard};
use bruit_broker::WhenAlone;
use bruit_config::{LogFormat, Relay};
use bruit_gossip::Profile;
use bruit_journal::Durability;
use bruit_layers::{ClientAuth, TlsRequired, TlsVersion};

use super::form::Form;

/// A type whose values are written as words.
pub(super) trait Choice: Copy + PartialEq + 'static {
    /// The words and their values. If several words have the same value, the first is shown.
    const WORDS: &'static [(&'static str, Self)];
}

/// One word of [`Choice::WORDS`], in upper or lower case.
pub(super) struct Word;

impl<T: Choice> Form<T> for Word {
    fn parse(&self, text: &str) -> Result<T, String> {
        let found = T::WORDS.iter().find(|(word, _)| word.eq_ignore_ascii_case(text.trim()));
        found.map(|(_, value)| *value).ok_or_else(|| format!("is not known here: write {}", words::<T>()))
    }

    fn show(&self, value: &T) -> String {
        T::WORDS.iter().find(|(_, known)| known == value).map_or("", |(word, _)| *word).to_owned()
    }
}

/// The shown words, listed as in a sentence.
fn words<T: Choice>() -> String {
    let mut words: Vec<String> = Vec::new();
    for (_, value) in T::WORDS {
        let word = Word.show(value);
        if !words.contains(&word) {
            words.push(word);
        }
    }
    let words = words.iter().map(|word| if word.is_empty() { "nothing" } else { word.as_str() });
    let words: Vec<&str> = words.collect();
    match words.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} or {last}", others.join(", ")),
        _ => words.concat(),
    }
}

/// Go's switches.
impl Choice for bool {
    const WORDS: &'static [(&'static str, Self)] = &[
        ("true", true),
        ("false", false),
        ("t", true),
        ("f", false),
        ("1", true),
        ("0", false),
        ("", false),
    ];
}

impl Choice for Durability {
    const WORDS: &'static [(&'static str, Self)] = &[("fsync", Self::Fsync), ("os", Self::Os)];
}

impl Choice for Profile {
    const WORDS: &'static [(&'static str, Self)] =
        &[("lan", Self::Lan), ("wan", Self::Wan), ("local", Self::Local)];
}

impl Choice for Relay {
    const WORDS: &'static [(&'static str, Self)] = &[("auto", Self::Auto), ("off", Self::Off)];
}

impl Choice for WhenAlone {
    const WORDS: &'static [(&'static str, Self)] =
        &[("wait", Self::Wait), ("accept", Self::Accept), ("refuse", Self::Refuse)];
}

impl Choice for LogFormat {
    const WORDS: &'static [(&'static str, Self)] = &[("text", Self::Text), ("json", Self::Json)];
}

impl Choice for AuthMethod {
    const WORDS: &'static [(&'static str, Self)] = &[("get", Self::Get), ("post", Self::Post)];
}

impl Choice for HttpGuard {
    const WORDS: &'static [(&'static str, Self)] = &[("all", Self::All), ("changes", Self::Changes)];
}

impl Choice for TlsRequired {
    const WORDS: &'static [(&'static str, Self)] = &[
        ("true", Self::Everywhere),
        ("tcp-https", Self::TcpOnly),
        ("false", Self::No),
        ("t", Self::Everywhere),
        ("f", Self::No),
        ("1", Self::Everywhere),
        ("0", Self::No),
        ("", Self::No),
    ];
}

/// Under `require`, nsqd takes a certificate that anybody has signed. Here both words verify.
impl Choice for ClientAuth {
    const WORDS: &'static [(&'static str, Self)] =
        &[("require-verify", Self::RequireVerify), ("require", Self::RequireVerify), ("", Self::None)];
}

/// nsqd also accepts the older versions, and its example file has an empty one.
impl Choice for TlsVersion {
    const WORDS: &'static [(&'static str, Self)] = &[
        ("tls1.2", Self::Tls12),
        ("tls1.3", Self::Tls13),
        ("tls1.1", Self::Tls12),
        ("tls1.0", Self::Tls12),
        ("ssl3.0", Self::Tls12),
        ("", Self::Tls12),
    ];
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use super::*;

    fn all<T: Choice + Debug>(expected: &str) {
        for (word, value) in T::WORDS {
            assert_eq!(Word.parse(word), Ok(*value), "{word}");
            assert_eq!(Word.parse(&word.to_uppercase()), Ok(*value), "{word}");
            assert_eq!(Word.parse(&Word.show(value)), Ok(*value), "{word} shown and read again");
        }
        let error = Form::<T>::parse(&Word, "what").unwrap_err();
        assert_eq!(error, format!("is not known here: write {expected}"));
    }

    #[test]
    fn every_word_is_read_and_others_are_answered_with_all_of_them() {
        all::<bool>("true or false");
        all::<Durability>("fsync or os");
        all::<Profile>("lan, wan or local");
        all::<Relay>("auto or off");
        all::<LogFormat>("text or json");
        all::<AuthMethod>("get or post");
        all::<HttpGuard>("all or changes");
        all::<TlsRequired>("true, tcp-https or false");
        all::<ClientAuth>("require-verify or nothing");
        all::<TlsVersion>("tls1.2 or tls1.3");
    }
}
