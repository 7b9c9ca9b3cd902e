//! Notes where the young channels of a retiring node began, which its copies do not say.

use std::sync::Arc;

use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_gossip::Name;

use super::{Changes, barrier::commands::spread};

/// For how many channels a node does that. Each takes a note on every node.
const CHANNELS_MAX: usize = 1024;

/// See [`Notes::note_skipped`](crate::Notes::note_skipped).
pub(crate) async fn note(changes: &Arc<Changes>) {
    let core = &changes.core;
    let mut skipped = Vec::new();
    for topic in core.broker.topics() {
        let Some((first, _)) = core.broker.late_news().owed_to_unheard(&topic).await.iter().next() else {
            continue;
        };
        for channel in topic
            .channels()
            .iter()
            .filter(|it| !is_dead_letter_channel(it.name()) && !it.name().is_ephemeral())
        {
            if let Some(began) = channel.beginning().filter(|began| first < *began) {
                skipped.push((Name::channel(topic.name().clone(), channel.name().clone()), first..began));
            }
        }
    }
    skipped.truncate(CHANNELS_MAX);

    if !skipped.is_empty()
        && let Some(news) = core.with_mesh(|mesh, now| mesh.set_skipped(now, &skipped))
    {
        spread(changes, news).await;
    }
}
