//! Reads the form of the query protocol, and gives it the shape that the same request has in JSON. Pure.

use std::collections::BTreeMap;

use percent_encoding::percent_decode;
use serde_json::{Map, Value};

use crate::error::{Kind, Result, quoted};

/// Most parameters of a request. A full batch with all its attributes has about 400.
const PARAMETERS_MAX: usize = 2000;

/// How numbered parameters are put together.
#[derive(Clone, Copy)]
enum Shape {
    /// A list of texts.
    Texts,
    /// A list of requests.
    Entries,
    /// A map. Each item has a member of this name, and a `Value`.
    Map(&'static str),
}

/// The names of numbered parameters, and what they are called in JSON.
const NUMBERED: [(&str, &str, Shape); 11] = [
    ("Attribute", "Attributes", Shape::Map("Name")),
    ("AttributeName", "AttributeNames", Shape::Texts),
    ("ChangeMessageVisibilityBatchRequestEntry", "Entries", Shape::Entries),
    ("DeleteMessageBatchRequestEntry", "Entries", Shape::Entries),
    ("MessageAttribute", "MessageAttributes", Shape::Map("Name")),
    ("MessageAttributeName", "MessageAttributeNames", Shape::Texts),
    ("MessageSystemAttribute", "MessageSystemAttributes", Shape::Map("Name")),
    ("MessageSystemAttributeName", "MessageSystemAttributeNames", Shape::Texts),
    ("SendMessageBatchRequestEntry", "Entries", Shape::Entries),
    ("Tag", "Tags", Shape::Map("Key")),
    ("TagKey", "TagKeys", Shape::Texts),
];

/// Parameters, each with what is left of its name.
type Fields = Vec<(String, String)>;

/// The decoded names and values of a form or a query.
pub(crate) fn pairs(form: &[u8]) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    let decode = |text: &[u8]| {
        let spaced = Vec::from_iter(text.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }));
        percent_decode(&spaced).collect()
    };
    form.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty()).map(move |pair| {
        let mut parts = pair.splitn(2, |byte| *byte == b'=');
        (decode(parts.next().unwrap_or_default()), decode(parts.next().unwrap_or_default()))
    })
}

pub(crate) fn has_action(form: &[u8]) -> bool {
    form.split(|byte| *byte == b'&').any(|pair| pair.starts_with(b"Action="))
}

/// Read a request's query and its body as one form.
pub(crate) fn read(query: &[u8], body: &[u8]) -> Result<Value> {
    let mut fields = Fields::new();
    for (name, value) in pairs(query).chain(pairs(body)) {
        if fields.len() == PARAMETERS_MAX {
            return Err(Kind::InvalidParameterValue
                .because(format_args!("A request may have {PARAMETERS_MAX} parameters.")));
        }
        let name = String::from_utf8_lossy(&name).into_owned();
        let Ok(value) = String::from_utf8(value) else {
            let kind = if name.ends_with("MessageBody") {
                Kind::InvalidMessageContents
            } else {
                Kind::InvalidParameterValue
            };
            return Err(kind.because(format_args!("The parameter {} is not UTF-8.", quoted(&name))));
        };
        fields.push((name, value));
    }
    Ok(request(fields, true))
}

fn request(fields: Fields, may_have_entries: bool) -> Value {
    let (mut members, mut numbered) = (Map::new(), BTreeMap::<usize, BTreeMap<u64, Fields>>::new());
    for (name, value) in fields {
        let (first, rest) = name.split_once('.').unwrap_or((&name, ""));
        let is_allowed = |shape: &Shape| may_have_entries || !matches!(shape, Shape::Entries);
        let Some(row) = NUMBERED.iter().position(|(known, _, shape)| *known == first && is_allowed(shape))
        else {
            members.insert(name, value.into());
            continue;
        };
        // Old clients leave the number out if there is one item.
        let (number, behind) = rest.split_once('.').unwrap_or((rest, ""));
        let (number, member) = number.parse().map_or((0, rest), |number| (number, behind));
        numbered.entry(row).or_default().entry(number).or_default().push((member.to_owned(), value));
    }

    for (row, items) in numbered {
        let (_, name, shape) = NUMBERED[row];
        let items = items.into_values();
        let value = match shape {
            Shape::Texts => items.flatten().map(|(_, text)| text).filter(|text| !text.is_empty()).collect(),
            Shape::Entries => items.map(|entry| request(entry, false)).collect(),
            Shape::Map(key) => items.filter_map(|item| map_item(key, item)).collect(),
        };
        members.insert(name.to_owned(), value);
    }
    members.into()
}

/// The key and the value of an item of a map. The value is a text, or has members of its own.
fn map_item(key_member: &str, item: Fields) -> Option<(String, Value)> {
    let (mut key, mut text, mut members) = (None, String::new(), Map::new());
    for (member, value) in item {
        match member.strip_prefix("Value.") {
            Some(inner) => drop(members.insert(inner.to_owned(), value.into())),
            None if member == key_member => key = Some(value),
            None => text = value,
        }
    }
    Some((key?, if members.is_empty() { text.into() } else { members.into() }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn numbered_parameters_become_lists_and_maps_in_the_order_of_their_numbers() {
        let entry = "SendMessageBatchRequestEntry";
        let body = format!(
            "{entry}.10.Id=c&{entry}.2.Id=b&{entry}.2.MessageBody=a+%2B%C3%A4&{entry}.2.MessageAttribute.1.Name=n&\
             {entry}.2.MessageAttribute.1.Value.DataType=String&Attribute.Name=A&Attribute.Value=1&AttributeName=All&\
             Tag.1.Key=k&Tag.1.Value="
        );
        let expected = json!({
            "Action": "X",
            "Entries": [
                { "Id": "b", "MessageBody": "a +ä", "MessageAttributes": { "n": { "DataType": "String" } } },
                { "Id": "c" },
            ],
            "Attributes": { "A": "1" },
            "AttributeNames": ["All"],
            "Tags": { "k": "" },
        });
        assert_eq!(read(b"Action=X", body.as_bytes()), Ok(expected));
    }

    #[test]
    fn a_hostile_form_is_refused_or_stays_flat() {
        assert_eq!(read(b"", b"MessageBody=%ff").unwrap_err().kind, Kind::InvalidMessageContents);
        assert!(read(b"", "a=1&".repeat(PARAMETERS_MAX + 1).as_bytes()).is_err());
        let deep = "SendMessageBatchRequestEntry.1.".repeat(50_000);
        assert!(read(b"", deep.as_bytes()).unwrap()["Entries"][0].get("Entries").is_none());
    }
}
