//! What a fault proxy does in place of passing on an ack of the user's program. Pure.

use std::ops::Range;

use crate::{
    ledger::{Id, Ledger, Setback},
    outside::{LATE, Redelivery},
};

/// How the ack in the bytes that a tap has just read gets lost.
pub enum LostAck {
    /// The node gets other bytes in place of this part.
    Replace(Range<usize>, Vec<u8>),
    /// The node gets this response to its push, and the connection ends.
    Refuse(Vec<u8>),
    /// The program gets this response, and the connection ends.
    Confirm(Vec<u8>),
    /// Nobody gets anything, and the program is killed while it waits.
    Withhold,
}

impl LostAck {
    /// Turn the FIN at `place` into a REQ.
    pub fn of_fin(place: Range<usize>, id: &Id, redelivery: Redelivery) -> Self {
        let delay = format!(" {}\n", redelivery.delay().as_millis());
        Self::Replace(place, [b"REQ ", &id[..], delay.as_bytes()].concat())
    }

    /// Unlike a hang-up, this keeps the policy `backoff` out, which may be longer than the run.
    pub fn of_push(redelivery: Redelivery) -> Self {
        let header = format!("Retry-After: {}", redelivery.delay().as_secs());
        // After a 503, a node may spare the whole application for that long.
        let status = if redelivery == Redelivery::Late {
            "500 Internal Server Error"
        } else {
            "503 Service Unavailable"
        };
        Self::Refuse(last_response(status, &header, ""))
    }

    /// An SDK would repeat a delete that fails, and raise an error if it kept failing.
    pub fn of_delete(content_type: &str, body: &str) -> Self {
        Self::Confirm(last_response("200 OK", &format!("Content-Type: {content_type}"), body))
    }
}

fn last_response(status: &str, header: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!("HTTP/1.1 {status}\r\n{header}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}")
        .into_bytes()
}

impl Ledger {
    /// Follow the receipts that one request acknowledges, and record those that are lost.
    pub fn follow_acks<'a>(&mut self, queue: &str, receipts: impl Iterator<Item = &'a str>, now: u64) {
        let Some((lost, redelivery)) = self.outside.ack(queue, receipts) else { return };
        for receipt in lost {
            if let Some(id) = self.receipts.get(receipt).copied() {
                self.note_lost_ack(queue, &id, redelivery, now);
            }
        }
    }

    /// Follow a FIN or a 2xx of the program. If it is lost, return when its message comes again.
    pub fn loses_ack(&mut self, queue: &str, id: &Id, now: u64) -> Option<Redelivery> {
        let redelivery = self.outside.loses_acks(queue, 1)?;
        self.note_lost_ack(queue, id, redelivery, now);
        Some(redelivery)
    }

    fn note_lost_ack(&mut self, queue: &str, id: &Id, redelivery: Redelivery, now: u64) {
        self.note_setback(queue, id, Setback::LostAck, now);
        if redelivery == Redelivery::Late {
            self.outside.held_back.insert(*id);
            self.outside.held_until = now + LATE.as_millis() as u64;
            let id = String::from_utf8_lossy(id);
            self.note(now, format!("{queue}: the ack of {id} is lost, and its repeat is held back"));
        }
    }
}
