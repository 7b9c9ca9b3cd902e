//! Brings back what this node has dropped by policies that had [already changed](crate::changes::policy_changes) elsewhere.

use std::{collections::BTreeMap, time::Duration};

use bruit_broker::Moment;
use bruit_delivery::queue::dropped::DropPolicy;
use bruit_gossip::Name;
use bruit_policy::{Policies, Policy, plain_key};
use tokio::time::sleep;

use super::{
    Changes,
    follow::cuts::removed,
    policy_changes::{PolicyChange, policies_before},
};
use crate::core::Core;

/// The pause between two looks at the list, while it has entries.
const INTERVAL: Duration = Duration::from_millis(250);

/// Work through the list. `configured` are the policies in this node's settings.
pub(crate) async fn run(changes: &Changes, configured: &[Policy]) {
    let core = &changes.core;
    loop {
        let shown = core.views_shown();
        let (due, count) = {
            let list = changes.drop_changes.lock();
            let (due, count) = list.due(core.now().elapsed);
            (Vec::from_iter(due.iter().filter(|it| it.owed_from.is_some()).cloned()), count)
        };
        for together in due.chunk_by(is_followed_together) {
            undo(core, together, configured).await;
        }
        if !due.is_empty() {
            // The entries stay until the journal has the redeliveries.
            while core.broker.settled(core.broker.barrier()).await.is_err() {
                sleep(INTERVAL).await;
            }
            changes.drop_changes.lock().finish(count);
            core.saves.ask();
        }

        if changes.drop_changes.lock().all().is_empty() {
            core.view_after(shown).await;
        }
        sleep(INTERVAL).await;
    }
}

fn is_followed_together(one: &PolicyChange, next: &PolicyChange) -> bool {
    one.followed_at == next.followed_at
}

async fn undo(core: &Core, together: &[PolicyChange], configured: &[Policy]) {
    let before = policies_before(&core.view(), together, configured, |_| true);
    let mut earliest = BTreeMap::<DropPolicy, Moment>::new();
    for change in together {
        if let Some((policy, from)) = DropPolicy::named(plain_key(&change.key)).zip(change.owed_from) {
            let since = earliest.entry(policy).or_insert(from);
            *since = Moment { node: since.node.min(from.node), wall: since.wall.min(from.wall) };
        }
    }

    // The policies of a private topic are its own, and are not among those `before`.
    for log in
        core.broker.topics().filter(|topic| !topic.is_private()).chain(core.broker.failovers().topics())
    {
        for (&policy, &since) in &earliest {
            for channel in log.relaxed_channels(policy, &before) {
                let dropped = log.take_drops(&channel, policy, &before, since).await;
                let name = Name::channel(log.name().clone(), channel.name().clone());
                log.bring_back(
                    &channel,
                    &dropped.difference(&removed(core, &name, core.owner_of(log.key()))),
                );
            }
        }
    }
}

/// Undo drops in the copies that this node serves, without waiting for an age. Their owners may be back by then, and take
/// those messages for finished.
pub(crate) fn undo_in_copies(core: &Core, before: &Policies) {
    for copy in core.broker.failovers().topics() {
        for policy in [DropPolicy::Expire, DropPolicy::MaxDepth, DropPolicy::MaxAttempts, DropPolicy::Only] {
            copy.undo_noted_drops(policy, before, 0);
        }
    }
}
