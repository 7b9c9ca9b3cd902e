//! `bruit policy`: mesh-wide settings for topics and channels whose names match a pattern.

use std::{collections::BTreeMap, env, process::ExitCode};

use anyhow::{anyhow, bail};
use bruit_cluster::ask::{At, Missing};
use bruit_fetch::escaped;
use bruit_policy::{KEYS, SQS_HOME, Trait, UNCLAIMED, UNUSED, is_route, plain_key};
use bruit_queues::Losses;
use bruit_rest::http::{HomeRow, PolicyRow};
use bruit_watch::watch::labels::Labels;
use bruit_wire::human::{counted, grouped};
use clap::{Args, Subcommand};
use serde_json::Value;

use super::change::later;
use crate::{
    client::{
        http::{self, Http},
        node::NodeArgs,
        queue_name::QueueName,
        queues::at_least,
        show::ShowArgs,
    },
    terminal::{
        consent,
        exit::{NOT_FOUND, Stop, exit_code, stop},
        table::{self, Table, local_time},
    },
};

/// Deliveries after which go-nsq and pynsq finish a message by themselves, unless they are told otherwise.
const CLIENTS_GIVE_UP: u64 = 5;
/// Queues to name before a change that costs messages.
const QUEUES_NAMED: usize = 5;

/// Arguments of `bruit policy`.
#[derive(Debug, Args)]
#[command(after_help = format!(
    "Policies:\n{}\nFor each of them the most specific pattern decides. A change applies to all nodes. Those that are \
     down pick it up when they return.",
    KEYS.iter().map(|(key, what)| format!("  {key:<14} {what}\n")).collect::<String>()
))]
pub struct PolicyArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Set policies: `bruit policy set 'orders/*' max-attempts=5 'backoff=1s 10m'`
    Set {
        /// A topic, or TOPIC/CHANNEL, with * for any characters
        pattern: String,
        /// Policies and their values
        #[arg(required = true, value_name = "POLICY=VALUE")]
        policies: Vec<String>,
        #[command(flatten)]
        careful: Confirmation,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Unset policies
    Unset {
        /// The pattern, as it was set
        pattern: String,
        /// The policies. If the pattern has one only as a declared default, that is unset
        #[arg(required = true, value_name = "POLICY")]
        policies: Vec<String>,
        #[command(flatten)]
        careful: Confirmation,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// List all policies
    Ls(ShowArgs),
    /// Show which policies apply to a topic or channel
    Explain {
        /// The topic, or one of its channels: TOPIC/CHANNEL
        queue: QueueName,
        #[command(flatten)]
        show: ShowArgs,
    },
}

/// How to go about a change that may cost messages.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Confirmation {
    /// Only show what the change would delete or make dead letters of
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
}

/// Set, unset or show policies.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub async fn run(args: &PolicyArgs) -> anyhow::Result<ExitCode> {
    match &args.action {
        Action::Set { pattern, policies, careful, node } => {
            let http = node.http();
            // So that `max-attempts` never applies without the backoff that comes with it.
            let mut policies = Vec::from_iter(policies);
            policies.sort_by_key(|policy| !policy.starts_with("backoff="));
            for policy in policies {
                let (key, value) =
                    policy.split_once('=').ok_or_else(|| anyhow!("{policy:?}: write POLICY=VALUE"))?;
                change(&http, (pattern, key, Some(value)), *careful).await?;
            }
            Ok(ExitCode::SUCCESS)
        }
        Action::Unset { pattern, policies, careful, node } => {
            let http = node.http();
            for key in policies {
                change(&http, (pattern, key, None), *careful).await?;
            }
            Ok(ExitCode::SUCCESS)
        }
        Action::Ls(show) => list(show, "/policies").await,
        Action::Explain { queue, show } => list(show, &format!("/policies?{}", queue.query())).await,
    }
}

/// A pattern, a key, and the value to set, or `None` to unset it.
type Change<'a> = (&'a str, &'a str, Option<&'a str>);

/// Say what a change costs, and ask if it does. Return the value as the node has understood it. `more` are further
/// parameters.
///
/// # Errors
/// The command must not go on, or the node cannot be reached or refuses.
pub(crate) async fn confirm(
    http: &Http,
    change: Change<'_>,
    more: &str,
    careful: Confirmation,
) -> anyhow::Result<Option<String>> {
    let (pattern, key, value) = change;
    let value = value.map(|value| format!("&value={}", escaped(value))).unwrap_or_default();
    let target = format!("/policies/losses?pattern={}&key={}{value}{more}", escaped(pattern), escaped(key));
    let answer = http.get(&target).await?;
    if answer.status == 400 {
        bail!("{}", answer.message());
    }
    let found: Losses = http::read(&answer.json()?, "says what the change would cost")?;
    found.notes.iter().for_each(|note| remark!("bruit: {note}"));
    accept(key, &found, careful)?;
    Ok(found.value)
}

fn accept(key: &str, found: &Losses, careful: Confirmation) -> anyhow::Result<()> {
    let consequence = format!("{key}: {}", describe(plain_key(key), found));
    if careful.dry_run {
        table::print(&format!("{consequence}\n"))?;
        return if found.missing.is_empty() { Ok(()) } else { Err(Stop(exit_code(&found.missing)).into()) };
    }
    if !found.losses.is_empty() {
        return consent::obtain(&consequence, careful.yes);
    }
    let may_lose = !found.missing.is_empty() && Trait::DropsAtOnce.is_of(key);
    if found.only.is_none() && found.filtered.is_empty() && !may_lose {
        return Ok(());
    }
    // Leaving messages out is what a filter is for, so a script goes on. It also does if no loss is known.
    let lets_none_through = found.only.is_some_and(|only| only.fit == 0 && only.messages > 0);
    let asks = (may_lose || lets_none_through || !found.filtered.is_empty()) && consent::can_ask();
    consent::obtain(&consequence, careful.yes || !asks)
}

async fn change(http: &Http, change: Change<'_>, careful: Confirmation) -> anyhow::Result<()> {
    let understood = confirm(http, change, "", careful).await?;
    if careful.dry_run {
        return Ok(());
    }
    let (pattern, key, value) = change;
    let answer = http.post(&format!("{}&format=json", target(pattern, key, value)), b"").await?;
    match answer.status {
        400 if value.is_some() => bail!("{}", answer.message()),
        404 if answer.message() == "POLICY_NOT_FOUND" => {
            return Err(stop(
                NOT_FOUND,
                format!("{pattern} has no policy {key}; `bruit policy ls` lists all"),
            ));
        }
        _ => answer.ensure_success()?,
    }
    let reach = reach(&answer)?;
    let value = understood.as_deref().or(value);
    table::print(&format!("{key} is {} for {pattern}{reach}\n", value.unwrap_or("unset")))?;
    let attempts = value.and_then(|value| value.split(' ').next()?.parse().ok());
    if key == "max-attempts" && attempts > Some(CLIENTS_GIVE_UP) {
        remark!(
            "bruit: go-nsq and pynsq drop a message by themselves after {CLIENTS_GIVE_UP} attempts, unless their \
             max_attempts or max_tries is higher"
        );
    }
    Ok(())
}

/// Print the warning of a change, and return where it applies, as the end of a sentence.
pub(super) fn reach(answer: &http::Answer) -> anyhow::Result<String> {
    answer.print_warning();
    // The answer is JSON only if it has nodes to name.
    let missing: Vec<Missing> = match answer.json() {
        Ok(document) => http::read(&document["missing"], "did it, but reports it")?,
        Err(_) => Vec::new(),
    };
    Ok(if missing.is_empty() { " on all nodes".to_owned() } else { later(&missing) })
}

/// The parameter that says who makes a change, if that is known.
pub(super) fn author() -> String {
    let by = env::var("USER").unwrap_or_default();
    if by.is_empty() { String::new() } else { format!("&by={}", escaped(by)) }
}

/// What happens to which queues.
fn describe(key: &str, found: &Losses) -> String {
    let dropped = match key {
        UNCLAIMED => "will no longer wait for a first channel",
        UNUSED => "will be deleted with the channel",
        _ => "will be dropped",
    };
    let mut queues: BTreeMap<(String, &str), u64> = BTreeMap::new();
    let lost =
        found.losses.iter().map(|lost| (lost, if lost.value.dead { "become dead letters" } else { dropped }));
    let unseen =
        if found.filtered_more { "or more will be finished unseen" } else { "will be finished unseen" };
    for (At { value: lost, .. }, fate) in lost.chain(found.filtered.iter().map(|lost| (lost, unseen))) {
        let queue = match &lost.channel {
            Some(channel) => format!("{}/{channel}", lost.topic),
            None if key == UNCLAIMED => lost.topic.clone(),
            None => format!("the history of {}", lost.topic),
        };
        *queues.entry((queue, fate)).or_default() += lost.messages;
    }
    let mut parts: Vec<String> = Vec::new();
    for ((queue, fate), messages) in queues.iter().take(QUEUES_NAMED) {
        parts.push(format!(
            "{}{} of {queue} {fate}",
            at_least(&found.missing),
            counted(*messages, "message")
        ));
    }
    if queues.len() > QUEUES_NAMED {
        parts.push(format!("and so on for {} more queues", queues.len() - QUEUES_NAMED));
    }
    if let Some(only) = found.only.filter(|only| only.messages > 0) {
        let fit = if only.fit == 0 { "none".to_owned() } else { grouped(only.fit as f64) };
        let last = counted(only.messages, "message");
        parts.push(format!(
            "it would have let through {fit} of the last {last}, and finished the others unseen"
        ));
    }
    if parts.is_empty() {
        let known = if found.missing.is_empty() { "" } else { "known " };
        parts.push(format!("no {known}message is lost now"));
    }
    parts.extend(found.missing.iter().map(|node| format!("{} did not respond", node.at)));
    parts.join(", ")
}

/// The request that sets a policy, or unsets it if there is no value.
pub(crate) fn target(pattern: &str, key: &str, value: Option<&str>) -> String {
    let named = format!("pattern={}&key={}{}", escaped(pattern), escaped(key), author());
    match value {
        Some(value) => format!("/policies/set?{named}&value={}", escaped(value)),
        None => format!("/policies/unset?{named}"),
    }
}

/// Pattern, key and value of each policy that the whole mesh has. Who is the home of a FIFO queue is no user's policy, and is left out.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub(crate) async fn shared(http: &Http) -> anyhow::Result<Vec<(String, String, String)>> {
    let shared = read(&http.json("/policies").await?)?
        .into_iter()
        .filter(|policy| policy.set_ms.is_some() && policy.key != SQS_HOME);
    Ok(shared.map(|policy| (policy.pattern, policy.key, policy.value)).collect())
}

async fn list(show: &ShowArgs, target: &str) -> anyhow::Result<ExitCode> {
    let document = show.node.http().json(target).await?;
    let mut policies = read(&document)?;
    policies.retain(|policy| !is_route(&policy.key));
    let home: Option<HomeRow> = http::read(&document["home"], "names the topic's home")?;
    let labels: Option<Labels> = http::read(&document["amqp_labels"], "names AMQP's queues")?;
    // The wide table has the patterns as `bruit policy unset` takes them.
    let table = |wide: bool| match policies.is_empty() {
        true => "no policies\n".to_owned(),
        false => rendered(&policies, labels.as_ref().filter(|_| !wide)),
    };
    show.print(&document, |wide| {
        format!("{}{}", table(wide), home.as_ref().map(home_line).unwrap_or_default())
    })?;
    Ok(ExitCode::SUCCESS)
}

fn home_line(HomeRow { at, term, waiting }: &HomeRow) -> String {
    let waiting = Vec::from_iter(waiting.iter().map(|channel| channel.as_str())).join(", ");
    let waiting = if waiting.is_empty() {
        waiting
    } else {
        format!("; messages of earlier homes come first in {waiting}")
    };
    format!("the home is {at} ({}), in term {term}{waiting}\n", at.node)
}

fn read(document: &Value) -> anyhow::Result<Vec<PolicyRow>> {
    http::read(&document["policies"], "shows its policies")
}

fn rendered(policies: &[PolicyRow], labels: Option<&Labels>) -> String {
    let mut table = Table::new(&["POLICY", "VALUE", "FROM", "SET", "BY"]);
    for policy in policies {
        let covered = if policy.holds == Some(false) { " (covered)" } else { "" };
        let (topic, channel) =
            policy.pattern.split_at(policy.pattern.find('/').unwrap_or(policy.pattern.len()));
        let topic = labels.and_then(|it| it.get(topic)).map_or(topic, String::as_str);
        table.row([
            policy.key.clone(),
            format!("{}{covered}", policy.value),
            format!("{topic}{channel}"),
            policy.set_ms.map(local_time).unwrap_or_default(),
            policy.by.clone(),
        ]);
    }
    table.render()
}
