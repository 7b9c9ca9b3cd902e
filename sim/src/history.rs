//! What happened, as the clients and the nemeses of all nodes saw it. Checkers read nothing else.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_machine::trace::Trace;
use bruit_wire::MessageId;
use parking_lot::Mutex;

use crate::{body::Key, plan::Place, record::Hit};

/// Number of a publishing command, unique in a run.
pub type Op = u32;
/// Number of a client connection, unique in a run.
pub type Conn = u32;

/// One thing that happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A client is about to send PUB, MPUB or DPUB.
    Publish {
        /// The command.
        op: Op,
        /// Index of the topic.
        topic: usize,
        /// The delay that DPUB asks for.
        delay: Option<Duration>,
        /// Its messages.
        keys: Vec<Key>,
    },
    /// The command was answered OK.
    Published(Op),
    /// The command was answered with an error.
    Refused(Op, String),
    /// The connection was lost, or the client timed out, before an answer came.
    Unanswered(Op),
    /// The publisher gave up after waiting this long for an answer, although the connection was still open.
    Silence(Op, Duration),
    /// SUB was answered OK.
    Subscribed {
        /// The connection.
        conn: Conn,
        /// The channel.
        place: Place,
        /// The message timeout that the node granted.
        msg_timeout: Duration,
    },
    /// A consumer is about to send RDY.
    Ready(Conn, u64),
    /// A message arrived.
    Delivered {
        /// The connection.
        conn: Conn,
        /// The message's id.
        id: MessageId,
        /// Its delivery count.
        attempts: u16,
        /// Its time stamp, nanoseconds since 1970.
        timestamp: i64,
        /// The key in its body, `None` if the body is damaged.
        key: Option<Key>,
    },
    /// A consumer is about to send FIN.
    Finish(Conn, MessageId),
    /// A consumer is about to send REQ with a delay.
    Requeue(Conn, MessageId, Duration),
    /// A consumer is about to send TOUCH.
    Touch(Conn, MessageId),
    /// A non-fatal error arrived.
    Complaint(Conn, String),
    /// The node knows a channel: messages published here from now on belong to it.
    Known {
        /// The channel.
        place: Place,
        /// Whether the node holds the channel, rather than only naming it.
        held: bool,
    },
    /// The node has paused a channel, or is about to be told to resume it.
    Paused(Place, bool),
    /// The connection ended, from either side.
    Left(Conn),
    /// A process of the node started.
    Started,
    /// The node serves.
    Serving,
    /// The process of the node ended.
    Down(Down),
    /// The node's disk is gone, and an empty one has taken its place.
    Burnt,
    /// Another fault, or a remark for the trace.
    Fault(String),
    /// The disk is almost full, or has plenty of room again.
    DiskFull(bool),
    /// The disk is slow, or back at its usual speed.
    DiskSlow(bool),
    /// The wall clock jumped by this many milliseconds.
    ClockJumped(i64),
    /// A bit was flipped at rest.
    Flipped(Hit),
    /// All faults are over and publishers have stopped; the node reports these counts for a channel.
    Quiet(Place, Counts),
    /// Consumers begin to take everything that is left.
    Draining,
    /// Consumers have taken everything; the node reports these counts for a channel.
    Drained(Place, Counts),
    /// A node did not stop when asked, or the final drain did not finish.
    Stuck(String),
}

/// How a process of the node ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Down {
    /// It was killed.
    Crash,
    /// It lost power.
    Power,
    /// It stopped by itself or when asked, without disk failures.
    Stopped,
    /// It ended with an error, or stopped after disk failures.
    GaveUp,
}

/// What `/stats` reports for a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// Messages that wait.
    pub depth: u64,
    /// Messages that consumers have.
    pub in_flight: u64,
    /// Messages that are not due yet.
    pub deferred: u64,
}

impl Counts {
    /// Return the number of unfinished messages.
    pub fn total(self) -> u64 {
        self.depth + self.in_flight + self.deferred
    }
}

/// An event with its time and place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Simulated time.
    pub at: Duration,
    /// The node concerned.
    pub node: usize,
    /// Number of the node's process, from 1.
    pub incarnation: u32,
    /// What happened.
    pub event: Event,
}

/// Records what happens to one node. Cheap to clone; the recorders of all nodes write to the same history.
#[derive(Debug, Clone)]
pub struct Recorder {
    trace: Trace,
    node: usize,
    /// Precedes its events in the trace.
    label: Arc<str>,
    state: Arc<Mutex<Events>>,
}

#[derive(Debug, Default)]
struct Events {
    records: Vec<Record>,
    /// Number of each node's current process.
    incarnations: BTreeMap<usize, u32>,
    keys: Key,
    ops: Op,
    conns: Conn,
}

impl Recorder {
    /// Return the recorder of the first node, with an empty history. Events also go into `trace`.
    pub fn new(trace: Trace) -> Self {
        Self { trace, node: 0, label: "".into(), state: Arc::default() }
    }

    /// Return the recorder of another node, called `label` in the trace.
    pub fn of(&self, node: usize, label: &str) -> Self {
        Self { node, label: format!("{label} ").into(), ..self.clone() }
    }

    /// Add `event` to the history and the trace.
    pub fn record(&self, event: Event) {
        self.trace.event(format_args!("{}{event:?}", self.label));
        let mut state = self.state.lock();
        let incarnation = state.incarnations.entry(self.node).or_default();
        if event == Event::Started {
            *incarnation += 1;
        }
        let record = Record { at: self.now(), node: self.node, incarnation: *incarnation, event };
        state.records.push(record);
    }

    /// Return the trace that all events go into.
    pub fn trace(&self) -> &Trace {
        &self.trace
    }

    /// Return the simulated time.
    pub fn now(&self) -> Duration {
        self.trace.clock().now()
    }

    /// Return the number of the node's current process, from 1.
    pub fn incarnation(&self) -> u32 {
        self.state.lock().incarnations.get(&self.node).copied().unwrap_or(0)
    }

    /// Return a key that no message has yet.
    pub fn new_key(&self) -> Key {
        let mut state = self.state.lock();
        state.keys += 1;
        state.keys
    }

    /// Return a number that no command has yet.
    pub fn new_op(&self) -> Op {
        let mut state = self.state.lock();
        state.ops += 1;
        state.ops
    }

    /// Return a number that no connection has yet.
    pub fn new_conn(&self) -> Conn {
        let mut state = self.state.lock();
        state.conns += 1;
        state.conns
    }

    /// Take all records so far, of all nodes, oldest first. The history is empty afterwards.
    pub fn take(&self) -> Vec<Record> {
        std::mem::take(&mut self.state.lock().records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bruit_machine::trace::SimClock;

    #[test]
    fn records_know_their_time_and_the_nodes_process() {
        let clock = SimClock::default();
        let recorder = Recorder::new(Trace::new(clock.clone(), false));
        recorder.record(Event::Started);
        clock.set(Duration::from_millis(7));
        recorder.record(Event::Left(recorder.new_conn()));
        recorder.record(Event::Started);
        let records = recorder.take();
        let times: Vec<_> = records.iter().map(|r| (r.at.as_millis(), r.incarnation)).collect();
        assert_eq!(times, [(0, 1), (7, 1), (7, 2)]);
        assert_eq!(records[1].event, Event::Left(1));
        assert_eq!(recorder.new_conn(), 2);
        let other = recorder.of(1, "other");
        other.record(Event::Started);
        assert_eq!((other.new_conn(), other.incarnation(), recorder.incarnation()), (3, 1, 2));
        assert_eq!(recorder.take()[0].node, 1);
    }
}
