//! Messages that outlive the buffer in which they came.

use std::time::Duration;

use bruit_policy::MESSAGE_OVERHEAD;
use bruit_wire::nsq::{Content, Headers};
use serde::{Deserialize, Serialize};

use super::Message;

#[derive(Serialize, Deserialize)]
pub(super) struct Owned {
    bytes: Vec<u8>,
    /// For each one: the lengths of its headers and its body, and its delay.
    shapes: Vec<(usize, usize, Duration)>,
}

impl Owned {
    pub(super) fn of(messages: &[Message<'_>]) -> Self {
        let shape =
            |(content, delay): &Message<'_>| (content.headers.as_bytes().len(), content.body.len(), *delay);
        let pieces = Vec::from_iter(messages.iter().flat_map(|(it, _)| [it.headers.as_bytes(), it.body]));
        Self { bytes: pieces.concat(), shapes: messages.iter().map(shape).collect() }
    }

    /// Whether the lengths add up, which those from another node may not.
    pub(super) fn is_whole(&self) -> bool {
        let left =
            |left: usize, (headers, body, _): &(_, _, _)| left.checked_sub(*headers)?.checked_sub(*body);
        self.shapes.iter().try_fold(self.bytes.len(), left) == Some(0)
    }

    pub(super) fn messages(&self) -> Vec<Message<'_>> {
        let mut rest = &self.bytes[..];
        let mut take = |len| rest.split_off(..len).expect("the lengths add up");
        let message = |&(headers, body, delay)| {
            (Content { headers: Headers::stored(take(headers)), body: take(body) }, delay)
        };
        self.shapes.iter().map(message).collect()
    }

    /// About how much memory they take.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes.len() + self.shapes.len() * MESSAGE_OVERHEAD
    }
}
