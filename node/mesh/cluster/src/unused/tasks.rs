//! The three loops of the policy: they watch, keep the count going, and delete.

use std::{
    mem::{Discriminant, discriminant},
    sync::Arc,
    time::Duration,
};

use bruit_gossip::{Name, NodeId};
use tokio::time::{Instant, sleep, timeout};

use super::{
    AUTHOR, Hooks, Unused,
    deletion::delete_unused,
    idleness::Idleness,
    questions,
    usage::{self, Hindrance},
};
use crate::{core::Core, membership::roll_call, transport::pacing::Delay};

/// The time between two looks.
const TICK: Duration = Duration::from_secs(1);
/// What each name adds to the time between two scans, and the most that this can be.
const PAUSE_PER_NAME: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_secs(15);
/// How long a hindrance lasts before it is reported. Each start and each failure of a node brings a short one.
const REPORTED_AFTER: Duration = Duration::from_secs(30);

pub(crate) async fn run(unused: &Arc<Unused>, hooks: &dyn Hooks) {
    tokio::join!(biased; watch(unused, hooks), keep_count(unused), delete(unused, hooks));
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
async fn watch(unused: &Unused, hooks: &dyn Hooks) {
    let core = &unused.core;
    loop {
        policy_is_set(core).await;
        let mut scan_at = Instant::now();
        while core.broker.policies().have_unused() {
            let shown = core.views_shown();
            if Instant::now() >= scan_at {
                let names = usage::scan(unused, |name| hooks.is_pushed(name));
                scan_at = Instant::now() + (PAUSE_PER_NAME * names as u32).clamp(TICK, PAUSE_MAX);
                report_gaps(unused, hooks);
            } else {
                let _ = usage::look(unused);
            }
            announce_uses(unused);
            let _ = timeout(TICK.min(scan_at - Instant::now()), core.view_after(shown)).await;
        }
        unused.known.lock().forget();
        unused.changes.agenda.lock().in_use.clear();
    }
}

fn announce_uses(unused: &Unused) {
    let view = unused.core.view();
    let Some(announced) = view.interest(unused.core.id()) else { return };
    let is_enough =
        unused.known.lock().uses.iter().all(|uses| uses.to_announce().all(|it| announced.covers(it)));
    if !is_enough {
        unused.announce_interest(None);
    }
}

fn report_gaps(unused: &Unused, hooks: &dyn Hooks) {
    let core = &unused.core;
    let in_use = Vec::from_iter(unused.known.lock().uses.iter().flat_map(|uses| uses.ongoing()).cloned());
    for name in in_use {
        if core.exists(&name) && core.state.lock().mesh.take_gap(&name) {
            core.saves.ask();
            hooks.returned(&name);
        }
    }
}

/// Keep the count going while hosts are replaced: outlive those that have gone, and learn from those that were there before.
async fn keep_count(unused: &Arc<Unused>) {
    let core = &unused.core;
    let mut attempts = 0;
    loop {
        policy_is_set(core).await;
        core.pacing.wait(Delay::of((TICK * attempts).clamp(TICK, PAUSE_MAX))).await;

        let voters = usage::voters(unused, &core.view());
        if voters.want_roll_call() && roll_call::call(core, &voters.live, |it| voters.is_majority(it)).await {
            unused.known.lock().quorum.outlive(&voters.missing);
        }

        let is_new = unused.known.lock().idleness.as_ref().is_some_and(Idleness::wants_to_inherit);
        if is_new || !voters.is_majority(voters.live.len()) {
            questions::inherit(unused, attempts as usize).await;
            attempts += 1;
        } else {
            attempts = 0;
        }
    }
}

/// Delete what is due while this node is the chosen one, and report what keeps it from that.
async fn delete(unused: &Arc<Unused>, hooks: &dyn Hooks) {
    let core = &unused.core;
    let (mut hindered_since, mut last_tried) = (None::<Instant>, None);
    let mut reported = None::<Discriminant<Hindrance>>;
    loop {
        policy_is_set(core).await;
        sleep(hindered_since.map_or(TICK, |since| (since.elapsed() / 4).clamp(TICK, PAUSE_MAX))).await;
        let outcome = match core.broker.policies().have_unused() {
            true if deleter(core) == Some(core.id()) => delete_due(unused, hooks, &mut last_tried).await,
            true if reported.is_some() => usage::look(unused),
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
    view.chosen_for(AUTHOR, nodes.filter(|id| view.serves_itself(*id)))
}

async fn delete_due(
    unused: &Arc<Unused>,
    hooks: &dyn Hooks,
    last_tried: &mut Option<Name>,
) -> Result<(), Hindrance> {
    let due = || Vec::from_iter(unused.known.lock().idleness.iter().flat_map(Idleness::due).cloned());
    usage::look(unused)?;
    if unused.core.broker.standing().clock_ahead.is_some() {
        // No count depends on it, but it would stamp the deletion.
        return Err(Hindrance::Clock);
    }
    if due().is_empty() {
        return Ok(());
    }
    questions::collect_uses(unused).await?;

    // A channel that some node refuses to give up must not hold up the others.
    let mut names = due();
    names.sort_by_key(|name| Some(name) <= last_tried.as_ref());
    for name in names {
        let name = last_tried.insert(name);
        if let Some(messages) = delete_unused(unused, name, AUTHOR).await? {
            hooks.deleted(name, messages);
        }
    }
    Ok(())
}
