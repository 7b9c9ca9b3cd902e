//! Asks how long ago a channel was requested that this node has heard of late.
//!
//! As for [policies](crate::changes::barrier::ages), the node that got the request reads the age, and both use only their monotonic clocks.
//! The catalogue names that node, so it need not remind anybody.

use std::{collections::BTreeMap, io, time::Duration};

use bruit_gossip::{BoundaryId, NodeId};
use bruit_wire::{NodeMs, peer::Purpose};
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    Changes,
    barrier_messages::{Request, encode, receive},
    policy_changes::GRACE,
};
use crate::{core::Core, transport::quic::PeerStream};

/// Two monotonic clocks differ in speed by less than one part in this many.
const DRIFT: u64 = 1000;
/// What the readings of the clocks lose by being whole milliseconds.
const ROUNDING_MS: u64 = 3;
/// The pause between two attempts to reach the author of a channel.
const RETRY: Duration = Duration::from_millis(50);

/// An age that another node has read after this one's time `since_ms`.
#[derive(Clone, Copy)]
pub(crate) struct ToldAge {
    pub(crate) age_ms: u64,
    pub(crate) since_ms: NodeMs,
}

impl ToldAge {
    /// What it is by now, at most.
    pub(crate) fn now_ms(self, core: &Core) -> u64 {
        let waited_ms = core.broker.clock().node_ms().since(self.since_ms);
        self.age_ms.saturating_add(self.age_ms / DRIFT + waited_ms + ROUNDING_MS)
    }
}

/// Ask the authors of `creations` how old those are. Some may be gone, or may have restarted.
pub(crate) async fn ask(changes: &Changes, creations: &[BoundaryId]) -> BTreeMap<BoundaryId, ToldAge> {
    let mut unasked = BTreeMap::<NodeId, Vec<BoundaryId>>::new();
    for creation in creations {
        unasked.entry(creation.author).or_default().push(*creation);
    }

    let mut told = BTreeMap::new();
    let deadline = Instant::now() + GRACE;
    loop {
        for (author, creations) in std::mem::take(&mut unasked) {
            let since_ms = changes.core.broker.clock().node_ms();
            if let Ok(Some(ages)) = timeout_at(deadline, ask_author(changes, author, &creations)).await {
                let ages = creations.into_iter().zip(ages);
                told.extend(
                    ages.filter_map(|(id, age_ms)| Some((id, ToldAge { age_ms: age_ms?, since_ms }))),
                );
            } else {
                unasked.insert(author, creations);
            }
        }
        if unasked.is_empty() || Instant::now() >= deadline {
            return told;
        }
        sleep(RETRY).await;
    }
}

/// `None` if another attempt may succeed. A node's news can come before it is known as a member.
async fn ask_author(changes: &Changes, author: NodeId, creations: &[BoundaryId]) -> Option<Vec<Option<u64>>> {
    let core = &changes.core;
    if author == core.id() {
        return Some(own_ages(changes, creations));
    }
    let Some(peer) = core.view().member(author).filter(|it| it.is_live()).map(|it| it.peer) else {
        // A node that has just started takes no publishes meanwhile, so it must not wait for one that is gone for good.
        return core.was_written_off(author).then(Vec::new);
    };
    let request = encode(&Request::Ages(creations.to_vec()));
    let mut stream = core.pool().ok()?.open_with(&peer, Purpose::Barrier, Some(&request)).await.ok()?;
    let ages: Vec<Option<u64>> = receive(&mut stream).await.unwrap_or_default();

    // A moment before this node's start is found by the wall clock, which may have jumped ahead since.
    let clock = core.broker.clock();
    let is_usable = clock.is_compared() || ages.iter().flatten().all(|age_ms| *age_ms < clock.now());
    is_usable.then_some(ages)
}

/// Answer a node that [asks](ask).
pub(crate) async fn answer(
    changes: &Changes,
    mut stream: PeerStream,
    creations: &[BoundaryId],
) -> io::Result<()> {
    stream.send(&encode(&own_ages(changes, creations))).await?;
    stream.finish().await;
    Ok(())
}

fn own_ages(changes: &Changes, creations: &[BoundaryId]) -> Vec<Option<u64>> {
    let (agenda, now) = (changes.agenda.lock(), Instant::now());
    creations.iter().map(|it| agenda.requests.age_ms(*it, now)).collect()
}
