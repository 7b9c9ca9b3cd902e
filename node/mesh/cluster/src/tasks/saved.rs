//! What the mesh keeps on disk: the names it knows, its members' addresses, and the nodes that it is still to join.

mod names;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bruit_env::exit::Exiting;
use bruit_gossip::Identity;
use tokio::{
    select,
    time::{Instant, sleep, sleep_until, timeout},
};

use self::names::NameFile;
pub(crate) use self::names::{CATALOGUE, NOTES};
use crate::{
    changes::{
        Changes,
        cancellations::{self, Cancelled},
        policy_changes::PolicyChange,
    },
    core::{Core, SAVE_TIMEOUT},
    membership::{
        peers::{self, Peers},
        recall::{self, Known},
        unmet,
    },
};

/// Maximum size of a saved catalogue, in bytes.
pub(crate) const CATALOGUE_MAX: usize = 256 * 1024 * 1024;
/// Changes that no caller waits for are saved together, once the first of them is this old ...
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// ... or, if longer, this many times the duration of the last save, so that a large catalogue is not written all
/// the time.
const IDLE_FACTOR: u32 = 20;
/// Delay before a failed write is repeated.
const RETRY: Duration = Duration::from_secs(1);

/// What is on disk, and what could not be written.
#[derive(Default)]
struct OnDisk {
    names: NameFile,
    peers: Peers,
    late: [Vec<PolicyChange>; 2],
    cancelled: Vec<Cancelled>,
    /// The generation in the node's identity.
    generation: u64,
    /// How long the last save took.
    took: Duration,
}

/// Save changes until `exit`, then once more. `peers` and the lists of `late` policies are on disk.
pub(crate) async fn run(changes: Arc<Changes>, peers: Peers, late: [Vec<PolicyChange>; 2], exit: Exiting) {
    let core = &changes.core;
    let generation = core.me.generation;
    let mut kept = OnDisk { peers, late, generation, ..OnDisk::default() };
    loop {
        let mut exiting = select! {
            biased;
            () = exit.told() => true,
            () = core.saves.woken.notified() => false,
            () = sleep(RETRY), if kept.names.has_unsaved() => false,
            () = sleep_until(core.instant(recall::PATIENCE)), if !changes.membership.to_recall.lock().is_empty() => false,
            () = sleep(recall::REFRESH), if !kept.peers.known.is_empty() => false,
        };
        let together = Instant::now() + BATCH_DELAY.max(kept.took * IDLE_FACTOR).min(SAVE_TIMEOUT);
        while !exiting && !core.saves.urgent.swap(false, Relaxed) {
            select! {
                biased;
                () = exit.told() => exiting = true,
                () = core.saves.woken.notified() => {}
                () = sleep_until(together) => break,
            }
        }
        let (began, asked) = (Instant::now(), core.saves.asked.load(Relaxed));
        save(&changes, &mut kept).await;
        core.saves.tried.raise(asked);
        kept.took = began.elapsed();
        if exiting {
            return;
        }
    }
}

/// Write what has changed. Names that could not be written are tried again.
async fn save(changes: &Changes, kept: &mut OnDisk) {
    let core = &changes.core;
    let asked = core.saves.asked.load(Relaxed);
    let mut to_recall = changes.membership.to_recall.lock().clone();
    if core.now().elapsed >= recall::PATIENCE {
        miss(changes, &to_recall);
        changes.membership.to_recall.lock().clear();
        to_recall = unmet::long_unseen(&changes.membership);
    }
    peers::save(&changes.membership, &to_recall, &mut kept.peers).await;
    save_generation(core, &mut kept.generation).await;
    cancellations::save(core, &mut kept.cancelled).await;
    kept.names.gather(core);
    // Once a policy is on disk, only its list says that it has come late. It gets its entries with each view.
    changes.show();
    if let Err(error) = changes.save_late_lists(&mut kept.late).await {
        tracing::warn!("cannot save which policies have come late in {}: {error}", core.dir.display());
        return;
    }
    // An order is obeyed once, so what it has changed here has to be on disk before it counts as obeyed.
    if kept.names.has_unsaved() {
        let journal = core.broker.settled(core.broker.barrier());
        if !matches!(timeout(SAVE_TIMEOUT, journal).await, Ok(Ok(()))) {
            return;
        }
    }
    if let Err(error) = kept.names.write(&*core.env.disk, &core.dir).await {
        tracing::warn!("cannot save what is known of the mesh in {}: {error}", core.dir.display());
        return;
    }
    core.saves.saved.raise(asked);
}

/// If the node had to outlive a later life of its own, its next start has to count on from there.
async fn save_generation(core: &Core, saved: &mut u64) {
    let generation = core.view().member(core.id()).map_or(0, |me| me.peer.generation);
    if generation <= *saved || core.state.lock().mesh.least_seal() == 0 {
        return;
    }
    let identity = Identity { id: core.id(), generation };
    match core.env.disk.replace_small(&core.dir, Identity::FILE, &identity.to_bytes()).await {
        Ok(()) => *saved = generation,
        Err(error) => tracing::warn!("cannot save the node's generation in {}: {error}", core.dir.display()),
    }
}

/// Have gossip mark those of the `known` members down of which it has heard nothing.
fn miss(changes: &Changes, known: &[Known]) {
    let core = &changes.core;
    if known.is_empty() || core.pool.is_none() || changes.membership.has_left() {
        return;
    }
    known.iter().filter_map(|member| member.absence(core.now())).for_each(|input| core.input(input));
    changes.show();
}
