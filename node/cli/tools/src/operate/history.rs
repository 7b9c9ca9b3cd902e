//! `bruit peek`, `skip`, `cancel`, `promote` and `replay`: look at messages, have a channel skip them, or have it deliver them again, on every
//! node of the mesh.

pub(super) mod search;

use std::{collections::BTreeSet, process::ExitCode};

use bruit_cluster::ask::At;
use bruit_fetch::escaped;
use bruit_pull::headline;
use bruit_queues::{
    Report,
    messages::{
        change::Outcome,
        message::{MESSAGES_MAX, Message},
        peek::Messages,
        selection::{Selection, SelectionInput},
    },
};
use bruit_wire::{
    TopicName,
    human::{counted, grouped},
};
use clap::Args;
use jiff::{Timestamp, tz::TimeZone};
use serde_json::Value;

use self::search::{Part, Search};
use super::policy::Confirmation;
use crate::{
    client::{
        buffer::BufferArgs,
        http::{self, Http},
        node::NodeArgs,
        queue_name::QueueName,
        queues::{self, at_least},
        show::ShowArgs,
    },
    system::wall_ms,
    terminal::{
        consent,
        exit::{IN_PART, NOT_FOUND, stop},
        table::{self, Table, local_time},
    },
};

/// Characters of a body in a table.
const BODY_SHOWN: usize = 80;

/// Which messages are meant.
#[derive(Debug, Clone, Args)]
pub(crate) struct SelectorArgs {
    /// Published at this time or later: -2h, 10:15, "yesterday 10:15", 2026-12-10T10:15, first
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    from: Option<String>,
    /// Published before this time
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    to: Option<String>,
    /// With this id; may be repeated
    #[arg(long, value_name = "ID")]
    id: Vec<String>,
    /// With this text in the body
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
    /// Meeting a condition, such as 'json:/id = 4711' or 'header:type ~ order.*'; may be repeated
    #[arg(long, value_name = "CONDITION")]
    only: Vec<String>,
}

/// Arguments of `bruit peek`.
#[derive(Debug, Args)]
#[command(
    after_help = "Nothing is taken from any consumer, and looking does not count as a delivery. Of a channel, `peek` \
    shows what it is not done with; `--state done` shows what it is done with and the topic still has.\n\n\
    Exit codes: 0 done, 3 unknown name, 4 some nodes did not respond, or the search could not go on."
)]
pub struct PeekArgs {
    /// The topic, or one of its channels: TOPIC/CHANNEL
    queue: QueueName,
    #[command(flatten)]
    selector: SelectorArgs,
    /// Only messages that are waiting, deferred, in-flight or done
    #[arg(long)]
    state: Option<String>,
    /// How many messages to show, at most 1000
    #[arg(short = 'n', long, default_value_t = 20)]
    count: usize,
    #[command(flatten)]
    show: ShowArgs,
    #[command(flatten)]
    buffer: BufferArgs,
}

/// Arguments of `bruit skip`.
#[derive(Debug, Args)]
#[command(
    after_help = "Messages in flight are not skipped, but scheduled and deferred ones are. `bruit replay` brings skipped \
    messages back for as long as the topic has them.\n\n\
    Exit codes: 0 done, 2 not confirmed with --yes, 3 unknown name, 4 some nodes did not respond."
)]
pub struct SkipArgs {
    /// The channel: TOPIC/CHANNEL
    #[arg(value_parser = QueueName::parse_channel)]
    channel: QueueName,
    #[command(flatten)]
    selector: SelectorArgs,
    /// Only count the messages
    #[arg(long)]
    dry_run: bool,
    /// Skip without asking
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    buffer: BufferArgs,
}

/// Arguments of `bruit cancel`.
#[derive(Debug, Args)]
#[command(
    after_help = "Drops messages that were published for a time that has not come, in all channels of their topic, also if \
    they were promoted. Others are left alone: `bruit skip` drops those.\n\n\
    Exit codes: 0 done, 2 not confirmed with --yes, 3 unknown name or no such message, 4 some may not be cancelled."
)]
pub struct CancelArgs {
    /// The topic
    topic: TopicName,
    #[command(flatten)]
    selector: SelectorArgs,
    /// Only count the messages
    #[arg(long)]
    dry_run: bool,
    /// Cancel without asking
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// Arguments of `bruit promote`.
#[derive(Debug, Args)]
#[command(
    after_help = "Makes messages due now that were published for a later time, or that wait for a retry. Attempts stay as they are.\n\n\
    Exit codes: 0 done, 2 not confirmed with --yes, 3 unknown name or id, 4 some may not be promoted."
)]
pub struct PromoteArgs {
    /// One channel as TOPIC/CHANNEL, or a topic for all its channels and its routed copies
    queue: QueueName,
    #[command(flatten)]
    selector: SelectorArgs,
    /// Only messages that wait for a retry: no scheduled ones, and no routed copies
    #[arg(long)]
    retrying: bool,
    /// Only count the messages
    #[arg(long)]
    dry_run: bool,
    /// Promote without asking
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// Arguments of `bruit replay`.
#[derive(Debug, Args)]
#[command(
    after_help = "Redelivers messages that the channel has finished, interleaved with new ones. Without the \
    policy `keep`, a topic retains finished messages only briefly.\n\n\
    Exit codes: 0 done, 3 unknown name, 4 some nodes did not respond."
)]
pub struct ReplayArgs {
    /// The channel: TOPIC/CHANNEL
    #[arg(value_parser = QueueName::parse_channel)]
    channel: QueueName,
    #[command(flatten)]
    selector: SelectorArgs,
    /// Deliver at most this many a second on each node, such as 50/s
    #[arg(long, value_name = "N", value_parser = rate)]
    rate: Option<u64>,
    /// Create the channel if it does not exist
    #[arg(long)]
    create: bool,
    /// Only count the messages
    #[arg(long)]
    dry_run: bool,
    /// Accepted as `skip` takes it; nothing is asked here
    #[arg(long = "yes", hide_short_help = true)]
    _yes: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(crate) fn rate(text: &str) -> Result<u64, String> {
    let rate = text.strip_suffix("/s").unwrap_or(text).parse().ok().filter(|rate| *rate > 0);
    rate.ok_or_else(|| "write a number of messages a second, such as 50 or 50/s".to_owned())
}

impl SelectorArgs {
    /// Parse the selection for a command that changes messages.
    ///
    /// # Errors
    /// A part is wrong or empty.
    pub(crate) fn read(&self) -> anyhow::Result<Selection> {
        let selection = self.input().read(wall_ms(), &TimeZone::system()).map_err(anyhow::Error::msg)?;
        if let Some(hint) = selection.only.as_ref().and_then(|only| only.hint()) {
            remark!("bruit: {hint}");
        }
        Ok(selection)
    }

    pub(crate) fn input(&self) -> SelectionInput {
        let Self { from, to, id, contains, only } = self.clone();
        let joined = |parts: Vec<String>, between| (!parts.is_empty()).then(|| parts.join(between));
        SelectionInput { from, to, id: joined(id, ","), contains, only: joined(only, bruit_policy::AND) }
    }

    /// Read the selection for `peek`, where an empty id or text is harmless and ignored.
    fn read_for_peek(&self) -> anyhow::Result<Selection> {
        let mut given = self.clone();
        given.id.retain(|id| !id.is_empty());
        given.contains.take_if(|text| text.is_empty());
        given.read()
    }
}

/// Show messages.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub async fn peek(args: &PeekArgs) -> anyhow::Result<ExitCode> {
    let http = args.buffer.http(&args.show.node).await?;
    let mut rest = args.selector.read_for_peek()?;
    let mut target = format!("/messages?{}&n={}", args.queue.query(), args.count);
    args.state.iter().for_each(|state| target.push_str(&format!("&state={}", escaped(state))));
    let (mut document, mut search) = (Value::Null, Search::default());
    loop {
        let part = http.json_if_known(&format!("{target}{}", rest.query())).await?;
        let part = queues::known(&http, &args.queue, part).await?;
        let Messages { missing, next_ms, gone, .. } = http::read(&part, "shows its messages")?;
        let last_ms = merge(&mut document, part, args.count);
        let next_ms = next_ms.filter(|next| last_ms.is_none_or(|last| *next <= last));
        if !search.goes_on(&mut rest, Part { missing, next_ms, gone }) {
            break;
        }
    }
    if let Some(document) = document.as_object_mut() {
        document.remove("next_ms");
        document.extend(search.stuck_ms.map(|ms| ("next_ms".to_owned(), ms.into())));
        document.insert("missing".to_owned(), serde_json::to_value(&search.missing)?);
    }
    let found: Messages = http::read(&document, "shows its messages")?;
    args.show.print(&document, |wide| shown(&found.messages, wide))?;
    if args.count > MESSAGES_MAX && found.messages.len() >= MESSAGES_MAX {
        remark!("bruit: there may be more: a peek shows at most {MESSAGES_MAX} messages, and --from goes on");
    }
    search.remark_on_gaps();
    Ok(search.end(&args.queue))
}

/// Add the messages of an answer to those of the first one, and keep the `count` oldest. If there are so many, return when the
/// last of them was published.
fn merge(document: &mut Value, mut part: Value, count: usize) -> Option<u64> {
    let mut messages = Vec::new();
    for list in [document.get_mut("messages"), part.get_mut("messages")] {
        messages.append(list.and_then(Value::as_array_mut).unwrap_or(&mut Vec::new()));
    }
    // Nodes stop at different times, so the parts overlap.
    let mut seen = BTreeSet::new();
    messages.retain(|message| seen.insert((message["timestamp"].as_u64(), message["id"].to_string())));
    messages.sort_by_key(|message| message["timestamp"].as_u64());
    messages.truncate(count);
    let last =
        messages.last().filter(|_| messages.len() == count).and_then(|last| last["timestamp"].as_u64());
    if document.is_null() {
        *document = part;
    }
    document.as_object_mut()?.insert("messages".to_owned(), messages.into());
    last.map(|nanoseconds| nanoseconds / 1_000_000)
}

fn shown(messages: &[At<Message>], whole: bool) -> String {
    // Scripts cut the table into columns, so these two are added only where a message fills them.
    let has_headers = messages.iter().any(|message| !headers(&message.value).is_empty());
    let has_errors = messages.iter().any(|it| it.value.error.is_some() && it.value.died.is_none());
    let columns = ["PUBLISHED", "ID", "STATE", "ATTEMPTS", "NODE", "BODY", "HEADERS", "ERROR"];
    let columns = &columns[..if has_errors { 8 } else { 6 + usize::from(has_headers) }];
    let mut table = Table::new(columns);
    let cut = |text: String| match text.char_indices().nth(BODY_SHOWN).filter(|_| !whole) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    };
    for At { at, value: message } in messages {
        let time = moment(message.timestamp.into(), "%F %T%.3f");
        let state = match (&message.died, message.died_ms) {
            (Some(why), Some(at)) => format!("{why} {}", local_time(at)),
            _ => {
                let due = message
                    .due_ms
                    .map(|due| format!(" until {}", moment(due.saturating_mul(1_000_000).into(), "%F %T")));
                message.state.clone().unwrap_or_default() + &due.unwrap_or_default()
            }
        };
        let body = message.body.clone().or_else(|| message.body_base64.clone()).unwrap_or_default();
        // Only a channel counts attempts, and it forgets them once it is done with the message.
        let is_counted =
            message.died.is_none() && message.state.as_ref().is_some_and(|state| state != "done");
        let (id, attempts) =
            (message.id.clone(), if is_counted { message.attempts.to_string() } else { String::new() });
        let error = cut(message.error.as_deref().map(headline).unwrap_or_default());
        let cells = [time, id, state, attempts, at.to_string(), cut(body), cut(headers(message)), error];
        table.row(cells.into_iter().take(columns.len()));
    }
    table.render()
}

/// `content-type: text/plain, country: de`
fn headers(message: &Message) -> String {
    let mut all = Vec::from_iter([&message.headers, &message.headers_base64].into_iter().flatten().flatten());
    // The table cuts the list, so what says which task of Celery it is comes first.
    if all.iter().any(|(name, _)| name.starts_with("amqp.")) {
        all.sort_by_key(|(name, _)| (!matches!(name.as_str(), "id" | "task"), name.starts_with("amqp.")));
    }
    Vec::from_iter(all.into_iter().map(|(name, value)| format!("{name}: {value}"))).join(", ")
}

pub(super) fn moment(nanoseconds: i128, format: &str) -> String {
    let time = Timestamp::from_nanosecond(nanoseconds).unwrap_or_default();
    time.to_zoned_datetime(TimeZone::system()).strftime(format).to_string()
}

/// Skip messages in a channel.
///
/// # Errors
/// As [`peek`].
pub async fn skip(args: &SkipArgs) -> anyhow::Result<ExitCode> {
    let selection = args.selector.read()?;
    if selection.is_everything() {
        anyhow::bail!(
            "say which messages to skip, for example `--to now`; `bruit channel empty {}` drops everything",
            args.channel.to_string().replace('/', " ")
        );
    }
    let http = args.buffer.http(&args.node).await?;
    let code = drop_selected(&http, &args.channel, &selection, args.dry_run, args.yes).await?;
    if let Some(id) = first_in_flight(&http, &args.channel, &selection).await {
        remark!(
            "bruit: messages in flight are not skipped, such as {id}: pause the channel, stop their consumer, and skip them once they are back"
        );
    }
    Ok(code)
}

/// The id of a selected message that a consumer has. It is only for a remark, so a refusal does not matter.
async fn first_in_flight(http: &Http, channel: &QueueName, selection: &Selection) -> Option<String> {
    let target = format!("/messages?{}&state=in-flight&n=1{}", channel.query(), selection.query());
    let found = http.json_if_known(&target).await.ok()??;
    found["messages"][0]["id"].as_str().map(table::printable)
}

/// Count the messages that [`drop_selected`] would drop.
///
/// # Errors
/// As [`peek`].
pub(crate) async fn count(http: &Http, channel: &QueueName, selection: &Selection) -> anyhow::Result<u64> {
    let target = format!("/messages/finish?{}", channel.query());
    Ok(send(http, channel, &target, selection, true).await?.0.messages())
}

/// Drop messages of a channel, after saying how many and since when. `yes` answers the question in advance.
///
/// # Errors
/// As [`peek`].
pub(crate) async fn drop_selected(
    http: &Http,
    channel: &QueueName,
    selection: &Selection,
    dry_run: bool,
    yes: bool,
) -> anyhow::Result<ExitCode> {
    let target = format!("/messages/finish?{}", channel.query());
    let (counted, search) = send(http, channel, &target, selection, true).await?;
    let messages = at_least(&search.missing).to_owned() + &summary(&counted, channel, selection);
    let not_due = match search.deferred {
        0 => String::new(),
        count => format!(", including {} scheduled or deferred until later", grouped(count as f64)),
    };
    if dry_run || !yes {
        search.remark_on_gaps();
    }
    if dry_run {
        table::print(&format!("{messages} would be skipped{not_due}\n"))?;
        return Ok(search.end(channel));
    }
    consent::obtain(&format!("{messages} will be skipped{not_due}"), yes)?;
    report(channel, &send(http, channel, &target, selection, false).await?, "skipped", &Selection::default())
}

/// Cancel scheduled messages in all channels.
///
/// # Errors
/// As [`peek`].
pub async fn cancel(args: &CancelArgs) -> anyhow::Result<ExitCode> {
    let (http, selection, topic) =
        (args.node.http(), args.selector.read()?, QueueName::new(&args.topic, None));
    anyhow::ensure!(
        !selection.is_everything(),
        "say which messages to cancel: --id, --only, or `--to now` for all"
    );
    let careful = Confirmation { dry_run: args.dry_run, yes: args.yes };
    match change_delayed(&http, &topic, &selection, Action::Cancel, careful).await? {
        (false, ExitCode::SUCCESS) => {
            Err(stop(NOT_FOUND, "no such message is scheduled: `bruit find` says where it is"))
        }
        (_, code) => Ok(code),
    }
}

/// Make delayed messages due now.
///
/// # Errors
/// As [`peek`].
pub async fn promote(args: &PromoteArgs) -> anyhow::Result<ExitCode> {
    let careful = Confirmation { dry_run: args.dry_run, yes: args.yes };
    let selection = args.selector.read()?;
    let action = if args.retrying { Action::PromoteRetries } else { Action::Promote };
    match change_delayed(&args.node.http(), &args.queue, &selection, action, careful).await? {
        (false, ExitCode::SUCCESS) if selection.ids.is_some() => {
            let waits = if args.retrying { "waits for a retry" } else { "is delayed" };
            Err(stop(NOT_FOUND, format!("no such message {waits}: `bruit find` says where it is")))
        }
        (_, code) => Ok(code),
    }
}

/// What to do with delayed messages.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Cancel,
    Promote,
    PromoteRetries,
}

/// Count delayed messages, ask, and then act. Also return whether there were any.
async fn change_delayed(
    http: &Http,
    queue: &QueueName,
    selection: &Selection,
    action: Action,
    Confirmation { dry_run, yes }: Confirmation,
) -> anyhow::Result<(bool, ExitCode)> {
    let (verb, done, more) = match action {
        Action::Cancel => ("cancel", "cancelled", ""),
        Action::Promote => ("promote", "promoted", ""),
        Action::PromoteRetries => ("promote", "promoted", "&retrying=true"),
    };
    let target = format!("/messages/{verb}?{}{more}", queue.query());
    let mut outcome = send(http, queue, &target, selection, true).await?;
    let is_any = outcome.0.messages() + outcome.1.routed.values().sum::<u64>() > 0;

    let delays = (is_any && action != Action::Cancel).then(|| outcome.1.delays());
    if is_any && !dry_run {
        let what = summary(&outcome.0, queue, selection) + &outcome.1.copies();
        outcome.1.remark_on_gaps();
        let delays = delays.map(|it| format!(": {it}")).unwrap_or_default();
        consent::obtain(&format!("{}{what} will be {done}{delays}", at_least(&outcome.1.missing)), yes)?;
        outcome = send(http, queue, &target, selection, false).await?;
    } else if let Some(delays) = delays {
        remark!("bruit: {delays}");
    }

    let did = if dry_run { &format!("would {verb}") } else { done };
    let code = report(queue, &outcome, did, &Selection::default())?;
    match outcome.1.unreached {
        0 => Ok((is_any, code)),
        count => {
            let why = format!(
                "they have reached no channel yet. Create one, or unpause the topic, and {verb} again"
            );
            Err(stop(IN_PART, format!("some cannot be {done} ({count}): {why}")))
        }
    }
}

/// Deliver a channel's messages again.
///
/// # Errors
/// As [`peek`].
pub async fn replay(args: &ReplayArgs) -> anyhow::Result<ExitCode> {
    let more = if args.create { "&create=true" } else { "" };
    let http = args.node.http();
    redeliver(&http, &args.channel, &[args.selector.read()?], args.rate, args.dry_run, more).await
}

/// Have a channel deliver the messages of selections that differ only in their ids. `more` are further parameters.
///
/// # Errors
/// As [`peek`].
pub(crate) async fn redeliver(
    http: &Http,
    channel: &QueueName,
    selections: &[Selection],
    rate: Option<u64>,
    dry_run: bool,
    more: &str,
) -> anyhow::Result<ExitCode> {
    let done = if dry_run { "would deliver" } else { "delivering" };
    let target = format!("/messages/give?{}&rate={}{more}", channel.query(), rate.unwrap_or(0));
    let mut all = (Report::default(), Search::default());
    for selection in selections {
        let (report, search) = send(http, channel, &target, selection, dry_run).await?;
        all.0.done.extend(report.done);
        // The part that a node has missed decides about the exit code.
        if all.1.missing.is_empty() {
            all.1 = search;
        }
    }
    report(channel, &all, done, selections.first().unwrap_or(&Selection::default()))
}

/// Repeat a request until it has covered the whole selection.
async fn send(
    http: &Http,
    queue: &QueueName,
    target: &str,
    selection: &Selection,
    is_dry: bool,
) -> anyhow::Result<(Report, Search)> {
    let post = async |selection: &Selection, is_dry| -> anyhow::Result<Outcome> {
        let dry = if is_dry { "&dry=true" } else { "" };
        let answer = http.post(&format!("{target}{dry}{}", selection.query()), b"").await?;
        let document = queues::known(http, queue, answer.json_if_known()?).await?;
        http::read(&document, "did it, but reports it")
    };
    let (mut whole, mut search, mut rest) = (Report::default(), Search::default(), selection.clone());
    loop {
        // Each node stops a search for a text at another time. So that no message is counted or delivered twice, a dry run
        // finds out how far all of them get, and the request ends there.
        let trial = if rest.needs_content() { Some(post(&rest, true).await?) } else { None };
        let end = trial.as_ref().and_then(|trial| trial.next_ms).filter(|end| Some(*end) > rest.from_ms);
        let Outcome { report, deferred, unreached, retries, scheduled, routed, next_ms, gone, .. } =
            match trial.filter(|_| is_dry && end.is_none()) {
                Some(trial) => trial,
                None => post(&Selection { to_ms: end.or(rest.to_ms), ..rest.clone() }, is_dry).await?,
            };
        whole.done.extend(report.done);
        search.deferred += deferred;
        search.unreached += unreached;
        search.retries += retries;
        search.scheduled += scheduled;
        routed.into_iter().for_each(|(topic, count)| *search.routed.entry(topic).or_default() += count);
        if !search.goes_on(&mut rest, Part { missing: report.missing, next_ms: next_ms.or(end), gone }) {
            return Ok((whole, search));
        }
    }
}

fn report(
    channel: &QueueName,
    (report, search): &(Report, Search),
    done: &str,
    selection: &Selection,
) -> anyhow::Result<ExitCode> {
    let mut sentence = format!("{done} {}{}", summary(report, channel, selection), search.copies());
    sentence.extend(search.gaps().map(|gap| format!("; {gap}")));
    table::print(&format!("{sentence}\n"))?;
    Ok(search.end(channel))
}

/// `3 messages of orders/billing published before 2026-12-22 23:45 +01:00`
fn summary(report: &Report, channel: &QueueName, selection: &Selection) -> String {
    format!("{} of {channel}{}", counted(report.messages(), "message"), selection.period(&TimeZone::system()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_a_number_a_second() {
        assert_eq!((rate("50/s"), rate("7")), (Ok(50), Ok(7)));
        assert!(["0", "", "/s", "5/m"].into_iter().all(|text| rate(text).is_err()));
    }
}
