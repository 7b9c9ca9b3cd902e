//! Reads AMQP 0-9-1 as it passes a fault proxy. It comes on the port of NSQ's protocol.
//!
//! A queue is recorded as the channel `amqp` of its topic. Exclusive and auto-delete queues and direct replies end with their
//! consumers, and so owe nothing: they are not followed.
//!
//! | AMQP lacks | in its place |
//! |---|---|
//! | the queues that a publish has reached | the [`topology`] that clients were told of |
//! | an id in a delivery | one that the ledger makes up, by the body, the key and the flag `redelivered` |
//! | a requeue with a delay, for a lost ack | a [`repeat`] that the run publishes |

mod consuming;
mod declaring;
mod publishing;
mod repeat;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    sync::Arc,
    time::Duration,
};

use amq_protocol::protocol::{AMQPClass, basic, channel, confirm, connection, exchange, queue};
use bruit_wire::amqp::{CHANNEL, DEFAULT_VHOST, Kind};

use self::{
    consuming::{Consumer, Held},
    publishing::Unconfirmed,
    repeat::Login,
};
use crate::{
    amqp::{
        Shared,
        frames::{self, Command, Item, Reader},
        tables,
        topology::{self, Binding, Topology},
    },
    board::{Board, Client},
    conduct::OUTSIDER,
    ledger::Party,
    lost_ack::LostAck,
    tap::Tap,
};

/// The tap of a connection that speaks AMQP.
pub(crate) struct AmqpTap {
    board: Arc<Board>,
    connection: u64,
    party: Arc<Party>,
    /// The position of its node.
    node: usize,
    login: Login,
    from_client: Reader,
    from_node: Reader,
    /// What the user's program is to get in place of the node's latest bytes.
    for_program: Vec<u8>,
    channels: BTreeMap<u16, Channel>,
}

#[derive(Default)]
struct Channel {
    /// The methods that await a reply, or with `no-wait` that to a later one.
    asked: VecDeque<(Asked, Reply)>,
    /// The queue that an empty name stands for.
    last_queue: String,
    /// By consumer tag.
    consumers: BTreeMap<String, Consumer>,
    /// By delivery tag.
    held: BTreeMap<u64, Held>,
    /// How many publishes there have been since `confirm.select`.
    published: Option<u64>,
    /// By that number.
    unconfirmed: BTreeMap<u64, Unconfirmed>,
}

/// A method whose reply matters.
enum Asked {
    Queue {
        declare: queue::Declare,
        sent: u64,
    },
    Exchange(exchange::Declare),
    Bind {
        exchange: String,
        binding: Binding,
    },
    /// The position of a purge or a deletion in the ledger, unless its queue is temporary.
    Removal(Option<usize>),
    /// These have no consumer if their queue is temporary.
    Consume {
        consumer: Option<Consumer>,
        sent: u64,
    },
    Get {
        consumer: Option<Consumer>,
        sent: u64,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reply {
    Awaited,
    NoWait,
}

/// Whether the first bytes of a connection begin AMQP's protocol header. NSQ's begins with a space.
pub(crate) fn is_amqp(first: &[u8]) -> bool {
    first.starts_with(b"A")
}

impl AmqpTap {
    pub(crate) fn new(board: Arc<Board>, connection: u64, client: &str) -> Self {
        let node = board.now.lock().clients[&connection].node;
        let party = Arc::new(Party { client: client.to_owned(), node: board.plan.nodes[node].0.clone() });
        let tap = Self {
            board,
            connection,
            party,
            node,
            login: Login { vhost: DEFAULT_VHOST.to_owned(), ..Login::default() },
            from_client: Reader::default(),
            from_node: Reader::default(),
            for_program: Vec::new(),
            channels: BTreeMap::new(),
        };
        tap.describe(|client| client.manner.speaks_amqp = true);
        tap
    }

    /// Follow a method of the client. Return whether it finishes a message.
    fn request(&mut self, command: &Command) -> bool {
        use basic::AMQPMethod as Basic;
        let number = command.channel;
        match &command.method {
            AMQPClass::Connection(method) => self.negotiate(method, command),
            AMQPClass::Channel(channel::AMQPMethod::Close(_)) => self.release_all(number),
            // Whatever the client has sent since the node's `close` was ignored.
            AMQPClass::Channel(channel::AMQPMethod::Open(_) | channel::AMQPMethod::CloseOk(_)) => {
                self.end(number)
            }
            AMQPClass::Confirm(confirm::AMQPMethod::Select(_)) => {
                self.channel(number).published.get_or_insert(0);
            }
            AMQPClass::Exchange(method) => self.ask_of_exchange(number, method),
            AMQPClass::Queue(method) => self.ask_of_queue(number, method),
            AMQPClass::Basic(Basic::Publish(publish)) => self.publish(publish, command),
            AMQPClass::Basic(Basic::Consume(consume)) => self.consume(number, consume),
            AMQPClass::Basic(Basic::Get(get)) => self.get(number, get),
            AMQPClass::Basic(Basic::Cancel(cancel)) => self.cancel(number, cancel.consumer_tag.as_str()),
            AMQPClass::Basic(Basic::Ack(it)) => return self.ack(number, it.delivery_tag, it.multiple),
            AMQPClass::Basic(Basic::Nack(it)) => self.nack(number, it.delivery_tag, it.multiple, it.requeue),
            AMQPClass::Basic(Basic::Reject(it)) => self.nack(number, it.delivery_tag, false, it.requeue),
            AMQPClass::Basic(Basic::Recover(_) | Basic::RecoverAsync(_)) => self.release_all(number),
            _ => {}
        }
        false
    }

    fn negotiate(&mut self, method: &connection::AMQPMethod, command: &Command) {
        match method {
            connection::AMQPMethod::StartOk(_) => self.login.start_ok.clone_from(&command.frames.method),
            connection::AMQPMethod::TuneOk(tune) => {
                self.login.tune_ok = tune.clone();
                let heartbeat = (tune.heartbeat > 0).then(|| Duration::from_secs(tune.heartbeat.into()));
                self.describe(|client| client.manner.heartbeat = heartbeat);
            }
            connection::AMQPMethod::Open(open) => self.login.vhost = open.virtual_host.to_string(),
            _ => {}
        }
    }

    /// Follow a method of the node. A delivery may be changed.
    fn response(&mut self, command: &mut Command) {
        use basic::AMQPMethod as Basic;
        let number = command.channel;
        match &command.method {
            AMQPClass::Connection(connection::AMQPMethod::Blocked(blocked)) => {
                self.block(blocked.reason.as_str())
            }
            AMQPClass::Channel(channel::AMQPMethod::Close(_)) => {
                self.refuse(number);
                self.end(number);
            }
            AMQPClass::Channel(channel::AMQPMethod::CloseOk(_)) => self.end(number),
            AMQPClass::Basic(Basic::Ack(it)) => self.confirm(number, it.delivery_tag, it.multiple),
            AMQPClass::Basic(Basic::Nack(it)) => self.fail(number, it.delivery_tag, it.multiple),
            AMQPClass::Basic(Basic::Return(returned)) => self.take_back(returned, command),
            AMQPClass::Basic(Basic::Cancel(it)) => self.forget_consumer(number, it.consumer_tag.as_str()),
            AMQPClass::Basic(Basic::CancelOk(it)) => self.forget_consumer(number, it.consumer_tag.as_str()),
            AMQPClass::Basic(Basic::Deliver(deliver)) => {
                let consumer = self.channel(number).consumers.get(deliver.consumer_tag.as_str()).cloned();
                consumer.inspect(|consumer| self.deliver(consumer, command));
            }
            _ => self.reply(command),
        }
    }

    /// The channel is closed, and the node requeues what it held.
    fn end(&mut self, number: u16) {
        self.release_all(number);
        if let Some(channel) = self.channels.remove(&number) {
            self.leave_unanswered(channel.unconfirmed);
            self.show_readiness();
        }
    }

    fn channel(&mut self, number: u16) -> &mut Channel {
        self.channels.entry(number).or_default()
    }

    fn topology<T>(&self, with: impl FnOnce(&mut Topology) -> T) -> T {
        with(self.board.amqp.lock().topologies.entry(self.login.vhost.clone()).or_default())
    }

    fn topic_of(&self, queue: &str) -> String {
        Kind::Queue.topic(&self.login.vhost, queue).as_str().to_owned()
    }

    /// The `topic/channel` of a queue, unless it is temporary.
    fn followed(&self, queue: &str) -> Option<String> {
        self.topology(|it| !it.is_temporary(queue)).then(|| format!("{}/{CHANNEL}", self.topic_of(queue)))
    }

    fn is_of_program(&self) -> bool {
        self.party.client == OUTSIDER && self.board.plan.tests_program()
    }

    fn describe(&self, change: impl FnOnce(&mut Client)) {
        self.board.now.lock().clients.entry(self.connection).and_modify(change);
    }
}

impl Tap for AmqpTap {
    fn read_from_client(&mut self, bytes: &[u8]) -> bool {
        let mut has_ack = false;
        for item in self.from_client.read(bytes) {
            if let Item::Command(command) = item {
                has_ack |= self.request(&command);
            }
        }
        has_ack
    }

    /// The node gets every ack that its connection outlasts. A [`repeat`] stands for the loss of one.
    fn take_lost_ack(&mut self) -> Option<LostAck> {
        None
    }

    fn read_from_node(&mut self, bytes: &[u8]) {
        for mut item in self.from_node.read(bytes) {
            if let Item::Command(command) = &mut item {
                self.response(command);
            }
            if self.is_of_program() {
                item.write(&mut self.for_program);
            }
        }

        let now = self.board.clock();
        let consumers = self.channels.values().flat_map(|it| it.consumers.values());
        for queue in BTreeSet::from_iter(consumers.map(|it| &it.queue)) {
            self.board.ledger.lock().uses.note_sign(queue, self.node, now);
        }
    }

    fn rewrite_response(&mut self, bytes: &mut Vec<u8>) {
        if self.is_of_program() {
            bytes.clear();
            bytes.append(&mut self.for_program);
        }
    }

    fn is_between_frames(&self) -> bool {
        false
    }

    fn accepted_topic(&self, bytes: &[u8]) -> Option<String> {
        self.confirmed_topic(bytes)
    }
}

impl Drop for AmqpTap {
    fn drop(&mut self) {
        while let Some(number) = self.channels.keys().next().copied() {
            self.end(number);
        }
    }
}

/// Remove what an ack or a nack is about. With `multiple`, the tag 0 means all.
fn take_tagged<T>(open: &mut BTreeMap<u64, T>, tag: u64, multiple: bool) -> Vec<T> {
    if !multiple {
        return Vec::from_iter(open.remove(&tag));
    }
    let later = tag.checked_add(1).filter(|_| tag > 0).map(|next| open.split_off(&next));
    mem::replace(open, later.unwrap_or_default()).into_values().collect()
}

#[cfg(test)]
mod tests;
