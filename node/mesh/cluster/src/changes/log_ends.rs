//! Notes where the messages of a node end that goes away, so that readers hear of those that they have missed.

use std::{sync::Arc, time::Duration};

use bruit_broker::Topic;
use bruit_gossip::{LogEnd, NodeId};
use bruit_wire::WallMs;

use super::{Changes, barrier::commands::spread};

const INTERVAL: Duration = Duration::from_secs(10);
/// A member that is away for less than this is probably restarting, ms.
const RESTART_MAX: u64 = 60_000;
/// For how much longer than its messages an end is remembered, ms.
const REMEMBERED: u64 = 30 * 86_400_000;

/// See [`Notes::note_log_ends`](crate::Notes::note_log_ends).
pub(crate) async fn note(changes: &Arc<Changes>, topics: Vec<Arc<Topic>>) {
    let core = &changes.core;
    let policies = core.broker.policies();
    let mut ends = Vec::new();
    for topic in topics.iter().filter(|topic| !topic.is_reserved() && !topic.is_private()) {
        let Some(keep) = policies.keep(topic.name().as_str()) else { continue };
        let Some(end) = topic.messages().messages_end() else { continue };
        let owner = topic.key().owner().map_or(core.id(), NodeId::new);
        if core.state.lock().mesh.log_end(topic.name(), owner).is_some_and(|known| known.end >= end) {
            continue;
        }

        let now_ms = core.now().wall_ms;
        let count = topic.stats().message_count.max(topic.messages().stored_count());
        let last_ms = topic.messages().exact_published_ms(end - 1).await.map_or(now_ms, WallMs);
        let until_ms = now_ms.as_mesh_assuming_no_skew().plus(keep.age.unwrap_or(0)).plus(REMEMBERED);
        ends.push((topic.name().clone(), owner, LogEnd { end, count, last_ms, until_ms }));
    }
    if !ends.is_empty()
        && let Some(news) = core.with_mesh(|mesh, now| mesh.set_log_ends(now, &ends))
    {
        spread(changes, news).await;
    }
}

/// See [`Notes::note_ends_of_absent_owners`](crate::Notes::note_ends_of_absent_owners).
pub(crate) async fn note_for_absent_owners(changes: &Arc<Changes>) {
    let core = &changes.core;
    loop {
        core.env.tick(INTERVAL).await;
        let view = core.view();
        let restarting_since = core.now().wall_ms.minus(RESTART_MAX);
        let is_long_away = |topic: &Arc<Topic>| {
            let owner = topic.key().owner().and_then(|owner| view.member(NodeId::new(owner)));
            owner.is_none_or(|owner| owner.since_ms < restarting_since) && core.answers_for(topic)
        };
        let topics = core.broker.failovers().topics().filter(is_long_away).collect();
        note(changes, topics).await;
    }
}
