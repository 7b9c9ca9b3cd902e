//! The gossip task: it does what the machine asks for, and shows readers the result.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bruit_broker::ChangedNames;
use bruit_env::exit::Exiting;
use bruit_gossip::{Event, Input, Output, Peer, view_interval};
use tokio::{
    select,
    time::{Instant, sleep_until},
};

use crate::{
    changes::{Changes, local::Local},
    core::Core,
    membership::{
        contact,
        detector::{self, Detector},
        exchange,
        joining::Stage,
        outdated, port_check,
    },
    transport::socket::Datagrams,
};

/// Minimum time between two views, if a client may wait for the second. Readers see closer changes together.
const VIEW_EVERY: Duration = Duration::from_millis(10);
/// How often to look at what only time changes.
const REVIEW: Duration = Duration::from_millis(500);

enum Woken {
    Exit,
    Local(u64, ChangedNames),
    Machine,
}

/// Run until `exit`, then leave the mesh.
pub(crate) async fn run(changes: Arc<Changes>, socket: Option<Datagrams>, local: Local, exit: Exiting) {
    let detector = Arc::new(Detector::new(socket.as_ref()));
    let thread = changes.core.env.gossip();
    let detecting =
        thread.run(Arc::clone(&detector).run(Arc::clone(&changes.membership), socket, exit.clone()));
    // The node has not stopped before both have let go of the socket.
    let _ = tokio::join!(detecting, follow(changes, &detector, local, exit));
}

async fn follow(changes: Arc<Changes>, detector: &Detector, mut local: Local, exit: Exiting) {
    let core = &changes.core;
    let mut shown = Shown { at: None, waits: true, interval: VIEW_EVERY };
    let mut told = 0;
    loop {
        detector.reschedule(core);
        let expected =
            Instant::now() + core.env.until_tick(if detector.has_socket() { REVIEW } else { detector::IDLE });
        let woken = select! {
            biased;
            () = exit.told() => Woken::Exit,
            (latest, changed) = core.broker.changes().next() => Woken::Local(latest, changed),
            () = core.woken.notified() => Woken::Machine,
            () = sleep_until(expected) => Woken::Machine,
            () = sleep_until(shown.next()), if shown.waits => Woken::Machine,
        };
        let _turn = detector.turn.lock();
        let has_paused = detector::note_pause(&changes.membership, expected);
        let leaving = matches!(woken, Woken::Exit);
        match woken {
            Woken::Exit => core.input(Input::Leave),
            Woken::Local(latest, changed) => {
                local.changed(&changes, changed);
                told = latest;
                shown.interval = VIEW_EVERY;
            }
            Woken::Machine => {}
        }
        // A local change may have made something due at once. After a pause, waiting packets come first.
        if !has_paused {
            detector::handle_timeout(core);
        }

        let now = core.now();
        let has_joined = changes.membership.has_joined();
        let state = core.state.lock();
        let has_heard = has_joined || state.mesh.has_names();
        let news_heard = core.progress.news_heard.load(Relaxed);
        drop(state);
        act(&changes, detector, &mut local);
        core.progress.news_followed.raise(news_heard);
        // Deliveries wait for this after a start, and must not find what was deleted meanwhile.
        let has_names = has_joined || (has_heard && changes.has_caught_up());
        if has_names {
            contact::got_names(&changes.membership, now);
        }
        local.contact.review(&changes);
        if leaving {
            break;
        }
        shown.waits = true;
        if shown.next() <= Instant::now() {
            // If the view is unchanged, the next change need not wait.
            let at = if changes.show() { Some(Instant::now()) } else { shown.at };
            shown = Shown { at, waits: false, interval: view_interval(core.view().members().len()) };
            core.progress.shown_changes.raise(told);
            // Only now: a new topic takes its channels from the view.
            if has_names && changes.membership.reach(Stage::Joined) {
                tracing::debug!("the mesh's names and policies have arrived");
                core.state.lock().clones.member_since.get_or_insert(now.wall_ms);
                core.saves.ask();
            }
        }
    }
    // No more views are shown, so no reader may wait for one.
    core.progress.shown_changes.raise(u64::MAX);
    core.progress.news_followed.raise(u64::MAX);
    if let Some(pool) = &core.pool {
        pool.close_all();
    }
}

/// When readers last got a view, and whether there may be a newer one.
struct Shown {
    at: Option<Instant>,
    waits: bool,
    interval: Duration,
}

impl Shown {
    fn next(&self) -> Instant {
        self.at.map_or_else(Instant::now, |at| at + self.interval)
    }
}

/// Do what the machine asks for, until it asks for nothing more.
pub(crate) fn act(changes: &Arc<Changes>, detector: &Detector, local: &mut Local) {
    let core = &changes.core;
    loop {
        let output = core.state.lock().mesh.poll_output();
        match output {
            Some(Output::Send { to, datagram }) => detector.send(&changes.membership, to, &datagram),
            Some(Output::Exchange { peer }) => exchange::begin(&changes.membership, peer),
            Some(Output::Check { peer }) => port_check::begin(core, peer),
            Some(Output::Broker(command)) => local.obey(changes, command),
            Some(Output::Event(event)) => {
                contact::hear(&changes.membership, &event);
                tell(core, event);
            }
            None => return local.follow(changes),
        }
    }
}

/// Log an event. Close the connections to a peer that is down.
fn tell(core: &Arc<Core>, event: Event) {
    match event {
        Event::Up(peer) => tracing::info!("{} is up at {}", named(core, &peer), peer.gossip),
        Event::Suspected(peer) => {
            tracing::info!("{} at {} does not respond", named(core, &peer), peer.gossip)
        }
        Event::Down(peer) => {
            let has_left = core.state.lock().mesh.has_left(&peer);
            if has_left {
                tracing::info!("{} at {} has left the mesh", named(core, &peer), peer.gossip);
            } else {
                tracing::warn!("{} at {} is down", named(core, &peer), peer.gossip);
            }
            if let Some(pool) = &core.pool {
                pool.close(&peer);
            }
        }
        Event::Revived(peer) => {
            tracing::info!(
                "other nodes took this one for dead, or knew an earlier node at {}; they now know that it is alive",
                peer.gossip
            );
        }
        Event::SameNode { address } => tracing::error!(
            "{address} runs under this node's id: its data directory is a copy of this one's. One of the two takes \
             another id"
        ),
        Event::Outdated(node) => outdated::turn_away(core, &node),
        Event::Refused { sender, why } => {
            tracing::warn!("rejected invalid gossip from {}: {why}", core.hosts.label(sender))
        }
    }
}

/// `node 0011223344556677 on h1`, without the host if the node has not said it yet.
fn named(core: &Core, peer: &Peer) -> String {
    let host = core.hosts.of(peer.id).map(|host| format!(" on {host}"));
    format!("node {}{}", peer.id, host.unwrap_or_default())
}
