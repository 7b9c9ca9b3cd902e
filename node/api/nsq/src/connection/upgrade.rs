//! Adding the layers that an IDENTIFY was granted. Its answer is sent as before. Then TLS and compression take
//! over, and each sends `OK` through itself (protocol.md, "TLS and compression").

use std::{pin::Pin, task::Context, time::Duration};

use bruit_env::exit;
use bruit_layers::{Handshake, Layered, Stack, offload, wrap};
use bruit_wire::compress::Compression;
use bruit_wire::nsq::{self, ClientError};
use tokio::time::{Sleep, sleep};

use super::Connection;
use crate::session::Granted;

/// Progress of an upgrade.
#[derive(Debug)]
pub(super) enum Upgrade {
    /// There is nothing to do.
    None,
    /// The answer to IDENTIFY must be written first.
    Granted(Granted),
    /// The layers are in place, and the handshake is running.
    Handshake(Layered),
}

impl Upgrade {
    /// The upgrade to the granted layers, if there are any.
    pub(super) fn to(granted: Granted) -> Self {
        if granted.is_some() { Self::Granted(granted) } else { Self::None }
    }

    /// Whether an upgrade is in progress.
    pub(super) const fn is_some(&self) -> bool {
        !matches!(self, Self::None)
    }

    /// Whether reading has to pause. It would be unclear whether the bytes belong before or after the upgrade.
    pub(super) const fn holds_reading(&self) -> bool {
        matches!(self, Self::Granted(_))
    }
}

/// When the first message may follow the `OK` to SUB. With deflate, JavaNSQClient drops whatever arrives in the same
/// read as that `OK`. nsqd's output timer keeps the two apart, and here a pause does.
pub(super) enum FirstDelivery {
    Now,
    /// With the timer, once it runs.
    AfterPause(Option<Pin<Box<Sleep>>>),
}

impl FirstDelivery {
    const PAUSE: Duration = Duration::from_millis(250);

    /// Poll the pause, which begins with the first call.
    pub(super) fn poll_due(&mut self, cx: &mut Context<'_>) -> bool {
        if let Self::AfterPause(timer) = self {
            if timer.get_or_insert_with(|| Box::pin(sleep(Self::PAUSE))).as_mut().poll(cx).is_pending() {
                return false;
            }
            *self = Self::Now;
        }
        true
    }
}

impl Connection {
    /// Advance the upgrade as far as possible now. Return whether anything changed.
    pub(super) fn advance_upgrade(&mut self) -> bool {
        match &self.upgrade {
            Upgrade::None => false,
            Upgrade::Granted(_) if self.ending || self.outbox.waits() || self.outbox.owed() > 0 => false,
            Upgrade::Granted(granted) => {
                let granted = *granted;
                self.begin(granted);
                true
            }
            Upgrade::Handshake(layered) => match layered.handshake() {
                Handshake::Done(session) => {
                    self.upgrade = Upgrade::None;
                    // Compression alone does not protect anything.
                    if session.is_some() {
                        self.session.secured();
                        self.trust_certificate();
                    }
                    self.client.set_tls_session(session);
                    true
                }
                // A failure shows at the next read.
                Handshake::Running | Handshake::Failed(_) => false,
            },
        }
    }

    fn begin(&mut self, Granted { tls, compression }: Granted) {
        self.upgrade = Upgrade::None;
        let acceptor = self.facts.acceptor.as_ref().filter(|_| tls);
        let tls = match acceptor.map(|acceptor| acceptor.handshake()).transpose() {
            Ok(tls) => tls,
            Err(why) => return self.fail(&ClientError::identify_failed(&why)),
        };
        let stack = Stack::negotiated(tls, compression, &nsq::OK_FRAME);
        let (conn, layered) = wrap(std::mem::take(&mut self.conn), stack);
        self.conn = conn;
        self.client.set_compression(compression);
        if matches!(compression, Some(Compression::Deflate { .. })) {
            self.first_delivery = FirstDelivery::AfterPause(None);
        }
        self.outbox.flush();
        self.layers = Some(layered.clone());
        self.upgrade = Upgrade::Handshake(layered);
    }

    /// Move the layers to the client threads, if there are any. This waits for the first message, so that handshakes and
    /// their answers are written in the same pieces either way.
    pub(super) fn offload_layers(&mut self) {
        let Some(threads) = &self.facts.threads else { return };
        let carries_messages = self.topic.is_some() || self.client.in_flight() > 0;
        if carries_messages && self.layers.is_some() && !self.upgrade.is_some() && self.output() == 0 {
            let (in_use, unused) = exit::channel();
            self.conn = offload(std::mem::take(&mut self.conn), &**threads, unused);
            (self.layers, self.offloaded) = (None, Some(in_use));
        }
    }

    /// Handle a read error. A client whose handshake failed is told so. Otherwise, the client is gone or sends
    /// nonsense.
    pub(super) fn broken(&mut self) -> Result<bool, ()> {
        let Upgrade::Handshake(layered) = &self.upgrade else { return Err(()) };
        let Handshake::Failed(why) = layered.handshake() else { return Err(()) };
        if let Some(acceptor) = &self.facts.acceptor {
            acceptor.failed(self.client.stats().remote_address, &why);
        }
        layered.strip();
        self.upgrade = Upgrade::None;
        self.fail(&ClientError::identify_failed(&why));
        Ok(true)
    }
}
