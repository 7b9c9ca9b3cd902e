//! Receipts: what a worker shows to answer for a message. Pure.
//!
//! A receipt says all that any node needs to act on it, so nodes store none. It has no signature, because whoever may
//! acknowledge a channel's messages may also pull them.
//!
//! ```text
//! URL-safe base64 of   version u8 = 1 | the fields of `Encoded`, in postcard | CRC-32 u32 LE
//! ```
//!
//! The checksum also covers the names of topic and channel, so a receipt is valid for one channel only.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use bruit_gossip::NodeId;
use bruit_wire::MessageId;
use serde::{Deserialize, Serialize};

use crate::Queue;

const VERSION: u8 = 1;
/// Room for the longest receipt before base64, in bytes.
const BYTES_MAX: usize = 64;

/// One delivery of one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Receipt {
    /// The node that has handed the message out, and holds its lease.
    pub issuer: NodeId,
    /// Tells the starts of the issuer apart, each of which counts time from zero.
    pub(crate) start: u32,
    /// The node that has accepted the message.
    pub owner: NodeId,
    /// The message's id at the issuer.
    pub(crate) id: MessageId,
    /// How often the message has been delivered, this time included.
    pub attempts: u16,
    /// When the issuer has handed it out, in ms of its node time. All workers of a node share one consumer, and this
    /// keeps a slow one from answering for another's delivery.
    pub(crate) delivered: u64,
}

/// Random numbers are arrays here: postcard would make them longer.
#[derive(Serialize, Deserialize)]
struct Encoded {
    issuer: [u8; 8],
    start: [u8; 4],
    owner: [u8; 8],
    tag: [u8; 2],
    sequence: u64,
    attempts: u16,
    delivered: u64,
}

/// A text is no receipt of the channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("is damaged, or belongs to another channel")]
pub struct InvalidReceipt;

impl Receipt {
    /// The text that workers get. It needs no escaping in a URL or in JSON.
    pub fn to_text(&self, queue: &Queue) -> String {
        let encoded = Encoded {
            issuer: self.issuer.bits().to_le_bytes(),
            start: self.start.to_le_bytes(),
            owner: self.owner.bits().to_le_bytes(),
            tag: self.id.node().to_le_bytes(),
            sequence: self.id.sequence(),
            attempts: self.attempts,
            delivered: self.delivered,
        };
        let mut bytes = [0; BYTES_MAX];
        let len = postcard::to_slice(&(VERSION, encoded), &mut bytes).expect("every receipt fits").len();
        let sum = checksum(queue, &bytes[..len]);
        bytes[len..len + sum.len()].copy_from_slice(&sum);
        BASE64.encode(&bytes[..len + sum.len()])
    }

    /// Read what [`to_text`](Self::to_text) wrote for the same queue.
    ///
    /// # Errors
    /// The text is anything else.
    pub fn parse(text: &str, queue: &Queue) -> Result<Self, InvalidReceipt> {
        let mut bytes = [0; BYTES_MAX];
        let len = BASE64.decode_slice(text, &mut bytes).map_err(|_| InvalidReceipt)?;
        let (content, sum) = bytes[..len].split_last_chunk().ok_or(InvalidReceipt)?;
        if *sum != checksum(queue, content) {
            return Err(InvalidReceipt);
        }
        let Ok((VERSION, encoded)) = postcard::from_bytes::<(u8, Encoded)>(content) else {
            return Err(InvalidReceipt);
        };
        Ok(Self {
            issuer: NodeId::new(u64::from_le_bytes(encoded.issuer)),
            start: u32::from_le_bytes(encoded.start),
            owner: NodeId::new(u64::from_le_bytes(encoded.owner)),
            id: MessageId::new(u16::from_le_bytes(encoded.tag), encoded.sequence),
            attempts: encoded.attempts,
            delivered: encoded.delivered,
        })
    }

    /// The message's id at its owner.
    pub fn owners_id(&self) -> MessageId {
        MessageId::new(self.owner.tag(), self.id.sequence())
    }
}

fn checksum(queue: &Queue, content: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    for part in [queue.topic.as_str().as_bytes(), b"/", queue.channel.as_str().as_bytes(), b"/", content] {
        hasher.update(part);
    }
    hasher.finalize().to_le_bytes()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn queue(topic: &str, channel: &str) -> Queue {
        Queue { topic: topic.parse().unwrap(), channel: channel.parse().unwrap() }
    }

    fn receipt(number: u64) -> Receipt {
        let (issuer, owner) = (NodeId::new(number), NodeId::new(!number));
        let id = MessageId::new(number as u16, number);
        Receipt { issuer, start: number as u32, owner, id, attempts: number as u16, delivered: number }
    }

    proptest! {
        #[test]
        fn a_receipt_is_valid_whole_and_for_its_own_channel_only(
            number in prop_oneof![any::<u64>(), Just(u64::MAX), Just(0)],
            cut in 0_usize..40,
        ) {
            let (mine, receipt) = (queue("ab", "c"), receipt(number));
            let text = receipt.to_text(&mine);
            prop_assert_eq!(Receipt::parse(&text, &mine), Ok(receipt));
            prop_assert_eq!(Receipt::parse(&text, &queue("a", "bc")), Err(InvalidReceipt));
            prop_assert_eq!(Receipt::parse(&text[..cut], &mine), Err(InvalidReceipt));
            prop_assert_eq!(Receipt::parse(&text.repeat(3), &mine), Err(InvalidReceipt));
        }

        #[test]
        fn other_texts_are_refused(text in "[A-Za-z0-9_=é -]{0,120}") {
            prop_assert_eq!(Receipt::parse(&text, &queue("t", "c")), Err(InvalidReceipt));
        }
    }
}
