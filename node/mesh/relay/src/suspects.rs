//! How an owner says on a link that a message's last attempt was unanswered. Pure.

use bruit_delivery::queue::{Output, leases::Delivery};
use bruit_wire::{
    MessageId,
    nsq::{self, MessageView},
    relay::Tell,
};

/// The tells for those of `frames` that are suspects.
pub(super) fn tells(frames: &Output, is_suspect: impl Fn(Delivery) -> bool) -> Vec<u8> {
    let mut tells = Vec::new();
    for Delivery { sequence, attempts } in
        frames.iter().filter_map(|slice| retry_in(slice)).filter(|it| is_suspect(*it))
    {
        Tell::Unanswered { sequence, attempts }.put(&mut tells);
    }
    tells
}

/// A message that is delivered again is a slice of its own, so one look does for a whole run of others.
fn retry_in(slice: &[u8]) -> Option<Delivery> {
    let message =
        MessageView::parse_frame(nsq::message_frames(slice).next()?).filter(|it| it.attempts > 1)?;
    Some(Delivery { sequence: MessageId::from_hex(message.id)?.sequence(), attempts: message.attempts })
}
