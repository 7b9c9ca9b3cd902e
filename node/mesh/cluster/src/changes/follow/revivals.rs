//! Makes a deleted channel again for a [subscription](crate::core::subscriptions) that may have come after the deletion.

use std::collections::BTreeSet;

use bruit_gossip::{Entry, Name, Verb};

use crate::core::Core;

/// Create the channels again whose subscriptions may have come after a deletion among the `news`.
pub(super) fn outlive_deletions(core: &Core, news: &BTreeSet<Name>) {
    let unchecked = core.subscriptions.lock().take_unchecked(news);
    for (name, known) in unchecked {
        if core.state.lock().mesh.last_deletion(&name) <= known {
            continue;
        }

        let is_undecided = |name: &Name| core.agenda.lock().awaits_decision(name, Verb::Delete);
        if is_undecided(&name) || is_undecided(&Name::topic(name.topic.clone())) {
            // Gossip may have overtaken a barrier that ends the subscription.
            core.subscriptions.lock().check_later(name);
            continue;
        }

        core.subscriptions.lock().forget(&name);
        let channel = name.channel.as_ref().map_or("", |channel| channel.as_str());
        tracing::warn!(
            "channel {channel} of topic {} was deleted without this node; it exists again, since a consumer \
             may have subscribed here after that",
            name.topic
        );
        create_late(core, &name, Verb::Create);
    }
}

/// Create a channel whose client has had its answer already. Positions from now would be too late, so it has none, and every
/// owner begins it like a creation that it has missed.
pub(super) fn create_late(core: &Core, name: &Name, verb: Verb) {
    let news = core.with_mesh(|mesh, now| {
        let id = mesh.decide(now, name, verb);
        mesh.record(now, name, id, &[Entry::Given])
    });
    core.show();
    core.agenda.lock().to_spread.push(news);
    core.has_news_to_spread.notify_one();
}
