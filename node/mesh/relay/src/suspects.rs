//! How an owner says on a link that a message's last attempt was unanswered. Pure.
//!
//! ```text
//! 132 10 u16 | sequence u64 | attempts u16        ahead of the message, with the attempts that it comes with
//! ```
//!
//! [`Tell`](bruit_wire::relay::Tell) reads this as `Later`.

use bruit_delivery::queue::{Output, leases::Delivery};
use bruit_wire::{
    MessageId,
    nsq::{self, MessageView},
};
use bytes::Buf;

const HEAD: [u8; 3] = [132, 10, 0];

/// The tells for those of `frames` that are suspects.
pub(super) fn tells(frames: &Output, is_suspect: impl Fn(Delivery) -> bool) -> Vec<u8> {
    let mut tells = Vec::new();
    for delivery in frames.iter().filter_map(|slice| retry_in(slice)).filter(|it| is_suspect(*it)) {
        tells.extend(HEAD);
        tells.extend(delivery.sequence.to_le_bytes());
        tells.extend(delivery.attempts.to_le_bytes());
    }
    tells
}

/// A message that is delivered again is a slice of its own, so one look does for a whole run of others.
fn retry_in(slice: &[u8]) -> Option<Delivery> {
    let message =
        MessageView::parse_frame(nsq::message_frames(slice).next()?).filter(|it| it.attempts > 1)?;
    Some(Delivery { sequence: MessageId::from_hex(message.id)?.sequence(), attempts: message.attempts })
}

/// Read a whole tell. `None` if it is of another kind.
pub(super) fn parse(tell: &[u8]) -> Option<Delivery> {
    let mut fields = tell.strip_prefix(&HEAD)?;
    Some(Delivery { sequence: fields.try_get_u64_le().ok()?, attempts: fields.try_get_u16_le().ok()? })
}
