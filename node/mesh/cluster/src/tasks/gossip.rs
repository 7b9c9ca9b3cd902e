//! The gossip task: it does what the machine asks for, and shows readers the result.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bruit_broker::ChangedNames;
use bruit_env::exit::Exiting;
use bruit_gossip::{Event, Input, Output, Peer};
use tokio::{
    select,
    time::{Instant, sleep_until, timeout},
};

use crate::{
    changes::local::Local,
    core::{Core, NextView, joining::Stage},
    membership::{
        contact,
        detector::{self, Detector},
        exchange,
    },
    transport::socket::Datagrams,
};

/// Minimum time between two views. Readers see closer changes together.
const VIEW_EVERY: Duration = Duration::from_millis(10);
/// How long to wait for a peer's host to refuse a connection.
const CHECK: Duration = Duration::from_millis(500);

enum Woken {
    Exit,
    Local(u64, ChangedNames),
    Machine,
}

/// Run until `exit`, then leave the mesh.
pub(crate) async fn run(core: Arc<Core>, socket: Option<Datagrams>, local: Local, exit: Exiting) {
    let detector = Arc::new(Detector::new(socket.as_ref()));
    let thread = core.env.gossip();
    let detecting = thread.run(Arc::clone(&detector).run(Arc::clone(&core), socket, exit.clone()));
    // The node has not stopped before both have let go of the socket.
    let _ = tokio::join!(detecting, follow(core, &detector, local, exit));
}

async fn follow(core: Arc<Core>, detector: &Detector, mut local: Local, exit: Exiting) {
    let mut shown = Shown { at: None, waits: true };
    let mut told = 0;
    loop {
        // The detector wakes this task by then.
        let expected = detector.reschedule(&core);
        let woken = select! {
            biased;
            () = exit.told() => Woken::Exit,
            (latest, changed) = core.broker.changes().next() => Woken::Local(latest, changed),
            () = core.woken.notified() => Woken::Machine,
            () = sleep_until(shown.next()), if shown.waits => Woken::Machine,
        };
        let _turn = detector.turn.lock();
        let has_paused = detector::note_pause(&core, expected);
        let leaving = matches!(woken, Woken::Exit);
        match woken {
            Woken::Exit => core.input(Input::Leave),
            Woken::Local(latest, changed) => {
                local.changed(&core, changed);
                told = latest;
            }
            Woken::Machine => {}
        }
        // A local change may have made something due at once. After a pause, waiting packets come first.
        if !has_paused {
            detector::handle_timeout(&core);
        }

        let now = core.now();
        let state = core.state.lock();
        let has_heard = state.mesh.has_names();
        let news_heard = core.progress.news_heard.load(Relaxed);
        drop(state);
        act(&core, detector, &mut local);
        core.progress.news_followed.raise(news_heard);
        // Deliveries wait for this after a start, and must not find what was deleted meanwhile.
        let has_names = core.has_joined() || (has_heard && core.has_caught_up());
        if has_names {
            contact::got_names(&core, now);
        }
        local.contact.review(&core);
        if leaving {
            break;
        }
        shown.waits = true;
        if shown.next() <= Instant::now() {
            // If the view is unchanged, the next change need not wait.
            let at = if core.show() { Some(Instant::now()) } else { shown.at };
            shown = Shown { at, waits: false };
            core.progress.shown_changes.raise(told);
            // Only now: a new topic takes its channels from the view.
            if has_names && core.joining.lock().reach(Stage::Joined) {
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
}

impl Shown {
    fn next(&self) -> Instant {
        self.at.map_or_else(Instant::now, |at| at + VIEW_EVERY)
    }
}

impl Core {
    /// Show readers the current view and have the names saved, if anything has changed. Return whether it has.
    pub(crate) fn show(&self) -> bool {
        let now = self.now();
        let contact = self.joining.lock().last_contact(self.now());
        // Under the lock, so that no older view follows a newer one.
        let mut state = self.state.lock();
        let Some(view) = state.mesh.view(now) else { return false };
        let (old, mesh_ms) = (self.view(), self.broker.clock().mesh_wall());
        let [mut routes, mut drops] = self.late_lists().map(|list| list.lock());
        self.list_changes(
            &NextView { mesh: &state.mesh, old: &old, new: &view, contact, now, mesh_ms },
            &mut routes,
            &mut drops,
        );
        self.view.send_replace(view);
        drop((routes, drops));
        self.wake_readers();
        self.saves.ask();
        true
    }

    /// Wait until the catalogue and the broker have followed what the other one has now.
    pub(crate) async fn follow_news(&self) {
        self.show();
        let number = self.progress.news_heard.fetch_add(1, Relaxed) + 1;
        self.woken.notify_one();
        self.progress.news_followed.reaches(number).await;
    }

    /// Wait until the broker follows the policies that the catalogue has now.
    pub(crate) async fn follow_policies(&self) {
        self.show();
        self.progress.policies_followed.reaches(self.progress.views_shown.now()).await;
    }
}

/// Do what the machine asks for, until it asks for nothing more.
pub(crate) fn act(core: &Arc<Core>, detector: &Detector, local: &mut Local) {
    loop {
        let output = core.state.lock().mesh.poll_output();
        match output {
            Some(Output::Send { to, datagram }) => detector.send(core, to, &datagram),
            Some(Output::Exchange { peer }) => exchange::begin(core, peer),
            Some(Output::Check { peer }) => check(core, peer),
            Some(Output::Broker(command)) => local.obey(core, command),
            Some(Output::Event(event)) => {
                contact::hear(core, &event);
                tell(core, event);
            }
            None => return local.follow(core),
        }
    }
}

/// Check with the peer's host whether a process still listens for clients there.
fn check(core: &Arc<Core>, peer: Peer) {
    let core = Arc::clone(core);
    let spawn = Arc::clone(&core.env.background);
    spawn.spawn(Box::pin(async move {
        if let Some(gone) = is_refused(&core, peer).await {
            core.input(Input::Checked { peer, gone });
        }
    }));
}

/// Whether the peer's host refuses connections to its port for clients. `None` if that would prove nothing, because the
/// peer does not serve clients at its gossip address.
pub(crate) async fn is_refused(core: &Core, peer: Peer) -> Option<bool> {
    let about = core.view().member(peer.id)?.about.clone().filter(|about| about.tcp_at_gossip)?;
    // A failover may wait for this, so it gets no more time than the refusal needs.
    let limit = CHECK.max(2 * core.distance(peer.id));
    let answer =
        timeout(limit, core.env.net.connect(SocketAddr::new(peer.gossip.ip(), about.tcp_port))).await;
    Some(matches!(answer, Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused))
}

impl crate::MeshHandle {
    /// Whether a member's host says that its process is dead, as opposed to paused or unreachable.
    pub async fn is_process_dead(&self, node: bruit_gossip::NodeId) -> bool {
        let Some(peer) = self.view().member(node).map(|member| member.peer) else { return false };
        is_refused(&self.core, peer).await == Some(true)
    }
}

/// Log an event. Close the connections to a peer that is down.
fn tell(core: &Core, event: Event) {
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
             another id, unless that one runs 0.4.0 or older: then stop it"
        ),
        Event::Refused { sender, why } => tracing::warn!("rejected invalid gossip from {sender}: {why}"),
    }
}

/// `node 0011223344556677 on h1`, without the host if the node has not said it yet.
fn named(core: &Core, peer: &Peer) -> String {
    let about = core.view().member(peer.id).and_then(|member| member.about.clone());
    match about.as_ref().map(|about| about.hostname.as_str()) {
        None | Some("") => format!("node {}", peer.id),
        Some(host) => format!("node {} on {host}", peer.id),
    }
}
