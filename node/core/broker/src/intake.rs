//! Whether the node takes publishes now, and if not, why.

use std::{future::poll_fn, sync::Arc, task::Poll, time::Duration};

use bruit_delivery::Signal;
use bruit_journal::admission::Refused;
use bruit_wire::{ChannelName, TopicName};

use crate::parts::Intake;

impl Intake<'_> {
    /// The channels that make their topics refuse publishes, each with how long it has been full.
    pub fn full_channels(&self) -> Vec<(TopicName, ChannelName, Duration)> {
        self.broker.shared().full.list()
    }

    /// Refuse publishes while the node gives its messages away, or take them again.
    pub fn set_draining(&self, draining: bool) {
        self.broker.shared().admission.set_draining(draining);
    }

    /// Whether publishes are refused [for that reason](Self::set_draining).
    pub fn is_draining(&self) -> bool {
        self.broker.shared().admission.is_draining()
    }

    /// Whether publishes are refused for lack of disk space.
    pub fn is_disk_full(&self) -> bool {
        matches!(self.broker.shared().admission.refusal(), Some(Refused::DiskFull(_)))
    }

    /// Refuse the publishes of clients from now on. What the node [owes](crate::Admit::Owed) is still stored.
    pub fn refuse_clients(&self) {
        self.broker.shared().admission.stop();
    }

    /// Whether it does.
    pub fn refuses_clients(&self) -> bool {
        self.broker.shared().admission.is_stopping()
    }

    /// Refuse all publishes and changes from now on.
    pub fn refuse(&self) {
        self.broker.shared().admission.exit();
    }

    /// Whether it [does](Self::refuse).
    pub fn has_exited(&self) -> bool {
        self.broker.shared().admission.has_exited()
    }

    /// Check that the last write to the journal succeeded, and that publishes are not refused for lack of space.
    ///
    /// # Errors
    /// The disk's error, that a write hangs, or that the disk is full. nsqd would notice a full disk only at the next publish.
    pub fn health(&self) -> Result<(), String> {
        if let Some(error) = &*self.broker.last_error.lock() {
            return Err(error.to_string());
        }
        if let Some(waited) = self.broker.commits().stalled() {
            return Err(format!("a write to the disk has not returned for {} s", waited.as_secs()));
        }
        match self.broker.shared().admission.refusal() {
            None | Some(Refused::Exiting) => Ok(()),
            Some(why) => Err(why.to_string()),
        }
    }

    /// Wait while too much waits for the commit loop.
    pub async fn wait_for_room(&self) {
        let signal = Arc::new(Signal::default());
        poll_fn(|cx| {
            signal.register(cx);
            if self.broker.commits().throttle(&signal) { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }

    /// The same for a publisher, who also waits while too much is on its way to replicas.
    pub async fn wait_to_publish(&self) {
        let signal = Arc::new(Signal::default());
        poll_fn(|cx| {
            signal.register(cx);
            if self.broker.commits().throttle_publisher(&signal) { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }
}
