//! `bruit topic` and `bruit channel`: create, pause, empty, delete or show one queue, on every node of the mesh.

use std::{fmt::Display, process::ExitCode};

use bruit_cluster::ask::{At, Missing, NodeName};
use bruit_queues::{Changed, Report};
use bruit_wire::{ChannelName, TopicName, human::counted};
use clap::{Args, ValueEnum};
use serde_json::Value;

use super::topics::{self, Order, Rows};
use crate::{
    client::{
        consumers,
        http::{self, Http},
        node::NodeArgs,
        queue_name::QueueName,
        queues::{self, Queues},
    },
    terminal::{
        consent,
        exit::{USAGE, exit_code, stop},
        table::{self, Output},
    },
};

const EXIT_CODES: &str = "This applies to the whole mesh. A node that is down catches up when it returns.\n\n\
    Exit codes: 0 done, 2 not confirmed with --yes, 3 unknown name, 4 some nodes did not respond.";

/// Arguments of `bruit topic`.
#[derive(Debug, Args)]
#[command(after_help = format!(
    "`empty` drops the messages that no channel has received yet; `bruit channel empty` drops those of a channel. \
     `delete` removes the topic with its channels and all messages. {EXIT_CODES}"
))]
pub struct TopicArgs {
    /// What to do
    #[arg(value_enum)]
    action: Action,
    /// The topic
    topic: TopicName,
    #[command(flatten)]
    how: HowArgs,
}

/// Arguments of `bruit channel`.
#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub struct ChannelArgs {
    /// What to do
    #[arg(value_enum)]
    action: Action,
    /// The topic of the channel, or both as TOPIC/CHANNEL
    topic: QueueName,
    /// The channel
    channel: Option<ChannelName>,
    #[command(flatten)]
    how: HowArgs,
}

#[derive(Debug, Args)]
struct HowArgs {
    /// Empty or delete without asking
    #[arg(long)]
    yes: bool,
    /// Output format; by default, only `show` prints JSON into a pipe
    #[arg(short, long, value_enum)]
    output: Option<Output>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Action {
    /// Create it, and the topic of a channel if that is missing
    Create,
    /// Stop deliveries until `unpause`; publishes are still accepted
    Pause,
    /// Resume deliveries
    Unpause,
    /// Drop its messages
    Empty,
    /// Remove it with its messages
    Delete,
    /// Show what each node has of it
    Show,
}

/// Change or show a topic.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub async fn topic(args: &TopicArgs) -> anyhow::Result<ExitCode> {
    run(&QueueName::new(&args.topic, None), args.action, &args.how).await
}

/// Change or show a channel.
///
/// # Errors
/// As [`topic`].
pub async fn channel(args: &ChannelArgs) -> anyhow::Result<ExitCode> {
    let QueueName { topic, channel } = &args.topic;
    let Some(channel) = channel.as_ref().xor(args.channel.as_ref()) else {
        return Err(stop(USAGE, format!("name one channel: {topic}/CHANNEL")));
    };
    run(&QueueName::new(topic, Some(channel)), args.action, &args.how).await
}

async fn run(queue: &QueueName, action: Action, how: &HowArgs) -> anyhow::Result<ExitCode> {
    let http = how.node.http();
    if action == Action::Show || (action.drops_messages() && !how.yes) {
        let (document, queues) = queues::known(&http, queue, find(&http, queue).await?).await?;
        if action == Action::Show {
            return show(queue, &document, &queues, how);
        }
        let names =
            if action == Action::Delete { consumers::named(&http, &queues).await } else { String::new() };
        consent::obtain(&(loss(queue, action, &queues) + &names), false)?;
    } else if action.drops_messages() {
        // The token may allow the change, and not this.
        let found = find(&http, queue).await.ok().flatten();
        if let Some(later) = found.and_then(|(_, queues)| not_due(queue, action, &queues)) {
            remark!("bruit: this includes {later}");
        }
    }
    change(queue, action, how).await
}

/// Request a queue: the document about its topic, and the queue alone. `None` if the mesh does not know it.
async fn find(http: &Http, queue: &QueueName) -> anyhow::Result<Option<(Value, Queues)>> {
    let Some(document) = queues::document_of(http, &queue.topic).await? else { return Ok(None) };
    let mut queues = Queues::read(&document)?;
    queues.keep(queue.topic.as_str(), queue.channel.as_ref().map(ChannelName::as_str));
    let is_known = queue.channel.is_none() || queues.has_channels();
    Ok(is_known.then_some((document, queues)))
}

fn show(queue: &QueueName, document: &Value, queues: &Queues, how: &HowArgs) -> anyhow::Result<ExitCode> {
    let rows = if queue.channel.is_some() { Rows::Channels } else { Rows::Topics };
    table::print(&match Output::or_suitable(how.output) {
        Output::Json => format!("{document:#}\n"),
        Output::Table | Output::Wide => topics::shown(queues, rows, Order::Name, true),
    })?;
    Ok(queues.exit_code())
}

/// Say which messages an action drops, and whom it cuts off. `queues` has only the queue.
fn loss(queue: &QueueName, action: Action, queues: &Queues) -> String {
    let empties_topic = action == Action::Empty && queue.channel.is_none();
    let unread = if empties_topic { queues.unread_outside_channels() } else { queues.unread() };
    let later = not_due(queue, action, queues).map(|it| format!(", including {it}")).unwrap_or_default();
    let messages = match unread.is_empty() {
        false => format!("{} will be lost{later}", queues.counted(&unread)),
        true if !queues.missing.is_empty() => format!("no message of {queue} is known that would be lost"),
        true if empties_topic => {
            format!("{queue} has no messages outside its channels, which stay as they are")
        }
        true => format!("{queue} has no unread messages"),
    } + &queues.uncounted();
    match queues.consumers().filter(|_| action == Action::Delete) {
        Some(consumers) => format!("{messages}; {consumers} will be disconnected"),
        None => messages,
    }
}

/// The dropped messages that are no part of a backlog, such as the next run of a recurring job.
fn not_due(queue: &QueueName, action: Action, queues: &Queues) -> Option<String> {
    let reaches_channels = action == Action::Delete || queue.channel.is_some();
    let count: u64 = queues.channels().map(|(_, channel)| channel.deferred).sum();
    (reaches_channels && count > 0)
        .then(|| format!("{} scheduled or deferred until later", counted(count, "message")))
}

async fn change(queue: &QueueName, action: Action, how: &HowArgs) -> anyhow::Result<ExitCode> {
    // On a kept connection the request might be sent twice, and the second answer would say that nothing was dropped.
    let http = how.node.http();
    let target = format!("{}&format=json", queue.target(action.names().0));
    let mut document = http.post(&target, b"").await?.json_if_known()?;
    if document.is_none() && action == Action::Create {
        // NSQ's endpoint wants the topic first. Its name may be misspelt, so similar ones are named.
        let meant = queues::all(&http).await.unwrap_or_default().similar_topics(queue.topic.as_str());
        http.post(&QueueName::new(&queue.topic, None).target("create"), b"").await?.ensure_success()?;
        remark!("bruit: created the topic {} too{meant}", queue.topic);
        document = http.post(&target, b"").await?.json_if_known()?;
    }
    let document = queues::known(&http, queue, document).await?;
    let changed: Changed = http::read(&document, "did it, but reports it")?;
    table::print(&match how.output {
        Some(Output::Json) => format!("{document:#}\n"),
        _ => format!("{}\n", describe(&changed, queue, action)),
    })?;
    // A node that hears of a channel late gives it all that it has missed, so nothing is left undone.
    Ok(if matches!(action, Action::Create) { ExitCode::SUCCESS } else { exit_code(&changed.report.missing) })
}

impl Action {
    const fn drops_messages(self) -> bool {
        matches!(self, Self::Empty | Self::Delete)
    }

    /// The name in a path of the HTTP API, and the past tense.
    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Create => ("create", "created"),
            Self::Pause => ("pause", "paused"),
            Self::Unpause => ("unpause", "unpaused"),
            Self::Empty => ("empty", "emptied"),
            Self::Delete => ("delete", "deleted"),
            Self::Show => ("show", "shown"),
        }
    }
}

/// Say what was done where, and which nodes will do it later.
fn describe(changed: &Changed, queue: &QueueName, action: Action) -> String {
    let (report, may_stay) = (&changed.report, changed.messages_may_stay());
    let rest =
        if may_stay { ", except for messages that have no copy in reach: repeat this then" } else { "" };
    format!("{}{}{rest}", work(report, queue, action), later(&report.missing))
}

/// The end of a sentence about a change, if some nodes have yet to make it.
pub(super) fn later(missing: &[Missing]) -> String {
    match &Vec::from_iter(missing.iter().map(|missing| &missing.at))[..] {
        [] => String::new(),
        [node] => format!("; {node} did not respond and will do it when it is back"),
        nodes => format!("; {} did not respond and will do it when they are back", enumerated(nodes)),
    }
}

fn work(report: &Report, queue: &QueueName, action: Action) -> String {
    let done = action.names().1;
    if report.done.is_empty() {
        return match action {
            Action::Create => format!("{done} {queue}"),
            _ => format!("no node that responded has {queue}"),
        };
    }
    let dropped = report.done.iter().filter(|part| part.value.messages > 0);
    let dropped: Vec<String> =
        dropped.map(|At { at, value }| format!("{} on {at}", counted(value.messages, "message"))).collect();
    let nodes: Vec<&NodeName> = report.done.iter().map(|part| &part.at).collect();
    match (action, dropped.is_empty()) {
        (Action::Empty, false) => format!("{done} {}", enumerated(&dropped)),
        (Action::Empty, true) => format!("{queue} was empty already"),
        (_, false) => format!("{done} {queue} with {}", enumerated(&dropped)),
        (_, true) => format!("{done} {queue} on {}", enumerated(&nodes)),
    }
}

/// Write a list as in a sentence: `a, b and c`.
fn enumerated(items: &[impl Display]) -> String {
    let mut text = String::new();
    for (at, item) in items.iter().enumerate() {
        let before = match at {
            0 => "",
            last if last + 1 == items.len() => " and ",
            _ => ", ",
        };
        text.push_str(&format!("{before}{item}"));
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn names() -> (TopicName, ChannelName) {
        (TopicName::new("orders").unwrap(), ChannelName::new("billing#ephemeral").unwrap())
    }

    #[test]
    fn a_sentence_says_what_was_done_where_and_who_is_late() {
        let (topic, _) = names();
        let queue = &QueueName::new(&topic, None);
        let node = |host: &str, messages: u64| json!({ "node": "000000000000000a", "host": host, "messages": messages });
        for (action, done, missing, sentence) in [
            (
                Action::Empty,
                json!([node("h1", 9860), node("h2", 0)]),
                json!([{ "node": "000000000000000d", "host": "h4", "why": "down for 2 min" }]),
                "emptied 9,860 messages on h1; h4 did not respond and will do it when it is back",
            ),
            (Action::Empty, json!([node("h1", 0)]), json!([]), "orders was empty already"),
            (
                Action::Delete,
                json!([node("h1", 1), node("h2", 2)]),
                json!([]),
                "deleted orders with 1 message on h1 and 2 messages on h2",
            ),
            (
                Action::Pause,
                json!([node("h1", 0), node("h2", 0), node("h3", 0)]),
                json!([]),
                "paused orders on h1, h2 and h3",
            ),
            (Action::Create, json!([]), json!([]), "created orders"),
            (
                Action::Unpause,
                json!([]),
                json!([{ "node": "000000000000000d", "host": "h4" }, { "node": "000000000000000e" }]),
                "no node that responded has orders; h4 and 000000000000000e did not respond and will do it when they are back",
            ),
        ] {
            let changed: Changed =
                serde_json::from_value(json!({ "done": done, "missing": missing })).unwrap();
            assert_eq!(describe(&changed, queue, action), sentence);
        }
    }

    #[test]
    fn a_question_names_the_messages_that_will_be_lost() {
        let (topic, channel) = names();
        let (whole, part) = (&QueueName::new(&topic, None), &QueueName::new(&topic, Some(&channel)));
        let mut queues = Queues::read(&queues::example()).unwrap();
        queues.keep("orders", None);
        let partial = "at least 1,102 unread messages of orders/billing will be lost; h4 did not respond, and may have more";
        assert_eq!(loss(part, Action::Empty, &queues), partial);
        let unknown =
            "no message of orders is known that would be lost; h4 did not respond, and may have more";
        assert_eq!(loss(whole, Action::Empty, &queues), unknown);

        queues.missing.clear();
        let lost = "1,102 unread messages of orders/billing will be lost";
        let cut_off = format!("{lost}; 2 consumers of orders/billing will be disconnected");
        assert_eq!(loss(whole, Action::Delete, &queues), cut_off);
        assert_eq!(loss(part, Action::Empty, &queues), lost);
        let none = "orders has no messages outside its channels, which stay as they are";
        assert_eq!(loss(whole, Action::Empty, &queues), none);
        queues.keep("none", None);
        assert_eq!(loss(whole, Action::Delete, &queues), "orders has no unread messages");
    }
}
