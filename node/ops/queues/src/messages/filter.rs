//! The filter of the live tail: conditions, a text to search for, or a comparison with a JSON field.

use std::cmp::Ordering;

use bruit_broker::{Conditions, json_at};
use bruit_wire::nsq::Content;

use super::selection::is_condition;

/// Most names on the way to a field.
const DEPTH_MAX: usize = 100;

#[derive(Debug, PartialEq)]
pub(super) enum Filter {
    All,
    Only(Conditions),
    /// In lower case.
    Contains(String),
    /// `items > 3`, `address.city = Lyon`
    Field {
        path: Vec<String>,
        is: Vec<Ordering>,
        value: String,
    },
}

/// Each comparison, the longer ones first, with the outcomes that it accepts.
const COMPARISONS: [(&str, &[Ordering]); 6] = [
    ("!=", &[Ordering::Less, Ordering::Greater]),
    (">=", &[Ordering::Greater, Ordering::Equal]),
    ("<=", &[Ordering::Less, Ordering::Equal]),
    ("=", &[Ordering::Equal]),
    (">", &[Ordering::Greater]),
    ("<", &[Ordering::Less]),
];

impl Filter {
    pub(super) fn parse(text: &str) -> Self {
        let text = text.trim();
        if text.is_empty() {
            return Self::All;
        }
        // What cannot be read as conditions is a text, as it is while somebody still types it.
        if let Some(conditions) = is_condition(text).then(|| Conditions::typed(text).ok()).flatten() {
            return Self::Only(conditions);
        }
        let is_name =
            |name: &str| !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "._-".contains(c));
        let found = COMPARISONS.iter().find_map(|(sign, is)| {
            let (name, value) = text.split_once(sign)?;
            let (name, value) = (name.trim(), value.trim().trim_matches('"'));
            (is_name(name) && !value.is_empty()).then(|| Self::Field {
                path: name.split('.').map(str::to_owned).collect(),
                is: is.to_vec(),
                value: value.to_owned(),
            })
        });
        found.unwrap_or_else(|| Self::Contains(text.to_lowercase()))
    }

    /// # Errors
    /// No message could match, because the field is deeper than bodies are read.
    pub(super) fn checked(self) -> Result<Self, String> {
        match &self {
            Self::Field { path, .. } if path.len() > DEPTH_MAX => Err(format!(
                "the filter's field is {} levels deep, and at most {DEPTH_MAX} are searched",
                path.len()
            )),
            _ => Ok(self),
        }
    }

    pub(super) fn accepts<'a>(&self, content: impl Into<Content<'a>>) -> bool {
        let content @ Content { body, .. } = content.into();
        match self {
            Self::All => true,
            Self::Only(conditions) => conditions.fit(content),
            Self::Contains(text) => String::from_utf8_lossy(body).to_lowercase().contains(text),
            Self::Field { path, is, value } => {
                json_at(body, path).is_some_and(|found| is.contains(&compare(found, value)))
            }
        }
    }
}

/// As numbers if both are, else as texts.
fn compare(found: &str, wanted: &str) -> Ordering {
    if found.starts_with('"') {
        return serde_json::from_str::<String>(found).unwrap_or_default().as_str().cmp(wanted);
    }
    match (Decimal::parse(found), Decimal::parse(wanted)) {
        (Some(found), Some(wanted)) => found.cmp(&wanted),
        _ => found.cmp(wanted),
    }
}

/// A number of any length: 0.DIGITS times ten to the power of `exponent`.
#[derive(Debug, PartialEq, Eq)]
struct Decimal {
    is_negative: bool,
    exponent: i64,
    /// Without zeros at either end; empty for 0, whose exponent is the lowest.
    digits: String,
}

impl Decimal {
    /// Parse `-12.50e3`.
    fn parse(text: &str) -> Option<Self> {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (mantissa, power) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = format!("{whole}{fraction}");
        if all.is_empty() || !all.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let power = i64::from(power.parse::<i32>().ok()?);
        let digits = all.trim_start_matches('0');
        let zeros = all.len() - digits.len();
        if digits.is_empty() {
            return Some(Self { is_negative: false, exponent: i64::MIN, digits: String::new() });
        }
        Some(Self {
            is_negative: text.starts_with('-'),
            exponent: whole.len() as i64 - zeros as i64 + power,
            digits: digits.trim_end_matches('0').to_owned(),
        })
    }

    fn cmp(&self, other: &Self) -> Ordering {
        let size = |one: &Self| (one.exponent, one.digits.clone());
        match (self.is_negative, other.is_negative) {
            (false, false) => size(self).cmp(&size(other)),
            (true, true) => size(other).cmp(&size(self)),
            (is_less, _) => {
                if is_less {
                    Ordering::Less
                } else {
                    Ordering::Greater
                }
            }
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
        assert!(Filter::parse("no json").accepts(b"\xff no JSON"));
    }

    #[test]
    fn numbers_are_compared_to_the_last_digit() {
        let in_order = [
            "-1e400",
            "-10.5",
            "-10",
            "-0.001",
            "0",
            "0.00099",
            "0.001",
            "9",
            "9.99",
            "10",
            "9007199254740992",
            "9007199254740993",
            "1234567890123456789",
            "1234567890123456790",
            "340282366920938463463374607431768211455",
        ];
        for (at, found) in in_order.iter().enumerate() {
            for (other, wanted) in in_order.iter().enumerate() {
                assert_eq!(compare(found, wanted), at.cmp(&other), "{found} and {wanted}");
            }
        }
        for same in
            [["10.0", "10"], ["1e1", "10"], ["0.1E+2", "10"], ["-0", "0.00"], ["+5", "5"], ["100", "1e2"]]
        {
            assert_eq!(compare(same[0], same[1]), Ordering::Equal, "{same:?}");
        }
        let number = ["", ".", "-", "1.2.3", "e5", "1e", "0x10", "1e99999999999"].map(Decimal::parse);
        assert!(number.iter().all(Option::is_none));
        let exact = br#"{"id": 1234567890123456789}"#;
        assert!(Filter::parse("id = 1234567890123456789").accepts(exact));
        assert!(!Filter::parse("id = 1234567890123456788").accepts(exact));
    }
}
