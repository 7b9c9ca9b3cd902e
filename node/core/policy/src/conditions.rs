//! The filter language: conditions on a message's headers and body, as people write them. Pure.
//!
//! Commands and searches take all of it. The policy `only` and routes store only keys with `=` and `~`. Nodes split a stored
//! value at those, so they would misread another sign, and drop messages.

use std::fmt;

use bruit_wire::nsq::Content;

use super::{AND, Comparison, Only, When, doubts, routes};

/// Most conditions, each of which reads the message anew. The comparisons of one key share a read, and count as one.
const CONDITIONS_MAX: usize = 256;

/// Conditions that all have to hold, with [`AND`] between them.
#[derive(Debug, PartialEq, Eq)]
pub struct Conditions {
    /// Their usual spelling, which reads as the same conditions again.
    text: String,
    lists: Vec<Only>,
    /// Sorted by their keys.
    comparisons: Vec<Comparison>,
}

impl Conditions {
    /// Read what somebody has typed.
    ///
    /// # Errors
    /// It is malformed, was probably meant otherwise, or can match nothing. The error says what to write.
    pub fn typed(text: &str) -> Result<Self, String> {
        let mut lists = Vec::new();
        let mut comparisons = Vec::new();
        for part in text.split(AND) {
            // What a policy can read keeps that meaning, such as a key with a sign in it.
            let typed = Comparison::parse(part).filter(|_| storable(part).is_err());
            if let Some(doubt) = typed.as_ref().and_then(Comparison::doubt) {
                return Err(doubt);
            }
            match typed {
                Some(it) if !it.is_storable() => comparisons.push(it),
                Some(it) if it.is_field => lists.push(it.to_string()),
                _ => lists.push(part.to_owned()),
            }
        }

        let written = Vec::from_iter(comparisons.iter().map(Comparison::to_string));
        comparisons.sort_by(|one, other| one.key_text.cmp(&other.key_text));
        let count = lists.len() + by_key(&comparisons).count();
        if count > CONDITIONS_MAX {
            return Err(format!(
                "these are {count} conditions, and at most {CONDITIONS_MAX} may be joined: leave some out"
            ));
        }

        let stored = (!lists.is_empty()).then(|| storable(&lists.join(AND))).transpose()?;
        let lists = stored.as_deref().map(routes::conditions).unwrap_or_default();
        let text = Vec::from_iter(stored.into_iter().chain(written)).join(AND);
        Ok(Self { text, lists, comparisons })
    }

    /// Whether a search means conditions rather than a text: it begins with a key, or has fields with spaces around their signs.
    pub fn are_meant(text: &str) -> bool {
        let is_plain = |it: Comparison| it.is_spaced && it.doubt().is_none();
        Self::begin_with_key(text)
            || text
                .split(AND)
                .all(|part| Self::begin_with_key(part) || Comparison::parse(part).is_some_and(is_plain))
    }

    pub fn begin_with_key(text: &str) -> bool {
        let text = text.strip_prefix("where ").unwrap_or(text);
        ["json:", "header:", "upto:", "body = ", "body ~ "].iter().any(|key| text.starts_with(key))
    }

    pub fn fit(&self, content: Content<'_>) -> bool {
        let hold = |all: &[Comparison]| {
            all[0].read(content).is_some_and(|found| all.iter().all(|one| one.holds_for(&found)))
        };
        self.lists.iter().all(|one| one.fits(content)) && by_key(&self.comparisons).all(hold)
    }

    /// About how often [`fit`](Self::fit) goes through a message at worst.
    pub fn passes(&self) -> usize {
        self.lists.iter().map(Only::passes).sum::<usize>() + self.comparisons.len()
    }

    /// What to write instead, if they are valid but probably match nothing.
    pub fn hint(&self) -> Option<String> {
        let of_comparisons =
            || self.comparisons.iter().find_map(|it| it.hint().or_else(|| doubts::hint_on_key(&it.key)));
        self.lists.iter().find_map(Only::hint).or_else(of_comparisons)
    }
}

fn by_key(sorted: &[Comparison]) -> impl Iterator<Item = &[Comparison]> {
    sorted.chunk_by(|one, other| one.key_text == other.key_text)
}

/// Conditions in the words in which a route stores them.
fn storable(text: &str) -> Result<String, String> {
    if let Some(doubt) = When::Only(text.to_owned()).doubt() {
        return Err(doubt);
    }
    let text = routes::written(text)?;
    // A condition that got lost would select more messages than were meant.
    if routes::conditions(&text).len() != text.split(AND).count() {
        return Err(format!("{text:?} cannot be read as conditions"));
    }
    Ok(text)
}

impl fmt::Display for Conditions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_matches_whole_and_however_it_is_spaced() {
        let wanted = Conditions::typed("json:/id==4711 && json:/country = de, at").unwrap();
        for (body, fits) in [
            (r#"{"id":4711,"country":"de"}"#, true),
            (r#"{"country": "at", "id": "4711"}"#, true),
            (r#"{"id":14711,"country":"de"}"#, false),
            (r#"{"id":4711,"country":"ch"}"#, false),
            ("4711 de", false),
        ] {
            assert_eq!(wanted.fit(body.as_bytes().into()), fits, "{body}");
        }
        assert_eq!(Conditions::typed(&wanted.to_string()), Ok(wanted));
    }

    #[test]
    fn fields_and_comparisons_select_what_was_meant() {
        let body = br#"{"items":4,"sum":"10","zip":"0123","none":null,"day":"2026-05-01","to":{"city":"Lyon"},"tags":["vip"]}"#;
        for (text, fits) in [
            ("to.city = Lyon,Rome", true),
            ("$.tags[0]==vip", true),
            ("to.city ~ L* && items>=4.0", true),
            ("json:/items < 4", false),
            ("sum > 9", true),
            ("zip != 123", true),
            ("to.city != 'Lyon'", false),
            ("day > 2026-04-30", true),
            ("none > 9", false),
            ("to.city > 9", false),
            ("tags != vip", false),
            ("tags != null", true),
            ("absent != 1", false),
        ] {
            let wanted = Conditions::typed(text).unwrap();
            assert_eq!(wanted.fit(body.into()), fits, "{text}");
            assert_eq!(Conditions::typed(&wanted.to_string()).unwrap().fit(body.into()), fits, "{wanted}");
        }
    }

    #[test]
    fn a_date_is_read_as_it_was_typed() {
        for (found, condition, fits) in [
            ("2026-04-30", "< 2026-5-1", true),
            ("2026-05-01", "< '2026-5-1'", false),
            ("2026-06-01", "< 2026-May", false),
            ("2026-05-01", ">= 2026.5.1", true),
            ("2026/04/30", "> 2026-05-01", false),
            ("2026-05-01T10:00:00Z", "< 2026-05-01T9:45", false),
            ("2026-05-01T09:00:00Z", "< 2026-05-01 9:45", true),
            ("2026-05-01 23:00:00", "< 2026-05-01T09:45", false),
            ("2026-05-01T09:00:00Z", "< 2026-05-01T09:45+02:00", false),
            ("2026-05-01T09:00:00Z", "<= 2026-05-01", false),
            ("2026-05-01", "!= 2026-5-1", false),
            ("2026-05-01", "> '01.06.2026'", false),
            ("2026-05-01", "< 2026-Q1", false),
            ("12/31/2026", "< 2026-05-01", false),
            ("12/31/2026", "< '2026-05-01'", false),
            ("n/a", "> 2026-05-01", false),
            ("", "< 2026-05-01", false),
            // These are texts.
            ("2026-05-01", "> '2026'", true),
            ("2026-0043", "> 2026-0042", true),
            ("2026-W19", "> 2026-W18", true),
            ("2026-05-02_a.csv", "> 2026-05-01", true),
            ("2026-05-01_b", "> 2026-05-01_a", true),
        ] {
            let body = format!(r#"{{"a":"{found}"}}"#);
            let typed = Conditions::typed(&format!("a {condition}")).unwrap();
            for wanted in [Conditions::typed(&typed.to_string()).unwrap(), typed] {
                assert_eq!(wanted.fit(body.as_bytes().into()), fits, "{found} {condition}");
            }
        }
        assert_eq!(
            Conditions::typed("a < 2026-May-1t9:45").unwrap().to_string(),
            "json:/a < 2026-05-01T09:45"
        );
    }

    #[test]
    fn a_comma_drops_no_condition() {
        for first in ["header:a=1", "header:a = 1", "header:a ~ x*", "json:/a=1", "json:/a ~ x*"] {
            for second in
                ["header:b=2", " header:b = 2", "header:b!=2", "header:b ~ y", "json:/b>2", "body=2"]
            {
                assert!(Conditions::typed(&format!("{first},{second}")).is_err(), "{first},{second}");
            }
        }
        for text in
            ["header:a = body=1", "header:a = YQ==,Yg==", "header:a = 1,body", "header:a = 1,'header:b=2'"]
        {
            assert!(Conditions::typed(text).is_ok(), "{text}");
        }
    }

    #[test]
    fn what_would_select_other_messages_than_meant_is_refused() {
        for text in [
            "",
            "id",
            "id != 1,2",
            "id > 1 or id < 0",
            "id <> 1",
            "id => 1",
            "id != x*",
            "paid != True",
            "error != None",
            "c != `de`",
            "due < now",
            "day > -1h",
            "day < 2026-31-05",
            "day < 2026-Mai-01",
            "day < 2026-05-01T09:45pm",
            "day < 2026-5-1st",
            "day < 1.5.2026",
            "items > 1k",
            "json:/a = 1 && ",
            "json:/a = x*",
        ] {
            assert!(Conditions::typed(text).is_err(), "{text}");
        }
    }
}
