//! The keys in a producer's messages, for the policies that read them. Pure.

use bruit_policy::Key;
use serde_json::{Value, json};

use crate::outside::KEY_HEADER;

#[derive(Debug, Clone)]
pub struct MessageKey {
    key: Key,
    /// How many values take turns. `None` if each message has its own.
    values: Option<usize>,
}

impl MessageKey {
    pub(super) fn parse(key: &str, values: &str, has_headers: bool) -> Result<Self, String> {
        let key = match Key::parse(key) {
            Some(Key::Header(_)) if !has_headers => {
                return Err("a header needs protocol = \"http\"".to_owned());
            }
            Some(key @ (Key::Header(_) | Key::Json(_))) => key,
            _ => return Err("write a key such as \"json:/customer\" or \"header:tenant\"".to_owned()),
        };
        match values.parse() {
            Ok(count @ 1..) => Ok(Self { key, values: Some(count) }),
            _ if values == "unique" => Ok(Self { key, values: None }),
            _ => Err("write the number of its values, or \"unique\"".to_owned()),
        }
    }

    pub(super) fn is_idempotency_key(&self) -> bool {
        matches!(&self.key, Key::Header(name) if name.eq_ignore_ascii_case(KEY_HEADER))
    }

    fn value(&self, producer: &str, number: usize) -> String {
        self.values.map_or_else(|| format!("{producer}-{number}"), |count| (number % count).to_string())
    }

    /// The key as a line of an HTTP request, if it is a header.
    pub fn header_line(&self, producer: &str, number: usize) -> Option<String> {
        let Key::Header(name) = &self.key else { return None };
        Some(format!("Bruit-Header-{name}: {}\r\n", self.value(producer, number)))
    }

    /// Add the key to a body, unless it is a header or its place is taken.
    pub fn add_to(&self, body: &mut Value, producer: &str, number: usize) {
        let Key::Json(names) = &self.key else { return };
        let place = names
            .iter()
            .try_fold(body, |at, name| Some(at.as_object_mut()?.entry(name).or_insert(json!({}))));
        if let Some(place) = place.filter(|place| **place == json!({})) {
            *place = self.value(producer, number).into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_take_turns_or_are_unique_and_overwrite_nothing() {
        let mut body = json!({ "number": 7 });
        for (key, values) in
            [("json:/a/b", "5"), ("json:/a/id", "unique"), ("json:/number", "2"), ("json:/number/c", "2")]
        {
            MessageKey::parse(key, values, false).unwrap().add_to(&mut body, "shop", 7);
        }
        assert_eq!(body, json!({ "number": 7, "a": { "b": "2", "id": "shop-7" } }));

        let header = MessageKey::parse("header:p", "3", true).unwrap().header_line("shop", 7);
        assert_eq!(header.unwrap(), "Bruit-Header-p: 1\r\n");
        for (key, values) in [("header:p", "3"), ("body", "3"), ("json:/a", "0")] {
            assert!(MessageKey::parse(key, values, false).is_err(), "{key}");
        }
    }
}
