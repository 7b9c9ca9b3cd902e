//! `bruit stat`: show the rates and depths of a channel, line by line.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Write,
    process::ExitCode,
    time::Duration,
};

use anyhow::bail;
use bruit_fetch::HttpServer;
use bruit_gossip::NodeId;
use bruit_wire::{ChannelName, TopicName, parse_duration};
use clap::Args;
use serde_json::Value;
use tokio::time::sleep;

use crate::{
    client::{
        http::{self, Http},
        node::NodeArgs,
        queue_name::QueueName,
        queues::{self, Queues},
    },
    operate::lookup,
    terminal::{exit::NOT_FOUND, table},
};

/// Rows between headers.
const HEADER_EVERY: u64 = 25;

/// Arguments of `bruit stat`.
#[derive(Debug, Args)]
#[command(
    after_help = "Each line shows messages per second in and out since the last line, messages that are \
    waiting (in memory and on disk), in flight and delayed, and totals, all for the whole mesh. The exit code \
    is 3 if the channel does not exist."
)]
pub struct StatArgs {
    /// The topic
    #[arg(long)]
    topic: TopicName,
    /// The channel
    #[arg(long)]
    channel: ChannelName,
    /// Time between lines
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_duration)]
    interval: Duration,
    /// Stop after N lines; 0 means never
    #[arg(long, value_name = "N", default_value_t = 0)]
    count: u64,
    #[command(flatten)]
    node: NodeArgs,
    /// HTTP address of a node or of an nsqd, for what it has itself; may be given several times
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        value_parser = http::address,
        hide_short_help = true,
        conflicts_with = "node"
    )]
    nsqd_http_address: Vec<HttpServer>,
    /// HTTP address of an nsqlookupd, for all nodes that have the topic; may be given several times
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        value_parser = http::address,
        hide_short_help = true,
        conflicts_with_all = ["node", "nsqd_http_address"]
    )]
    lookupd_http_address: Vec<HttpServer>,
    #[command(flatten)]
    timeouts: http::TimeoutArgs,
}

/// The figures of a channel, summed over all nodes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Figures {
    depth: i64,
    backend_depth: i64,
    in_flight: i64,
    deferred: i64,
    requeued: i64,
    timed_out: i64,
    messages: i64,
    clients: i64,
}

/// Print lines until there are enough.
///
/// # Errors
/// A node cannot be reached, or gives an invalid answer.
pub async fn watch(args: &StatArgs, output: &mut impl Write) -> anyhow::Result<ExitCode> {
    if args.interval.is_zero() {
        bail!("--interval is 0s: write something longer");
    }
    args.timeouts.apply();
    let (mut last, mut lines, mut named) = (None::<Figures>, 0, BTreeSet::new());
    loop {
        let Some(now) = figures(args, &mut named).await? else {
            remark!("bruit: no node has the channel {} of the topic {}", args.channel, args.topic);
            return Ok(ExitCode::from(NOT_FOUND));
        };
        if let Some(last) = last {
            let header = if lines % HEADER_EVERY == 0 { header() } else { String::new() };
            let line = header + &line(&last, &now, args.interval);
            if !table::write(output, line)? {
                return Ok(ExitCode::SUCCESS);
            }
            lines += 1;
            if lines == args.count {
                return Ok(ExitCode::SUCCESS);
            }
        }
        last = Some(now);
        sleep(args.interval).await;
    }
}

/// Read the current figures. `None` if no node has the channel. Nodes that do not answer although messages wait there
/// are told to the user and put into `named`, once.
async fn figures(args: &StatArgs, named: &mut BTreeSet<NodeId>) -> anyhow::Result<Option<Figures>> {
    if let Some(document) = document_of_own_lookup(args).await {
        return of_mesh(args, &document, named);
    }
    if !args.nsqd_http_address.is_empty() || !args.lookupd_http_address.is_empty() {
        // Lookups name the plain ports.
        let is_https = args.lookupd_http_address.iter().any(|lookup| lookup.secure);
        let nodes = servers(args).await?.into_iter().map(|node| Http::new(node).guarding_token(is_https));
        return of_nodes(args, nodes).await;
    }
    let http = args.node.http();
    match queues::document_of(&http, &args.topic).await {
        Ok(Some(document)) => of_mesh(args, &document, named),
        Ok(None) => Ok(None),
        // An nsqd knows only itself. If nothing answers at all, this reports the error.
        Err(_) => of_nodes(args, [http]).await,
    }
}

/// The queues of the whole mesh, if the one lookup is a node on this host, and only members have the topic. The others may not
/// serve this host, or may not get the token.
async fn document_of_own_lookup(args: &StatArgs) -> Option<Value> {
    let [server] = &args.lookupd_http_address[..] else { return None };
    let http = Some(Http::new(server.clone())).filter(Http::is_here)?;
    let found = lookup::lookup(&http, &args.topic).await.ok()??;
    if !found["producers"].as_array()?.iter().all(|producer| producer["bruit_member"] == true) {
        return None;
    }
    queues::document_of(&http, &args.topic).await.ok()?
}

/// Take the figures from the queues of the whole mesh.
fn of_mesh(
    args: &StatArgs,
    document: &Value,
    named: &mut BTreeSet<NodeId>,
) -> anyhow::Result<Option<Figures>> {
    let mut queues = Queues::read(document)?;
    queues.keep(args.topic.as_str(), Some(args.channel.as_str()));
    for missing in queues.missing.iter().filter(|missing| !missing.unread().is_empty()) {
        if named.insert(missing.at.node) {
            remark!("bruit: {missing}");
        }
    }
    let (no_topic, no_channel) = Default::default();
    let topic = queues.topics.first().unwrap_or(&no_topic);
    let channel = topic.channels.first().unwrap_or(&no_channel);
    Ok(queues.has_channels().then_some(Figures {
        depth: channel.depth as i64,
        backend_depth: channel.depth as i64,
        in_flight: channel.in_flight as i64,
        deferred: channel.deferred as i64,
        requeued: channel.requeue_count as i64,
        timed_out: channel.timeout_count as i64,
        messages: topic.message_count as i64,
        clients: channel.consumers as i64,
    }))
}

/// Add up what each of the nodes, which may be nsqds, says of itself.
async fn of_nodes(args: &StatArgs, nodes: impl IntoIterator<Item = Http>) -> anyhow::Result<Option<Figures>> {
    let queue = QueueName::new(&args.topic, Some(&args.channel)).query();
    let target = format!("/stats?format=json&{queue}&include_clients=false&include_mem=false");
    let mut total: Option<Figures> = None;
    for http in nodes {
        let stats = http.json(&target).await?;
        // Before 1.0, nsqd wrapped its answer in an envelope.
        let topics = if stats["topics"].is_null() { &stats["data"]["topics"] } else { &stats["topics"] };
        for topic in
            topics.as_array().into_iter().flatten().filter(|it| it["topic_name"] == args.topic.as_str())
        {
            let channels = topic["channels"].as_array().into_iter().flatten();
            for channel in channels.filter(|it| it["channel_name"] == args.channel.as_str()) {
                total.get_or_insert_default().add(channel);
            }
        }
    }
    Ok(total)
}

/// The given nodes, or those that the lookups name for the topic.
async fn servers(args: &StatArgs) -> anyhow::Result<BTreeSet<HttpServer>> {
    if args.lookupd_http_address.is_empty() {
        return Ok(args.nsqd_http_address.iter().cloned().collect());
    }
    let (mut named, mut failed) = (BTreeSet::new(), Vec::new());
    for http in args.lookupd_http_address.iter().cloned().map(Http::new) {
        match lookup::lookup(&http, &args.topic).await {
            Ok(answer) => named.extend(answer.iter().flat_map(|it| lookup::http_of_producers(&http, it))),
            Err(error) => failed.push(error),
        }
    }
    // A node that several lookups name counts once, under its most lenient rule. That is sorted last.
    let by_address = BTreeMap::from_iter(named.into_iter().map(|server| (server.endpoint.clone(), server)));
    let found = by_address.into_values().collect();
    match failed.pop() {
        Some(error) if failed.len() + 1 == args.lookupd_http_address.len() => Err(error),
        Some(error) => {
            remark!("bruit: {error:#}");
            Ok(found)
        }
        None => Ok(found),
    }
}

impl Figures {
    fn add(&mut self, channel: &Value) {
        let number = |key: &str| channel[key].as_i64().unwrap_or_default();
        let clients = channel["clients"].as_array().map_or(0, Vec::len) as i64;
        self.depth += number("depth");
        self.backend_depth += number("backend_depth");
        self.in_flight += number("in_flight_count");
        self.deferred += number("deferred_count");
        self.requeued += number("requeue_count");
        self.timed_out += number("timeout_count");
        self.messages += number("message_count");
        self.clients += channel["client_count"].as_i64().unwrap_or(clients);
    }
}

fn header() -> String {
    format!(
        "{}+{}+{}\n{:>7} {:>7} | {:>7} {:>7} {:>7} {:>5} {:>5} | {:>7} {:>7} {:>12} {:>7}\n",
        "------rate------",
        "----------------depth----------------",
        "--------------metadata---------------",
        "ingress",
        "egress",
        "total",
        "mem",
        "disk",
        "inflt",
        "def",
        "req",
        "t-o",
        "msgs",
        "clients"
    )
}

fn line(last: &Figures, now: &Figures, interval: Duration) -> String {
    let per_second = |count: i64| (count as f64 / interval.as_secs_f64()) as i64;
    let came = now.messages - last.messages;
    format!(
        "{:>7} {:>7} | {:>7} {:>7} {:>7} {:>5} {:>5} | {:>7} {:>7} {:>12} {:>7}\n",
        per_second(came),
        per_second(came - (now.depth - last.depth)),
        now.depth,
        now.depth - now.backend_depth,
        now.backend_depth,
        now.in_flight,
        now.deferred,
        now.requeued,
        now.timed_out,
        now.messages,
        now.clients
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_mesh_counts_and_nodes_that_are_down_are_named_once() {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            args: StatArgs,
        }
        let line: Line = clap::Parser::parse_from(["stat", "--topic=orders", "--channel=billing"]);
        let (mut document, mut named) = (queues::example(), BTreeSet::new());
        let found = of_mesh(&line.args, &document, &mut named).unwrap().unwrap();
        assert_eq!((found.depth, found.in_flight, found.clients, found.messages), (1099, 3, 2, 1234));
        assert!(named.is_empty(), "the channel is not on the node that is down");
        document["missing"][0]["topics"] = document["topics"].clone();
        document["topics"] = serde_json::json!([]);
        let gone = of_mesh(&line.args, &document, &mut named).unwrap();
        assert_eq!(gone, Some(Figures::default()), "the channel still exists");
        assert_eq!(named, BTreeSet::from([NodeId::new(0xd)]));
        document["missing"] = serde_json::json!([]);
        assert_eq!(of_mesh(&line.args, &document, &mut named).unwrap(), None);
    }

    #[test]
    fn a_line_is_that_of_nsq_stat() {
        let last = Figures { messages: 100, depth: 10, ..Figures::default() };
        let now = Figures { messages: 300, depth: 50, backend_depth: 20, clients: 1, ..last };
        assert_eq!(
            header() + &line(&last, &now, Duration::from_secs(2)),
            "------rate------+----------------depth----------------+--------------metadata---------------\n\
             ingress  egress |   total     mem    disk inflt   def |     req     t-o         msgs clients\n\
             \x20   100      80 |      50      30      20     0     0 |       0       0          300       1\n"
        );
    }
}
