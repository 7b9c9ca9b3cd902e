//! `bruit to-mesh`: publish the messages of topics to other nodes, and finish each message only once a node has
//! acknowledged it.

mod destination;
mod filter;

use std::{collections::BTreeMap, process::ExitCode, sync::Arc, time::Duration};

use anyhow::bail;
use bruit_wire::{ChannelName, TopicName};
use bytes::Bytes;
use clap::Args;
use tokio::{select, sync::mpsc, time::Instant};

use self::{
    destination::{Destination, Failure},
    filter::{Filter, Verdict},
};
use super::{
    consumer::{Behaviour, Consumer, FromArgs, Message, Targets, forward},
    upstreams::{Mode, Upstreams},
};
use crate::client::{self, Introduction, Options, TcpAddress};

/// Arguments of `bruit to-mesh`.
#[derive(Debug, Args)]
#[command(
    after_help = "A message is finished once a destination has acknowledged it. Otherwise it is delivered \
    again, and its topic slows down for a while. One that is too large or invalid for every destination \
    becomes a dead letter at the source.\nA node that you name as the source gives only the messages \
    that it has itself. --lookupd-http-address reads from all nodes of a mesh except the destinations.\nAt the \
    destination, every channel of the topic gets the messages.\nSIGTERM and SIGINT end the command once \
    everything sent is acknowledged."
)]
pub struct ToMeshArgs {
    /// The topic; may be repeated
    #[arg(long = "topic", value_name = "TOPIC", required = true)]
    topics: Vec<TopicName>,
    /// The channel
    #[arg(long, value_name = "NAME", default_value = "nsq_to_nsq")]
    channel: ChannelName,
    /// Topic to publish to; by default the same one
    #[arg(long, value_name = "TOPIC")]
    destination_topic: Option<TopicName>,
    /// A node to publish to; may be given several times. tcp:// before it lets the token go there unencrypted
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true, value_parser = client::address)]
    destination_nsqd_tcp_address: Vec<TcpAddress>,
    /// Which of several nodes gets a message
    #[arg(long, value_enum, default_value = "hostpool", hide_short_help = true)]
    mode: Mode,
    #[command(flatten)]
    filter: Filter,
    /// Report progress after every N messages; 0 means never
    #[arg(long, value_name = "N", default_value_t = 250, hide_short_help = true)]
    status_every: u64,
    /// An option of NSQ's client library for the connections to the destinations
    #[arg(long, value_name = "OPTION,VALUE", hide_short_help = true)]
    producer_opt: Vec<String>,
    #[command(flatten)]
    from: FromArgs,
}

/// Publish messages until a signal arrives.
///
/// # Errors
/// Invalid flags, or a destination that cannot be used from this host.
pub async fn run(args: &ToMeshArgs) -> anyhow::Result<ExitCode> {
    if args.mode == Mode::Multicast {
        bail!(
            "--mode multicast would publish a message again where one node of several fails: choose another"
        );
    }
    let introduction = Introduction::new(concat!("nsq_to_nsq/", env!("CARGO_PKG_VERSION")));
    let introduction = introduction.with(&Options::of_producer(&args.producer_opt)?)?.with_headers();
    let topics = args.destination_topic.as_ref().map_or(&args.topics[..], std::slice::from_ref);
    let (unusable, mut first_unusable) = mpsc::channel(1);
    let pool = |topic| Pool::start(args, topic, &introduction, &unusable);
    let publisher = Arc::new(Publisher {
        pools: topics.iter().map(|topic| (topic.clone(), pool(topic))).collect(),
        filter: args.filter.clone(),
        topic: args.destination_topic.clone(),
        requeued_for: args.from.requeue_delay()?,
    });
    let nodes = Vec::from_iter(args.destination_nsqd_tcp_address.iter().map(|it| it.endpoint.clone()));
    let targets = Targets::new(&nodes, args.destination_topic.as_ref());
    let from = args.from.clone().towards(targets);
    let behaviour = Behaviour { headers: true, ..Behaviour::SERVICE };
    let consumer = Consumer::start(&from, &args.channel, "nsq_to_nsq", behaviour).await?;
    let publish = |message| Arc::clone(&publisher).publish(message);
    select! {
        biased;
        Some(error) = first_unusable.recv() => Err(error),
        // Take as many messages as the nodes deliver.
        ended = forward(consumer, &args.topics, usize::MAX, args.status_every, publish) => ended,
    }
}

/// The destinations, and the choice of messages for them.
struct Publisher {
    /// By the topic to publish to.
    pools: BTreeMap<TopicName, Pool>,
    filter: Filter,
    topic: Option<TopicName>,
    requeued_for: Duration,
}

impl Publisher {
    /// Publish a message to its destination, then finish or requeue it.
    async fn publish(self: Arc<Self>, message: Message) {
        let body = match self.filter.judge(&message.body) {
            Verdict::Pass(body) => body,
            Verdict::Drop => return message.finish(),
            Verdict::Retry => return message.requeue(self.requeued_for),
        };
        let topic = self.topic.as_ref().unwrap_or(&message.topic);
        match self.pools[topic].publish(&message.headers, &body).await {
            Ok(()) => message.finish(),
            Err(Failure::Invalid(why)) => {
                remark!("bruit: a message of {} is invalid, and stays at the source: {why}", message.topic);
                message.reject(self.requeued_for);
            }
            Err(Failure::Other(why)) => {
                remark!("bruit: a message was not taken, and is delivered again: {why}");
                message.requeue(self.requeued_for);
            }
        }
    }
}

/// The destinations of one topic. A node that refuses it stays in use for the others.
struct Pool {
    destinations: Vec<Destination>,
    upstreams: Upstreams,
}

impl Pool {
    /// If the first destination cannot be used from this host, `unusable` gets the error.
    fn start(
        args: &ToMeshArgs,
        topic: &TopicName,
        introduction: &Introduction,
        unusable: &mpsc::Sender<anyhow::Error>,
    ) -> Self {
        let addresses = &args.destination_nsqd_tcp_address;
        let start = |(place, address)| {
            Destination::start(address, topic, introduction, (place == 0).then(|| unusable.clone()))
        };
        Self {
            destinations: addresses.iter().enumerate().map(start).collect(),
            upstreams: Upstreams::new(args.mode, addresses.len()),
        }
    }

    /// Publish at the destination whose turn it is. Their limits may differ, so a message is invalid only if no other takes it.
    async fn publish(&self, headers: &Bytes, body: &Bytes) -> Result<(), Failure> {
        let (chosen, began) = (self.upstreams.choose()[0], Instant::now());
        let outcome = self.destinations[chosen].publish(headers.clone(), body.clone()).await;
        if !matches!(outcome, Err(Failure::Invalid(_))) {
            self.upstreams.note(chosen, outcome.is_ok(), began.elapsed());
            return outcome;
        }
        for other in self.destinations[..chosen].iter().chain(&self.destinations[chosen + 1..]) {
            if other.publish(headers.clone(), body.clone()).await.is_ok() {
                return Ok(());
            }
        }
        outcome
    }
}
