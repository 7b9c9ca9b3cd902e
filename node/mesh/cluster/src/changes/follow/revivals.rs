//! Makes a deleted channel again for a [subscription](crate::changes::subscriptions) that may have come after the deletion.

use std::collections::BTreeSet;

use bruit_gossip::{Entry, Name, Verb};

use crate::changes::Changes;

/// Create the channels again whose subscriptions may have come after a deletion among the `news`.
pub(super) fn outlive_deletions(changes: &Changes, news: &BTreeSet<Name>) {
    let unchecked = changes.subscriptions.lock().take_unchecked(news);
    for (name, known) in unchecked {
        if changes.core.state.lock().mesh.last_deletion(&name) <= known {
            continue;
        }

        let is_undecided = |name: &Name| changes.agenda.lock().awaits_decision(name, Verb::Delete);
        if is_undecided(&name) || is_undecided(&Name::topic(name.topic.clone())) {
            // Gossip may have overtaken a barrier that ends the subscription.
            changes.subscriptions.lock().check_later(name);
            continue;
        }

        changes.subscriptions.lock().forget(&name);
        let channel = name.channel.as_ref().map_or("", |channel| channel.as_str());
        tracing::warn!(
            "channel {channel} of topic {} was deleted without this node; it exists again, since a consumer \
             may have subscribed here after that",
            name.topic
        );
        create_late(changes, &name, Verb::Create);
    }
}

/// Create a channel whose client has had its answer already. Positions from now would be too late, so it has none, and every
/// owner begins it like a creation that it has missed.
pub(super) fn create_late(changes: &Changes, name: &Name, verb: Verb) {
    let news = changes.core.with_mesh(|mesh, now| {
        let id = mesh.decide(now, name, verb);
        mesh.record(now, name, id, &[Entry::Given])
    });
    changes.show();
    changes.agenda.lock().to_spread.push(news);
    changes.has_news_to_spread.notify_one();
}
