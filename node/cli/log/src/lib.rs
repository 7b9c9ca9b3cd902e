//! The log, written to standard error: as text in bruit's own format or in NSQ's, or as JSON. A separate thread
//! writes it, so that a slow reader never delays a client.

mod directions;
mod json;
mod lines;

use std::{
    fmt,
    io::IsTerminal,
    sync::{Arc, OnceLock},
    time::SystemTime,
};

use anyhow::Context;
use bruit_config::{LogControl, LogFormat};
use bruit_settings::log_level;
use jiff::Timestamp;
use tracing::{Event, Level, Subscriber, level_filters::LevelFilter};
use tracing_subscriber::{
    fmt::{FmtContext, FormatEvent, FormatFields, format::Writer, layer},
    layer::SubscriberExt,
    registry::LookupSpan,
    reload,
    util::SubscriberInitExt,
};

use self::json::JsonFormat;
pub use self::{
    directions::escape_directions,
    lines::{flush, latest},
};

/// The format of this process's log, once logging has started.
static FORMAT: OnceLock<LogFormat> = OnceLock::new();

/// Changes the log level; returns false if there is no such level.
pub type SetLevel = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// Start logging as `control` says; text is in NSQ's format if there is a prefix.
///
/// # Errors
/// The system has no thread left.
pub fn start(control: &LogControl) -> anyhow::Result<SetLevel> {
    let lines = lines::start().context("cannot start the thread that writes the log")?;
    // Logging starts once per process.
    let _ = FORMAT.set(control.format);
    let writer = move || lines.clone();
    let level = LevelFilter::from(log_level(&control.level));
    let (filter, change) = reload::Layer::new(level);
    let colours = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let (mut own, mut classic, mut json) = (None, None, None);
    match (control.format, &control.prefix) {
        (LogFormat::Json, _) => {
            json = Some(layer().with_writer(writer).with_ansi(false).event_format(JsonFormat));
        }
        (LogFormat::Text, None) => {
            own = Some(layer().with_writer(writer).with_ansi(colours).with_target(false));
        }
        (LogFormat::Text, Some(prefix)) => {
            let format = ClassicFormat { prefix: prefix.clone() };
            classic = Some(layer().with_writer(writer).with_ansi(false).event_format(format));
        }
    }
    tracing_subscriber::registry().with(filter).with(own).with(classic).with(json).init();
    Ok(Arc::new(move |level| {
        log_level(level).is_some_and(|level| change.modify(|filter| *filter = level.into()).is_ok())
    }))
}

/// Print lines to standard error, after everything logged before. They are never lost.
pub fn print(text: &str) {
    lines::print(&written(Level::INFO, text));
}

/// Print why the process fails, in one line, as [`print()`] does.
pub fn complain(why: &str) {
    match FORMAT.get() {
        Some(LogFormat::Json) => lines::print(&written(Level::ERROR, why)),
        _ => lines::print(&format!("bruit: {why}\n")),
    }
}

/// Lines in the format of the log: in JSON, each of them is an event.
fn written(level: Level, text: &str) -> String {
    match FORMAT.get() {
        Some(LogFormat::Json) => text.lines().map(|line| json::line(level, line)).collect(),
        _ => text.to_owned(),
    }
}

/// `[nsqd] 2026/11/21 06:26:44.123456 INFO: text`. The time is in UTC, where NSQ uses the local time zone.
struct ClassicFormat {
    prefix: String,
}

impl<S, N> FormatEvent<S, N> for ClassicFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let level = word(*event.metadata().level());
        write!(writer, "{}{} {level}: ", self.prefix, stamp(now()))?;
        context.format_fields(writer.by_ref(), event)?;
        writeln!(writer)
    }
}

fn now() -> SystemTime {
    #[expect(clippy::disallowed_methods, reason = "the log of the command line, outside of the node")]
    SystemTime::now()
}

/// Format the time as Go's log does, with microseconds.
fn stamp(time: SystemTime) -> String {
    let time = Timestamp::try_from(time).unwrap_or_default();
    time.strftime("%Y/%m/%d %H:%M:%S%.6f").to_string()
}

/// NSQ's word for the level.
fn word(level: Level) -> &'static str {
    match level {
        Level::ERROR => "ERROR",
        Level::WARN => "WARNING",
        Level::INFO => "INFO",
        _ => "DEBUG",
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn times_are_written_as_go_writes_them() {
        let time = SystemTime::UNIX_EPOCH + Duration::from_micros(1_795_242_404_000_042);
        assert_eq!(stamp(time), "2026/11/21 06:26:44.000042");
    }
}
