//! The end of a run. Once the faults are over all clients leave, the nodes report what they hold, and consumers
//! take all of it.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use bruit_machine::dice::Dice;
use bruit_sweep::Finding;
use tokio::time::{Instant, sleep};

use super::{Phase, Site, Snapshot, errands::Errands, publisher, retry};
use crate::{
    history::{Counts, Event},
    plan::Place,
};

/// How long anything may take once the faults are over: a publish, an answer with statistics, the delivery of what
/// is left.
const HEALED_WITHIN: Duration = Duration::from_secs(40);

/// Extra time for each message. A consumer with RDY 1 gets one per round trip, which takes 2 ms, or 4 ms through a
/// relay.
const ONE_BY_ONE: Duration = Duration::from_millis(6);

/// How long until nodes serve what others have left that do not come back. No statistics tell how much that is.
const FAILOVER_WITHIN: Duration = Duration::from_secs(12);

/// How long after the last consumer has left a node may still report messages in flight, or ephemeral channels.
const LET_GO_WITHIN: Duration = Duration::from_secs(10);

/// What each node holds.
type Held = Vec<Vec<(Place, Counts)>>;

pub(super) struct End {
    /// The nodes that clients use.
    pub(super) sites: Vec<Site>,
    pub(super) errands: Rc<Errands>,
}

impl End {
    pub(super) async fn reach(self, dice: Dice) {
        self.errands.run(&dice).await;
        if let Err(why) = self.drain().await {
            self.sites[0].record(Event::Stuck(why));
        }
        self.sites[0].begin(Phase::Over);
        // turmoil fails unless connections end before their host does.
        self.sites[0].all_gone().await;
        if let Err(why) = self.forgotten().await {
            self.errands.report(Finding::new("I24", why));
        }
        self.errands.agree_at_rest().await;
    }

    async fn drain(&self) -> Result<(), String> {
        let deadline = Instant::now() + HEALED_WITHIN;
        for (site, topic) in self.published() {
            publisher::probe(site, topic, deadline).await?;
        }
        sleep(Duration::from_millis(300)).await;
        self.sites[0].begin(Phase::Quiet);
        self.sites[0].all_gone().await;
        let mut waiting: BTreeMap<Place, u64> = BTreeMap::new();
        for (site, held) in self.sites.iter().zip(self.let_go().await?) {
            for (place, counts) in held {
                *waiting.entry(place).or_default() += counts.total();
                site.record(Event::Quiet(place, counts));
            }
        }
        // Earlier deliveries must have an earlier time than this event.
        sleep(Duration::from_millis(5)).await;
        self.sites[0].record(Event::Draining);
        self.sites[0].begin(Phase::Drain);
        if self.sites[0].plan.nodes.fails_over {
            sleep(FAILOVER_WITHIN).await;
        }
        self.drained(drained_within(waiting.into_values().max().unwrap_or(0))).await
    }

    /// Return the published topics, each with its node.
    fn published(&self) -> impl Iterator<Item = (&Site, usize)> {
        let on = |site: &Site| {
            let publishers = site.plan.clients.publishers.iter().filter(|of| of.node == site.at);
            publishers.flat_map(|publisher| publisher.topics.iter().copied()).collect::<BTreeSet<usize>>()
        };
        self.sites.iter().flat_map(move |site| on(site).into_iter().map(move |topic| (site, topic)))
    }

    async fn held(&self, deadline: Instant) -> Result<Held, String> {
        let mut all = Vec::new();
        for site in &self.sites {
            all.push(site.counts(deadline).await?);
        }
        Ok(all)
    }

    /// Return what every node holds, once nothing is in flight anywhere or time is up.
    async fn let_go(&self) -> Result<Held, String> {
        let deadline = Instant::now() + LET_GO_WITHIN;
        loop {
            sleep(Duration::from_millis(200)).await;
            let held = self.held(Instant::now() + HEALED_WITHIN).await?;
            if held.iter().flatten().all(|(_, counts)| counts.in_flight == 0) || Instant::now() > deadline {
                return Ok(held);
            }
        }
    }

    /// Wait until every node has every channel of the topics that are published there, and nothing is left in any
    /// channel.
    async fn drained(&self, within: Duration) -> Result<(), String> {
        let deadline = Instant::now() + within;
        let channels = |(site, topic): (&Site, usize)| {
            let at = site.at;
            let places = site.plan.kept_places().filter(move |place| place.topic == topic);
            places.map(move |place| (at, place)).collect::<Vec<_>>()
        };
        let expected: BTreeSet<(usize, Place)> = self.published().flat_map(channels).collect();
        loop {
            sleep(Duration::from_millis(100)).await;
            let held = self.held(deadline).await?;
            let all: Vec<(&Site, Place, Counts)> = (self.sites.iter().zip(&held))
                .flat_map(|(site, held)| held.iter().map(move |(place, counts)| (site, *place, *counts)))
                .collect();
            let there: BTreeSet<(usize, Place)> =
                all.iter().map(|(site, place, _)| (site.at, *place)).collect();
            let left: Vec<_> = all.iter().filter(|(.., counts)| counts.total() > 0).collect();
            if left.is_empty() && expected.is_subset(&there) {
                all.iter().for_each(|(site, place, counts)| site.record(Event::Drained(*place, *counts)));
                return Ok(());
            }
            if Instant::now() > deadline {
                let left: Vec<_> = left.iter().map(|(site, place, of)| (site.host(), place, of)).collect();
                let missing: Vec<_> = expected.difference(&there).collect();
                return Err(format!(
                    "{within:?} after the faults not all was delivered: left {left:?}, channels missing {missing:?}"
                ));
            }
        }
    }

    /// Wait until no node has an ephemeral channel any more, as all consumers have left.
    async fn forgotten(&self) -> Result<(), String> {
        let deadline = Instant::now() + LET_GO_WITHIN;
        let look = async || {
            let mut left = Vec::new();
            for site in &self.sites {
                match Snapshot::held(site.host()).await {
                    Ok(held) => {
                        let tails = held.into_values().flatten().filter(|name| name.ends_with("#ephemeral"));
                        left.extend(tails.map(|channel| format!("{channel} on {}", site.host())));
                    }
                    Err(error) => left.push(format!("no answer of {}: {error}", site.host())),
                }
            }
            if left.is_empty() {
                return Ok(());
            }
            Err(format!("nobody has consumed for {LET_GO_WITHIN:?}, and there is still {left:?}"))
        };
        retry(deadline, 200, look).await
    }
}

/// Return how long consumers may take for the messages that wait for one channel.
fn drained_within(waiting: u64) -> Duration {
    HEALED_WITHIN + ONE_BY_ONE * u32::try_from(waiting).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_has_time_for_a_round_trip_for_each_message() {
        let waiting = 21_296;
        assert!(drained_within(waiting) > Duration::from_millis(4 * waiting));
        assert_eq!(drained_within(0), HEALED_WITHIN);
    }
}
