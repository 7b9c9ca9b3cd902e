//! `bruit export` and `bruit import`: the topics, channels, pauses and policies of a mesh as a file.

mod route_order;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    process::ExitCode,
};

use anyhow::{Context, anyhow, bail};
use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_fetch::escaped;
use bruit_policy::{ARRANGEMENTS, Policy, SQS_HOME, is_route};
use bruit_wire::{ChannelName, TopicName, amqp, mistake::Mistake};
use clap::Args;
use serde::{Deserialize, Serialize};

use super::{
    live_plan,
    policy::{self, Confirmation},
};
use crate::{
    client::{
        consumers,
        http::Http,
        node::NodeArgs,
        queues::{self, Queues},
    },
    terminal::{consent, table},
    text,
};

/// Longest file to import, bytes.
const FILE_MAX: u64 = 256 << 20;
/// The first and the last line of a file. Without the last, the file was cut: its disk was full, or `export` was killed.
const HEAD: &str = "# What a mesh has, for `bruit import`. The last line shows that nothing is missing.";
const END: &str = "# end";
/// Most deletions that a question names.
const NAMED_MAX: usize = 20;
/// The parameter with which a node accepts a doubtful policy. An import only warns of one.
const FORCE: &str = "&force=true";

/// Arguments of `bruit export`.
#[derive(Debug, Args)]
#[command(
    after_help = "Messages are not part of it, nor are #ephemeral or exclusive queues, and dead letters. `bruit import` reads it."
)]
pub struct ExportArgs {
    /// Add the nodes, their settings and their load, as a plan for `bruit simulate`
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// Arguments of `bruit import`.
#[derive(Debug, Args)]
#[command(after_help = "What is there already stays as it is, so a file can be imported again and again.")]
pub struct ImportArgs {
    /// A file as `bruit export` writes it, or a plan; - for standard input
    file: PathBuf,
    /// Also delete topics, channels, policies and routes that the file does not have
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    careful: Confirmation,
    #[command(flatten)]
    node: NodeArgs,
}

/// What a mesh is to have.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Definitions {
    topics: BTreeMap<String, Topic>,
    /// Values by pattern and name.
    policies: BTreeMap<String, BTreeMap<String, Text>>,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Topic {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    paused: bool,
    channels: BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    paused_channels: BTreeSet<String>,
}

/// A text, which people may write as a number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "the value of a policy is a string or a whole number, such as \"10m\" or 5")]
enum Text {
    Text(String),
    Number(u64),
}

/// One call that brings a mesh nearer to what a file says.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Policy {
        pattern: String,
        key: String,
        value: Option<String>,
    },
    /// `create`, `pause`, `unpause` or `delete`.
    Queue {
        verb: &'static str,
        topic: String,
        channel: Option<String>,
    },
}

/// Write the definitions of the mesh.
///
/// # Errors
/// The node cannot be reached.
pub async fn export(args: &ExportArgs) -> anyhow::Result<ExitCode> {
    let (definitions, queues) = current(&args.node.http()).await?;
    let mut text = toml::to_string(&definitions)?;
    if args.plan {
        let channels = definitions.topics.iter().map(|(name, topic)| (name.as_str(), &topic.channels));
        text = live_plan::plan(&args.node.http(), &channels.collect(), &text).await?;
    }
    table::print(&format!("{HEAD}\n{text}{END}\n"))?;
    for missing in &queues.missing {
        remark!("bruit: {missing}");
    }
    Ok(queues.exit_code())
}

/// Make the mesh have what a file says.
///
/// # Errors
/// The file makes no sense, the node cannot be reached, or it refuses.
pub async fn import(args: &ImportArgs) -> anyhow::Result<ExitCode> {
    let name = args.file.display();
    let text = text::read(&args.file, FILE_MAX).with_context(|| format!("cannot read {name}"))?;
    if text.lines().any(|line| line.trim() == HEAD) && !text.lines().any(|line| line.trim() == END) {
        bail!("{name} was cut: its last line is not there, which is \"{END}\". Export it again");
    }
    let wanted = Definitions::parse(&text).map_err(|mistake| anyhow!("{name}:{mistake}"))?;
    wanted.check().with_context(|| format!("{name} cannot be imported"))?;
    change(&args.node.http(), wanted, args).await
}

async fn change(http: &Http, mut wanted: Definitions, args: &ImportArgs) -> anyhow::Result<ExitCode> {
    let (mut now, mut queues) = current(http).await?;
    wanted.understand(&now).with_context(|| format!("{} cannot be imported", args.file.display()))?;
    // A file that does not mention the events must not prune them.
    now.topics.retain(|name, _| name != bruit_policy::EVENTS || wanted.topics.contains_key(name));
    let steps = route_order::without_gaps(steps(&now, &wanted, args.prune), &now, &wanted);
    if steps.is_empty() {
        table::print("the mesh has all of it already\n")?;
        return Ok(ExitCode::SUCCESS);
    }
    if args.prune && wanted == Definitions::default() {
        bail!(
            "{} has no topics and no policies, so --prune would delete all that the mesh has. Did `bruit export` fail?",
            args.file.display()
        );
    }
    queues.retain(|topic, row| steps.iter().any(|step| step.deletes(topic, row.map(|row| &*row.channel))));
    let unread = queues.unread();
    let loss = (!unread.is_empty()).then(|| queues.counted(&unread));
    let deletes_queues = steps.iter().any(|step| matches!(step, Step::Queue { verb: "delete", .. }));
    let uncounted = if deletes_queues { queues.uncounted() } else { String::new() };
    let (consumers, names) = (queues.consumers(), consumers::named(http, &queues).await);
    if args.careful.dry_run {
        let steps =
            steps.iter().filter(|step| !step.is_bridge()).map(|step| format!("would {}\n", step.says()));
        let loss = loss.or_else(|| (!uncounted.is_empty()).then(|| "no known message".to_owned()));
        let loss = loss.map(|loss| format!("{loss} would be lost{uncounted}\n"));
        let consumers = consumers.map(|consumers| format!("{consumers} would be disconnected{names}\n"));
        table::print(&steps.chain(loss).chain(consumers).collect::<String>())?;
        return Ok(queues.exit_code());
    }
    if let Some(mut consequence) = deletions(&steps) {
        loss.iter().for_each(|loss| consequence.push_str(&format!("; {loss} will be lost")));
        consequence.push_str(&uncounted);
        consequence.extend(consumers.map(|consumers| format!("; {consumers} will be disconnected{names}")));
        // A script goes on unless it may lose messages.
        let is_harmless = loss.is_none() && uncounted.is_empty();
        consent::obtain(&consequence, args.careful.yes || (is_harmless && !consent::can_ask()))?;
    }
    for step in &steps {
        // A route costs no message, and there may be thousands.
        if let Step::Policy { pattern, key, value } = step
            && !is_route(key)
        {
            policy::confirm(http, (pattern, key, value.as_deref()), FORCE, args.careful).await?;
        }
        step.take(http).await?;
        if !step.is_bridge() {
            table::print(&format!("{}\n", step.says()))?;
        }
    }
    Ok(queues.exit_code())
}

/// Say what will be deleted, if anything is.
fn deletions(steps: &[Step]) -> Option<String> {
    let removes =
        |step: &&Step| matches!(step, Step::Policy { value: None, .. } | Step::Queue { verb: "delete", .. });
    let removed: Vec<String> =
        steps.iter().filter(removes).filter(|step| !step.is_bridge()).map(Step::says).collect();
    let more = removed.len().saturating_sub(NAMED_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let named = removed.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join(", ");
    (!removed.is_empty()).then(|| format!("--prune will {named}{more}"))
}

/// What the mesh has now.
async fn current(http: &Http) -> anyhow::Result<(Definitions, Queues)> {
    let queues = queues::all(http).await?;
    let mut definitions = Definitions::default();
    // An exclusive queue and the route to its node end with a connection.
    let is_lasting = |name: &str| !name.ends_with("#ephemeral") && amqp::node_of(name).is_none();
    for topic in queues.topics.iter().filter(|topic| is_lasting(&topic.topic)) {
        let known = definitions.topics.entry(topic.topic.clone()).or_default();
        known.paused = topic.paused;
        for channel in topic.channels.iter().filter(|channel| is_lasting(&channel.channel)) {
            if ChannelName::new(&channel.channel).is_ok_and(|name| is_dead_letter_channel(&name)) {
                continue;
            }
            known.channels.insert(channel.channel.clone());
            if channel.paused {
                known.paused_channels.insert(channel.channel.clone());
            }
        }
    }
    for (pattern, key, value) in policy::shared(http).await? {
        if is_route(&key) && key.split(':').nth(1).and_then(amqp::node_of).is_some() {
            continue;
        }
        definitions.policies.entry(pattern).or_default().insert(key, Text::Text(value));
    }
    Ok((definitions, queues))
}

/// How to get from `now` to `wanted`. Policies come first, since some are about the beginning of a channel.
fn steps(now: &Definitions, wanted: &Definitions, prune: bool) -> Vec<Step> {
    let mut steps = Vec::new();
    let value = |of: &Definitions, pattern: &str, key: &str| {
        of.policies.get(pattern).and_then(|keys| keys.get(key)).map(Text::show)
    };
    let policies = |of: &Definitions| -> Vec<(String, String)> {
        let keys = of.policies.iter().flat_map(|(pattern, keys)| keys.keys().map(move |key| (pattern, key)));
        keys.map(|(pattern, key)| (pattern.clone(), key.clone())).collect()
    };
    for (pattern, key) in policies(wanted) {
        let value_wanted = value(wanted, &pattern, &key);
        if value_wanted != value(now, &pattern, &key) {
            steps.push(Step::Policy { pattern, key, value: value_wanted });
        }
    }
    let mut queue = |verb, topic: &str, channel: Option<&String>| {
        steps.push(Step::Queue { verb, topic: topic.to_owned(), channel: channel.cloned() });
    };
    let none = Topic::default();
    for (name, topic) in &wanted.topics {
        let known = now.topics.get(name);
        if known.is_none() {
            queue("create", name, None);
        }
        let known = known.unwrap_or(&none);
        if topic.paused != known.paused {
            queue(if topic.paused { "pause" } else { "unpause" }, name, None);
        }
        for channel in topic.channels.union(&topic.paused_channels) {
            if !known.channels.contains(channel) {
                queue("create", name, Some(channel));
            }
            let is_paused = topic.paused_channels.contains(channel);
            if is_paused != known.paused_channels.contains(channel) {
                queue(if is_paused { "pause" } else { "unpause" }, name, Some(channel));
            }
        }
    }
    if !prune {
        return steps;
    }
    for (name, known) in &now.topics {
        match wanted.topics.get(name) {
            None => queue("delete", name, None),
            Some(topic) => {
                let surplus = known.channels.iter().filter(|channel| !topic.has(channel));
                surplus.for_each(|channel| queue("delete", name, Some(channel)));
            }
        }
    }
    // A channel can have only one of these, so the old one has to make way.
    let arranges =
        |step: &Step| matches!(step, Step::Policy { key, .. } if ARRANGEMENTS.contains(&key.as_str()));
    let rearranges = steps.iter().any(arranges);
    for (pattern, key) in policies(now) {
        if value(wanted, &pattern, &key).is_none() {
            let step = Step::Policy { pattern, key, value: None };
            steps.insert(if rearranges && arranges(&step) { 0 } else { steps.len() }, step);
        }
    }
    steps
}

impl Topic {
    fn has(&self, channel: &str) -> bool {
        self.channels.contains(channel) || self.paused_channels.contains(channel)
    }
}

impl Text {
    fn show(&self) -> String {
        match self {
            Self::Text(text) => text.clone(),
            Self::Number(number) => number.to_string(),
        }
    }
}

impl Definitions {
    /// Read an export, or the topics and policies of a plan.
    fn parse(text: &str) -> Result<Self, Mistake> {
        let mut root = toml::de::DeTable::parse(text)
            .map_err(|error| Mistake::not_toml(text, error.span(), error.message()))?;
        bruit_plans::plan::KEYS.split(' ').for_each(|key| drop(root.get_mut().remove(key)));
        let mut parsed = Self::deserialize(toml::de::Deserializer::from(root))
            .map_err(|error| Mistake::in_toml(text, error.span(), error.message()))?;
        // 0.2.0 has exported who was the home of a FIFO queue at the time.
        parsed.policies.retain(|_, keys| keys.remove(SQS_HOME).is_none() || !keys.is_empty());
        Ok(parsed)
    }

    fn check(&self) -> anyhow::Result<()> {
        for (name, topic) in &self.topics {
            TopicName::new(name).map_err(|error| anyhow!("topic {name:?}: {error}"))?;
            for channel in topic.channels.union(&topic.paused_channels) {
                ChannelName::new(channel)
                    .map_err(|error| anyhow!("channel {channel:?} of {name}: {error}"))?;
            }
        }
        Ok(())
    }

    /// Read the policies as `bruit policy set` does. What the mesh has `now`, word for word, stays as it is.
    ///
    /// A doubtful value gets only a warning, since the mesh that was exported may have had it on purpose.
    fn understand(&mut self, now: &Self) -> anyhow::Result<()> {
        for (pattern, keys) in &mut self.policies {
            for (key, value) in keys {
                if now.policies.get(pattern).and_then(|keys| keys.get(key)) != Some(value) {
                    let policy = Policy { pattern: pattern.clone(), key: key.clone(), value: value.show() };
                    if let Some(doubt) = policy.doubt() {
                        remark!("bruit: the policy {key} of {pattern} is doubtful: {doubt}");
                    }
                    *value =
                        Text::Text(policy.written().map_err(|wrong| anyhow!("{pattern}: {wrong}"))?.value);
                }
            }
        }
        Ok(())
    }
}

impl Step {
    async fn take(&self, http: &Http) -> anyhow::Result<()> {
        let answer = http.post(&self.target(), b"").await?;
        if answer.status != 200 {
            bail!("cannot {}: {}", self.says(), answer.refusal());
        }
        if matches!(self, Self::Policy { .. } | Self::Queue { verb: "create", .. }) {
            answer.print_warning();
        }
        Ok(())
    }

    fn says(&self) -> String {
        match self {
            Self::Policy { pattern, key, value: Some(value) } => format!("set {key}={value:?} for {pattern}"),
            Self::Policy { pattern, key, value: None } => format!("unset {key} for {pattern}"),
            Self::Queue { verb, topic, channel: None } => format!("{verb} {topic}"),
            Self::Queue { verb, topic, channel: Some(channel) } => format!("{verb} {topic}/{channel}"),
        }
    }

    fn target(&self) -> String {
        match self {
            Self::Policy { pattern, key, value: Some(value) } => {
                policy::target(pattern, key, Some(value)) + FORCE
            }
            Self::Policy { pattern, key, value: None } => policy::target(pattern, key, None),
            Self::Queue { verb, topic, channel: None } => format!("/topic/{verb}?topic={}", escaped(topic)),
            Self::Queue { verb, topic, channel: Some(channel) } => {
                format!("/channel/{verb}?topic={}&channel={}", escaped(topic), escaped(channel))
            }
        }
    }

    fn deletes(&self, of: &str, one: Option<&str>) -> bool {
        match self {
            Self::Queue { verb: "delete", topic, channel } => {
                topic == of && (channel.is_none() || channel.as_deref() == one)
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"[topics.orders]
channels = ["billing", "mail"]
paused_channels = ["mail"]

[policies."orders/*"]
max-attempts = "5"
"#;

    #[test]
    fn a_file_is_read_as_it_was_written() {
        let read: Definitions = toml::from_str(FILE).unwrap();
        read.check().unwrap();
        assert_eq!(toml::to_string(&read).unwrap(), FILE);
        let by_hand = "[topics]\norders = {}\n[policies]\norders = { keep = 5 }";
        let wrong = toml::from_str::<Definitions>(by_hand).unwrap().understand(&read).unwrap_err();
        assert!(wrong.to_string().contains("7d"), "{wrong}");
        assert!(toml::from_str::<Definitions>("[topic.orders]").is_err());
    }

    #[test]
    fn only_what_differs_is_changed_and_only_pruning_deletes() {
        let wanted: Definitions = toml::from_str(FILE).unwrap();
        let now: Definitions = toml::from_str(
            "[topics]\norders = { channels = [\"old\", \"billing\"] }\nother = {}\n[policies]\nother = { keep = \"1d\" }",
        )
        .unwrap();
        let says = |prune| steps(&now, &wanted, prune).iter().map(Step::says).collect::<Vec<_>>();
        let first = ["set max-attempts=\"5\" for orders/*", "create orders/mail", "pause orders/mail"];
        assert_eq!(says(false), first);
        let more = ["delete orders/old", "delete other", "unset keep for other"];
        assert_eq!(says(true), [&first[..], &more].concat());
        assert!(steps(&wanted, &wanted, true).is_empty());
        assert_eq!(deletions(&steps(&now, &wanted, false)), None);
        let says = "--prune will delete orders/old, delete other, unset keep for other";
        assert_eq!(deletions(&steps(&now, &wanted, true)).as_deref(), Some(says));
    }
}
