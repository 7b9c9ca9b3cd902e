//! The parameters of a request. They come only from the query string, by Go's rules, as in NSQ.

use std::{borrow::Cow, iter, ops::RangeInclusive, str::FromStr, time::Duration};

use bruit_wire::{InvalidName, parse_duration, show_duration};
use http::Uri;
use memchr::{memchr, memchr2};
use percent_encoding::percent_decode_str;

use super::reply::ApiError;

/// A query string, still escaped.
#[derive(Debug, PartialEq, Eq)]
pub struct Query {
    raw: String,
    has_escapes: bool,
}

impl Query {
    /// The parameters of `uri`, without those that cannot be decoded.
    pub fn lenient(uri: &Uri) -> Self {
        Self::new(uri.query().unwrap_or_default())
    }

    fn new(raw: &str) -> Self {
        Self { raw: raw.to_owned(), has_escapes: has_escapes(raw) }
    }

    /// Parse the parameters of `uri`.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if any part of the query has a `;` or a broken escape, even an unused part.
    pub fn of(uri: &Uri) -> Result<Self, ApiError> {
        Self::parse(uri.query().unwrap_or_default()).ok_or(ApiError::bad("INVALID_REQUEST"))
    }

    /// The first value of `key`; later ones are ignored. `None` if the key is absent, `Some("")` if it has no
    /// value.
    pub fn first(&self, key: &str) -> Option<String> {
        self.get(key).map(Cow::into_owned)
    }

    /// Like [`Self::first`], without a copy where nothing is escaped.
    pub fn get(&self, key: &str) -> Option<Cow<'_, str>> {
        let mut pairs = pairs(&self.raw);
        match self.has_escapes {
            true => decode(pairs.find(|(name, _)| decode(name).is_some_and(|name| name == key))?.1),
            false => pairs.find(|(name, _)| *name == key).map(|(_, value)| value.into()),
        }
    }

    fn non_empty(&self, key: &str) -> Option<Cow<'_, str>> {
        self.get(key).filter(|value| !value.is_empty())
    }

    /// Like [`Self::first`], but fails with NSQ's `MISSING_ARG_KEY`.
    pub fn required(&self, key: &str) -> Result<String, ApiError> {
        self.first(key).ok_or_else(|| ApiError::invalid(format!("MISSING_ARG_{}", key.to_uppercase())))
    }

    /// Like [`Self::first`], but an empty value counts as absent.
    pub fn text(&self, key: &str) -> Option<String> {
        self.non_empty(key).map(Cow::into_owned)
    }

    pub fn number<T: FromStr>(&self, key: &str) -> Option<T> {
        self.get(key)?.parse().ok()
    }

    /// The name of a topic or channel, for endpoints that explain their errors.
    pub fn name<T: FromStr<Err = InvalidName>>(&self, key: &str) -> Result<T, ApiError> {
        let name =
            self.non_empty(key).ok_or_else(|| ApiError::invalid(format!("write {key}=NAME into the URL")))?;
        name.parse().map_err(|error| ApiError::invalid(format!("{key}: {error}")))
    }

    /// A duration that has to be in the range `allowed`. `None` if it is absent or empty.
    pub fn duration(
        &self,
        key: &str,
        allowed: RangeInclusive<Duration>,
    ) -> Result<Option<Duration>, ApiError> {
        let Some(text) = self.non_empty(key) else { return Ok(None) };
        match parse_duration(&text) {
            Ok(duration) if allowed.contains(&duration) => Ok(Some(duration)),
            Ok(_) => {
                let (least, most) = (show_duration(*allowed.start()), show_duration(*allowed.end()));
                Err(ApiError::invalid(format!("{key}={text} is out of range: write {least} to {most}")))
            }
            Err(error) => Err(ApiError::invalid(format!("{key}={text} {error}"))),
        }
    }

    pub fn is(&self, key: &str, value: &str) -> bool {
        self.get(key).as_deref() == Some(value)
    }

    /// A yes-or-no parameter: `true`, `1`, `false`, `0`. If it is absent or anything else, `default`, as in NSQ. Endpoints with
    /// a table of `parameters` get nothing else.
    pub fn flag(&self, key: &str, default: bool) -> bool {
        match self.get(key).as_deref() {
            Some("true" | "1") => true,
            Some("false" | "0") => false,
            _ => default,
        }
    }

    fn parse(raw: &str) -> Option<Self> {
        let query = Self::new(raw);
        let is_valid = !query.has_escapes || has_whole_escapes(raw);
        (is_valid && memchr(b';', raw.as_bytes()).is_none()).then_some(query)
    }
}

/// The keys and values of a query string, still escaped.
pub fn pairs(raw: &str) -> impl Iterator<Item = (&str, &str)> {
    // Each request is split many times, and `str::split` takes several times as long for such short texts.
    let mut rest = raw;
    let parts = iter::from_fn(move || {
        let (part, after) = split_at(Some(rest).filter(|rest| !rest.is_empty())?, b'&');
        rest = after;
        Some(part)
    });
    parts.filter(|part| !part.is_empty()).map(|part| split_at(part, b'='))
}

/// What comes before and after the first `separator`, which is ASCII.
fn split_at(text: &str, separator: u8) -> (&str, &str) {
    memchr(separator, text.as_bytes()).map_or((text, ""), |at| (&text[..at], &text[at + 1..]))
}

/// Decode `%41` and `+`. `None` if an escape is broken. Bytes that are not UTF-8 become U+FFFD, which no valid
/// name contains.
pub fn unescape(escaped: &str) -> Option<String> {
    decode(escaped).map(Cow::into_owned)
}

/// Like [`unescape`], without a copy where nothing is escaped.
pub fn decode(escaped: &str) -> Option<Cow<'_, str>> {
    if !has_escapes(escaped) {
        return Some(escaped.into());
    }
    let decoded = || percent_decode_str(&escaped.replace('+', " ")).decode_utf8_lossy().into_owned();
    has_whole_escapes(escaped).then(|| decoded().into())
}

fn has_escapes(text: &str) -> bool {
    memchr2(b'%', b'+', text.as_bytes()).is_some()
}

fn has_whole_escapes(text: &str) -> bool {
    let is_hex = |digits: &[u8]| digits.iter().all(u8::is_ascii_hexdigit);
    text.split('%').skip(1).all(|rest| rest.as_bytes().get(..2).is_some_and(is_hex))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first(raw: &str, key: &str) -> Option<String> {
        Query::parse(raw).and_then(|query| query.first(key))
    }

    #[test]
    fn the_first_of_repeated_keys_counts() {
        assert_eq!(first("topic=a&topic=b", "topic").as_deref(), Some("a"));
        assert_eq!(first("topic&topic=b", "topic").as_deref(), Some(""));
    }

    #[test]
    fn an_absent_key_differs_from_an_empty_one() {
        assert_eq!(first("topic=", "topic").as_deref(), Some(""));
        assert_eq!(first("&&topics=a&", "topic"), None);
        assert_eq!(first("", "topic"), None);
    }

    #[test]
    fn escapes_are_resolved_in_keys_and_values() {
        assert_eq!(first("%74opic=a%23ephemeral", "topic").as_deref(), Some("a#ephemeral"));
        assert_eq!(first("a=b+c%2B=d", "a").as_deref(), Some("b c+=d"));
        assert_eq!(first("a=%ff", "a").as_deref(), Some("\u{fffd}"));
    }

    #[test]
    fn a_semicolon_or_a_broken_escape_spoils_the_whole_query() {
        for raw in ["topic=a;b=c", "topic=a&x=;", "topic=a&x=%", "topic=a&x=%4", "topic=a&%zz", "x=%+1"] {
            assert_eq!(Query::parse(raw), None, "{raw}");
        }
        assert_eq!(first("topic=a&x=%3B", "x").as_deref(), Some(";"));
    }

    #[test]
    fn only_four_words_are_flags() {
        for (raw, expected) in
            [("f=1", true), ("f=true", true), ("f=0", false), ("f=false", false), ("f=no", true), ("", true)]
        {
            assert_eq!(Query::parse(raw).unwrap().flag("f", true), expected, "{raw}");
        }
        assert!(!Query::parse("f=TRUE").unwrap().flag("f", false));
    }
}
