//! Reports a node's [probation](crate::core::probation), and ends it once the node is known not to have been moved to another mesh.
//!
//! Meeting a former member does not show that, since two hosts may have been moved together. Nor does the silence of a seed, which
//! counts against the node unless it is *defunct*: it was silent under the old settings too.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use bruit_gossip::{MemberState, NodeId, Now};
use bruit_wire::Endpoint;
use tokio::time::{Instant, sleep};

use super::{
    Membership,
    peers::Peers,
    seeds::{self, Remembered, Round},
};
use crate::core::{
    Core, Machine,
    probation::{TurnedAway, Verdict},
};

/// Far below the time in which gossip gives up a member that it cannot probe.
const CHECK: Duration = Duration::from_millis(100);
/// For how many checks a seed may still answer before it counts as defunct. Gossip calls it five times meanwhile. They are
/// counted, so that a stall does not use them up.
const CHECKS_FOR_ANSWER: u32 = 30;
const LOGGED_EVERY: Duration = Duration::from_secs(60);

/// Whether gossip may have a datagram. If it turns the sender away instead, the packet for that is added to `refusals`.
pub(crate) fn admits(
    state: &mut Machine,
    now: Now,
    from: SocketAddr,
    sender: NodeId,
    datagram: &[u8],
    refusals: &mut Vec<(SocketAddr, Vec<u8>)>,
) -> bool {
    if let Some(mut news) = TurnedAway::of(now, from, sender, datagram) {
        match state.turned_away.filter(|it| it.is_recent(now)) {
            Some(earlier) => news.since = earlier.since,
            None => tracing::warn!("this node {news}"),
        }
        state.turned_away = Some(news);
    }
    let Some(probation) = &mut state.probation else { return true };
    let verdict = probation.judge(now, from, sender, datagram);
    if let Verdict::TurnAway(reply) = &verdict {
        let mut sealed = Vec::new();
        state.sealer.seal(reply, &mut sealed);
        refusals.push((from, sealed));
    }
    verdict == Verdict::Admit
}

/// See [`Members::probation`](crate::Members::probation).
pub(crate) fn report(core: &Core) -> Option<(Duration, String)> {
    let (view, now) = (core.view(), core.now());
    let peer = view.members().iter().find(|it| it.state == MemberState::Alive && it.peer.id != view.me());
    let peer = peer.map(|it| it.peer.gossip);
    let own = core.state.lock().probation.as_ref().map(|it| (now.elapsed, it.notice(peer)));
    // For a node that is alone, this is its obstacle.
    let turned_away = core.turned_away().filter(|_| peer.is_some());
    own.or_else(|| turned_away.map(|it| (now.elapsed.saturating_sub(it.since), it.to_string())))
}

/// Run for as long as the node is on probation. `former` is what it knew under its old settings.
pub(crate) async fn run(membership: Arc<Membership>, former: Peers) {
    let core = &membership.core;
    let is_due = |logged: Option<Instant>| logged.is_none_or(|at| at.elapsed() >= LOGGED_EVERY);
    let (mut noticed, mut refused) = (None, None);
    let (mut called, mut checks) = (BTreeSet::new(), 0_u32);
    while core.is_on_probation() {
        if let Some(refusal) = core.refusal_to_join() {
            if is_due(refused) {
                refused = Some(Instant::now());
                tracing::error!("this node {refusal}");
            }
        } else if is_due(noticed)
            && let Some((_, notice)) = report(core)
        {
            noticed = Some(Instant::now());
            tracing::warn!(
                "this node {notice} It ends by itself if its former mesh has the new settings too."
            );
        }

        let is_in_its_mesh = membership.seeds.last_round().is_some_and(|round| {
            if round.seeds != called {
                (called, checks) = (round.seeds.clone(), 0);
            }
            checks = checks.saturating_add(1);
            let defunct = match checks > CHECKS_FOR_ANSWER {
                true => defunct_seeds(&membership, &round, &former),
                false => BTreeSet::new(),
            };
            has_kept_its_seeds(core, &round, &former, &defunct)
                || (has_most_members(core, &former.members)
                    && has_familiar_seeds(core, &round, &former.members, &defunct))
        });
        if is_in_its_mesh || has_new_member(core) {
            return core.end_probation("its former peers have them too");
        }
        sleep(CHECK).await;
    }
}

/// The seeds that are silent, and were so under the old settings. They say nothing about where the node is.
fn defunct_seeds(membership: &Membership, round: &Round, former: &Peers) -> BTreeSet<Endpoint> {
    let core = &membership.core;
    let mut silent = round.silent(core);
    // Gossip counts a stranger as silent too.
    let is_taken =
        |at: SocketAddr| core.state.lock().probation.as_ref().is_some_and(|it| it.has_found_stranger(at));
    for address in round.seeds.iter().filter(|at| is_taken(**at)) {
        silent.remove(&Endpoint::from(*address));
    }

    match &former.silent {
        Some(before) => silent.retain(|seed| before.seeds.contains(seed)),
        // 0.6.0 has saved only which seeds it named, and where its live members were. So an address that it named was silent if
        // no member had it. A name may have led to any member, unless all of those are accounted for.
        None if former.seeds == Some(round.fingerprint) => {
            let members = BTreeSet::from_iter(former.members.keys().copied().map(Endpoint::from));
            let (names, view) = (membership.seeds.names(), core.view());
            let is_address = |seed| names.contains(seed) && !round.unresolved_names.contains(seed);
            let is_alive = |node| view.member(node).is_some_and(|it| it.state == MemberState::Alive);
            let has_all =
                membership.previous_life.members.iter().all(|it| is_alive(*it) || core.was_written_off(*it));
            return silent
                .difference(&members)
                .filter(|seed| has_all || is_address(*seed))
                .cloned()
                .collect();
        }
        None => silent.clear(),
    }
    silent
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
fn has_kept_its_seeds(core: &Core, round: &Round, former: &Peers, defunct: &BTreeSet<Endpoint>) -> bool {
    let missing = seeds::missing(core, &round.seeds);
    let doubtful = missing.iter().filter(|seed| !defunct.contains(&Endpoint::from(**seed))).count();
    is_complete(round, defunct)
        && former.seeds == Some(round.fingerprint)
        && round.seeds.len() - missing.len() > doubtful
}

/// Whether more than half of the former mesh has the new settings, counting this node and none that is gone for good.
fn has_most_members(core: &Core, remembered: &Remembered) -> bool {
    let awaited = remembered.values().filter(|id| !id.is_some_and(|id| core.was_written_off(id)));
    let former = awaited.collect::<BTreeSet<_>>().len() + 1;
    2 * core.view().members().iter().filter(|it| it.state == MemberState::Alive).count() > former
}

/// Whether the node has no seeds but defunct ones, or most of the others are where its former members are or were.
fn has_familiar_seeds(
    core: &Core,
    round: &Round,
    remembered: &Remembered,
    defunct: &BTreeSet<Endpoint>,
) -> bool {
    let mut foreign = seeds::missing(core, &round.seeds);
    foreign.retain(|seed| !remembered.contains_key(seed));
    let doubtful = foreign.iter().filter(|seed| !defunct.contains(&Endpoint::from(**seed))).count()
        + usize::from(!is_complete(round, defunct));
    doubtful == 0 || round.seeds.len() - foreign.len() > doubtful
}

/// Whether the addresses of all seeds that count are known.
fn is_complete(round: &Round, defunct: &BTreeSet<Endpoint>) -> bool {
    round.unresolved_names.is_subset(defunct) && !round.lacks_list
}
