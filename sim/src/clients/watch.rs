//! Asks a node again and again which channels it knows. Messages that the node acknowledges afterwards belong to
//! them.

use std::{collections::BTreeSet, io, time::Duration};

use tokio::time::sleep;

use super::{Phase, Site, Snapshot};
use crate::{history::Event, plan::Place};

/// How often a node is asked.
const EVERY: Duration = Duration::from_millis(250);

/// Record the channels that the node did not know before. Ephemeral ones are recorded each time, as they come and
/// go.
pub(super) async fn run(site: Site) {
    let mut seen = BTreeSet::new();
    while site.phase() == Phase::Busy {
        let active = site.enter();
        let process = site.node.recorder.incarnation();
        let known = known(&site).await.unwrap_or_default();
        if process == site.node.recorder.incarnation() {
            for (place, held) in known {
                if !site.plan.is_kept(place) || seen.insert((process, place, held)) {
                    site.record(Event::Known { place, held });
                }
            }
        }
        drop(active);
        sleep(EVERY).await;
    }
}

/// Return the channels of the run that a node holds (`true`), and those that it only names, of topics that it does
/// not hold.
async fn known(site: &Site) -> io::Result<Vec<(Place, bool)>> {
    let held = Snapshot::held(site.host()).await?;
    let mut known = Vec::new();
    for (index, topic) in site.plan.topics.iter().enumerate() {
        let (is_held, channels) = match held.get(&topic.name) {
            Some(channels) => (true, channels.clone()),
            // The topic may not exist anywhere yet.
            None => (false, Snapshot::channels(site.host(), &topic.name).await.unwrap_or_default()),
        };
        for (channel, of) in topic.channels.iter().enumerate() {
            if channels.contains(&of.name) && (is_held || !of.ephemeral) {
                known.push((Place { topic: index, channel }, is_held));
            }
        }
    }
    Ok(known)
}
