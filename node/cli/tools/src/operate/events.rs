//! `bruit events`: what happened in the mesh.

use std::process::ExitCode;

use bruit_cluster::ask::Missing;
use bruit_queues::messages::selection::SelectionInput;
use bruit_rest::http::Events;
use bruit_watch::events::event::{Event, Level};
use clap::Args;
use jiff::{Timestamp, tz::TimeZone};

use crate::{
    client::{http, show::ShowArgs},
    system::wall_ms,
    terminal::{advice::pastable, exit::exit_code, table::printable},
};

/// Arguments of `bruit events`.
#[derive(Debug, Args)]
#[command(
    after_help = "Prints sentences on a terminal and JSON otherwise, oldest first. `bruit tail bruit.events` follows new \
    events.\n\nExit codes: 0 done, 4 the events of some nodes are missing."
)]
pub struct EventsArgs {
    /// At this time or later: -1d, 03:00, "yesterday 22:00", 2026-12-10
    #[arg(long, visible_alias = "from", value_name = "TIME", allow_hyphen_values = true)]
    since: Option<String>,
    /// Before this time
    #[arg(long, visible_alias = "to", value_name = "TIME", allow_hyphen_values = true)]
    until: Option<String>,
    /// With this text in the sentence, or of this kind, such as node_down
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
    /// Show the newest N, at most 10000 [default: 100, or 1000 with --since]
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    count: Option<u16>,
    #[command(flatten)]
    show: ShowArgs,
}

/// Show events.
///
/// # Errors
/// A time is invalid, or the node cannot be reached or refuses.
pub async fn run(args: &EventsArgs) -> anyhow::Result<ExitCode> {
    // `--since 1d` is what other tools take, and can only mean a day ago.
    let ago = |time: &String| {
        let is_duration = time.ends_with(char::is_alphabetic) && bruit_wire::parse_duration(time).is_ok();
        if is_duration { format!("-{time}") } else { time.clone() }
    };
    let [from, to] = [&args.since, &args.until].map(|time| time.as_ref().map(ago));
    let count = args.count.unwrap_or(if from.is_some() { 1000 } else { 100 });
    let wanted = SelectionInput { from, to, contains: args.contains.clone(), ..SelectionInput::default() };
    let wanted = wanted.read(wall_ms(), &TimeZone::system()).map_err(anyhow::Error::msg)?;
    let document = args.show.node.http().json(&format!("/events?n={count}{}", wanted.query())).await?;
    let found: Events = http::read(&document, "lists its events")?;
    args.show.print(&document, |wide| match &found.events[..] {
        [] => "no events\n".to_owned(),
        events => pastable(&String::from_iter(events.iter().map(|event| line(event, wide)))),
    })?;
    if found.more && args.count.is_none() {
        remark!("bruit: these are the newest {count} events; -n or --until shows older ones");
    }
    for Missing { at, why, .. } in &found.missing {
        remark!("bruit: the events of {at} are missing: {}", printable(why));
    }
    Ok(exit_code(&found.missing))
}

fn line(event: &Event, wide: bool) -> String {
    let time = Timestamp::from_millisecond(event.at_ms as i64)
        .unwrap_or_default()
        .to_zoned_datetime(TimeZone::system());
    let mark = match event.level {
        Level::Error => '!',
        Level::Warning => '-',
        Level::Info => ' ',
    };
    let source = if wide { format!(" ({}, recorded by {})", event.event, event.host) } else { String::new() };
    printable(&format!("{} {mark} {}{source}", time.strftime("%Y-%m-%d %H:%M:%S"), event.text)) + "\n"
}
