//! SQS's MessageId. Sender and receiver both know what it is made of, so it need not be stored. Pure.

use bruit_wire::nsq::MessageView;
use siphasher::sip128::SipHasher13;

/// The bytes of a UUID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SqsId(pub [u8; 16]);

impl SqsId {
    /// The id of a stored message.
    pub fn of(owner: u64, topic: &str, sequence: u64) -> Self {
        Self::marked(SipHasher13::new_with_keys(owner, sequence).hash(topic.as_bytes()).as_bytes())
    }

    /// Set the bits of a UUID's version and variant, which some libraries check.
    pub const fn marked(mut bytes: [u8; 16]) -> Self {
        bytes[6] = bytes[6] & 0x0f | 0x40;
        bytes[8] = bytes[8] & 0x3f | 0x80;
        Self(bytes)
    }

    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.replace('-', "");
        let number =
            u128::from_str_radix(&digits, 16).ok().filter(|_| text.len() == 36 && digits.len() == 32)?;
        Some(Self(number.to_be_bytes()))
    }

    /// Whether receivers get a message with this id. One that was moved to a dead-letter queue has kept its first.
    pub fn names(self, owner: u64, topic: &str, sequence: u64, message: &MessageView<'_>) -> bool {
        let kept = message.headers.get("aws.id").and_then(|id| Self::parse(str::from_utf8(id).ok()?));
        self == kept.unwrap_or_else(|| Self::of(owner, topic, sequence))
    }
}
