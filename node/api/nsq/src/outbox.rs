//! Output to a client's socket: acknowledgements in the order of the commands, and messages.

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use bruit_broker::{Settled, Ticket};
use bruit_delivery::queue::Output;
use bruit_homes::Forwarded;
use bruit_journal::admission::Refused;
use bruit_queues::Pending;
use bruit_wire::nsq::{self, ClientError};
use bytes::{Buf, Bytes};
use tokio::io::AsyncWrite;

/// Slices in one vectored write.
const SLICES: usize = 64;
/// `OK` frames prepared in one piece.
const OKS: usize = 512;
static OK_FRAMES: [u8; OKS * 10] = ok_frames();

const fn ok_frames() -> [u8; OKS * 10] {
    let mut frames = [0; OKS * 10];
    let mut at = 0;
    while at < frames.len() {
        frames[at] = nsq::OK_FRAME[at % 10];
        at += 1;
    }
    frames
}

/// The error for a command that could not be made durable.
pub(super) fn refused(command: &str, why: &Refused) -> ClientError {
    if command == "SUB" {
        return ClientError { code: "E_SUB_FAILED", text: format!("SUB failed {why}").into(), fatal: true };
    }
    ClientError::publish_failed(command, &why.to_string())
}

/// An owed answer; answers keep the order of the commands.
#[derive(Debug)]
enum Owed {
    /// `OK` for `count` commands of one kind, once their batch is durable.
    Acknowledgement { ticket: Ticket, count: usize, command: &'static str },
    /// The same once the home of their topic has answered. Their batch has so many `bytes`.
    Forwarded { answer: Forwarded, bytes: usize, count: usize, command: &'static str },
    /// A frame that is ready to send.
    Frame(Bytes),
}

/// Progress of the answer to SUB.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Subscribed {
    /// There is none, or it is still owed.
    #[default]
    Not,
    /// On its way to the socket.
    Leaving,
    /// Written and flushed.
    Told,
}

/// The output of a connection.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    subscribed: Subscribed,
    owed: VecDeque<Owed>,
    owed_count: usize,
    forwarded: usize,
    /// Frames waiting for the socket.
    pub(super) frames: Output,
    bytes: usize,
    unflushed: bool,
}

impl Outbox {
    /// Owe `count` times `OK` once `ticket` is settled.
    pub(super) fn acknowledge(&mut self, ticket: Ticket, count: usize, command: &'static str) {
        self.owed_count += count;
        match self.owed.back_mut() {
            Some(Owed::Acknowledgement { ticket: last, count: so_far, command: before })
                if *last == ticket && *before == command =>
            {
                *so_far += count;
            }
            _ => self.owed.push_back(Owed::Acknowledgement { ticket, count, command }),
        }
    }

    /// Owe `count` times `OK` once every topic has stored its part of a publish.
    pub(super) fn acknowledge_routed(&mut self, pending: Pending, count: usize, command: &'static str) {
        // Only the last thing that it waits for is answered.
        pending.tickets.iter().for_each(|ticket| self.acknowledge(*ticket, 0, command));
        match (pending.forwarded, pending.tickets.last()) {
            (Some((answer, bytes)), _) => {
                self.owed_count += count;
                self.forwarded += bytes;
                self.owed.push_back(Owed::Forwarded { answer, bytes, count, command });
            }
            (None, Some(last)) => self.acknowledge(*last, count, command),
            (None, None) => (0..count).for_each(|_| self.reply(Bytes::from_static(&nsq::OK_FRAME))),
        }
    }

    /// Bytes of publishes that homes have yet to answer.
    pub(super) const fn forwarded(&self) -> usize {
        self.forwarded
    }

    /// Send a frame after the answers owed before it.
    pub(super) fn reply(&mut self, frame: Bytes) {
        if self.owed.is_empty() {
            self.send(frame);
        } else {
            self.owed_count += 1;
            self.owed.push_back(Owed::Frame(frame));
        }
    }

    /// Send a frame at once, without waiting for owed answers.
    pub(super) fn send(&mut self, frame: Bytes) {
        self.bytes += frame.len();
        self.frames.push_back(frame);
    }

    /// Number of owed answers.
    pub(super) const fn owed(&self) -> usize {
        self.owed_count
    }

    /// Bytes waiting for the socket.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether anything still has to be written or flushed.
    pub(super) const fn waits(&self) -> bool {
        self.bytes > 0 || self.unflushed
    }

    /// Request a flush, for bytes that did not come through this outbox.
    pub(super) const fn flush(&mut self) {
        self.unflushed = true;
    }

    /// Whether messages may be sent: the client must have the answer to SUB first. Some clients lose a message
    /// that they decompress together with that answer.
    pub(super) fn takes_messages(&self) -> bool {
        self.subscribed == Subscribed::Told
    }

    /// Count the frames from index `from` on, which others have put into [`Self::frames`].
    pub(super) fn count_from(&mut self, from: usize) {
        self.bytes += self.frames.range(from..).map(Bytes::len).sum::<usize>();
    }

    /// Send all answers that are settled by `settled`. Return whether there were any.
    ///
    /// # Errors
    /// The error for the client if a publish failed; later answers are not sent.
    pub(super) fn settle(
        &mut self,
        cx: &mut Context<'_>,
        settled: Settled,
        outcome: impl Fn(Ticket) -> Result<(), Refused>,
    ) -> Result<bool, ClientError> {
        let mut progressed = false;
        while let Some(front) = self.owed.front_mut() {
            match front {
                Owed::Acknowledgement { ticket, .. } if !settled.covers(*ticket) => break,
                Owed::Acknowledgement { ticket, count, command } => {
                    outcome(*ticket).map_err(|why| refused(command, &why))?;
                    if *command == "SUB" {
                        self.subscribed = Subscribed::Leaving;
                    }
                    let count = *count;
                    self.owed_count -= count;
                    self.owed.pop_front();
                    self.send_oks(count);
                }
                Owed::Forwarded { answer, bytes, count, command } => {
                    let Poll::Ready(answer) = Pin::new(answer).poll(cx) else { break };
                    answer.map_err(|why| refused(command, &why))?;
                    let count = *count;
                    self.forwarded -= *bytes;
                    self.owed_count -= count;
                    self.owed.pop_front();
                    self.send_oks(count);
                }
                Owed::Frame(frame) => {
                    let frame = frame.clone();
                    self.owed_count -= 1;
                    self.owed.pop_front();
                    self.send(frame);
                }
            }
            progressed = true;
        }
        Ok(progressed)
    }

    fn send_oks(&mut self, mut count: usize) {
        while count > 0 {
            let now = count.min(OKS);
            self.send(Bytes::from_static(&OK_FRAMES[..now * nsq::OK_FRAME.len()]));
            count -= now;
        }
    }

    /// Drop all owed answers, because the connection ends.
    pub(super) fn forget_owed(&mut self) {
        self.owed.clear();
        (self.owed_count, self.forwarded) = (0, 0);
    }

    /// Write as much as the socket accepts. Return `true` if anything was written, and pending if nothing could
    /// be.
    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        writer: &mut (dyn AsyncWrite + Send + Sync + Unpin),
    ) -> Poll<io::Result<bool>> {
        let mut progressed = false;
        while !self.frames.is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let count = self.frames.len().min(SLICES);
            for (slice, frame) in slices.iter_mut().zip(&self.frames) {
                *slice = IoSlice::new(frame);
            }
            match Pin::new(&mut *writer).poll_write_vectored(cx, &slices[..count]) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(written)) => {
                    self.wrote(written);
                    progressed = true;
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending if progressed => return Poll::Ready(Ok(true)),
                Poll::Pending => return Poll::Pending,
            }
        }
        if self.unflushed {
            match Pin::new(writer).poll_flush(cx) {
                Poll::Ready(flushed) => flushed?,
                Poll::Pending if progressed => return Poll::Ready(Ok(true)),
                Poll::Pending => return Poll::Pending,
            }
            self.unflushed = false;
            if self.subscribed == Subscribed::Leaving {
                self.subscribed = Subscribed::Told;
                // Messages may be taken now.
                progressed = true;
            }
        }
        Poll::Ready(Ok(progressed))
    }

    fn wrote(&mut self, mut written: usize) {
        self.bytes -= written;
        self.unflushed = true;
        while let Some(front) = self.frames.front_mut() {
            if written < front.len() {
                front.advance(written);
                return;
            }
            written -= front.len();
            self.frames.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients never see these errors: a stopping node closes its connections before it could send them.
    #[test]
    fn a_node_that_stops_refuses_in_the_words_of_nsqd() {
        for (command, expected) in [
            ("PUB", "E_PUB_FAILED PUB failed exiting"),
            ("MPUB", "E_MPUB_FAILED MPUB failed exiting"),
            ("DPUB", "E_DPUB_FAILED DPUB failed exiting"),
            ("SUB", "E_SUB_FAILED SUB failed exiting"),
        ] {
            let error = refused(command, &Refused::Exiting);
            assert_eq!((error.to_string().as_str(), error.fatal), (expected, true));
        }
    }
}
