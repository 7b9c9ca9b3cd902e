//! How several messages travel with their headers: as the JSON body of `/publish/batch`. Pure.

use std::{borrow::Cow, collections::BTreeMap, fmt};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bruit_wire::nsq::{Content, HeaderBlock};
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{Error as _, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

/// Most messages that a node takes in one request.
pub const MESSAGES_MAX: usize = 1000;
/// Most bytes of JSON for one message's headers. It is enough for the largest block, with every byte escaped.
const HEADERS_JSON_MAX: usize = 128 << 10;

pub struct Entry {
    pub headers: HeaderBlock,
    pub body: Vec<u8>,
    /// As the parameters of `/publish`.
    pub delay: Option<String>,
    pub at: Option<String>,
}

/// A message as a client writes it.
#[derive(Default, Serialize)]
pub struct Outgoing<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
    pub headers: BTreeMap<&'a str, Cow<'a, str>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers_base64: BTreeMap<&'a str, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
}

/// Why a batch is refused.
#[derive(Debug)]
pub struct Invalid {
    /// A sentence that says what to write.
    pub why: String,
    /// The message that is at fault, from 0. `None` if the batch is malformed as a whole.
    pub index: Option<usize>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object")]
struct Batch<'a> {
    #[serde(borrow, deserialize_with = "limited")]
    messages: Vec<Written<'a>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a body")]
struct Written<'a> {
    body: Option<String>,
    body_base64: Option<String>,
    #[serde(borrow)]
    headers: Option<&'a RawValue>,
    #[serde(borrow)]
    headers_base64: Option<&'a RawValue>,
    delay: Option<String>,
    at: Option<String>,
}

/// # Errors
/// The batch is malformed, or one of its messages is.
pub fn parse(json: &[u8]) -> Result<Vec<Entry>, Invalid> {
    // The parser's error may quote a whole body.
    let invalid = |why: String, index| Invalid {
        why: format!(r#"{why:.300}; a batch is {{"messages":[{{"body":"text"}}]}}"#),
        index,
    };
    let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
    let Batch { messages } = serde_json::from_slice(json).map_err(|why| invalid(why.to_string(), None))?;
    let decode = |(index, written): (usize, Written<'_>)| {
        written.decode().map_err(|why| invalid(format!("message {}: {why}", index + 1), Some(index)))
    };
    messages.into_iter().enumerate().map(decode).collect()
}

/// Read the list, and stop at its limit: an entry takes far more memory than `{}`.
fn limited<'de, D: Deserializer<'de>>(json: D) -> Result<Vec<Written<'de>>, D::Error> {
    struct List;

    impl<'de> Visitor<'de> for List {
        type Value = Vec<Written<'de>>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "a list of 1 to {MESSAGES_MAX} messages")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
            let mut entries = Vec::new();
            while let Some(written) = list.next_element::<Written<'de>>()? {
                let number = entries.len() + 1;
                if number > MESSAGES_MAX {
                    return Err(A::Error::invalid_length(number, &self));
                }
                entries.push(written);
            }
            if entries.is_empty() { Err(A::Error::invalid_length(0, &self)) } else { Ok(entries) }
        }
    }
    json.deserialize_seq(List)
}

impl Written<'_> {
    fn decode(self) -> Result<Entry, String> {
        let mut headers = HeaderBlock::default();
        let mut add = |name: &str, value: &[u8]| {
            headers.add(&name.to_ascii_lowercase(), value).map_err(|why| why.to_string())
        };
        for (name, text) in texts(self.headers)? {
            add(&name, text.as_bytes())?;
        }
        for (name, text) in texts(self.headers_base64)? {
            add(
                &name,
                &BASE64_STANDARD.decode(text).map_err(|_| format!("the header {name} is not base64"))?,
            )?;
        }

        let body = match (self.body, self.body_base64) {
            (text, None) => text.unwrap_or_default().into_bytes(),
            (None, Some(text)) => BASE64_STANDARD.decode(text).map_err(|_| "body_base64 is not base64")?,
            (Some(_), Some(_)) => return Err("write either body or body_base64, not both".to_owned()),
        };
        let entry = Entry { headers, body, delay: self.delay, at: self.at };
        if entry.content().is_void() { Err("the body is empty".to_owned()) } else { Ok(entry) }
    }
}

fn texts(object: Option<&RawValue>) -> Result<BTreeMap<String, String>, &'static str> {
    match object.map(RawValue::get) {
        None => Ok(BTreeMap::new()),
        Some(json) if json.len() > HEADERS_JSON_MAX => Err("the headers are too large"),
        Some(json) => serde_json::from_str(json).map_err(|_| "write headers as an object of strings"),
    }
}

impl Entry {
    pub fn content(&self) -> Content<'_> {
        Content { headers: self.headers.headers(), body: &self.body }
    }
}

impl<'a> Outgoing<'a> {
    pub fn new(headers: impl Iterator<Item = (&'a str, &'a [u8])>, body: &'a [u8]) -> Self {
        let mut entry = Self { body: as_text(body), ..Self::default() };
        entry.body_base64 = entry.body.is_none().then(|| BASE64_STANDARD.encode(body));
        for (name, value) in headers {
            if let Some(text) = as_text(value) {
                entry.headers.insert(name, text.into());
            } else {
                entry.headers_base64.insert(name, BASE64_STANDARD.encode(value));
            }
        }
        entry
    }
}

/// The bytes as text, unless JSON's escapes would make that longer than base64.
fn as_text(bytes: &[u8]) -> Option<&str> {
    let escape = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 1,
        _ if *byte < b' ' => 5,
        _ => 0,
    };
    str::from_utf8(bytes).ok().filter(|_| bytes.iter().map(escape).sum::<usize>() <= bytes.len() / 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_has_the_index_of_its_message_unless_the_whole_batch_is_malformed() {
        assert_eq!(parse(br#"{"messages":[{"body":"a"},{"body_base64":"Yg=="}]}"#).unwrap()[1].body, b"b");
        let too_many = format!(r#"{{"messages":[{}{{}}]}}"#, "{},".repeat(MESSAGES_MAX));
        for (json, says, index) in [
            (r#"{"messages":[{"body":"a"},{},{}]}"#, "message 2: the body is empty;", Some(1)),
            (r#"{"messages":[{"body":"a"},{},"#, "EOF", None),
            (r#"{"messages":[]}"#, "invalid length 0", None),
            (&too_many, "invalid length 1001", None),
        ] {
            let invalid = parse(json.as_bytes()).err().unwrap();
            assert!(invalid.why.starts_with(says) && invalid.index == index, "{invalid:?}");
        }
    }
}
