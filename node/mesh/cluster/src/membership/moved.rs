//! Reports a node's [probation](crate::core::probation), and ends it once the node is known not to have been moved to another mesh.
//!
//! Meeting a former member does not show that, since two hosts may have been moved together. Nor does the silence of a seed.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bruit_gossip::MemberState;
use tokio::time::{Instant, sleep};

use super::{
    peers::Peers,
    seeds::{self, Remembered, Seeds},
};
use crate::core::Core;

/// Far below the time in which gossip gives up a member that it cannot probe.
const CHECK: Duration = Duration::from_millis(100);
const LOGGED_EVERY: Duration = Duration::from_secs(60);

/// Run for as long as the node is on probation. `former` is what it knew under its old settings.
pub(crate) async fn run(core: Arc<Core>, seeds: Arc<Seeds>, former: Peers) {
    let mut logged: Option<Instant> = None;
    while core.is_on_probation() {
        if has_new_member(&core)
            || has_kept_its_seeds(&core, &seeds, &former)
            || (has_most_members(&core, &former.members)
                && has_familiar_seeds(&core, &seeds, &former.members))
        {
            return core.end_probation("its former peers have them too");
        }
        if logged.is_none_or(|at| at.elapsed() >= LOGGED_EVERY)
            && let Some(refusal) = core.refusal_to_join()
        {
            logged = Some(Instant::now());
            tracing::error!("this node {refusal}");
        }
        sleep(CHECK).await;
    }
}

/// Whether a former member has told of a live one that this node did not know. The catalogue reaches that one anyway.
fn has_new_member(core: &Core) -> bool {
    let view = core.view();
    let mut others =
        view.members().iter().filter(|it| it.state == MemberState::Alive && it.peer.id != view.me());
    others.any(|it| !core.talks_to(it.peer.id))
}

/// Whether the node names the same seeds as before, and most of them are itself or former members with the new settings.
///
/// Most members may never return, since sidecars come back with empty directories. The names alone show nothing: in another
/// network, they lead to other nodes.
fn has_kept_its_seeds(core: &Core, seeds: &Seeds, former: &Peers) -> bool {
    let Some(round) = seeds.last_round() else { return false };
    let is_complete = round.unresolved.is_none() && !round.lacks_list;
    is_complete
        && former.seeds == Some(round.fingerprint)
        && 2 * seeds::missing(core, &round.seeds).len() < round.seeds.len()
}

/// Whether more than half of the former mesh has the new settings, counting this node.
fn has_most_members(core: &Core, remembered: &Remembered) -> bool {
    let former = remembered.values().collect::<BTreeSet<_>>().len() + 1;
    2 * core.view().members().iter().filter(|it| it.state == MemberState::Alive).count() > former
}

/// Whether the node has no seeds, or most of them are where its former members are or were.
fn has_familiar_seeds(core: &Core, seeds: &Seeds, remembered: &Remembered) -> bool {
    let Some(round) = seeds.last_round() else { return false };
    let missing = seeds::missing(core, &round.seeds);
    let foreign = missing.iter().filter(|seed| !remembered.contains_key(seed)).count();
    let doubtful = foreign + usize::from(round.unresolved.is_some() || round.lacks_list);
    doubtful == 0 || round.seeds.len() - foreign > doubtful
}
