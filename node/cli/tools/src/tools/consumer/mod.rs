//! A consumer for the tools: several topics, from given nodes or from all nodes that lookups name.
//!
//! One task looks for nodes, and one more serves each connection. Messages come out of [`Consumer::next`] in any
//! order, and each is answered on its own ([`Message::finish`], [`Message::requeue`]). Unanswered messages go back
//! when the consumer is dropped. RDY is divided among the connections, and withheld for a while when messages are
//! requeued ([`pace`]).
//!
//! Each node brings the messages of its whole mesh, since a lookup leaves out the nodes that would not serve this host.
//! It brings only its own if the messages are published again ([`Targets`]).

mod connection;
mod discovery;
mod forward;
mod pace;
mod retries;
mod targets;

use std::{sync::Arc, time::Duration};

use bruit_fetch::HttpServer;
use bruit_wire::{ChannelName, TopicName};
use bytes::Bytes;
use clap::Args;
use tokio::{
    runtime::Handle,
    sync::mpsc,
    task::JoinHandle,
    time::{Instant, sleep},
};

use self::{
    discovery::Discovery,
    pace::{Group, Pace},
    retries::Retries,
};
pub(crate) use self::{forward::forward, targets::Targets};
use crate::client::{
    self, Introduction, Options, TcpAddress, Unusable,
    http::{self, Http},
    node::{self, NodeArgs},
};

/// How long to wait before asking again for a node that does not answer.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long a failed message waits until it is delivered again.
const REQUEUED_FOR: Duration = Duration::from_secs(90);

/// Where to consume from, with the flags that NSQ's tools share.
#[derive(Debug, Clone, Args)]
pub(crate) struct FromArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// A node or an nsqd to read from, by its port for clients; may be given several times. tcp:// before it lets the
    /// token go there unencrypted
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        value_parser = client::address,
        hide_short_help = true,
        conflicts_with = "node"
    )]
    nsqd_tcp_address: Vec<TcpAddress>,
    /// HTTP address of a node of the mesh or of an nsqlookupd; all nodes that it names are read from. May be
    /// given several times
    #[arg(
        long,
        value_name = "HOST:PORT",
        visible_alias = "lookup",
        value_delimiter = ',',
        value_parser = http::address,
        hide_short_help = true,
        conflicts_with_all = ["node", "nsqd_tcp_address"]
    )]
    lookupd_http_address: Vec<HttpServer>,
    /// Messages that may be under way at a time, over all nodes
    #[arg(long, value_name = "N", default_value_t = 200, hide_short_help = true)]
    max_in_flight: u64,
    /// An option of NSQ's client library, such as snappy,true or auth_secret,SECRET
    #[arg(long, value_name = "OPTION,VALUE", hide_short_help = true)]
    consumer_opt: Vec<String>,
    /// Where the messages go.
    #[arg(skip)]
    targets: Arc<Targets>,
}

impl FromArgs {
    /// The same places, for messages that are published again at `targets`.
    pub(crate) fn towards(self, targets: Targets) -> Self {
        Self { targets: Arc::new(targets), ..self }
    }

    /// The given lookups.
    pub(crate) fn lookups(&self) -> Vec<Http> {
        self.lookupd_http_address.iter().cloned().map(Http::new).collect()
    }

    /// Who knows the topics: the lookups, or else the node. None if only ports for clients are given.
    pub(crate) fn catalogues(&self) -> Vec<Http> {
        match (&self.nsqd_tcp_address[..], &self.lookupd_http_address[..]) {
            ([], []) => vec![self.node.http()],
            _ => self.lookups(),
        }
    }

    /// The most messages that may be in flight.
    ///
    /// # Errors
    /// The option is not a number.
    pub(crate) fn max_in_flight(&self) -> anyhow::Result<u64> {
        Ok(self.options()?.number("max_in_flight")?.unwrap_or(self.max_in_flight).max(1))
    }

    /// How long a failed message waits until it is delivered again.
    ///
    /// # Errors
    /// The option is not a duration.
    pub(crate) fn requeue_delay(&self) -> anyhow::Result<Duration> {
        Ok(self.options()?.duration("default_requeue_delay")?.unwrap_or(REQUEUED_FOR))
    }

    fn options(&self) -> anyhow::Result<Options> {
        Options::parse(&self.consumer_opt)
    }

    /// Whether all messages come through one node.
    pub(crate) fn is_one_node(&self) -> bool {
        self.lookupd_http_address.is_empty() && self.nsqd_tcp_address.len() <= 1
    }

    /// The HTTP side of a node to read from. `None` if only a port for clients is known.
    pub(crate) fn http(&self) -> Option<Http> {
        match (&self.nsqd_tcp_address[..], &self.lookupd_http_address[..]) {
            ([], []) => Some(self.node.http()),
            ([], [lookup, ..]) => Some(Http::new(lookup.clone())),
            ([address, ..], _) => node::beside(address).map(Http::new),
        }
    }

    /// The nodes to read from regardless of lookups.
    ///
    /// # Errors
    /// The node that `--node` names does not tell its port for clients.
    pub(crate) async fn nodes(&self) -> anyhow::Result<Vec<TcpAddress>> {
        match (&self.nsqd_tcp_address[..], &self.lookupd_http_address[..]) {
            ([], []) => Ok(vec![self.node.tcp_address().await?]),
            (named, _) => Ok(named.to_vec()),
        }
    }

    async fn places(&self, behaviour: &Behaviour) -> anyhow::Result<Discovery> {
        let interval = self.options()?.duration("lookupd_poll_interval")?.unwrap_or(behaviour.look);
        let interval = interval.max(Duration::from_millis(10));
        let fixed = loop {
            match self.nodes().await {
                Ok(nodes) => break nodes,
                Err(error) if behaviour.gives_up || error.is::<Unusable>() => return Err(error),
                Err(error) => remark!("bruit: {error:#}; asking again in {RETRY_DELAY:?}"),
            }
            sleep(RETRY_DELAY).await;
        };
        let (lookups, targets) = (self.lookups(), Arc::clone(&self.targets));
        Ok(Discovery { fixed, lookups, interval, gives_up: behaviour.gives_up, targets })
    }
}

/// Behaviour that differs between consumers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Behaviour {
    /// How often to ask lookups for nodes, unless an option says so.
    pub(crate) look: Duration,
    /// Whether the first lost connection ends the consumer.
    pub(crate) gives_up: bool,
    /// Whether connections take turns if there are more of them than messages allowed in flight.
    pub(crate) turns: bool,
    /// Whether messages come with their headers.
    pub(crate) headers: bool,
}

impl Behaviour {
    /// The behaviour of a service that never gives up, as NSQ's tools do.
    pub(crate) const SERVICE: Self =
        Self { look: Duration::from_secs(60), gives_up: false, turns: true, headers: false };
}

/// A running consumer. Its connections end when it is dropped.
pub(crate) struct Consumer {
    incoming: mpsc::UnboundedReceiver<Message>,
    topics: mpsc::UnboundedSender<TopicName>,
    running: JoinHandle<anyhow::Result<()>>,
    pub(crate) pace: Arc<Pace>,
    pub(crate) remarks: connection::Remarks,
}

/// A message that needs an answer.
#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) topic: TopicName,
    /// Its header block; empty unless the [`Behaviour`] asks for headers.
    pub(crate) headers: Bytes,
    pub(crate) body: Bytes,
    /// Halfway to the time at which the node delivers it again.
    pub(crate) answer_by: Instant,
    id: [u8; 16],
    attempts: u16,
    answers: mpsc::UnboundedSender<Answer>,
    pace: Arc<Pace>,
    group: Group,
}

#[derive(Debug)]
enum Answer {
    Finish([u8; 16]),
    Requeue([u8; 16], Duration),
    Reject([u8; 16], Duration),
}

impl Consumer {
    /// Start to consume `channel` of the topics that [`subscribe`](Self::subscribe) names. Call this on a runtime.
    ///
    /// # Errors
    /// An invalid option, or a node that does not answer if the consumer gives up.
    pub(crate) async fn start(
        from: &FromArgs,
        channel: &ChannelName,
        tool: &str,
        behaviour: Behaviour,
    ) -> anyhow::Result<Self> {
        let introduction = Introduction::new(&format!("{tool}/{} bruit", env!("CARGO_PKG_VERSION")));
        let options = from.options()?;
        options.warn_of_idle(&[]);
        let is_https = from.catalogues().iter().any(Http::is_secure);
        let mut introduction = introduction.following_https(is_https).with(&options)?;
        if !from.targets.is_empty() {
            introduction = introduction.without_relay();
        }
        if behaviour.headers {
            introduction = introduction.with_headers();
        }
        let (messages, incoming) = mpsc::unbounded_channel();
        let (topics, wanted) = mpsc::unbounded_channel();
        let pace = Arc::new(Pace::new(from.max_in_flight()?, behaviour.turns).with(Retries::of(&options)));
        let remarks = connection::Remarks::default();
        let shared = connection::Shared {
            remarks: Arc::clone(&remarks),
            channel: channel.clone(),
            introduction,
            messages,
            pace: Arc::clone(&pace),
            // Nodes have permissions and quotas for each topic.
            pauses_by_topic: !from.targets.is_empty(),
        };
        let running = Handle::current().spawn(discovery::run(from.places(&behaviour).await?, shared, wanted));
        Ok(Self { incoming, topics, running, pace, remarks })
    }

    /// Also consume `topic` from now on.
    pub(crate) fn subscribe(&self, topic: TopicName) {
        // The receiver ends only with the consumer.
        let _ = self.topics.send(topic);
    }

    /// Return the next message. Dropping the future loses nothing.
    pub(crate) async fn next(&mut self) -> Option<Message> {
        self.incoming.recv().await
    }

    /// Return the next message if it is here already.
    pub(crate) fn next_ready(&mut self) -> Option<Message> {
        self.incoming.try_recv().ok()
    }

    /// Drop the connections. A message goes back unless its answer has reached the node.
    pub(crate) fn abandon(self) {
        self.running.abort();
    }

    /// End the connections once the nodes have seen all answers. Unanswered messages go back.
    ///
    /// # Errors
    /// Why the consumer gave up.
    pub(crate) async fn close(self) -> anyhow::Result<()> {
        let Self { incoming, topics, running, .. } = self;
        drop((incoming, topics));
        running.await?
    }
}

impl Message {
    /// Finish the message.
    pub(crate) fn finish(self) {
        self.pace.succeeded(&self.group);
        // If the connection is gone, the message has already gone back.
        let _ = self.answers.send(Answer::Finish(self.id));
    }

    /// Make the message a dead letter. Where there can be none, it is delivered again after `delay`. No other is slowed down.
    pub(crate) fn reject(self, delay: Duration) {
        let delay = self.pace.retries.delay(delay, self.attempts);
        let _ = self.answers.send(Answer::Reject(self.id, delay));
    }

    /// Have the message delivered again after `delay`, and slow down others for a while.
    pub(crate) fn requeue(self, delay: Duration) {
        self.pace.failed(&self.group);
        let delay = self.pace.retries.delay(delay, self.attempts);
        let _ = self.answers.send(Answer::Requeue(self.id, delay));
    }
}
