//! What the user's program holds and has asked for, and which of its acks and `OK`s the faults are to lose. Pure.
//!
//! Over HTTP, closing a connection loses nothing: a client sends its ack again, and may have no connection at that moment.
//! So a fault waits here for the next request, and a lost ack stays lost however often it is sent.

use std::collections::{BTreeMap, BTreeSet};

use percent_encoding::percent_decode_str;

/// The header by which bruit's clients recognise a repeat.
pub(crate) const KEY_HEADER: &str = "idempotency-key";

/// Times are milliseconds since the plan began.
#[derive(Default)]
pub(crate) struct Outside {
    /// Each `topic/channel` that the program has pulled from.
    pub(crate) pulled: BTreeSet<String>,
    pub(crate) last_pull: Option<u64>,
    /// How many messages its pulls have brought.
    pub(crate) received: u64,
    /// How many it has acknowledged.
    pub(crate) acked: usize,
    /// The channel of each receipt for which no node has got an answer.
    pub(crate) leases: BTreeMap<String, String>,
    /// The channels whose next ack is to be lost.
    pub(crate) acks_to_lose: BTreeMap<String, Redelivery>,
    /// The topics whose next `OK` is to be lost.
    pub(crate) oks_to_lose: BTreeSet<String>,
    /// Whether either has happened.
    pub(crate) was_struck: bool,
    /// The receipts whose acks never reach a node.
    pub(crate) lost: BTreeSet<String>,
    /// The leases that are to end now, in the form of `leases`.
    pub(crate) ending: BTreeMap<String, String>,
    /// Its publishes over HTTP, by the topic that they name and their key.
    pub(crate) publishes: BTreeMap<(String, String), Tries>,
    /// When faults have ended its process.
    pub(crate) stops: Vec<u64>,
    /// Whether it was still running when all was over, which a test suite is not.
    pub(crate) is_service: bool,
    pub(crate) sigterm: Sigterm,
}

/// When the message of a lost ack comes again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Redelivery {
    AtOnce,
    AfterKill,
}

/// What the program has made of SIGTERM, from best to worst.
#[derive(Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sigterm {
    #[default]
    NotSent,
    Exited,
    /// It had to be killed, but may have been finishing a long job.
    Slow,
    /// It went on asking for messages.
    Ignored,
}

/// The attempts to publish one message.
pub(crate) struct Tries {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) count: u64,
    pub(crate) oks: u64,
}

impl Outside {
    /// Follow the acks of one request. Return those that are lost now.
    pub(crate) fn ack<'a>(&mut self, queue: &str, receipts: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
        let fresh = receipts.filter(|it| !self.lost.contains(*it) && self.leases.remove(*it).is_some());
        let fresh = Vec::from_iter(fresh);
        self.acked += fresh.len();
        if fresh.is_empty() {
            return fresh;
        }
        let leases = match self.acks_to_lose.remove(queue) {
            None => return Vec::new(),
            Some(Redelivery::AtOnce) => &mut self.ending,
            Some(Redelivery::AfterKill) => &mut self.leases,
        };
        for &receipt in &fresh {
            leases.insert(receipt.to_owned(), queue.to_owned());
            self.lost.insert(receipt.to_owned());
        }
        self.was_struck = true;
        fresh
    }

    /// Whether the `OK` that a topic is giving now is lost.
    pub(crate) fn loses_ok(&mut self, topic: &str) -> bool {
        let is_lost = self.oks_to_lose.remove(topic);
        self.was_struck |= is_lost;
        is_lost
    }

    pub(crate) fn try_publish(&mut self, name: (String, String), now: u64) {
        let tries = self.publishes.entry(name).or_insert(Tries { first: now, last: now, count: 0, oks: 0 });
        tries.last = now;
        tries.count += 1;
    }

    /// The first bytes of an HTTP request without the acks that are lost. `None` if it has none.
    pub(crate) fn without_lost_acks(&self, request: &[u8]) -> Option<Vec<u8>> {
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
    fn one_ack_is_lost_however_often_it_is_sent() {
        let mut outside = Outside::default();
        outside.leases.extend(["a", "b"].map(|it| (it.to_owned(), "t/c".to_owned())));
        outside.acks_to_lose.insert("t/c".to_owned(), Redelivery::AtOnce);
        assert!(outside.ack("t/c", "stale".split(',')).is_empty());
        assert_eq!(outside.ack("t/c", "a".split(',')), ["a"]);
        assert!(outside.ack("t/c", "a,b".split(',')).is_empty());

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
