//! Which messages are meant, by time, id, text and conditions: the one reader for commands, HTTP and the web UI. Pure.

use std::sync::Arc;

use bruit_fetch::escaped;
use bruit_policy::{AND, Comparison, Conditions};
use bruit_wire::MessageId;
use jiff::tz::TimeZone;

use super::time;
pub use super::time::ahead;

/// A selection as it was typed. `None` means that the part was left out.
#[derive(Debug, Clone, Default)]
pub struct SelectionInput {
    /// Published at this time or later.
    pub from: Option<String>,
    /// Published before this time.
    pub to: Option<String>,
    /// Ids, with commas between them.
    pub id: Option<String>,
    /// A text in the body.
    pub contains: Option<String>,
    /// Conditions, written like the policy `only`.
    pub only: Option<String>,
}

/// A filter on messages. Every part that is set must match.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    /// Published at this time or later, in milliseconds since 1970.
    pub from_ms: Option<u64>,
    /// Published before this time.
    pub to_ms: Option<u64>,
    /// With one of these ids.
    pub ids: Option<Vec<MessageId>>,
    /// With this text in the body.
    pub contains: Option<String>,
    /// With headers and a body that meet these conditions.
    pub only: Option<Arc<Conditions>>,
}

impl SelectionInput {
    /// Add what somebody has typed into a search: conditions, the id of a message or of a trace, or else a text.
    ///
    /// # Errors
    /// It says which ids or which text are meant, and so does another part.
    pub fn with_sought(mut self, text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (name, part) = match as_conditions(text) {
            Some(conditions) => {
                self.only = Some(Vec::from_iter(self.only.into_iter().chain([conditions])).join(AND));
                return Ok(self);
            }
            None if read_id(text).is_ok() => ("id", &mut self.id),
            None => ("contains", &mut self.contains),
        };
        match part.replace(text.to_owned()) {
            None => Ok(self),
            Some(_) => Err(format!("{text:?} stands for {name}, which is given too: leave one of them out")),
        }
    }

    /// Parse the input relative to `now_ms`. Times without a zone are in `zone`.
    ///
    /// # Errors
    /// A part is empty or wrong. An unset variable of a script must not mean all messages.
    pub fn read(&self, now_ms: u64, zone: &TimeZone) -> Result<Selection, String> {
        let Self { from, to, id, contains, only } = self;
        let says_nothing = |text: &&String| text.trim_matches([',', ' ']).is_empty();
        for (name, empty) in [
            ("from", from.as_ref().filter(says_nothing)),
            ("to", to.as_ref().filter(says_nothing)),
            ("id", id.as_ref().filter(says_nothing)),
            ("contains", contains.as_ref().filter(|text| text.is_empty())),
            ("only", only.as_ref().filter(says_nothing)),
        ] {
            if empty.is_some() {
                return Err(format!("{name} is empty: say which messages are meant, or leave {name} out"));
            }
        }
        let time =
            |text: &Option<String>| text.as_ref().map(|text| time::parse(text, now_ms, zone)).transpose();
        let (from, to) = (time(from)?, time(to)?);
        let from_ms = from.map(|from| from.ms);
        // At 11:00, from 10:00 to 12:00 is today, although 12:00 alone was yesterday.
        let to_ms = to.map(|to| to.next_ms.filter(|_| Some(to.ms) < from_ms).unwrap_or(to.ms));
        if let Some((from, to)) = from_ms.zip(to_ms).filter(|(from, to)| from >= to) {
            let shown = |ms| time::shown(ms, zone);
            return Err(format!("from, which is {}, is not before to, which is {}", shown(from), shown(to)));
        }
        let ids =
            id.as_ref().map(|ids| ids.split([',', ' ']).filter(|id| !id.is_empty()).map(read_id).collect());
        let only = only.as_deref().map(Conditions::typed).transpose()?.map(Arc::new);
        Ok(Selection { from_ms, to_ms, ids: ids.transpose()?, contains: contains.clone(), only })
    }
}

impl Selection {
    /// Whether nothing is set, so that all messages are meant.
    #[must_use]
    pub fn is_everything(&self) -> bool {
        *self == Self::default()
    }

    /// Whether nodes have to read messages to tell which are meant.
    #[must_use]
    pub const fn needs_content(&self) -> bool {
        self.contains.is_some() || self.only.is_some()
    }

    /// The parameters of a request to any node. Times are numbers, which mean the same everywhere.
    #[must_use]
    pub fn query(&self) -> String {
        let Self { from_ms, to_ms, ids, contains, only } = self;
        let ids = ids.as_ref().map(|ids| ids.iter().map(MessageId::to_string).collect::<Vec<_>>().join(","));
        let parts = [
            ("from", from_ms.map(|ms| ms.to_string())),
            ("to", to_ms.map(|ms| ms.to_string())),
            ("id", ids),
            ("contains", contains.clone()),
            ("only", only.as_ref().map(ToString::to_string)),
        ];
        let given = parts.into_iter().filter_map(|(name, value)| Some((name, value?)));
        given.map(|(name, value)| format!("&{name}={}", escaped(value))).collect()
    }

    /// When the messages were published, as the end of a sentence: ` published before 2026-12-22 23:45 +01:00`. Empty if
    /// that does not matter.
    #[must_use]
    pub fn period(&self, zone: &TimeZone) -> String {
        let shown = |ms| time::shown(ms, zone);
        match (self.from_ms.filter(|from| *from > 0), self.to_ms) {
            (None, None) => String::new(),
            (Some(from), None) => format!(" published since {}", shown(from)),
            (None, Some(to)) => format!(" published before {}", shown(to)),
            (Some(from), Some(to)) => format!(" published from {} to {}", shown(from), shown(to)),
        }
    }
}

/// Whether a search that is taken for an id or a comparison may also be a text in a body, as `retries > 3` is.
pub fn may_be_in_body(sought: &str) -> bool {
    let sought = sought.trim();
    let is_id = [16, 32].contains(&sought.len()) && sought.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id || is_ambiguous(sought)
}

/// Whether a search means both a comparison and that very text.
pub fn is_ambiguous(sought: &str) -> bool {
    let sought = sought.trim();
    let compares = |part| Comparison::parse(part).is_some_and(|it| it.is_field && !it.sign.starts_with('='));
    !Conditions::begin_with_key(sought) && sought.split(AND).any(compares) && Conditions::are_meant(sought)
}

/// The conditions that a search stands for, unless it is for an id or a plain text.
fn as_conditions(text: &str) -> Option<String> {
    let is_hex =
        |part: &str, digits| part.len() == digits && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    let parts = Vec::from_iter(text.trim_start_matches("Root=").split(['-', ';']));
    match parts[..] {
        _ if is_ambiguous(text) && Conditions::typed(text).is_err() => None,
        _ if Conditions::are_meant(text) => Some(text.to_owned()),
        // W3C's trace id, alone or in a `traceparent`.
        [id] | [_, id, _, _] if is_hex(id, 32) => {
            Some(format!("header:traceparent ~ *-{}-*", id.to_ascii_lowercase()))
        }
        // That of Amazon's X-Ray.
        ["1", time, id, ..] if is_hex(time, 8) && is_hex(id, 24) => {
            Some(format!("header:aws.trace ~ *1-{time}-{id}*"))
        }
        _ => None,
    }
}

fn read_id(text: &str) -> Result<MessageId, String> {
    let id = text.to_ascii_lowercase().as_bytes().try_into().ok().and_then(MessageId::from_hex);
    id.ok_or_else(|| format!("{text:?} is not the id of a message: these have 16 hexadecimal digits"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Friday, 2027-01-15T08:00:00Z.
    const NOW: u64 = 1_800_000_000_000;
    const MINUTE: u64 = 60_000;
    const DAY: u64 = 24 * 60 * MINUTE;

    fn written(from: &str, to: &str) -> SelectionInput {
        let given = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        SelectionInput { from: given(from), to: given(to), ..SelectionInput::default() }
    }

    fn period(from: &str, to: &str) -> Result<(Option<u64>, Option<u64>), String> {
        let read = written(from, to).read(NOW, &TimeZone::UTC);
        read.map(|selection| (selection.from_ms, selection.to_ms))
    }

    #[test]
    fn a_period_lies_in_the_past_and_may_go_on() {
        let at = |minutes: i64| Some(NOW.saturating_add_signed(minutes * 60_000));
        assert_eq!(period("", "08:01"), Ok((None, at(1 - 1440))));
        assert_eq!(period("23:50", "00:05"), Ok((at(-490), at(-475))));
        assert_eq!(period("07:00", "09:00"), Ok((at(-60), at(60))));
        assert_eq!(period("09:00", "10:00"), Ok((at(60 - 1440), at(120 - 1440))));
        assert_eq!(period("monday", "friday 07:00").unwrap().1, at(-60));
        for (from, to) in [("07:00", "07:00"), ("09:00", "09:00"), ("now", "-1h"), ("today", "yesterday")] {
            assert!(period(from, to).unwrap_err().contains("is not before"), "{from} {to}");
        }
    }

    #[test]
    fn an_empty_part_is_refused() {
        let read = |written: SelectionInput| written.read(NOW, &TimeZone::UTC);
        let given = |text: &str| Some(text.to_owned());
        for (name, empty) in [
            ("from", written(" ", "now")),
            ("to", SelectionInput { to: given(""), ..SelectionInput::default() }),
            ("id", SelectionInput { id: given(""), ..SelectionInput::default() }),
            ("id", SelectionInput { id: given(" , "), ..SelectionInput::default() }),
            ("contains", SelectionInput { contains: given(""), ..written("", "now") }),
        ] {
            assert!(read(empty).unwrap_err().starts_with(&format!("{name} is empty")), "{name}");
        }
        assert!(read(SelectionInput::default()).unwrap().is_everything());
        let ids = read(SelectionInput {
            id: given("00010000000000FF, 0001000000000001"),
            ..SelectionInput::default()
        });
        let ids = ids.unwrap().ids.unwrap();
        assert_eq!(ids, [MessageId::new(1, 255), MessageId::new(1, 1)]);
        assert!(read(SelectionInput { id: given("12"), ..SelectionInput::default() }).is_err());
    }

    /// Ways to write a time that was `ago` minutes before `now`.
    fn forms(ms: u64, now: u64, zone: &TimeZone) -> Vec<String> {
        let time = jiff::Timestamp::from_millisecond(ms as i64).unwrap().to_zoned_datetime(zone.clone());
        let text = |format: &str| time.strftime(format).to_string();
        let mut forms = vec![
            format!("-{}m", (now - ms) / MINUTE),
            text("%Y-%m-%dT%H:%M"),
            text("%Y-%m-%d %H:%M"),
            text("%Y-%m-%d %H:%M:%S%:z"),
            time.timestamp().to_string(),
            format!("{}", ms / 1000),
            format!("{ms}"),
            format!("{ms}000"),
            format!("{ms}000000"),
        ];
        if now - ms < DAY {
            forms.extend([text("%H:%M"), text("%-H:%M"), text("%H:%M:%S")]);
        }
        if now - ms < 7 * DAY {
            forms.extend([text("%A %H:%M"), text("%a %-H:%M")]);
        }
        forms
    }

    #[test]
    fn a_search_is_for_conditions_an_id_a_trace_or_a_text() {
        let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
        let of_trace = format!("&only={}", escaped(format!("header:traceparent ~ *-{trace}-*")));
        let only = |text: &str| format!("&only={}", escaped(text));
        for (typed, query) in [
            ("json:/id=4711", only("json:/id = 4711")),
            ("address.city = Lyon", only("json:/address/city = Lyon")),
            ("$.id == 1 && .c = de", only("json:/id = 1 && json:/c = de")),
            (&trace.to_uppercase(), of_trace.clone()),
            (&format!("00-{trace}-00f067aa0ba902b7-01"), of_trace),
            (
                "Root=1-65000000-0123456789abcdef01234567;Sampled=1",
                only("header:aws.trace ~ *1-65000000-0123456789abcdef01234567*"),
            ),
            (" 2A9B000000000001 ", "&id=2a9b000000000001".to_owned()),
            ("4711", "&contains=4711".to_owned()),
        ] {
            let read = SelectionInput::default().with_sought(typed).unwrap().read(0, &TimeZone::UTC);
            assert_eq!(read.unwrap().query(), query, "{typed}");
        }
        assert!(
            SelectionInput { contains: Some("a".into()), ..SelectionInput::default() }
                .with_sought("b")
                .is_err()
        );
    }

    proptest! {
        #[test]
        fn what_is_understood_is_what_was_meant(
            // Late enough that a month ago has ten digits too.
            now in 1_003_000_000..4_000_000_000_u64,
            offset in -14..=14_i8,
            (ago, long) in (0..30 * 1440_u64, 1..1440_u64),
            (one, other) in (any::<prop::sample::Index>(), any::<prop::sample::Index>()),
            contains in ".{1,9}",
        ) {
            let (now, zone) = (now / 60 * MINUTE, TimeZone::fixed(jiff::tz::offset(offset)));
            let from_ms = now - ago * MINUTE;
            let to_ms = from_ms + long * MINUTE;
            // Nobody asks for what will be published tomorrow.
            let date = |ms: u64| jiff::Timestamp::from_millisecond(ms as i64).unwrap().to_zoned_datetime(zone.clone()).date();
            prop_assume!(date(to_ms) <= date(now));
            let from = forms(from_ms, now, &zone);
            // What is still to come is written as a time of day, or not at all.
            let to = if to_ms <= now { forms(to_ms, now, &zone) } else { forms(to_ms - DAY, now, &zone)[9..].to_vec() };
            let to = if to_ms > now { to[..3].to_vec() } else { to };
            let (from, to) = (one.get(&from), other.get(&to));
            let written = SelectionInput { contains: Some(contains.clone()), ..written(from, to) };
            let read = written.read(now, &zone).unwrap();
            prop_assert_eq!((read.from_ms, read.to_ms), (Some(from_ms), Some(to_ms)), "{} to {}", from, to);
            prop_assert_eq!(read.contains, Some(contains));
        }
    }
}
