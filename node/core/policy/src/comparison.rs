//! A condition as people type it: a key or a field, a sign, and a value. Pure.

use std::{cmp::Ordering, fmt};

use bruit_wire::nsq::Content;
use serde_json::value::RawValue;

use super::{
    date::{self, Date},
    key::{Key, json_at},
};

/// Each sign, the longer ones first, with the outcomes that it accepts. Patterns are no comparison, and have none.
const SIGNS: [(&str, &[Ordering]); 8] = [
    ("!=", &[Ordering::Less, Ordering::Greater]),
    (">=", &[Ordering::Greater, Ordering::Equal]),
    ("<=", &[Ordering::Less, Ordering::Equal]),
    ("==", &[Ordering::Equal]),
    ("=", &[Ordering::Equal]),
    (">", &[Ordering::Greater]),
    ("<", &[Ordering::Less]),
    ("~", &[]),
];

/// Signs of other languages, each with the one to write.
const FOREIGN_SIGNS: [(&str, &str); 5] =
    [("<>", "!="), ("!==", "!="), ("===", "="), ("=>", ">="), ("=<", "<=")];

/// `json:/items > 3`, `address.city != Lyon`
#[derive(Debug, PartialEq, Eq)]
pub struct Comparison {
    pub key: Key,
    /// The key as a policy names it.
    pub(super) key_text: String,
    /// Whether it was typed as a field, without `json:`.
    pub is_field: bool,
    /// Whether the sign has spaces around it.
    pub(super) is_spaced: bool,
    pub sign: &'static str,
    accepts: &'static [Ordering],
    /// As it was typed, with any quotation marks.
    value: String,
    /// The value, if it is a date.
    date: Option<Date>,
}

/// What a message has at a key.
pub(super) struct Found {
    value: String,
    /// Otherwise the value is JSON.
    is_text: bool,
    number: Option<Decimal>,
}

impl Comparison {
    /// Split a text at its first sign.
    pub fn parse(text: &str) -> Option<Self> {
        let (left, rest) = text.split_at(text.find(['!', '<', '>', '=', '~'])?);
        let (sign, accepts) = SIGNS.into_iter().find(|(sign, _)| rest.starts_with(sign))?;
        let right = &rest[sign.len()..];
        let is_field = Key::parse(left.trim()).is_none();
        let key_text = if is_field { pointer(left.trim())? } else { left.trim().to_owned() };
        let value = Some(right.trim().to_owned()).filter(|value| !value.is_empty())?;
        let is_spaced = left.ends_with(' ') && right.starts_with(' ');
        let plain = Self {
            key: Key::parse(&key_text)?,
            key_text,
            is_field,
            is_spaced,
            sign,
            accepts,
            value,
            date: None,
        };
        Some(Self { date: Date::parse(plain.wanted()), ..plain })
    }

    fn is_ranking(&self) -> bool {
        self.sign.starts_with(['<', '>'])
    }

    /// Whether policies and routes have its sign too.
    pub(super) fn is_storable(&self) -> bool {
        ["=", "==", "~"].contains(&self.sign)
    }

    /// What to write instead, if it would select other messages than were meant. A misread value makes `=` match nothing, but
    /// `!=` and `<` everything, and the command may be one that drops messages.
    pub(super) fn doubt(&self) -> Option<String> {
        let Self { sign, value, .. } = self;
        let typed = if self.is_spaced { String::new() } else { format!("{sign}{value}") };
        if let Some((foreign, own)) = FOREIGN_SIGNS.iter().find(|(foreign, _)| typed.starts_with(foreign)) {
            return Some(format!("write {own} for {foreign}"));
        }
        if self.is_storable() || self.quoted().is_some() || self.date.is_some() {
            return None;
        }

        let is_one = !value.contains(|c: char| c.is_whitespace() || ",;|&*<>=~\"'`“”‘’„«[({".contains(c));
        let is_serial = date::begins_with_year(value) && !date::is_miswritten(value);
        let lower = value.to_lowercase();
        let advice = match lower.as_str() {
            _ if *sign != "!=" && is_one && (is_serial || Decimal::parse(value).is_some()) => return None,
            // As a text it would be compared without its zone, or not at all.
            _ if *sign != "!=" && value.get(..10).is_some_and(|day| Date::parse(day).is_some()) => {
                return Some(format!(
                    "after {sign}, write a date such as 2026-05-01T09:45+02:00, and && between conditions"
                ));
            }
            _ if *sign != "!=" => {
                "write a number such as 1000 or a date such as 2026-05-01, and && between conditions"
            }
            _ if !is_one => "write one value, and && between conditions",
            "true" | "false" | "null" if lower == *value => return None,
            "true" | "false" | "null" | "none" | "nil" | "undefined" => "write true, false or null",
            _ => return None,
        };
        Some(format!("after {sign}, {advice}. Put {value} in quotation marks if you mean that text"))
    }

    /// What to write instead, if the value may be meant as a date, and is not read as one.
    pub(super) fn hint(&self) -> Option<String> {
        let wanted = self.wanted();
        let has_year = wanted.split(|c: char| !c.is_ascii_digit()).any(|digits| digits.len() == 4);
        let is_text = self.date.is_none() && Decimal::parse(wanted).is_none();
        (self.is_ranking() && has_year && is_text)
            .then(|| format!("{wanted} is compared as a text: write a date such as 2026-05-01T09:45"))
    }

    /// The value without quotation marks.
    fn wanted(&self) -> &str {
        self.quoted().unwrap_or(self.value.trim_matches('"'))
    }

    fn quoted(&self) -> Option<&str> {
        ['"', '\''].into_iter().find_map(|mark| {
            self.value.strip_prefix(mark)?.strip_suffix(mark).filter(|it| !it.contains(mark))
        })
    }

    /// A message without the key meets no comparison.
    pub fn fits(&self, content: Content<'_>) -> bool {
        self.read(content).is_some_and(|found| self.holds_for(&found))
    }

    /// Like [`fits`](Self::fits), for what only shows messages. It also guesses what is meant by values of different kinds, as in
    /// `day > 2026` or `tags != vip`.
    pub fn fits_loosely(&self, content: Content<'_>) -> bool {
        let outcome =
            self.read(content).and_then(|found| self.outcome(&found).or_else(|| self.guess(&found)));
        outcome.is_some_and(|outcome| self.accepts.contains(&outcome))
    }

    fn guess(&self, Found { value, is_text, .. }: &Found) -> Option<Ordering> {
        let wanted = self.wanted();
        let is_meant = match value.as_str() {
            _ if *is_text => {
                value.starts_with(|c: char| c.is_ascii_digit()) && Decimal::parse(wanted).is_some()
            }
            _ if self.sign != "!=" => false,
            "true" => wanted != "1",
            "false" => wanted != "0",
            list => {
                let items: Vec<&RawValue> = serde_json::from_str(list).ok()?;
                let is_wanted = |raw: &str| {
                    raw == wanted || serde_json::from_str::<String>(raw).is_ok_and(|it| it == wanted)
                };
                !items.iter().any(|item| is_wanted(item.get()))
            }
        };
        is_meant.then(|| value.as_str().cmp(wanted))
    }

    pub(super) fn holds_for(&self, found: &Found) -> bool {
        self.outcome(found).is_some_and(|outcome| self.accepts.contains(&outcome))
    }

    pub(super) fn read(&self, content: Content<'_>) -> Option<Found> {
        let (value, is_text) = match &self.key {
            Key::Json(names) => match json_at(content.body, names)? {
                raw if raw.starts_with('"') => (serde_json::from_str(raw).ok()?, true),
                raw => (raw.to_owned(), false),
            },
            key => (String::from_utf8_lossy(&key.read(content)?).into_owned(), true),
        };
        Some(Found { number: Decimal::parse(&value), value, is_text })
    }

    fn outcome(&self, Found { value: found, is_text, number }: &Found) -> Option<Ordering> {
        let wanted = self.wanted();
        // The text "0123" is not 123, but "10" is more than 9.
        let is_ranking = self.is_ranking();
        let is_numeric = !is_text || (is_ranking && self.quoted().is_none());
        match (number, Decimal::parse(wanted).filter(|_| is_numeric)) {
            (Some(found), Some(wanted)) => Some(found.cmp(&wanted)),
            // Otherwise null and "n/a" would be more than any number.
            (_, number) if is_ranking && (number.is_some() || !is_text) => None,
            // Nor may `tags != vip` select ["vip"], or `paid != 1` true.
            _ if !is_text && found.starts_with('[') && wanted != "null" && !wanted.starts_with('[') => None,
            (_, Some(_)) if ["true", "false"].contains(&found.as_str()) => None,
            _ if is_ranking => self.rank(found),
            _ if self.sign == "!=" && self.is_same_date(found) => Some(Ordering::Equal),
            _ => Some(found.as_str().cmp(wanted)),
        }
    }

    /// Where a text stands to the value. A date is neither before nor after what is written otherwise, such as "n/a" or 1.5.2026.
    fn rank(&self, found: &str) -> Option<Ordering> {
        let wanted = self.date.as_ref().map_or(self.wanted(), |date| &date.padded);
        let is_one_a_date = match (Date::parse(found), &self.date) {
            (Some(found), Some(wanted)) => return Some(found.compare(wanted)),
            (Some(found), None) => found.has_day() && wanted.contains(|c: char| c.is_ascii_digit()),
            (None, Some(_)) => self.quoted().is_none() || found.starts_with(|c: char| c.is_ascii_digit()),
            (None, None) => false,
        };
        (!is_one_a_date || date::are_written_alike(found, wanted)).then(|| found.cmp(wanted))
    }

    fn is_same_date(&self, found: &str) -> bool {
        let Some(wanted) = self.date.as_ref().filter(|date| date.has_day()) else { return false };
        Date::parse(found).is_some_and(|found| found.compare(wanted).is_eq())
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let date = self.date.as_ref().filter(|_| self.is_ranking());
        let padded = date.map(|date| self.value.replace(self.wanted(), &date.padded));
        write!(f, "{} {} {}", self.key_text, self.sign, padded.as_ref().unwrap_or(&self.value))
    }
}

/// The key for `address.city` or `tags[0]`, also as jq and JSONPath have them.
pub(super) fn pointer(field: &str) -> Option<String> {
    let name = field.replace('[', ".").replace(']', "");
    let name = name.trim_start_matches(['$', '.', '/']);
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "._-/".contains(c));
    is_name.then(|| format!("json:/{}", name.replace('.', "/")))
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
        let by_size = (self.exponent, &self.digits).cmp(&(other.exponent, &other.digits));
        match (self.is_negative, other.is_negative) {
            (false, false) => by_size,
            (true, true) => by_size.reverse(),
            _ => other.is_negative.cmp(&self.is_negative),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(found: &str, wanted: &str) -> Ordering {
        Decimal::parse(found).unwrap().cmp(&Decimal::parse(wanted).unwrap())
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
    }
}
