//! A message's attributes, and the headers in which they are stored. Pure.
//!
//! Each attribute is a header of the same name. What else SQS needs has the prefix `aws.`, which it reserves. A message may come
//! from any publisher, so whatever its headers and body are, they read as something that SQS could have accepted.

use std::borrow::Cow;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bruit_policy::Gate;
use bruit_wire::nsq::{Content, HeaderBlock, Headers};

use crate::{
    checksum,
    error::{Kind, Result, quoted},
    protocol::is_xml,
    requests::{AttributeValue, Map},
};

/// Most attributes of a message.
pub(crate) const ATTRIBUTES_MAX: usize = 10;
/// Longest name or type of an attribute.
pub(crate) const NAME_MAX: usize = 256;
const DIGITS_MAX: usize = 38;

/// Followed by an attribute's name: its type, unless that is `String`.
const TYPE: &str = "aws.type.";
pub(crate) const GROUP: &str = bruit_policy::SQS_GROUP;
/// The deduplication id, as the last word. Before it may stand the queue's last deletion, and the group within which it holds.
pub(crate) const DEDUPE: &str = bruit_policy::SQS_DEDUPE;
pub(crate) const TRACE: &str = "aws.trace";
pub(crate) const SENDER: &str = "aws.sender";
/// Of a dead letter: the queue in which it died, its first id and time, and how often it was received.
pub(crate) const SOURCE: &str = bruit_policy::moves::SQS_SOURCE;
pub(crate) const FIRST_ID: &str = bruit_policy::moves::SQS_FIRST_ID;
pub(crate) const FIRST_SENT: &str = bruit_policy::moves::SQS_FIRST_SENT;
pub(crate) const RECEIVES: &str = bruit_policy::moves::SQS_RECEIVES;

/// Marks a body that was no text.
const ENCODED: Attribute<'static> = Attribute {
    name: Cow::Borrowed("encoding"),
    data_type: Cow::Borrowed("String"),
    value: Cow::Borrowed(b"base64"),
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Attribute<'a> {
    pub(crate) name: Cow<'a, str>,
    pub(crate) data_type: Cow<'a, str>,
    pub(crate) value: Cow<'a, [u8]>,
}

impl Attribute<'_> {
    pub(crate) fn is_binary(&self) -> bool {
        self.data_type.starts_with("Binary")
    }

    /// What it adds to the size of its message.
    pub(crate) fn size(&self) -> usize {
        self.name.len() + self.data_type.len() + self.value.len()
    }

    pub(crate) fn add_to(&self, block: &mut HeaderBlock) {
        block.add_unchecked(&self.name, &self.value);
        if self.data_type != "String" {
            block.add_unchecked(&format!("{TYPE}{}", self.name), self.data_type.as_bytes());
        }
    }

    /// Why SQS would not take its type and value.
    fn flaw(&self) -> Option<&'static str> {
        let (base, label) = self
            .data_type
            .split_once('.')
            .map_or((&*self.data_type, None), |(base, label)| (base, Some(label)));
        if self.data_type.len() > NAME_MAX || label == Some("") || !self.data_type.chars().all(is_xml) {
            return Some("has an invalid type");
        }
        match (base, text(&self.value)) {
            _ if self.value.is_empty() => Some("must contain a non-empty value of its type"),
            ("Binary", _) | ("String", Some(_)) => None,
            ("Number", Some(number)) if is_number(number) => None,
            ("Number", _) => Some("is no number of up to 38 digits"),
            ("String", None) => Some("contains characters that are not allowed: send it as Binary"),
            _ => Some("has an invalid type: write String, Number or Binary, with an optional .label"),
        }
    }
}

pub(crate) fn checksum_of(attributes: &[Attribute<'_>]) -> Option<checksum::Md5> {
    checksum::of_attributes(attributes.iter().map(|it| (&*it.name, &*it.data_type, &*it.value)))
}

/// Check the attributes of a send.
pub(crate) fn sent(attributes: Map<AttributeValue>) -> Result<Vec<Attribute<'static>>> {
    let mut checked: Vec<Attribute<'static>> = Vec::new();
    for (name, value) in attributes.0.at_most(ATTRIBUTES_MAX, "message attributes")? {
        if !is_name(&name) || checked.iter().any(|earlier| earlier.name == name) {
            return Err(Kind::InvalidParameterValue.because(format_args!(
                "Message attribute name '{}' is invalid or repeated. A name has 1 to {NAME_MAX} letters, digits, hyphens, \
                 underscores and single inner dots, and does not begin with AWS. or Amazon.",
                quoted(&name)
            )));
        }
        checked.push(typed(name, value)?);
    }
    Ok(checked)
}

/// Check the system attributes of a send. There is only one.
pub(crate) fn sent_trace(attributes: Map<AttributeValue>) -> Result<Option<Attribute<'static>>> {
    let Some((name, value)) = attributes.0.at_most(1, "message system attributes")?.pop() else {
        return Ok(None);
    };
    let trace = typed(name, value)?;
    if trace.name != "AWSTraceHeader" || trace.data_type != "String" || trace.value.len() > 4096 {
        let why = "The only message system attribute is AWSTraceHeader, a String of up to 4096 bytes.";
        return Err(Kind::InvalidParameterValue.because(why));
    }
    Ok(Some(trace))
}

fn typed(
    name: String,
    AttributeValue { data_type, string_value, binary_value }: AttributeValue,
) -> Result<Attribute<'static>> {
    let invalid = |name: &str, flaw| {
        Kind::InvalidParameterValue.because(format_args!("Message attribute '{}' {flaw}.", quoted(name)))
    };
    let data_type = data_type.unwrap_or_default();
    let value = match data_type.starts_with("Binary") {
        true => {
            BASE64.decode(binary_value.unwrap_or_default()).map_err(|_| invalid(&name, "is not base64"))?
        }
        false => string_value.unwrap_or_default().into_bytes(),
    };
    let attribute = Attribute { name: name.into(), data_type: data_type.into(), value: value.into() };
    attribute.flaw().map_or(Ok(()), |flaw| Err(invalid(&attribute.name, flaw)))?;
    Ok(attribute)
}

/// The body and the attributes of a stored message.
pub(crate) fn stored(Content { headers, body }: Content<'_>) -> (Cow<'_, str>, Vec<Attribute<'_>>) {
    let (body, mut attributes) = match text(body) {
        Some(body) => (Cow::Borrowed(body), Vec::new()),
        None => (BASE64.encode(body).into(), vec![ENCODED]),
    };
    for (name, value) in headers
        .iter()
        .filter(|(name, _)| is_name(name) && ![Gate::TERM, Gate::AHEAD, bruit_queues::ORIGIN].contains(name))
    {
        if attributes.len() == ATTRIBUTES_MAX || attributes.iter().any(|earlier| earlier.name == name) {
            continue;
        }
        // Names of attributes differ by case, and `Headers::get` would not tell them apart.
        let declared = headers.iter().find(|(other, _)| other.strip_prefix(TYPE) == Some(name));
        let types =
            declared.and_then(|(_, data_type)| text(data_type)).into_iter().chain(["String", "Binary"]);
        let mut readings = types.map(|data_type| Attribute {
            name: name.into(),
            data_type: data_type.into(),
            value: value.into(),
        });
        attributes.extend(readings.find(|attribute| attribute.flaw().is_none()));
    }
    (body, attributes)
}

/// The value of one of SQS's own headers, unless it is malformed.
pub(crate) fn own<'a>(headers: Headers<'a>, name: &str) -> Option<&'a str> {
    text(headers.get(name)?).filter(|value| !value.is_empty())
}

/// The bytes as a text, if SQS allows all its characters.
pub(crate) fn text(bytes: &[u8]) -> Option<&str> {
    // Without control characters, only U+FFFE and U+FFFF are left to look for. This test takes many bytes at a time.
    let is_plain = bytes.iter().fold(true, |is_plain, byte| is_plain & (*byte >= b' ') & (*byte != 0xef));
    str::from_utf8(bytes).ok().filter(|text| is_plain || text.chars().all(is_xml))
}

fn is_name(name: &str) -> bool {
    let is_reserved =
        |prefix: &str| name.get(..prefix.len()).is_some_and(|it| it.eq_ignore_ascii_case(prefix));
    let is_part = |part: &str| {
        !part.is_empty() && part.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(&c))
    };
    name.len() <= NAME_MAX && name.split('.').all(is_part) && !is_reserved("aws.") && !is_reserved("amazon.")
}

fn is_number(text: &str) -> bool {
    let mantissa = text.split(['e', 'E']).next().unwrap_or_default();
    let digits = mantissa.trim_matches(['+', '-', '0', '.']).bytes().filter(u8::is_ascii_digit).count();
    digits <= DIGITS_MAX && text.parse::<f64>().is_ok_and(f64::is_finite)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn send(attributes: serde_json::Value) -> Result<Vec<Attribute<'static>>> {
        sent(serde_json::from_value(attributes).unwrap())
    }

    #[test]
    fn attributes_come_back_with_their_types_also_if_their_names_differ_only_by_case() {
        let attributes = send(json!({
            "N": { "DataType": "Number.java.lang.Long", "StringValue": "007" },
            "b": { "DataType": "Binary", "BinaryValue": "dGV4dA==" },
            "n": { "DataType": "String", "StringValue": "x" },
        }));
        let (attributes, mut block) = (attributes.unwrap(), HeaderBlock::default());
        attributes.iter().for_each(|attribute| attribute.add_to(&mut block));
        assert_eq!(stored(Content { headers: block.headers(), body: b"hi" }), ("hi".into(), attributes));
    }

    #[test]
    fn what_sqs_would_refuse_is_left_out_or_read_as_bytes() {
        let mut block = HeaderBlock::default();
        let headers: [(&str, &[u8]); 6] = [
            ("a*b", b"x"),
            ("empty", b""),
            ("raw", b"\0"),
            ("n", b"x"),
            ("aws.type.n", b"Number"),
            ("encoding", b"gzip"),
        ];
        headers.iter().for_each(|(name, value)| block.add_unchecked(name, value));
        let (body, attributes) = stored(Content { headers: block.headers(), body: "\u{fffe}".as_bytes() });
        let seen = Vec::from_iter(attributes.iter().map(|it| (&*it.name, &*it.data_type)));
        assert_eq!(
            (&*body, seen),
            ("77++", vec![("encoding", "String"), ("raw", "Binary"), ("n", "String")])
        );
    }

    #[test]
    fn names_types_and_values_are_checked() {
        let one = |name: &str, data_type, value| {
            send(json!({ name: { "DataType": data_type, "StringValue": value } }))
        };
        for name in ["", ".a", "a.", "a..b", "AWS.x", "amazon.x", "a b", "ä", &"x".repeat(257)] {
            assert!(one(name, "String", "v").is_err(), "{name}");
        }
        let many = "1".repeat(39);
        for (data_type, value) in [
            ("Text", "v"),
            ("String.", "v"),
            ("String", ""),
            ("Binary", "v"),
            ("Number", "NaN"),
            ("Number", &many),
        ] {
            assert!(one("a", data_type, value).is_err(), "{data_type} {value}");
        }
        assert!(one("awsome", "Number", "-1.5e10").is_ok());
    }
}
