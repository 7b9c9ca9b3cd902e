//! Failure detection: gives the machine its packets and time-outs, and sends its responses.
//!
//! This runs on a thread of its own, and does nothing else. The background may be busy for seconds with what the node stores,
//! and a node that missed its probes meanwhile would be declared down. All else that the machine asks for waits for the
//! [`gossip`](crate::tasks::gossip) task.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bruit_env::exit::Exiting;
use bruit_gossip::{Input, Output, SealError};
use parking_lot::Mutex;
use tokio::{
    select,
    sync::Notify,
    time::{Instant, sleep_until},
};

use super::{
    Membership,
    clones::{self, Lookout},
};
use crate::{
    core::Core,
    transport::socket::{Datagrams, Sender},
};

/// If a task wakes up this much too late, the node has stood still and may have missed news.
const PAUSED: Duration = Duration::from_secs(1);
/// How long to sleep when the machine has no time-out pending.
pub(crate) const IDLE: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(crate) struct Detector {
    /// `None` while the mesh is off.
    sender: Option<Sender>,
    /// The gossip task holds this while it acts, so that the view which it then shows has no news that it has yet to follow.
    pub(crate) turn: Mutex<()>,
    /// Until when the detector sleeps, and what wakes it earlier.
    alarm: Mutex<Option<Instant>>,
    rescheduled: Notify,
}

impl Detector {
    pub(crate) fn new(socket: Option<&Datagrams>) -> Self {
        Self { sender: socket.map(Datagrams::sender), ..Self::default() }
    }

    pub(crate) async fn run(
        self: Arc<Self>,
        membership: Arc<Membership>,
        mut socket: Option<Datagrams>,
        exit: Exiting,
    ) {
        let core = &membership.core;
        loop {
            let alarm = *self.alarm.lock().insert(next_timeout(core));
            select! {
                biased;
                () = exit.told() => return,
                () = receive(socket.as_mut()) => {}
                () = sleep_until(alarm) => {}
                () = self.rescheduled.notified() => continue,
            }
            let _turn = self.turn.lock();
            note_pause(&membership, alarm);
            // Handle waiting packets before time-outs expire: they may be the answers.
            let refusals = open_all(&membership, socket.as_mut());
            clones::follow_verdict(&membership);
            handle_timeout(core);

            // First, so that a clone hears of its original before it is welcomed.
            let about_clones = std::mem::take(&mut core.state.lock().clones.outbox);
            for (to, packet) in about_clones.into_iter().chain(refusals) {
                self.send_sealed(&membership, to, &packet);
            }
            let next_send = || core.state.lock().mesh.poll_send();
            while let Some(Output::Send { to, datagram }) = next_send() {
                self.send(&membership, to, &datagram);
            }
            // Most packets are probes and their acks, which leave nothing to do.
            if !membership.has_joined() || core.state.lock().mesh.has_news() {
                core.woken.notify_one();
            }
        }
    }

    /// Have the detector wake up for the machine's next time-out, which may have become earlier.
    pub(crate) fn reschedule(&self, core: &Core) {
        let next = next_timeout(core);
        if self.alarm.lock().is_some_and(|alarm| next < alarm) {
            self.rescheduled.notify_one();
        }
    }

    /// Whether the mesh is on.
    pub(crate) const fn has_socket(&self) -> bool {
        self.sender.is_some()
    }

    /// Seal a datagram, and send it.
    pub(crate) fn send(&self, membership: &Membership, to: SocketAddr, datagram: &[u8]) {
        if self.sender.is_none() {
            return;
        }
        let mut sealed = Vec::new();
        let mut state = membership.core.state.lock();
        let question = state.probation.as_mut().and_then(|probation| probation.question_for(to));
        let datagram = question.as_deref().unwrap_or(datagram);
        state.sealer.seal(datagram, &mut sealed);
        drop(state);
        self.send_sealed(membership, to, &sealed);
    }

    fn send_sealed(&self, membership: &Membership, to: SocketAddr, packet: &[u8]) {
        let core = &membership.core;
        if !membership.lacks_address.load(Relaxed)
            && self.sender.as_ref().is_some_and(|sender| sender.send(to, packet))
        {
            core.traffic.lock().packets_out += 1;
            core.traffic.lock().sealed_bytes_out += packet.len() as u64;
        } else {
            core.traffic.lock().packets_unsent += 1;
        }
    }
}

fn next_timeout(core: &Core) -> Instant {
    let wanted = core.state.lock().mesh.next_timeout();
    core.instant(wanted.unwrap_or(core.now().elapsed + IDLE))
}

pub(crate) fn handle_timeout(core: &Core) {
    let (now, slowness) = (core.now(), core.pacing.slowness());
    let mut state = core.state.lock();
    state.mesh.set_slowness(slowness);
    if state.mesh.next_timeout().is_some_and(|due| due <= now.elapsed) {
        state.mesh.handle(now, Input::Timeout);
    }
}

/// Note it if a task that should have run at `expected` has stood still. Return whether it has.
pub(crate) fn note_pause(membership: &Membership, expected: Instant) -> bool {
    let delay = expected.elapsed();
    if delay > PAUSED {
        let now = membership.core.now();
        let mut joining = membership.joining.lock();
        joining.lateness.suspect(now);
        joining.note_trouble(now.elapsed.saturating_sub(delay), now);
    }
    delay > PAUSED
}

/// Wait for datagrams, or forever without a socket.
async fn receive(socket: Option<&mut Datagrams>) {
    let Some(socket) = socket else { return std::future::pending().await };
    socket.receive_patiently().await;
}

/// Open the received datagrams and hand them to the machine. Return the packets that turn strangers away.
fn open_all(membership: &Membership, socket: Option<&mut Datagrams>) -> Vec<(SocketAddr, Vec<u8>)> {
    let core = &membership.core;
    let mut refusals = Vec::new();
    let Some(socket) = socket else { return refusals };
    let now = core.now();
    let mut state = core.state.lock();
    let state = &mut *state;
    socket.drain(|from, packet| {
        core.traffic.lock().packets_in += 1;
        core.traffic.lock().sealed_bytes_in += packet.len() as u64;
        match state.sealer.open(packet) {
            Ok(_) if membership.lacks_address.load(Relaxed) => *membership.last_caller.lock() = Some(from),
            Ok(opened) => {
                let (sender, bytes) = (opened.sender, opened.bytes);
                if (Lookout { core, state, now }).takes(from, sender, bytes)
                    || !super::moved::admits(state, now, from, sender, bytes, &mut refusals)
                {
                    return;
                }
                state.mesh.handle(now, Input::Datagram { from, sender, bytes });
                state.sealer.outlive(state.mesh.least_seal());
            }
            Err(why) => {
                state.dropped.note(from, why);
                Lookout { core, state, now }.dropped(from, why, packet);
                if why == SealError::Replayed
                    && let Some((sender, sealed)) = state.sealer.later_life(packet)
                {
                    state.mesh.handle(now, Input::Outlived { from, sender, sealed });
                }
            }
        }
    });
    Lookout { core, state, now }.look_around();
    refusals
}
