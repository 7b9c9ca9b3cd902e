//! The filter of the live tail: conditions, a text to search for, or a comparison with a JSON field.

use bruit_policy::{AND, Comparison, Conditions, Key};
use bruit_wire::nsq::Content;

/// Most names on the way to a field.
const DEPTH_MAX: usize = 100;

#[derive(Debug, PartialEq)]
pub(super) enum Filter {
    All,
    Only(Conditions),
    /// In lower case. A text such as `type ~ order.*` is meant as conditions too.
    Contains(String, Option<Conditions>),
    /// One field. Its value may be meant as it stands, commas included, or as in conditions.
    Field(Comparison, Option<Conditions>),
}

impl Filter {
    pub(super) fn parse(text: &str) -> Self {
        let text = text.trim();
        let field = Comparison::parse(text).filter(|it| it.is_field && it.sign != "~" && !text.contains(AND));
        match (field, Conditions::typed(text).ok()) {
            _ if text.is_empty() => Self::All,
            (Some(field), conditions) => Self::Field(field, conditions),
            (None, Some(conditions)) if Conditions::begin_with_key(text) => Self::Only(conditions),
            // What cannot be read as conditions is a text, as it is while somebody still types it.
            (None, conditions) => Self::Contains(text.to_lowercase(), conditions),
        }
    }

    /// # Errors
    /// No message could match, because the field is deeper than bodies are read.
    pub(super) fn checked(self) -> Result<Self, String> {
        match &self {
            Self::Field(Comparison { key: Key::Json(path), .. }, _) if path.len() > DEPTH_MAX => {
                Err(format!(
                    "the filter's field is {} levels deep, and at most {DEPTH_MAX} are searched",
                    path.len()
                ))
            }
            _ => Ok(self),
        }
    }

    /// What to write instead of a text that looks like conditions, and is malformed or probably matches nothing.
    pub(super) fn hint(text: &str) -> Option<String> {
        let text = text.trim();
        if text.is_empty() || !Conditions::are_meant(text) {
            return None;
        }
        Conditions::typed(text).map_or_else(Some, |conditions| conditions.hint())
    }

    pub(super) const fn conditions(&self) -> Option<&Conditions> {
        match self {
            Self::All => None,
            Self::Only(conditions) => Some(conditions),
            Self::Contains(_, conditions) | Self::Field(_, conditions) => conditions.as_ref(),
        }
    }

    pub(super) fn accepts<'a>(&self, content: impl Into<Content<'a>>) -> bool {
        let content @ Content { body, .. } = content.into();
        match self {
            Self::All => true,
            Self::Only(conditions) => conditions.fit(content),
            Self::Contains(_, Some(conditions)) | Self::Field(_, Some(conditions))
                if conditions.fit(content) =>
            {
                true
            }
            Self::Contains(text, _) => String::from_utf8_lossy(body).to_lowercase().contains(text),
            Self::Field(field, _) => field.fits_loosely(content),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_found_by_a_text_or_by_a_field() {
        let body = br#"{"items": 4, "address": {"city": "Lyon"}, "paid": true}"#;
        for (filter, accepts) in [
            ("", true),
            ("lyon", true),
            ("Porto", false),
            ("items > 3", true),
            ("items>=4.0", true),
            ("items < 4", false),
            ("address.city = Lyon", true),
            ("address.city != \"Lyon\"", false),
            ("address.city = Rome,Lyon", true),
            ("items > 3 && address.city ~ L*", true),
            ("paid = true", true),
            ("absent = 1", false),
            ("{\"items\": 4", true),
        ] {
            assert_eq!(Filter::parse(filter).accepts(body), accepts, "{filter}");
        }
        assert!(!Filter::parse("items > 3").accepts(b"\xff no JSON"));
        assert!(Filter::parse("zip = 0123").accepts(br#"{"zip": "0123"}"#));
        assert!(!Filter::parse("zip = 123").accepts(br#"{"zip": "0123"}"#), "a text is none");
        assert!(Filter::parse("a = null").accepts(br#"{"a": null}"#));
        assert!(Filter::parse("a ~ b").accepts(b"if a ~ b"));
        assert!(Filter::parse("no json").accepts(b"\xff no JSON"));
        let exact = br#"{"id": 1234567890123456789}"#;
        assert!(Filter::parse("id = 1234567890123456789").accepts(exact));
        assert!(!Filter::parse("id = 1234567890123456788").accepts(exact));
    }
}
