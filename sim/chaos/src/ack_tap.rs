//! The tap of the plan's own AMQP clients. They keep the record themselves, so it only finds the acks that `disconnect` waits for.

use crate::{lost_ack::LostAck, tap::Tap};

/// How the frame of a `basic.ack` on their one channel begins.
const ACK: [u8; 11] = [1, 0, 1, 0, 0, 0, 13, 0, 60, 0, 80];

pub(crate) struct AckTap;

impl Tap for AckTap {
    fn read_from_client(&mut self, bytes: &[u8]) -> bool {
        bytes.windows(ACK.len()).any(|window| window == ACK)
    }

    fn take_lost_ack(&mut self) -> Option<LostAck> {
        None
    }

    fn read_from_node(&mut self, _bytes: &[u8]) {}

    fn is_between_frames(&self) -> bool {
        false
    }

    fn accepted_topic(&self, _bytes: &[u8]) -> Option<String> {
        None
    }
}
