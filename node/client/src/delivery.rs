//! A delivered message, and the way back for its answer.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bruit_wire::nsq::{self, Headers};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use crate::connection::Received;

/// The messages that one connection has delivered, and the answers that it has yet to send.
#[derive(Default)]
pub(crate) struct Leases {
    state: Mutex<State>,
    /// Tells the connection that there are answers.
    pub(crate) answered: Notify,
    is_over: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The ids of the messages without an answer. Each keeps its slot, and the free ones are used again.
    slots: Vec<Option<[u8; 16]>>,
    free: Vec<usize>,
    answers: Vec<u8>,
}

impl Leases {
    /// Turn messages into deliveries, whose leases cannot be extended beyond `expires`.
    pub(crate) fn hold(
        self: &Arc<Self>,
        messages: impl Iterator<Item = Received>,
        expires: Instant,
    ) -> Vec<Delivery> {
        let mut state = self.state.lock();
        let hold = |message: Received| {
            let slot = state.free.pop().unwrap_or(state.slots.len());
            if slot == state.slots.len() {
                state.slots.push(None);
            }
            state.slots[slot] = Some(message.id);
            Delivery { message, slot, leases: Arc::clone(self), expires, answer: Answer::Unseen }
        };
        messages.map(hold).collect()
    }

    pub(crate) fn take_answers(&self, out: &mut Vec<u8>) {
        out.append(&mut self.state.lock().answers);
    }

    pub(crate) fn are_all_answered(&self) -> bool {
        let state = self.state.lock();
        state.free.len() == state.slots.len()
    }

    /// Ask for more time for all messages without an answer.
    pub(crate) fn extend(&self, out: &mut Vec<u8>) {
        self.state.lock().slots.iter().flatten().for_each(|id| nsq::put_touch(out, id));
    }

    /// Note that the connection has ended, so that its messages come again.
    pub(crate) fn end(&self) {
        self.is_over.store(true, Relaxed);
    }
}

/// A message that this consumer has to answer for. Its lease is extended until then, up to the nodes' `--max-msg-timeout`.
///
/// Dropping it, as in a panic, is a [`nack`](Self::nack).
#[derive(derive_more::Debug)]
#[must_use = "a delivery that is dropped comes again"]
#[debug("Delivery {{ id: {:?}, attempts: {}, .. }}", self.id(), self.attempts())]
pub struct Delivery {
    message: Received,
    slot: usize,
    leases: Arc<Leases>,
    expires: Instant,
    /// What is sent when it is dropped.
    answer: Answer,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    /// The program never got it, so it uses no attempt.
    Unseen,
    Requeue {
        delay_ms: u64,
    },
    Finish,
}

impl Delivery {
    /// Hand it to the program, unless its connection has ended.
    pub(crate) fn hand_over(mut self) -> Option<Self> {
        self.answer = Answer::Requeue { delay_ms: 0 };
        (!self.leases.is_over.load(Relaxed)).then_some(self)
    }

    /// 16 hexadecimal digits.
    #[must_use]
    pub fn id(&self) -> &str {
        str::from_utf8(&self.message.id).unwrap_or_default()
    }

    #[must_use]
    pub const fn body(&self) -> &Bytes {
        &self.message.body
    }

    /// How often it has been delivered, this time included.
    #[must_use]
    pub const fn attempts(&self) -> u16 {
        self.message.attempts
    }

    /// When it was published.
    #[must_use]
    pub fn timestamp(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_nanos(self.message.timestamp.try_into().unwrap_or(0))
    }

    /// The value of the header with this name, in any case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        Headers::stored(&self.message.headers).get(name)
    }

    /// Names and values, in the order in which they were published.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        Headers::stored(&self.message.headers).iter()
    }

    /// Whether its connection has ended, or `--max-msg-timeout` has passed. The message then comes again.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.leases.is_over.load(Relaxed) || Instant::now() >= self.expires
    }

    /// Finish the message. The answer is sent in the background: [drain](crate::Subscription::drain) the subscription before
    /// the program ends.
    pub fn ack(mut self) {
        self.answer = Answer::Finish;
    }

    /// Have the message delivered again, after the channel's `backoff`.
    pub fn nack(self) {}

    /// Have the message delivered again after a time, of up to the nodes' `--max-req-timeout`.
    pub fn nack_after(mut self, delay: Duration) {
        // With 0, the channel would add its own backoff.
        self.answer = Answer::Requeue { delay_ms: delay.as_millis().clamp(1, u32::MAX.into()) as u64 };
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if self.leases.is_over.load(Relaxed) {
            if self.answer == Answer::Finish {
                tracing::warn!(
                    "message {} comes again: its ack came after its connection was closed or lost",
                    self.id()
                );
            }
            return;
        }
        let mut state = self.leases.state.lock();
        state.slots[self.slot] = None;
        state.free.push(self.slot);
        if state.answers.is_empty() {
            self.leases.answered.notify_one();
        }
        match self.answer {
            Answer::Finish => nsq::put_finish(&mut state.answers, &self.message.id),
            // This connection may have got the message again.
            _ if self.is_lost() => {}
            Answer::Requeue { delay_ms } => nsq::put_requeue(&mut state.answers, &self.message.id, delay_ms),
            Answer::Unseen => nsq::put_unseen(&mut state.answers, &self.message.id),
        }
    }
}
