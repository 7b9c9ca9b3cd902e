//! What the user's program holds and has asked for, and which of its acks and `OK`s the faults are to lose. Pure.
//!
//! Over HTTP, closing a connection loses nothing: a client sends its ack again, and may have no connection at that moment.
//! So a fault waits here for the next request, and a lost ack stays lost however often it is sent.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_wire::nsq::Headers;
use percent_encoding::percent_decode_str;

use crate::{
    id::Id,
    timing::{Moment, Timing},
    trap::{Trap, Workload},
};

/// The header by which bruit's clients recognise a repeat.
pub const KEY_HEADER: &str = "idempotency-key";
/// The header under which a run records AMQP's property `message_id`.
pub const MESSAGE_ID_HEADER: &str = "amqp.message-id";

/// What a program recognises the repeats of a message by.
pub fn key_of(headers: Headers<'_>) -> Option<&[u8]> {
    headers.get(KEY_HEADER).or_else(|| headers.get(MESSAGE_ID_HEADER))
}

/// How long the program has to exit after SIGTERM, as in Kubernetes.
pub const GRACE_PERIOD: Duration = Duration::from_secs(30);
/// For how long a message without a lease stays away, if it is meant for the program's next process.
pub const UNTIL_KILLED: Duration = Duration::from_secs(3);

/// For how long the message of a late repeat stays away: from the beginning of `jobs` until after its end.
pub(crate) const LATE: Duration = Duration::from_secs(35);

/// bruit's clients retry a publish for 15 s, with pauses of up to a second. Only then does the program learn of it.
const RETRIED_MS: u64 = 15_000;
/// A publish without `OK` may still have been under way if the program was stopped this soon after it.
const UNDER_WAY_MS: u64 = 3000;

/// Times are milliseconds since the plan began.
#[derive(Default)]
pub struct Outside {
    pub phase: Phase,
    /// Each `topic/channel` that the program has consumed, and how.
    pub consumed: BTreeMap<String, Via>,
    /// The position of the node at which it has last consumed, or else published.
    pub node: Option<usize>,
    /// Whether it is to exit by itself, as a test suite does.
    pub ends_itself: bool,
    pub has_published: bool,
    pub last_pull: Option<u64>,
    /// How many messages it has got.
    pub received: u64,
    /// How many it has acknowledged.
    pub acked: usize,
    /// How many of those acks were lost.
    pub lost_acks: usize,
    /// The channel of each receipt for which no node has got an answer.
    pub leases: BTreeMap<String, String>,
    /// The channels whose next ack is to be lost.
    pub acks_to_lose: BTreeMap<String, Redelivery>,
    /// The topics whose next `OK` is to be lost.
    pub oks_to_lose: BTreeSet<String>,
    /// Whether either has happened.
    pub was_struck: bool,
    /// The receipts whose acks never reach a node.
    pub lost: BTreeSet<String>,
    /// The leases that are to end now.
    pub ending: Vec<Ending>,
    /// The messages that are held back for a late repeat, and when the last of them is due.
    pub held_back: BTreeSet<Id>,
    pub held_until: u64,
    pub partial_batches: PartialBatches,
    /// By `topic/channel`.
    pub workloads: BTreeMap<String, Workload>,
    /// Whether the last message that it has got was no new job.
    is_at_repeat: bool,
    pub trap: Trap,
    pub timing: Timing,
    /// Its publishes over HTTP and AMQP, by the topic that they name and their key.
    pub publishes: BTreeMap<(String, String), Tries>,
    /// Those over any protocol that have had no `OK`, by topic and body, each with the connection of its last try.
    unanswered: BTreeMap<(String, u64), (u64, Tries)>,
    /// Whether one of them was refused for long before it got one.
    was_refused_for_long: bool,
    /// When faults have ended its process.
    pub stops: Vec<u64>,
    /// When `kill program` has struck, and when it was sent SIGTERM.
    pub kills: Vec<u64>,
    pub sigterms: Vec<u64>,
    /// Whether it was still running when all was over, which a test suite is not.
    pub is_service: bool,
    pub sigterm: Sigterm,
    /// How many unfinished messages each `topic/channel` had once it had exited.
    pub left_at_exit: BTreeMap<String, u64>,
}

/// Which of the program's batches fail.
#[derive(Default)]
pub struct PartialBatches {
    pub are_wanted: bool,
    /// Of how many failed entries the program has been told.
    pub failures: usize,
    pub seen: usize,
    /// The bodies of those entries. None fails twice.
    pub bodies: BTreeSet<u64>,
}

/// A lease whose answer will never come.
pub struct Ending {
    pub receipt: String,
    pub queue: String,
    /// For how long its message then stays away.
    pub delay: Duration,
}

/// How far the program has come since a fault last stopped it.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Whatever still arrives is from the old process.
    Down,
    Starting,
    #[default]
    Running,
}

/// How the program gets the messages of a channel.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Via {
    Nsq,
    Amqp,
    /// By `/pull`, by push, or from a standard queue of SQS.
    Http,
    /// From a FIFO queue, where a program may rely on a delete that was confirmed.
    Fifo,
}

/// When the message of a lost ack comes again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Redelivery {
    AtOnce,
    AfterKill,
    /// When a program with a short memory has forgotten it.
    Late,
}

impl Redelivery {
    /// The delay for a message that has no lease to end. Left in flight, it could keep the next one from the program.
    pub const fn delay(self) -> Duration {
        match self {
            Self::AtOnce => Duration::ZERO,
            Self::AfterKill => UNTIL_KILLED,
            Self::Late => LATE,
        }
    }
}

/// What the program has made of SIGTERM, from best to worst.
#[derive(Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sigterm {
    #[default]
    NotSent,
    Exited,
    /// It had to be killed, but may have been finishing a long job.
    Slow,
    /// It went on asking for messages.
    Ignored,
}

/// The attempts to publish one message.
pub struct Tries {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) count: u64,
    pub oks: u64,
}

impl Tries {
    const fn new(now: u64) -> Self {
        Self { first: now, last: now, count: 0, oks: 0 }
    }

    const fn add(&mut self, now: u64) {
        self.last = now;
        self.count += 1;
    }

    const fn are_long(&self) -> bool {
        self.last > self.first + RETRIED_MS
    }
}

impl Outside {
    /// The program asks a node for messages, or responds to its push.
    pub fn note_consumer(&mut self, queue: &str, via: Via, node: usize) {
        self.consumed.insert(queue.to_owned(), via);
        self.node = Some(node);
        self.note_start();
    }

    /// The program sends something to a node. A worker does that while it is still starting, too.
    pub fn note_request(&mut self, node: usize) {
        if self.consumed.is_empty() {
            self.node = Some(node);
            self.note_start();
        }
    }

    pub fn note_start(&mut self) {
        if self.phase == Phase::Starting {
            self.phase = Phase::Running;
        }
    }

    pub const fn note_delivery(&mut self) {
        self.received += 1;
    }

    /// The program gets a message with the fingerprint `body`.
    pub(crate) fn begin_job(&mut self, queue: &str, id: &Id, body: u64, is_first_delivery: bool, now: u64) {
        let workload = self.workloads.entry(queue.to_owned()).or_default();
        if self.timing.outlasted.remove(id) && workload.open.contains_key(id) {
            self.timing.made.insert(Moment::LateReceive);
        }
        self.is_at_repeat = !workload.begin(id, body, is_first_delivery, now);
        if !self.is_at_repeat {
            self.trap.meet_delivery(queue, id);
        }
    }

    pub(crate) fn finish_job(&mut self, queue: &str, id: &Id, now: u64) {
        if self.workloads.get_mut(queue).is_some_and(|workload| workload.finish(id, now)) {
            self.trap.meet_ack(queue);
        }
    }

    /// The program publishes on the connection with this number.
    pub fn note_publish(&mut self, connection: u64) {
        self.has_published = true;
        if !self.is_at_repeat {
            self.trap.meet_publish(connection);
        }
    }

    /// It has sent a body on that connection, and waits for the `OK`.
    pub fn await_ok(&mut self, connection: u64, topic: &str, body: u64, now: u64) {
        let entry = self.unanswered.entry((topic.to_owned(), body));
        let (latest, tries) = entry.or_insert((connection, Tries::new(now)));
        *latest = connection;
        tries.add(now);
    }

    /// The body that it has last sent to a topic on a connection, and that has had no `OK`.
    pub(crate) fn awaited_body(&self, connection: u64, topic: &str) -> Option<u64> {
        let own = self.unanswered.iter().filter(|((to, _), (on, _))| to == topic && *on == connection);
        own.max_by_key(|(_, (_, tries))| tries.last).map(|((_, body), _)| *body)
    }

    /// A node has stored a publish of that connection, and its `OK` is on the way.
    pub fn note_stored(&mut self, connection: u64) {
        if !self.is_at_repeat {
            self.trap.meet_ok(connection);
        }
    }

    pub(crate) fn note_ok(&mut self, topic: &str, bodies: &[u64]) {
        for body in bodies {
            let answered = self.unanswered.remove(&(topic.to_owned(), *body));
            self.was_refused_for_long |= answered.is_some_and(|(_, tries)| tries.are_long());
        }
    }

    /// Whether the program has had to cope with the failure of a publish.
    pub(crate) fn has_failed(&self, tries: &Tries, now: u64) -> bool {
        let under_way = tries.last..tries.last + UNDER_WAY_MS;
        let is_cut_short =
            self.stops.iter().chain(&self.sigterms).chain([&now]).any(|it| under_way.contains(it));
        (tries.oks == 0 && (tries.count > 1 || !is_cut_short)) || tries.are_long()
    }

    /// The same for any publish, with or without a key.
    pub(crate) fn has_failed_body(&self, now: u64) -> bool {
        self.was_refused_for_long || self.unanswered.values().any(|(_, tries)| self.has_failed(tries, now))
    }

    pub fn note_lease(&mut self, queue: &str, receipt: &str, now: u64) {
        self.note_delivery();
        self.leases.insert(receipt.to_owned(), queue.to_owned());
        if self.ends_lease(queue, now) {
            let (receipt, queue) = (receipt.to_owned(), queue.to_owned());
            self.ending.push(Ending { receipt, queue, delay: Duration::ZERO });
        }
    }

    /// Whether the message that the program has just got is to come again while it works on it.
    pub fn ends_lease(&mut self, queue: &str, now: u64) -> bool {
        !self.is_at_repeat && self.timing.ends_lease(queue, now)
    }

    /// A message counts as acknowledged once it is sent, so there is no ack to lose.
    pub fn note_auto_ack(&mut self, queue: &str) {
        self.acked += 1;
        self.acks_to_lose.remove(queue);
    }

    /// Follow `count` acks that travel together. If they are lost, return when their messages come again.
    pub(crate) fn loses_acks(&mut self, queue: &str, count: usize) -> Option<Redelivery> {
        self.acked += count;
        let redelivery = self.acks_to_lose.remove(queue)?;
        self.lost_acks += count;
        self.was_struck = true;
        Some(redelivery)
    }

    /// Follow the acks of one request. Return those that are lost now, and when their messages come again.
    pub(crate) fn ack<'a>(
        &mut self,
        queue: &str,
        receipts: impl Iterator<Item = &'a str>,
    ) -> Option<(Vec<&'a str>, Redelivery)> {
        let fresh = receipts.filter(|it| !self.lost.contains(*it) && self.leases.remove(*it).is_some());
        let fresh = Vec::from_iter(fresh);
        if fresh.is_empty() {
            return None;
        }
        let redelivery = self.loses_acks(queue, fresh.len())?;
        for &receipt in &fresh {
            self.lost.insert(receipt.to_owned());
            let (receipt, queue) = (receipt.to_owned(), queue.to_owned());
            if redelivery == Redelivery::AfterKill {
                self.leases.insert(receipt, queue);
            } else {
                self.ending.push(Ending { receipt, queue, delay: redelivery.delay() });
            }
        }
        Some((fresh, redelivery))
    }

    /// Whether the `OK` that a topic is giving now is lost.
    pub fn loses_ok(&mut self, topic: &str) -> bool {
        let is_lost = self.oks_to_lose.remove(topic);
        self.was_struck |= is_lost;
        is_lost
    }

    pub fn try_publish(&mut self, name: (String, String), now: u64) {
        self.publishes.entry(name).or_insert(Tries::new(now)).add(now);
    }

    /// The first bytes of an HTTP request without the acks that are lost. `None` if it has none.
    pub fn without_lost_acks(&self, request: &[u8]) -> Option<Vec<u8>> {
        let request = request.strip_prefix(b"POST ")?;
        let (target, rest) = request.split_at(request.iter().position(|byte| *byte == b' ')?);
        let (path, query) = str::from_utf8(target).ok()?.split_once('?')?;
        let name = match path {
            "/ack" => "receipt=",
            "/pull" => "ack=",
            _ => return None,
        };
        let pair = query.split('&').find(|pair| pair.starts_with(name))?;
        let receipts = percent_decode_str(&pair[name.len()..]).decode_utf8_lossy();
        let (lost, kept): (Vec<_>, Vec<_>) =
            receipts.split(',').map(str::trim).partition(|it| self.lost.contains(*it));
        if lost.is_empty() {
            return None;
        }

        let line = if kept.is_empty() && path == "/ack" {
            // An ack needs a receipt. This request finishes nothing, and its response has the same form.
            format!("POST /extend?{query}&lease=10s")
        } else {
            format!("POST {path}?{}", query.replacen(pair, &format!("{name}{}", kept.join(",")), 1))
        };
        Some([line.as_bytes(), rest].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_publish_has_failed_unless_it_soon_got_its_ok_or_a_stop_cut_it_short() {
        let mut outside = Outside::default();
        outside.await_ok(1, "t", 7, 0);
        assert!(!outside.has_failed_body(100) && outside.has_failed_body(10_000));
        outside.stops.push(50);
        assert!(!outside.has_failed_body(10_000));

        outside.await_ok(2, "t", 7, 1000);
        assert_eq!([1, 2].map(|connection| outside.awaited_body(connection, "t")), [None, Some(7)]);
        outside.note_ok("t", &[7]);
        assert!(!outside.has_failed_body(10_000));

        outside.await_ok(2, "t", 8, 2000);
        outside.await_ok(2, "t", 8, 18_000);
        outside.note_ok("t", &[8]);
        assert!(outside.has_failed_body(18_000));
    }

    #[test]
    fn one_ack_is_lost_however_often_it_is_sent() {
        let mut outside = Outside::default();
        outside.leases.extend(["a", "b"].map(|it| (it.to_owned(), "t/c".to_owned())));
        outside.acks_to_lose.insert("t/c".to_owned(), Redelivery::AtOnce);
        assert!(outside.ack("t/c", "stale".split(',')).is_none());
        assert_eq!(outside.ack("t/c", "a".split(',')).unwrap().0, ["a"]);
        assert!(outside.ack("t/c", "a,b".split(',')).is_none());

        let request = |target: &str| format!("POST {target} HTTP/1.1\r\n\r\n").into_bytes();
        for (sent, passed) in [
            ("/pull?ack=a&n=1", Some("/pull?ack=&n=1")),
            ("/ack?receipt=a%2Cb", Some("/ack?receipt=b")),
            ("/ack?receipt=a", Some("/extend?receipt=a&lease=10s")),
            ("/ack?receipt=b", None),
            ("/nack?receipt=a", None),
        ] {
            assert_eq!(outside.without_lost_acks(&request(sent)), passed.map(request), "{sent}");
        }
    }
}
