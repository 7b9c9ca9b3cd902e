//! Reports a node's [probation](crate::core::probation), and ends it once the node is known not to have been moved to another mesh.
//!
//! Meeting a former member does not show that, since two hosts may have been moved together. Nor does the silence of a seed.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bruit_gossip::MemberState;
use tokio::time::{Instant, sleep};

use super::seeds::{self, Remembered, Seeds};
use crate::core::Core;

/// Far below the time in which gossip gives up a member that it cannot probe.
const CHECK: Duration = Duration::from_millis(100);
const LOGGED_EVERY: Duration = Duration::from_secs(60);

/// Run for as long as the node is on probation. `remembered` are the members that were alive when it stopped.
pub(crate) async fn run(core: Arc<Core>, seeds: Arc<Seeds>, remembered: Remembered) {
    let mut logged: Option<Instant> = None;
    while core.is_on_probation() {
        if has_new_member(&core)
            || (has_most_members(&core, &remembered) && has_familiar_seeds(&core, &seeds, &remembered))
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
