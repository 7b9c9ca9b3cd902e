//! Conditions on a message's headers and body, as people write them to select messages. Pure.

use std::fmt;

use bruit_wire::nsq::Content;

use super::{Only, When, routes};

/// Conditions that all have to hold. Each is written like the policy `only`, with [`AND`](super::AND) between them.
#[derive(Debug, PartialEq, Eq)]
pub struct Conditions {
    /// Their usual spelling, which reads as the same conditions again.
    text: String,
    all: Vec<Only>,
}

impl Conditions {
    /// Read what somebody has typed.
    ///
    /// # Errors
    /// It is malformed, was probably meant otherwise, or can match nothing. The error says what to write.
    pub fn typed(text: &str) -> Result<Self, String> {
        if let Some(doubt) = When::Only(text.to_owned()).doubt() {
            return Err(doubt);
        }
        let text = routes::written(text)?;
        let all = routes::conditions(&text);
        // A condition that got lost would select more messages than were meant.
        if all.len() != text.split(routes::AND).count() {
            return Err(format!("{text:?} cannot be read as conditions"));
        }
        Ok(Self { text, all })
    }

    pub fn fit(&self, content: Content<'_>) -> bool {
        self.all.iter().all(|one| one.fits(content))
    }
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
        for text in ["", "id = 1", "json:/id != 1", "json:/id >= 1", "json:/a = 1 && ", "json:/a = x*"] {
            assert!(Conditions::typed(text).is_err(), "{text}");
        }
    }
}
