//! The log for programs: an object in each line, with `time`, `level` and `message`, and `fields` if there are any.

use std::{
    fmt::{self, Debug},
    time::SystemTime,
};

use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Map, Value};
use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::{
    fmt::{FmtContext, FormatEvent, FormatFields, format::Writer},
    registry::LookupSpan,
};

use super::now;

/// See the module.
pub(super) struct JsonFormat;

impl<S, N> FormatEvent<S, N> for JsonFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut content = Content::default();
        event.record(&mut content);
        writer.write_str(&content.line(now(), *event.metadata().level()))
    }
}

/// A line with a message alone.
pub(super) fn line(level: Level, message: &str) -> String {
    Content { message: message.to_owned(), fields: Map::new() }.line(now(), level)
}

/// What an event says.
#[derive(Default)]
struct Content {
    message: String,
    fields: Map<String, Value>,
}

impl Content {
    fn line(&self, time: SystemTime, level: Level) -> String {
        #[derive(Serialize)]
        struct Line<'a> {
            time: String,
            level: &'a str,
            message: &'a str,
            #[serde(skip_serializing_if = "Option::is_none")]
            fields: Option<&'a Map<String, Value>>,
        }
        let time = Timestamp::try_from(time).unwrap_or_default();
        let line = Line {
            time: time.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string(),
            level: word(level),
            message: &self.message,
            fields: Some(&self.fields).filter(|fields| !fields.is_empty()),
        };
        // Texts and maps of texts can always be written.
        serde_json::to_string(&line).unwrap_or_default() + "\n"
    }

    fn put(&mut self, field: &Field, value: Value) {
        match (field.name(), value) {
            ("message", Value::String(text)) => self.message = text,
            (name, value) => drop(self.fields.insert(name.to_owned(), value)),
        }
    }
}

impl Visit for Content {
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, value.into());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, value.into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, value.into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.put(field, format!("{value:?}").into());
    }
}

/// The level in the words of `--log-level`.
fn word(level: Level) -> &'static str {
    match level {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        _ => "debug",
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_event_is_one_line_of_json() {
        let time = SystemTime::UNIX_EPOCH + Duration::from_micros(1_795_242_404_000_042);
        let mut content = Content { message: "a \"b\"\nc".to_owned(), fields: Map::new() };
        assert_eq!(
            content.line(time, Level::WARN),
            "{\"time\":\"2026-11-21T06:26:44.000042Z\",\"level\":\"warn\",\"message\":\"a \\\"b\\\"\\nc\"}\n"
        );
        content.fields.insert("count".to_owned(), 3.into());
        assert!(content.line(time, Level::INFO).ends_with(",\"fields\":{\"count\":3}}\n"));
    }
}
