//! Starts the tasks of the mesh.

use std::sync::Arc;

use bruit_env::exit::Exiting;
use tokio::sync::oneshot;

use super::streams;
use crate::{
    changes::{barrier, local::Local},
    handle::MeshHandle,
    membership::{detector, lateness::Lateness, moved, obstacle, peers::Peers, seeds, unreachable},
    tasks::{gossip, saved},
    transport::{quic, socket::Datagrams},
};

/// Start the tasks. On return, the view already shows what this node holds.
pub(super) fn spawn(
    handle: &MeshHandle,
    socket: Option<Datagrams>,
    remembered: Peers,
    late_files: [Option<&[u8]>; 2],
    exit: &Exiting,
) -> [oneshot::Receiver<()>; 3] {
    let MeshHandle { core, membership, changes, .. } = handle;
    if core.broker.journal_stats().damaged_records > 0 {
        membership.lateness(Lateness::found_damage);
    }
    if core.state.lock().mesh.has_own_boundaries() {
        // Nothing on disk says whether another node has got them.
        membership.exchanged.lock().note_unshared_change();
    }

    let mut local = Local::default();
    local.contact.review(changes);
    local.recovered(core);
    // A crash may have come between a topic and the channels with which it begins: they are created before anybody
    // publishes.
    gossip::act(changes, &detector::Detector::default(), &mut local);
    changes.show();
    changes.restore_late_lists(late_files);
    if remembered.members.is_empty() {
        barrier::ages::note_saved(changes);
    }

    if let Some(pool) = &core.pool {
        let (pool, mesh) = (Arc::clone(pool), handle.clone());
        let serve: quic::Serve = Arc::new(move |incoming| Box::pin(streams::serve(mesh.clone(), incoming)));
        core.env.spawn_until(exit, unreachable::run(Arc::clone(core), Arc::clone(&pool)));
        core.env.background.spawn(Box::pin(pool.accept(serve)));
        if !core.me.gossip.ip().is_loopback() {
            core.env.spawn_until(exit, obstacle::run(Arc::clone(membership)));
        }
    }
    if core.is_on_probation() {
        core.env.spawn_until(exit, moved::run(Arc::clone(membership), remembered.clone()));
    }
    core.env.spawn_until(exit, barrier::commands::spread_news(Arc::clone(changes)));
    core.env.spawn_until(exit, barrier::reminders::run(Arc::clone(changes)));

    let late = changes.late_lists().map(|list| list.lock().all().to_vec());
    let seeding = seeds::run(Arc::clone(membership), remembered.members.clone(), exit.clone());
    let saving = saved::run(Arc::clone(changes), remembered, late, exit.clone());
    [
        core.env.background.watched(gossip::run(Arc::clone(changes), socket, local, exit.clone())),
        core.env.background.watched(saving),
        core.env.background.watched(seeding),
    ]
}
