//! A SUB to a new channel waits in the input until the live nodes have that channel.

use std::task::{Context, Poll};

use bruit_env::BoxFut;
use bruit_gossip::Name;
use bruit_journal::admission::Refused;
use bruit_wire::nsq::Command;

use super::Connection;
use crate::outbox::refused;

pub(super) enum Establishing {
    Not,
    Waiting(BoxFut<'static, Result<(), Refused>>),
    Done,
}

impl Connection {
    /// Whether a command has to wait, and those behind it.
    pub(super) fn waits_for_channel(&mut self, command: &Command<'_>) -> bool {
        let Command::Subscribe { topic, channel } = command else { return false };
        if let Establishing::Not = self.establishing
            && let (Ok(topic), Ok(channel)) = (topic.parse(), channel.parse())
            && let Some(barrier) = bruit_queues::subscribing(&self.mesh, Name::channel(topic, channel))
        {
            self.establishing = Establishing::Waiting(barrier);
        }
        matches!(self.establishing, Establishing::Waiting(_))
    }

    /// Return whether the wait has just ended.
    pub(super) fn poll_establishing(&mut self, cx: &mut Context<'_>) -> bool {
        let Establishing::Waiting(barrier) = &mut self.establishing else { return false };
        let Poll::Ready(outcome) = barrier.as_mut().poll(cx) else { return false };
        self.establishing = Establishing::Done;
        if let Err(why) = outcome {
            self.fail(&refused("SUB", &why));
        }
        true
    }
}
