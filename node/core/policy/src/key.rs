//! The key of a message: a header, or a part of its body, that policies compare. Pure.
//!
//! Reading stops at the key. Neither a long nor a deep body costs more than the way there, and what stands behind the key
//! does not matter.

use std::{
    borrow::Cow,
    fmt,
    hash::{Hash, Hasher},
    ops::{Deref, Range},
};

use bruit_wire::nsq::{Content, is_header_name};
use memchr::memmem;
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;
use siphasher::sip::SipHasher13;

/// Where the key of a message is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Key {
    /// The whole body.
    Body,
    /// The header with this name.
    Header(String),
    /// Where a JSON pointer leads.
    Json(Pointer),
    /// What stands before the first occurrence of this text.
    UpTo(String),
}

/// The names on the way to a value in a JSON document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pointer {
    names: Vec<String>,
    fingerprint: u64,
}

/// A message whose keys can be read. One that many read can spare them the parsing.
pub trait Keyed<'a>: Copy {
    fn content(self) -> Content<'a>;

    /// Where in the body the value stands that a pointer leads to. The range is empty if there is none.
    fn find(self, pointer: &Pointer) -> Range<usize>;
}

impl<'a, T: Into<Content<'a>> + Copy> Keyed<'a> for T {
    fn content(self) -> Content<'a> {
        self.into()
    }

    fn find(self, pointer: &Pointer) -> Range<usize> {
        let body = self.content().body;
        let place = |raw: &str| {
            let start = body.element_offset(raw.as_bytes().first()?)?;
            Some(start..start + raw.len())
        };
        json_at(body, pointer).and_then(place).unwrap_or_default()
    }
}

impl Pointer {
    fn new(names: Vec<String>) -> Self {
        let mut hasher = SipHasher13::new();
        names.hash(&mut hasher);
        Self { names, fingerprint: hasher.finish() }
    }

    /// The same number for equal pointers, within one process.
    pub const fn fingerprint(&self) -> u64 {
        self.fingerprint
    }
}

impl Deref for Pointer {
    type Target = [String];

    fn deref(&self) -> &[String] {
        &self.names
    }
}

impl Key {
    /// Parse `body`, `header:name`, `json:/a/b` or `upto:|`.
    pub fn parse(text: &str) -> Option<Self> {
        if text == "body" {
            return Some(Self::Body);
        }
        if let Some(name) = text.strip_prefix("header:") {
            return is_header_name(name.as_bytes()).then(|| Self::Header(name.to_owned()));
        }
        if let Some(end) = text.strip_prefix("upto:") {
            return (!end.is_empty()).then(|| Self::UpTo(end.to_owned()));
        }
        let names = text.strip_prefix("json:/")?.split('/');
        Some(Self::Json(Pointer::new(names.map(|name| name.replace("~1", "/").replace("~0", "~")).collect())))
    }

    /// Whether a body has to be parsed for it.
    pub const fn is_json(&self) -> bool {
        matches!(self, Self::Json(_))
    }

    /// The key of a message. `None` if it has none: nothing is there, the body is not JSON up to there, or has something
    /// other than a text, a number, `true` or `false`.
    pub fn read<'a>(&self, message: impl Keyed<'a>) -> Option<Cow<'a, [u8]>> {
        let Content { headers, body } = message.content();
        let pointer = match self {
            Self::Header(name) => return headers.get(name).map(Cow::from),
            Self::Body => return Some(body.into()),
            Self::UpTo(end) => {
                // Preparing a search for a text takes longer than finding one byte.
                let at = match end.as_bytes() {
                    [byte] => memchr::memchr(*byte, body),
                    end => memmem::find(body, end),
                };
                return at.map(|at| body[..at].into());
            }
            Self::Json(pointer) => pointer,
        };
        let raw = body.get(message.find(pointer))?;
        match raw {
            [b'"', text @ .., b'"'] if !text.contains(&b'\\') => Some(text.into()),
            [b'"', ..] => serde_json::from_slice(raw).ok().map(|text: String| text.into_bytes().into()),
            [] | [b'{' | b'[' | b'n', ..] => None,
            plain => Some(plain.into()),
        }
    }
}

/// The value to which `names` lead in a JSON document, as it stands there. The parser goes at most 127 levels deep.
#[must_use]
pub fn json_at<'a>(body: &'a [u8], names: &[String]) -> Option<&'a str> {
    // Some programs on Windows write a byte order mark, which RFC 8259 lets a parser ignore.
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let mut found = None;
    // The way back out fails, because the rest was not read.
    let _ = Way { names, found: &mut found }.deserialize(&mut serde_json::Deserializer::from_slice(body));
    found.map(RawValue::get)
}

/// Follows the names of a pointer.
struct Way<'w, 'de> {
    names: &'w [String],
    found: &'w mut Option<&'de RawValue>,
}

impl<'de> DeserializeSeed<'de> for Way<'_, 'de> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        if self.names.is_empty() {
            *self.found = Some(Deserialize::deserialize(json)?);
            return Ok(());
        }
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Way<'_, 'de> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let Some((name, names)) = self.names.split_first() else { return Ok(()) };
        while let Some(is_it) = map.next_key_seed(Name(name))? {
            if is_it {
                return map.next_value_seed(Way { names, found: self.found });
            }
            map.next_value::<IgnoredAny>()?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        let Some((name, names)) = self.names.split_first() else { return Ok(()) };
        let Ok(place) = name.parse::<usize>() else { return Ok(()) };
        for _ in 0..place {
            if array.next_element::<IgnoredAny>()?.is_none() {
                return Ok(());
            }
        }
        array.next_element_seed(Way { names, found: self.found }).map(drop)
    }
}

/// Compares the name of a member with this one.
struct Name<'w>(&'w str);

impl<'de> DeserializeSeed<'de> for Name<'_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<bool, D::Error> {
        json.deserialize_str(self)
    }
}

impl Visitor<'_> for Name<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E>(self, name: &str) -> Result<bool, E> {
        Ok(name == self.0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(key: &str, body: &str) -> Option<String> {
        let key = Key::parse(key).expect("it is a key");
        key.read(body.as_bytes()).map(|key| String::from_utf8_lossy(&key).into_owned())
    }

    #[test]
    fn a_byte_order_mark_hides_no_key() {
        assert_eq!(read("json:/a", "\u{feff}{\"a\": \"b\"}").as_deref(), Some("b"));
    }

    #[test]
    fn a_key_is_found_where_it_is_said_to_be() {
        let body = r#" {"x": [1, {"b": 2}], "a": {"b": "c", "d/e": 17.0}, "big": 340282366920938463463374607431768211455,
            "t": true, "quoted": "a\"\u00e9", "": 5, "a": 6}"#;
        for (key, expected) in [
            ("json:/a/b", Some("c")),
            ("json:/a/d~1e", Some("17.0")),
            ("json:/x/1/b", Some("2")),
            ("json:/big", Some("340282366920938463463374607431768211455")),
            ("json:/t", Some("true")),
            ("json:/quoted", Some("a\"é")),
            ("json:/", Some("5")),
            ("json:/a", None),
            ("json:/x", None),
            ("json:/x/7", None),
            ("json:/x/b", None),
            ("json:/t/b", None),
            ("json:/none", None),
            ("upto:[1", Some(" {\"x\": ")),
            ("upto:|", None),
            ("body", Some(body)),
        ] {
            assert_eq!(read(key, body).as_deref(), expected, "{key}");
        }
        for wrong in ["", "json:", "json:a", "upto:", "Body", "xpath:/a"] {
            assert_eq!(Key::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn what_is_not_json_has_no_key_and_depth_costs_no_stack() {
        for body in ["", "a", "{", r#"{"a""#, r#"{"a":"#, r#"{"a":"b"#, r#"{"b":x,"a":1}"#, "null"] {
            assert_eq!(read("json:/a", body), None, "{body}");
        }
        let deep = "[".repeat(1 << 20);
        assert_eq!(read("json:/a", &format!("{{\"b\":{deep}")), None);
        assert_eq!(read("json:/a", &format!("{{\"a\":{deep}")), None);
        assert_eq!(read("json:/0/0/0", &deep), None);
        assert_eq!(read("json:/a", &format!("{{\"a\":1,\"b\":{deep}")).as_deref(), Some("1"));
    }

    proptest! {
        #[test]
        fn no_body_makes_it_panic(body in prop::collection::vec(prop_oneof![Just(b'{'), Just(b'"'), Just(b'a'), Just(b':'), Just(b','), Just(b'\\'), any::<u8>()], 0..40)) {
            for key in ["json:/a", "json:/a/0", "upto:a"] {
                let _ = Key::parse(key).unwrap().read(&*body);
            }
        }
    }
}
