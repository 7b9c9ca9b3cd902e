//! The policy `unused`: deletes the channels that have had no consumer at any node for some time.
//!
//! 1. Every node watches the [usage] of channels, by the interests that gossip brings anyway.
//! 2. One node is chosen to delete. When a channel is due by its count, it asks each live node once for all of that node's uses.
//! 3. What is still due gets an ordinary deletion, in whose first round trip every live node has to agree.
//!
//! So channels in use cost about one request to each node for each limit, however many they are.

use std::{
    mem::{Discriminant, discriminant},
    sync::Arc,
    time::Duration,
};

use bruit_gossip::{Capability, Name, NodeId};
use tokio::time::{Instant, sleep, timeout};

use super::{
    barrier::commands::delete_unused,
    usage::{self, Hindrance, questions},
};
use crate::{
    core::{Core, unused::idleness::Idleness},
    membership::roll_call,
    transport::pacing::Delay,
};

/// Who has asked for such a deletion, in the log and in events.
pub const AUTHOR: &str = "policy unused";

/// The time between two looks.
const TICK: Duration = Duration::from_secs(1);
/// What each name adds to the time between two scans, and the most that this can be.
const PAUSE_PER_NAME: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_secs(15);
/// How long a hindrance lasts before it is reported. Each start and each failure of a node brings a short one.
const REPORTED_AFTER: Duration = Duration::from_secs(30);

/// What the policy needs of the layers above the mesh.
pub trait Hooks: Send + Sync {
    /// Whether this node pushes a channel to an application. It has no consumer there while that is down.
    fn is_pushed(&self, name: &Name) -> bool;

    /// This node has deleted a channel in the whole mesh, with so many messages.
    fn deleted(&self, name: &Name, messages: u64);

    /// A channel that the policy has deleted is in use again at this node.
    fn returned(&self, name: &Name);

    /// Nothing has been deleted for a while, for this reason.
    fn suspended(&self, why: &str);

    /// That is over.
    fn resumed(&self);
}

pub(crate) async fn run(core: &Arc<Core>, hooks: &dyn Hooks) {
    tokio::join!(biased; watch(core, hooks), keep_count(core), delete(core, hooks));
}

/// Wait until some channel may have the policy.
async fn policy_is_set(core: &Core) {
    loop {
        let followed = core.progress.policies_followed.now();
        if core.broker.policies().have_unused() {
            return;
        }
        core.progress.policies_followed.reaches(followed + 1).await;
    }
}

/// Look at every view, and scan the channels now and then. This waits for no other node.
async fn watch(core: &Core, hooks: &dyn Hooks) {
    loop {
        policy_is_set(core).await;
        let mut scan_at = Instant::now();
        while core.broker.policies().have_unused() {
            let shown = core.views_shown();
            if Instant::now() >= scan_at {
                let names = usage::scan(core, |name| hooks.is_pushed(name));
                scan_at = Instant::now() + (PAUSE_PER_NAME * names as u32).clamp(TICK, PAUSE_MAX);
                report_gaps(core, hooks);
            } else {
                let _ = usage::look(core);
            }
            announce_uses(core);
            let _ = timeout(TICK.min(scan_at - Instant::now()), core.view_after(shown)).await;
        }
        core.unused.lock().forget();
    }
}

fn announce_uses(core: &Core) {
    let view = core.view();
    let Some(announced) = view.interest(core.id()) else { return };
    let is_enough =
        core.unused.lock().uses.iter().all(|uses| uses.to_announce().all(|it| announced.covers(it)));
    if !is_enough {
        core.announce_interest(None);
    }
}

fn report_gaps(core: &Core, hooks: &dyn Hooks) {
    let in_use = Vec::from_iter(core.unused.lock().uses.iter().flat_map(|uses| uses.ongoing()).cloned());
    for name in in_use {
        if core.exists(&name) && core.state.lock().mesh.take_gap(&name) {
            core.saves.ask();
            hooks.returned(&name);
        }
    }
}

/// Keep the count going while hosts are replaced: outlive those that have gone, and learn from those that were there before.
async fn keep_count(core: &Arc<Core>) {
    let mut attempts = 0;
    loop {
        policy_is_set(core).await;
        core.pacing.wait(Delay::of((TICK * attempts).clamp(TICK, PAUSE_MAX))).await;

        let voters = usage::voters(core, &core.view());
        if voters.want_roll_call() && roll_call::call(core, &voters.live, |it| voters.is_majority(it)).await {
            core.unused.lock().quorum.outlive(&voters.missing);
        }

        let is_new = core.unused.lock().idleness.as_ref().is_some_and(Idleness::wants_to_inherit);
        if is_new || !voters.is_majority(voters.live.len()) {
            questions::inherit(core, attempts as usize).await;
            attempts += 1;
        } else {
            attempts = 0;
        }
    }
}

/// Delete what is due while this node is the chosen one, and report what keeps it from that.
async fn delete(core: &Arc<Core>, hooks: &dyn Hooks) {
    let (mut hindered_since, mut last_tried) = (None::<Instant>, None);
    let mut reported = None::<Discriminant<Hindrance>>;
    loop {
        policy_is_set(core).await;
        sleep(hindered_since.map_or(TICK, |since| (since.elapsed() / 4).clamp(TICK, PAUSE_MAX))).await;
        let outcome = match core.broker.policies().have_unused() {
            true if deleter(core) == Some(core.id()) => delete_due(core, hooks, &mut last_tried).await,
            true if reported.is_some() => usage::look(core),
            _ => Ok(()),
        };

        if let Err(hindrance) = outcome {
            let kind = discriminant(&hindrance);
            let lasts = hindered_since.get_or_insert_with(Instant::now).elapsed() >= REPORTED_AFTER;
            if lasts && reported.replace(kind) != Some(kind) {
                hooks.suspended(&hindrance.to_string());
            }
        } else {
            hindered_since = None;
            if reported.take().is_some() {
                hooks.resumed();
            }
        }
    }
}

/// The node that deletes. If two take themselves for it, only one can get everybody's consent.
fn deleter(core: &Core) -> Option<NodeId> {
    let view = core.view();
    let nodes = view.members().iter().map(|it| it.peer.id);
    view.chosen_for(
        AUTHOR,
        nodes.filter(|id| view.serves_itself(*id) && view.can(*id, Capability::UnusedChannels)),
    )
}

async fn delete_due(
    core: &Arc<Core>,
    hooks: &dyn Hooks,
    last_tried: &mut Option<Name>,
) -> Result<(), Hindrance> {
    let due = || Vec::from_iter(core.unused.lock().idleness.iter().flat_map(Idleness::due).cloned());
    usage::look(core)?;
    if core.broker.standing().clock_ahead.is_some() {
        // No count depends on it, but it would stamp the deletion.
        return Err(Hindrance::Clock);
    }
    if due().is_empty() {
        return Ok(());
    }
    questions::collect_uses(core).await?;

    // A channel that some node refuses to give up must not hold up the others.
    let mut names = due();
    names.sort_by_key(|name| Some(name) <= last_tried.as_ref());
    for name in names {
        let name = last_tried.insert(name);
        if let Some(messages) = delete_unused(core, name, AUTHOR).await? {
            hooks.deleted(name, messages);
        }
    }
    Ok(())
}
