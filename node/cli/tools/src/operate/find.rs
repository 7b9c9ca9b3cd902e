//! `bruit find`: where some messages are, and what has become of them in each channel.

use std::{
    io::{self, IsTerminal},
    process::ExitCode,
};

use bruit_fetch::escaped;
use bruit_queues::messages::{
    find::{ChannelStory, Found, State, Story},
    selection::{Selection, is_ambiguous, may_be_in_body},
    target::Gone,
};
use bruit_wire::{
    TopicName,
    amqp::Kind,
    human::{counted, grouped},
};
use clap::Args;
use jiff::tz::TimeZone;

use super::history::{SelectorArgs, moment, search::second};
use crate::{
    client::{
        amqp_names::AmqpName,
        http::{self, Http},
        queue_name::QueueName,
        queues,
        show::ShowArgs,
    },
    system::wall_ms,
    terminal::{
        exit::{NOT_FOUND, exit_code, stop},
        table::printable,
    },
};

/// Characters of a body or an error, unless the output is wide.
const SHOWN: usize = 160;

/// Arguments of `bruit find`.
#[derive(Debug, Args)]
#[command(after_help = "bruit find orders 'json:/id = 4711'              by a field\n\
    bruit find orders 'header:customer = c17'        by a header\n\
    bruit find '*' 4bf92f3577b34da6a3ce929d0e0e4736  all messages of a trace\n\n\
    Every node reads through what it has, newest first; --from shortens that. Nothing is taken from a consumer.\n\n\
    Exit codes: 0 found, 3 unknown name or nothing found, 4 some nodes did not respond.")]
pub struct FindArgs {
    /// The topic, with * for any characters
    #[arg(value_name = "TOPICS")]
    pattern: String,
    /// A condition as for --only, the id of a message or of a trace, or else a message's key or a text in its body
    #[arg(value_name = "WHAT")]
    sought: Option<String>,
    #[command(flatten)]
    selector: SelectorArgs,
    /// How many messages to show, up to 100
    #[arg(short = 'n', long, default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..=100))]
    count: u8,
    #[command(flatten)]
    show: ShowArgs,
}

/// Search, and show what is found.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub async fn run(args: &FindArgs) -> anyhow::Result<ExitCode> {
    let input = args.sought.iter().try_fold(args.selector.input(), |input, sought| input.with_sought(sought));
    let selection =
        input.and_then(|input| input.read(wall_ms(), &TimeZone::system())).map_err(anyhow::Error::msg)?;
    let http = args.show.node.http();
    let text = args.sought.as_ref().filter(|sought| selection.contains.is_none() && may_be_in_body(sought));
    let ambiguous = text.filter(|text| is_ambiguous(text));
    let query = match ambiguous {
        // The nodes look for both meanings in one pass.
        Some(text) => format!("{}&q={}", args.selector.read()?.query(), escaped(text)),
        None => selection.query(),
    };
    let mut pattern = args.pattern.clone();
    let mut found = search_by_any_name(&http, &mut pattern, args.count, &query).await?;

    let as_text = text.filter(|_| found.messages.is_empty() && ambiguous.is_none());
    if let Some(text) = as_text {
        let by_text = Selection { contains: Some(text.trim().to_owned()), ..args.selector.read()? };
        let before =
            std::mem::replace(&mut found, search(&http, &pattern, args.count, &by_text.query()).await?);
        found.missing.retain(|it| before.missing.iter().all(|known| known.at.node != it.at.node));
        found.missing.extend(before.missing);
    }

    args.show.print(&serde_json::to_value(&found)?, |is_wide| {
        Vec::from_iter(found.messages.iter().map(|story| told(story, &found, is_wide))).join("\n")
    })?;
    tell_reach(&found, &selection, as_text.or(ambiguous).is_some());
    Ok(if found.messages.is_empty() && found.missing.is_empty() {
        NOT_FOUND.into()
    } else {
        exit_code(&found.missing)
    })
}

/// [`search`], and again in its topic if the pattern turns out to be the name of one of AMQP's queues.
async fn search_by_any_name(
    http: &Http,
    pattern: &mut String,
    count: u8,
    query: &str,
) -> anyhow::Result<Found> {
    if TopicName::new(&pattern.replace('*', "x")).is_err()
        && let Some(queue) = queues::all(http).await.unwrap_or_default().resolve(pattern, false)?
    {
        *pattern = queue.topic.to_string();
    }
    let AmqpName(queue) = match search(http, pattern, count, query).await {
        Ok(found) => return Ok(found),
        Err(error) => error.downcast()?,
    };
    *pattern = queue.topic.to_string();
    search(http, pattern, count, query).await
}

/// Ask for one part after the other, until the search ends or has enough.
async fn search(http: &Http, pattern: &str, count: u8, query: &str) -> anyhow::Result<Found> {
    let target = format!("/messages/find?pattern={}&n={count}{query}", escaped(pattern));
    let (mut all, mut after) = (Found::default(), String::new());
    let shows_progress = io::stderr().is_terminal();
    loop {
        let Some(part) = http.json_if_known(&format!("{target}&after={after}")).await? else {
            return match pattern.parse() {
                Ok(topic) => queues::known(http, &QueueName::new(&topic, None), None).await,
                Err(_) => Err(stop(NOT_FOUND, format!("no topic that you may consume matches {pattern}"))),
            };
        };
        let part: Found = http::read(&part, "tells what it has found")?;
        all.messages.extend(part.messages);
        all.amqp_labels.extend(part.amqp_labels);
        all.messages.sort_by_key(|story| story.timestamp);
        let surplus = all.messages.drain(..all.messages.len().saturating_sub(count.into())).len();
        (all.more, all.searched) = (part.more || surplus > 0, all.searched + part.searched);
        all.note_reach(part.oldest_ms, part.gone);
        all.missing.retain(|known| part.missing.iter().all(|new| new.at.node != known.at.node));
        all.missing.extend(part.missing);

        if shows_progress {
            begin_remark!("\r\x1b[K");
        }
        let Some(next) = part.after.filter(|_| !all.more) else { return Ok(all) };
        after = next;
        if shows_progress {
            begin_remark!(
                "bruit: searched {}, found {}",
                counted(all.searched, "message"),
                all.messages.len()
            );
        }
    }
}

/// Say on standard error what was looked for, and what could not be looked at.
fn tell_reach(found: &Found, selection: &Selection, is_text_too: bool) {
    let Selection { ids, contains, only, .. } = selection;
    let sought = [
        ids.as_ref().map(|ids| {
            format!(" for the id {}", Vec::from_iter(ids.iter().map(ToString::to_string)).join(", "))
        }),
        contains.as_ref().map(|text| format!(" for the text {text:?}")),
        only.as_ref().map(|only| format!(" for {only}")),
    ];
    let sought = Vec::from_iter(sought.into_iter().flatten()).join(" and")
        + if is_text_too { ", and for that text" } else { "" }
        + &selection.period(&TimeZone::system());
    let (count, searched) = (found.messages.len(), counted(found.searched, "message"));
    if found.more {
        remark!(
            "bruit: more than these {count} match{sought}: raise -n, or narrow the search with --from and --to"
        );
    } else {
        let reach = found.oldest_ms.map(|ms| format!("; the oldest that is stored is from {}", second(ms)));
        remark!("bruit: found {count}, having searched {searched}{sought}{}", reach.unwrap_or_default());
    }
    for (topic, Gone { before_ms, why, .. }) in found.gone.iter().filter(|_| !found.more) {
        remark!(
            "bruit: {} may lack messages from before {}: {}",
            printable(topic),
            second(*before_ms),
            printable(why)
        );
    }
    if let Some(hint) = only.as_ref().and_then(|only| only.hint()).filter(|_| count == 0) {
        remark!("bruit: {hint}");
    }
    if count == 0 && contains.as_ref().is_some_and(|text| text.contains(['=', '<', '>'])) {
        remark!("bruit: to compare a field instead of looking for a text, write 'json:/id = 4711'");
    }
    for missing in &found.missing {
        remark!("bruit: what {} has may be missing: {}", missing.at, printable(&missing.why));
    }
}

/// A message in some lines, and a line for each of its channels.
fn told(story: &Story, found: &Found, is_wide: bool) -> String {
    let cut = |text: &str| {
        let text = printable(&text.replace('\n', " "));
        let end = text.char_indices().nth(SHOWN).filter(|_| !is_wide);
        end.map_or_else(|| text.clone(), |(end, _)| format!("{}...", &text[..end]))
    };
    let Story { topic, id, owner, .. } = story;
    let topic = found.amqp_labels.get(topic).unwrap_or(topic);
    let stored = Vec::from_iter(story.stored.iter().map(ToString::to_string)).join(", ");
    let time = moment(story.timestamp.into(), "%F %T%.3f");
    let mut lines =
        vec![printable(&format!("{topic} {id}, published {time} at {owner}, stored on {stored}"))];
    lines.extend(story.headers.iter().map(|(name, value)| format!("  {}", cut(&format!("{name}: {value}")))));
    lines.extend(story.body.iter().chain(&story.body_base64).map(|body| format!("  {}", cut(body))));

    let width = story.channels.iter().map(|it| it.channel.len()).max().unwrap_or(0);
    for ChannelStory { channel, state } in &story.channels {
        lines.push(format!("  -> {:width$}  {}", printable(channel), cut(&place(state))));
    }
    if story.has_hidden_channels {
        lines.push("  -> further channels are not shown".to_owned());
    } else if story.channels.is_empty() && Kind::of(&story.topic) == Some(Kind::Exchange) {
        lines.push("  -> the exchange has passed it on to the queues whose bindings it fits".to_owned());
    } else if story.channels.is_empty() {
        lines.push("  -> the topic has no channel there yet".to_owned());
    }
    lines.join("\n") + "\n"
}

fn place(state: &State) -> String {
    let since = |ms: &Option<u64>| ms.map(|ms| format!(" since {}", second(ms))).unwrap_or_default();
    let failed = |attempts: u16| format!(" after {}", counted(attempts.into(), "attempt"));
    match state {
        State::Unreached { due_ms } => {
            let due = due_ms.map(|ms| format!("; scheduled for {}", second(ms))).unwrap_or_default();
            format!("not there yet: the topic is paused{due}")
        }
        State::Waiting { behind, attempts } => {
            let place = if *behind == 0 {
                "as the oldest".to_owned()
            } else {
                format!("behind {}", grouped(*behind as f64))
            };
            format!(
                "waiting {place} at its node{}",
                if *attempts > 0 { failed(*attempts) } else { String::new() }
            )
        }
        State::Scheduled { due_ms } => format!("scheduled for {}", second(*due_ms)),
        State::Retrying { due_ms, attempts } => {
            format!("retrying at {}{}", second(*due_ms), failed(*attempts))
        }
        State::InFlight { attempts, since_ms, client } => {
            let client = client.as_deref().unwrap_or("an unknown worker");
            format!("in flight at {client}{}, attempt {attempts}", since(since_ms))
        }
        State::Dead { died, died_ms, error, .. } => {
            let why = match (error, died.as_deref()) {
                (Some(error), _) => &bruit_pull::headline(error),
                (None, Some("requeued")) => {
                    "it failed; its error is not recorded, out of reach, or not open to your token"
                }
                (None, cause) => cause.unwrap_or("the cause is not known"),
            };
            format!("dead{}: {why}", since(died_ms))
        }
        State::Filtered => "not wanted: the policy only leaves it out".to_owned(),
        State::Finished => "finished or dropped; when and by whom is not recorded".to_owned(),
    }
}
