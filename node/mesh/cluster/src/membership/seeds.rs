//! Joining the mesh: contact the seeds, again and again for as long as the node runs.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bruit_config::SeedSource;
use bruit_env::{Env, exit::Exiting};
use bruit_gossip::{Input, MemberState, NodeId, Seniority};
use bruit_wire::Endpoint;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio::{
    select,
    sync::Notify,
    time::{Instant, timeout},
};

use super::{Membership, discovery, joining::Stage, recall};
use crate::core::Core;

/// The port of a seed that names none.
pub const GOSSIP_PORT: u16 = 4160;
/// Longest pause between attempts while this node is alone, or new and short of a seed.
const RETRY_ALONE: Duration = Duration::from_millis(1_250);
/// The same otherwise. A seed may belong to a part of the mesh that is unknown here.
const RETRY_JOINED: Duration = Duration::from_secs(19);
/// Longest pause between two queries for a list of seeds while this node is alone.
const LIST_ALONE: Duration = Duration::from_secs(4);
/// Time limit for the resolver. The next attempt asks it again.
const RESOLVE: Duration = Duration::from_secs(5);
/// How long a seed has to be silent before it is logged. Until then, its answer may be on the way.
const SILENT_FOR: Duration = Duration::from_secs(2);
/// Log silent seeds at most this often.
const NAMED_EVERY: Duration = Duration::from_secs(60);
/// Maximum number of addresses per name.
const ADDRESSES_MAX: usize = 256;
/// Maximum number of names joined at run time. When it is reached, a new name replaces a silent one.
const SEEDS_MAX: usize = 1_024;

/// How long a node that starts waits for its mesh. Without a limit, the first host to come back from an outage would get no
/// clients, and the last one that is left would never serve all its queues.
const JOINING_MAX: Duration = Duration::from_secs(30);

/// Gossip addresses of members, each with the node that had it. The file that 0.1.0 has stored lacks the nodes.
pub(crate) type Remembered = BTreeMap<SocketAddr, Option<NodeId>>;

/// The nodes to join.
#[derive(Default)]
pub(crate) struct Seeds {
    configured: Vec<Endpoint>,
    /// Names joined at run time, by this process or an earlier one.
    joined: Mutex<BTreeMap<Endpoint, Attempt>>,
    /// What each source listed last, by its position. A source that has never been read is absent.
    listed: Mutex<BTreeMap<usize, Vec<Endpoint>>>,
    last_round: Mutex<Option<Arc<Round>>>,
    woken: Notify,
}

/// Where one round of attempts has looked for the mesh.
#[derive(Default)]
pub(crate) struct Round {
    pub(crate) seeds: BTreeSet<SocketAddr>,
    /// See [`Seeds::fingerprint`].
    pub(crate) fingerprint: u64,
    /// The other members, of now and from before the start.
    pub(crate) members: BTreeSet<SocketAddr>,
    /// A seed without an address, and why.
    pub(crate) unresolved: Option<String>,
    /// All seeds without an address.
    pub(crate) unresolved_names: BTreeSet<Endpoint>,
    /// Whether a source of seeds has listed none.
    pub(crate) lacks_list: bool,
}

impl Round {
    /// The seeds' addresses without a live member, and the names without an address.
    pub(crate) fn silent(&self, core: &Core) -> BTreeSet<Endpoint> {
        let addresses = missing(core, &self.seeds).into_iter().map(Endpoint::from);
        addresses.chain(self.unresolved_names.iter().cloned()).collect()
    }
}

/// Decides when silent seeds are logged.
#[derive(Default)]
struct Silences {
    since: BTreeMap<Endpoint, Instant>,
    logged: Option<Instant>,
}

impl Silences {
    /// Note the seeds that are `silent` in this round, each with how it is shown. Return those that are due for the log.
    fn overdue(&mut self, silent: BTreeMap<Endpoint, String>) -> Vec<String> {
        self.since.retain(|name, _| silent.contains_key(name));
        let is_due = self.logged.is_none_or(|at| at.elapsed() >= NAMED_EVERY);
        let overdue = silent.into_iter().filter_map(|(name, shown)| {
            let since = self.since.entry(name).or_insert_with(Instant::now);
            (is_due && since.elapsed() >= SILENT_FOR).then_some(shown)
        });
        overdue.collect()
    }
}

/// What came of the last attempt to join a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    /// There was none yet.
    None,
    Silent,
    Answered,
}

/// Why a node cannot be joined.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The mesh is off.
    #[error("this node keeps to itself: start it with a --gossip-address")]
    Off,
    /// The name has no address.
    #[error("{peer}: {error}; write host:port, or an address, of a node's --gossip-address")]
    Unresolved { peer: Endpoint, error: std::io::Error },
    /// Too many names are known already, and none is silent.
    #[error("{SEEDS_MAX} nodes to join are known already, and none of them has failed to respond")]
    TooMany,
}

impl Seeds {
    /// `awaited` had not answered when the node stopped.
    pub(crate) fn new(configured: &[Endpoint], awaited: BTreeSet<Endpoint>) -> Self {
        let joined = awaited.into_iter().map(|name| (name, Attempt::None)).collect();
        Self { configured: configured.to_vec(), joined: Mutex::new(joined), ..Self::default() }
    }

    pub(crate) fn last_round(&self) -> Option<Arc<Round>> {
        self.last_round.lock().clone()
    }

    pub(crate) fn names(&self) -> BTreeSet<Endpoint> {
        let listed = self.listed.lock();
        self.joined.lock().keys().chain(&self.configured).chain(listed.values().flatten()).cloned().collect()
    }

    /// Stands for the seeds that are configured or listed. It goes by names, since a restarted pod has another address.
    fn fingerprint(&self) -> u64 {
        let listed = self.listed.lock();
        let names = BTreeSet::from_iter(self.configured.iter().chain(listed.values().flatten()));
        let text = Vec::from_iter(names.iter().map(ToString::to_string)).join(" ");
        digest(&SHA256, text.as_bytes()).as_ref().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
    }

    fn keep(&self, peer: Endpoint) -> Result<(), JoinError> {
        let mut joined = self.joined.lock();
        if joined.len() >= SEEDS_MAX && !joined.contains_key(&peer) {
            let silent = joined.iter().find(|(_, last)| **last == Attempt::Silent);
            let silent = silent.map(|(name, _)| name.clone()).ok_or(JoinError::TooMany)?;
            joined.remove(&silent);
            tracing::warn!("{silent} does not respond and is tried no more, to make room for {peer}");
        }
        joined.insert(peer, Attempt::None);
        Ok(())
    }

    /// Record what came of an attempt. Return whether that changes what is [awaited](Self::awaited).
    fn tried(&self, name: &Endpoint, attempt: Attempt) -> bool {
        let before = self.joined.lock().get_mut(name).map(|last| std::mem::replace(last, attempt));
        before.is_some_and(|before| (before == Attempt::Answered) != (attempt == Attempt::Answered))
    }

    /// The names joined at run time that have yet to answer. Of the others, the addresses are known.
    pub(crate) fn awaited(&self) -> BTreeSet<Endpoint> {
        let joined = self.joined.lock();
        joined.iter().filter(|(_, last)| **last != Attempt::Answered).map(|(name, _)| name.clone()).collect()
    }
}

/// Resolve `peer`, join every address of it, and keep it as a seed until it has answered, also over a restart.
pub(crate) async fn join(membership: &Membership, peer: Endpoint) -> Result<Vec<SocketAddr>, JoinError> {
    let core = &membership.core;
    if core.pool.is_none() {
        return Err(JoinError::Off);
    }
    let addresses = resolve(&core.env, &peer).await;
    let addresses = addresses.map_err(|error| JoinError::Unresolved { peer: peer.clone(), error })?;
    membership.seeds.keep(peer)?;
    core.end_probation("a user has confirmed it");
    membership.joining.lock().rejoin();
    for address in &addresses {
        core.input(Input::Join { address: *address });
    }
    membership.seeds.woken.notify_one();
    // A disk that cannot be written is named in the log, and keeps nobody from joining.
    core.saves.settled().await;
    Ok(addresses)
}

/// Contact all members and seeds again.
pub(crate) fn rejoin(membership: &Membership) {
    membership.joining.lock().rejoin();
    for member in membership.core.view().members() {
        membership.core.input(Input::Join { address: member.peer.gossip });
    }
    membership.seeds.woken.notify_one();
}

/// See [`Members::has_started`](crate::Members::has_started).
pub(crate) fn has_started(membership: &Membership) -> bool {
    membership.has_settled() || membership.core.now().elapsed >= JOINING_MAX
}

/// See [`Members::expected_members`](crate::Members::expected_members).
pub(crate) fn expected_members(membership: &Membership) -> BTreeSet<NodeId> {
    let core = &membership.core;
    if core.now().elapsed >= recall::PATIENCE {
        return BTreeSet::new();
    }
    let view = core.view();
    let earlier = &membership.previous_life;
    let were_there = earlier.members.difference(&earlier.out_of_reach).copied();
    were_there.filter(|node| view.member(*node).is_none() && !core.was_written_off(*node)).collect()
}

/// Join every seed and remembered address that is not a member, repeatedly, until `exit`.
pub(crate) async fn run(membership: Arc<Membership>, mut remembered: Remembered, exit: Exiting) {
    let core = &membership.core;
    for (position, source) in core.config.seed_sources.iter().cloned().enumerate() {
        core.env.spawn_until(&exit, follow(Arc::clone(&membership), position, source));
    }
    let mut silences = Silences::default();
    loop {
        let alone = select! {
            biased;
            () = exit.told() => return,
            alone = join_missing(&membership, &mut remembered, &mut silences) => alone,
        };
        let is_urgent = alone || membership.joining.lock().seniority(core.now()) == Seniority::MissesSeed;
        let delay = core.pacing.retry_delay(if is_urgent { RETRY_ALONE } else { RETRY_JOINED });
        select! {
            biased;
            () = exit.told() => return,
            () = membership.seeds.woken.notified() => {}
            () = core.pacing.wait(delay) => {}
        }
    }
}

/// Read a list of seeds again and again. While that fails, the last list stays in force.
async fn follow(membership: Arc<Membership>, position: usize, source: SeedSource) {
    let core = &membership.core;
    let mut warned: Option<Instant> = None;
    loop {
        match discovery::list(&core.env, &source, GOSSIP_PORT).await {
            Ok(list) => {
                let list: Vec<Endpoint> = list.into_iter().take(SEEDS_MAX).collect();
                if membership.seeds.listed.lock().insert(position, list.clone()) != Some(list) {
                    membership.seeds.woken.notify_one();
                }
                warned = None;
            }
            Err(error) if warned.is_none_or(|at| at.elapsed() >= NAMED_EVERY) => {
                warned = Some(Instant::now());
                tracing::warn!("cannot read the nodes to join from {source}: {error}; still trying");
            }
            Err(_) => {}
        }
        let delay = match source {
            SeedSource::File(_) => RETRY_ALONE,
            _ if is_alone(core) && !membership.has_left() => LIST_ALONE,
            _ => RETRY_JOINED,
        };
        core.pacing.wait(core.pacing.retry_delay(delay)).await;
    }
}

/// Join what is missing, once. Return whether this node is alone but knows of others.
async fn join_missing(membership: &Membership, remembered: &mut Remembered, silences: &mut Silences) -> bool {
    let core = &membership.core;
    if membership.has_left() {
        return false;
    }
    let (mut silent, mut round) = (BTreeMap::new(), Round::default());
    let mut has_missing = membership.seeds.listed.lock().len() < core.config.seed_sources.len();
    let lists = membership.seeds.listed.lock().values().filter(|list| !list.is_empty()).count();
    round.fingerprint = membership.seeds.fingerprint();
    round.lacks_list = lists < core.config.seed_sources.len();
    // A seed that is known as a member has answered somebody, even if it is away now.
    let mut misses_seed = has_missing;
    let is_known = |address: &SocketAddr| core.view().members().iter().any(|it| it.peer.gossip == *address);
    for name in membership.seeds.names() {
        let mut attempt = Attempt::Silent;
        let resolved = resolve(&core.env, &name).await;
        // A join would bring back a node that has left meanwhile.
        if membership.has_left() {
            return false;
        }
        match resolved {
            Ok(addresses) => {
                round.seeds.extend(routable(&name, &addresses));
                let missing = missing(core, &addresses);
                has_missing |= !missing.is_empty();
                misses_seed |= !missing.iter().all(is_known);
                if missing.len() < addresses.len() {
                    attempt = Attempt::Answered;
                } else if !addresses.is_empty() {
                    silent.insert(name.clone(), name.to_string());
                }
                missing.into_iter().for_each(|address| core.input(Input::Join { address }));
            }
            Err(error) => {
                misses_seed = true;
                let shown = round.unresolved.insert(format!("{name} ({error})"));
                silent.insert(name.clone(), shown.clone());
                round.unresolved_names.insert(name.clone());
            }
        }
        if membership.seeds.tried(&name, attempt) {
            core.saves.ask();
        }
    }
    forget_moved(core, remembered);
    for address in missing(core, remembered.keys()) {
        core.input(Input::Join { address });
    }
    let view = core.view();
    let others = view.members().iter().filter(|it| it.peer.id != core.id()).map(|it| it.peer.gossip);
    round.members = others.chain(remembered.keys().copied()).collect();
    let round = Arc::new(round);
    let previous = membership.seeds.last_round.lock().replace(Arc::clone(&round));
    let saved_part = |it: &Round| (it.fingerprint, it.silent(core));
    if previous.is_none_or(|it| saved_part(&it) != saved_part(&round)) && !is_alone(core) {
        core.saves.ask();
    }

    let alone = is_alone(core);
    if !misses_seed && membership.joining.lock().hear_seeds() {
        core.woken.notify_one();
    }
    let hopes = has_missing || !silent.is_empty() || !remembered.is_empty();
    if alone && !hopes && membership.reach(Stage::Alone) {
        core.woken.notify_one();
    }
    let overdue = silences.overdue(silent);
    let has_outdated = view.members().iter().any(|it| core.outdated(it.peer.id).is_some());
    let is_explained = core.refusal_to_join().is_some() || core.turned_away().is_some() || has_outdated;
    if alone && !overdue.is_empty() && !is_explained {
        silences.logged = Some(Instant::now());
        tracing::warn!(
            "no response yet from {}; still trying. Are the secret and --cluster-name the same there? If not, the log of \
             that node says so. Otherwise check that its UDP port is open",
            overdue.join(", ")
        );
    }
    alone && hopes
}

/// Forget the addresses of nodes that are alive elsewhere, or gone for good. The network may give such an address to a node of
/// another mesh with the same secret, and a call would merge the two.
fn forget_moved(core: &Core, remembered: &mut Remembered) {
    let view = core.view();
    for member in view.members() {
        if let Some(id @ None) = remembered.get_mut(&member.peer.gossip) {
            *id = Some(member.peer.id);
        }
    }
    remembered.retain(|address, id| {
        id.is_none_or(|id| match view.member(id) {
            Some(member) => member.state != MemberState::Alive || member.peer.gossip == *address,
            None => !core.state.lock().mesh.was_written_off(id),
        })
    });
}

pub(crate) fn is_alone(core: &Core) -> bool {
    core.view().members().iter().filter(|member| member.state == MemberState::Alive).count() <= 1
}

/// The `addresses` without a live member.
pub(crate) fn missing<'a>(
    core: &Core,
    addresses: impl IntoIterator<Item = &'a SocketAddr>,
) -> Vec<SocketAddr> {
    let view = core.view();
    let alive = view.members().iter().filter(|member| member.state == MemberState::Alive);
    let present: BTreeSet<SocketAddr> =
        alive.map(|member| member.peer.gossip).chain([core.me.gossip]).collect();
    // A hosts file may map this machine's own name to a loopback address.
    let on_all_addresses = core.config.announced_ip.is_some();
    let is_me =
        |at: &SocketAddr| on_all_addresses && at.ip().is_loopback() && at.port() == core.me.gossip.port();
    addresses.into_iter().copied().filter(|address| !present.contains(address) && !is_me(address)).collect()
}

/// Resolve a seed to its addresses.
pub(crate) async fn resolve(env: &Env, peer: &Endpoint) -> std::io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = peer.host().parse() {
        return Ok(vec![SocketAddr::new(ip, peer.port())]);
    }
    let resolved = timeout(RESOLVE, env.net.resolve(peer.host(), peer.port())).await;
    let mut addresses = resolved.map_err(|_| std::io::Error::other("the resolver does not respond"))??;
    addresses.truncate(ADDRESSES_MAX);
    Ok(addresses)
}

/// Those of a seed's `addresses` that show where the mesh is. Many distributions map a machine's own name to 127.0.1.1 or ::1,
/// which other nodes cannot reach. So loopback counts only where the seed was written as that.
pub(crate) fn routable(seed: &Endpoint, addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let is_literal = seed.host().parse::<IpAddr>().is_ok() || seed.host().contains("localhost");
    addresses.iter().copied().filter(|at| is_literal || !at.ip().is_loopback()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_too_many_is_joined_in_place_of_one_that_is_silent() {
        let at = |host: &str| Endpoint::new(host, GOSSIP_PORT).unwrap();
        let seeds = Seeds::new(&[at("configured")], BTreeSet::new());
        for number in 0..SEEDS_MAX {
            seeds.keep(at(&format!("node{number}"))).unwrap();
        }
        assert!(matches!(seeds.keep(at("late")), Err(JoinError::TooMany)));
        seeds.tried(&at("configured"), Attempt::Silent);
        seeds.tried(&at("node7"), Attempt::Silent);
        seeds.keep(at("late")).unwrap();
        let names = seeds.names();
        assert!(
            names.contains(&at("late")) && names.contains(&at("configured")) && !names.contains(&at("node7"))
        );
        assert!(matches!(seeds.keep(at("later")), Err(JoinError::TooMany)));
    }
}
