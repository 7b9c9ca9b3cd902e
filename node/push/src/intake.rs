//! Takes a channel's messages for its pusher, within the [`budget`](crate::budget).

use std::{future::poll_fn, pin::pin, task::Poll, time::Duration};

use bruit_pull::{Leased, Pull, Queue, Via};
use tokio::time::sleep;

use crate::{Shared, application::Application, budget::Place};

/// A lease is this much longer than its request may take, in ms, so that the answer still counts.
pub(crate) const LEASE_MARGIN: u32 = 5_000;
/// Roughly the most bytes in one pull.
const PULL_BYTES: usize = 1 << 20;
/// How long one pull waits. Another follows it, and reads the policies again.
const PULL_WAIT: Duration = Duration::from_secs(1);
/// The delay after a pull was refused.
const RETRY: Duration = Duration::from_secs(1);

/// A message that the pusher has to answer for.
pub(crate) struct Taken {
    pub(crate) leased: Leased,
    pub(crate) place: Option<Place>,
    /// How long its request may take, in ms.
    pub(crate) time_limit: u32,
}

/// Take up to `count` messages, or none after a while. Safe to cancel.
pub(crate) async fn take(
    shared: &Shared,
    application: &Application,
    queue: &Queue,
    count: usize,
) -> Vec<Taken> {
    // A pull creates its topic, and a pattern must not bring back one that was deleted a moment ago.
    let topic = queue.topic.as_str();
    let is_missing = application.target.topic.contains('*') && shared.broker.topic(topic).is_none();
    if is_missing && !shared.mesh.current_view().await.knows(topic) {
        sleep(RETRY).await;
        return Vec::new();
    }

    let budget = &application.budget;
    let mut turn = if budget.room() == 0 { budget.turn().await } else { None };
    let own = usize::from(turn.is_some());
    let count = count.min(own + budget.room()).max(1);
    let time_limit = shared.pulls.lease(queue);
    let pull = Pull {
        messages: count as u64,
        bytes: PULL_BYTES,
        // An idle topic must not sit on a place that others wait for.
        wait: if turn.is_some() { Duration::ZERO } else { PULL_WAIT },
        lease: time_limit + LEASE_MARGIN,
        whole_keys: false,
    };

    // All pushers run on one thread, so none takes the room between this look and the counting below.
    let mut pulling = pin!(shared.pulls.pull(queue, Via::Push, pull));
    let pulled = poll_fn(|cx| match budget.is_full() || own + budget.room() < count {
        true => Poll::Ready(None),
        false => pulling.as_mut().poll(cx).map(Some),
    });
    let (leased, rest) = match pulled.await {
        None => return Vec::new(),
        Some(Ok(leased)) if leased.is_empty() && turn.is_some() => (leased, PULL_WAIT),
        Some(Ok(leased)) => (leased, Duration::ZERO),
        Some(Err(why)) => {
            if shared.refusals.due().is_some() {
                tracing::warn!("cannot push {queue}: {why}");
            }
            (Vec::new(), RETRY)
        }
    };
    if !rest.is_zero() {
        drop(turn.take());
        sleep(rest).await;
    }

    let taken = leased.into_iter().map(|Leased { frame, receipt }| Taken {
        leased: Leased { frame: budget.count(frame), receipt },
        place: turn.take().or_else(|| budget.place()),
        time_limit,
    });
    taken.collect()
}
