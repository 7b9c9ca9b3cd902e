//! The file with the members' addresses, this node's own, and the nodes that it is still to join.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bruit_config::MeshConfig;
use bruit_env::Env;
use bruit_gossip::{Keyring, Member, MemberState, Mesh, Now, Seniority};
use bruit_wire::{Endpoint, WallMs};

use super::{
    Membership,
    joining::{Joining, LastContact, PreviousLife, Stage},
    lateness::Lateness,
    recall::Known,
    seeds::{self, Remembered, Round},
};
use crate::core::{
    Core,
    probation::{Cluster, Probation},
};

/// Gossip addresses of members, one at the beginning of each line, and lines such as `join host:4160`, `cluster NAME FINGERPRINT`,
/// `seeds FINGERPRINT`, `silent FINGERPRINT host:4160 10.0.0.3:4160`, `self 10.0.0.1:4160 offline`, `since 1800000000000`,
/// `new 1800000000000` and `node 10.0.0.2:4160 0011223344556677`. The members to [`recall`](super::recall) come last.
pub(crate) const PEERS: &str = "peers";
/// Maximum size of a saved list of peers, in bytes.
pub(crate) const PEERS_MAX: usize = 512 * 1024;
/// Maximum number of addresses remembered, and of nodes to join.
const REMEMBERED: usize = 1_024;
/// Maximum number of silent seeds remembered.
const SILENT_MAX: usize = 256;

/// Whom to look for after a start.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Peers {
    pub(crate) members: Remembered,
    /// Nodes that a user has named and that have yet to answer.
    pub(crate) awaited: BTreeSet<Endpoint>,
    /// Where this node itself was.
    pub(crate) own: Option<SocketAddr>,
    /// Whether it has started without an address since, and so may have taken messages on any host.
    pub(crate) was_offline: bool,
    /// When it first joined its mesh from there, in milliseconds since 1970.
    pub(crate) member_since: Option<WallMs>,
    /// When the node first looked for its mesh, in milliseconds since 1970, if it has never had names that an established
    /// node vouches for.
    pub(crate) new_since: Option<WallMs>,
    /// Whether it had no topic then, so that all its messages are later, whatever their stamps.
    began_empty: bool,
    /// The settings under which it has known them. Files from before 0.6.0 lack this.
    cluster: Option<Cluster>,
    /// The fingerprint of the seeds that it had under those settings.
    pub(crate) seeds: Option<u64>,
    /// Those of them that it did without. Files from before 0.7.0 lack this.
    pub(crate) silent: Option<SilentSeeds>,
    /// All other members, also those that are away.
    pub(crate) known: Vec<Known>,
}

/// The seeds that were silent while the node was in touch with its mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SilentSeeds {
    /// The fingerprint of all its seeds at that time.
    among: u64,
    pub(crate) seeds: BTreeSet<Endpoint>,
}

impl SilentSeeds {
    /// What to save in place of `saved`, if this round has shown anything.
    fn after(core: &Core, round: &Round, saved: Option<&Self>) -> Option<Self> {
        let seeds: BTreeSet<_> = round.silent(core).into_iter().take(SILENT_MAX).collect();
        // New seeds that have never answered may be those of another mesh, whose secret the host is about to get.
        let are_its_own = saved.is_none_or(|it| it.among == round.fingerprint || seeds.is_subset(&it.seeds));
        let is_telling = are_its_own && !round.lacks_list && !seeds::is_alone(core);
        is_telling.then_some(Self { among: round.fingerprint, seeds })
    }

    fn line(&self) -> String {
        let seeds = String::from_iter(self.seeds.iter().map(|seed| format!(" {seed}")));
        format!("silent {}{seeds}\n", self.among)
    }

    /// Read the words that follow `silent`.
    fn parse<'a>(mut words: impl Iterator<Item = &'a str>) -> Option<Self> {
        let among = words.next()?.parse().ok()?;
        Some(Self { among, seeds: words.filter_map(|seed| Endpoint::parse(seed, None).ok()).collect() })
    }
}

/// Write the file, unless it would say what is `saved`.
pub(crate) async fn save(membership: &Membership, to_recall: &[Known], saved: &mut Peers) {
    let core = &membership.core;
    let view = core.view();
    let others = view.members().iter().filter(|member| member.peer.id != core.id());
    let unheard_of = to_recall.iter().copied().filter(|known| view.member(known.peer.id).is_none());
    let keeps_copies = |member: &Member| {
        let earlier = || !membership.previous_life.kept_no_copies.contains(&member.peer.id);
        view.storage(member.peer.id).map_or_else(earlier, |disk| disk.holds_copies)
            && member.about.as_ref().is_none_or(|about| about.tcp_port != 0)
    };
    let known = others.map(|it| Known::of(it, keeps_copies(it), core.now().wall_ms)).chain(unheard_of);
    let alive = view.members().iter().filter(|member| {
        member.peer.id != core.id() && matches!(member.state, MemberState::Alive | MemberState::Suspect)
    });
    let mut peers = Peers {
        members: alive.map(|member| (member.peer.gossip, Some(member.peer.id))).take(REMEMBERED).collect(),
        awaited: membership.seeds.awaited(),
        began_empty: saved.began_empty,
        cluster: saved.cluster.clone(),
        seeds: saved.seeds,
        silent: saved.silent.clone(),
        known: known.take(REMEMBERED).collect(),
        new_since: saved.new_since.filter(|_| {
            !membership.has_joined()
                || membership.joining.lock().seniority(core.now()) != Seniority::Established
        }),
        ..Peers::default()
    };
    if peers.members.is_empty() {
        // The remembered addresses may still be right.
        peers.members.clone_from(&saved.members);
    }
    if core.is_on_probation() {
        // The next start must not take the few that were moved along for the whole former mesh.
        peers.members = saved.members.clone().into_iter().chain(peers.members).take(REMEMBERED).collect();
    } else if core.pool.is_some() && !peers.members.is_empty() {
        peers.cluster = Some(Cluster::of(&core.config.cluster_name, &core.state.lock().keyring));
        peers.seeds = membership.seeds.last_round().map(|round| round.fingerprint).or(saved.seeds);
        let silent =
            membership.seeds.last_round().and_then(|it| SilentSeeds::after(core, &it, saved.silent.as_ref()));
        peers.silent = silent.or(peers.silent);
    }
    peers.own = Some(core.me.gossip).filter(|_| !peers.members.is_empty());
    if membership.lacks_address.load(Relaxed) {
        (peers.own, peers.was_offline) = (saved.own, saved.own.is_some());
    }
    peers.member_since = peers.own.and(core.state.lock().clones.member_since);
    if peers == *saved {
        return;
    }
    match core.env.disk.replace_small(&core.dir, PEERS, peers.text().as_bytes()).await {
        Ok(()) => *saved = peers,
        Err(error) => {
            tracing::warn!("cannot save the members' addresses in {}: {error}", core.dir.display());
        }
    }
}

/// Whether the node of this data directory is known never to have met another one.
pub async fn has_had_no_peer(env: &Env, dir: &Path) -> bool {
    Peers::read(env, dir).await.is_ok_and(|peers| peers.members.is_empty() && peers.known.is_empty())
}

impl Peers {
    pub(crate) async fn read(env: &Env, dir: &Path) -> std::io::Result<Self> {
        Ok(Self::parse(&env.disk.read_small(dir, PEERS, PEERS_MAX).await?.unwrap_or_default()))
    }

    /// How a node begins that has found this in its data directory.
    pub(crate) fn joining(&self, config: &MeshConfig, now: Now) -> Joining {
        let has_mesh = config.has_seeds() || !(self.members.is_empty() && self.awaited.is_empty());
        let lateness = match self.new_since {
            _ if !has_mesh => Lateness::default(),
            Some(since) if self.members.is_empty() => Lateness::of_new_node(since),
            Some(since) => Lateness::of_waiting_node(since),
            None => Lateness::of_member(now),
        };
        let lowest_stamp = self.new_since.map(|since| if self.began_empty { WallMs::ZERO } else { since });
        let contact =
            lowest_stamp.map_or(LastContact::BeforeStart, |since_ms| LastContact::Never { since_ms });
        let stage = if config.gossip_address.is_some() { Stage::Seeking } else { Stage::Alone };
        Joining::new(stage, lateness.started(now), has_mesh.then_some(contact))
    }

    /// The process that has saved this, which had that `generation`.
    pub(crate) fn previous_life(&self, generation: Option<u64>) -> PreviousLife {
        let down = self.known.iter().filter(|member| member.state == MemberState::Down);
        let known = self.known.iter().map(|member| member.peer.id);
        let members = known.chain(self.members.values().flatten().copied()).collect();
        let without_copies = self.known.iter().filter(|member| !member.keeps_copies);
        PreviousLife {
            generation,
            members,
            out_of_reach: down.map(|member| member.peer.id).collect(),
            live: self.known.iter().copied().filter(|member| member.state == MemberState::Alive).collect(),
            kept_no_copies: Arc::new(without_copies.map(|member| member.peer.id).collect()),
            has_had_no_peer: self.members.is_empty() && self.known.is_empty(),
        }
    }

    /// The probation of a node that starts with these settings, and with the catalogue of `mesh`.
    pub(crate) fn probation(&self, cluster_name: &str, keyring: &Keyring, mesh: &Mesh) -> Option<Probation> {
        if self.cluster.as_ref()?.matches(cluster_name, keyring) {
            return None;
        }
        Probation::new(self.previous_life(None).members, &mesh.impositions())
    }

    /// Note that a node which knows no member looks for its mesh from now on. That has to be on disk before the first `OK`.
    pub(crate) async fn begin_to_look(&mut self, is_empty: bool, env: &Env, dir: &Path) {
        if !self.members.is_empty() || self.new_since.is_some() {
            return;
        }
        self.new_since = Some(WallMs(env.wall_ms()));
        self.began_empty = is_empty;
        if let Err(error) = env.disk.replace_small(dir, PEERS, self.text().as_bytes()).await {
            tracing::warn!("cannot note in {} that this node is new: {error}", dir.display());
        }
    }

    /// Note that the node is at another address. That has to be on disk before the first `OK`: a directory with messages of its
    /// own must not be refused as a mere copy of whoever is back at the old one.
    pub(crate) async fn move_to(&mut self, address: SocketAddr, env: &Env, dir: &Path) {
        self.member_since = None;
        self.note_address(Self { own: Some(address), was_offline: false, ..self.clone() }, env, dir).await;
    }

    /// Note that the node starts without an address, for the same reason.
    pub(crate) async fn go_offline(&mut self, env: &Env, dir: &Path) {
        if self.own.is_some() && !self.was_offline {
            self.note_address(Self { was_offline: true, ..self.clone() }, env, dir).await;
        }
    }

    async fn note_address(&mut self, moved: Self, env: &Env, dir: &Path) {
        match env.disk.replace_small(dir, PEERS, moved.text().as_bytes()).await {
            Ok(()) => *self = moved,
            Err(error) => tracing::warn!("cannot note this node's address in {}: {error}", dir.display()),
        }
    }

    fn text(&self) -> String {
        let members = self.members.keys().map(|address| format!("{address}\n"));
        let offline = if self.was_offline { " offline" } else { "" };
        let own = self.own.iter().map(|address| format!("self {address}{offline}\n"));
        let since = self.member_since.iter().map(|WallMs(since)| format!("since {since}\n"));
        let empty = if self.began_empty { " empty" } else { "" };
        let new = self.new_since.iter().map(|WallMs(since)| format!("new {since}{empty}\n"));
        let awaited = self.awaited.iter().map(|name| format!("join {name}\n"));
        let ids =
            self.members.iter().filter_map(|(address, id)| Some(format!("node {address} {}\n", (*id)?)));
        let known = self.known.iter().map(|known| format!("{known}\n"));
        let cluster = self.cluster.iter().map(|cluster| format!("cluster {cluster}\n"));
        let seeds = self.seeds.iter().map(|fingerprint| format!("seeds {fingerprint}\n"));
        members
            .chain(cluster)
            .chain(seeds)
            .chain(self.silent.iter().map(SilentSeeds::line))
            .chain(own)
            .chain(since)
            .chain(new)
            .chain(awaited)
            .chain(ids)
            .chain(known)
            .collect()
    }

    /// Read what an earlier start remembered. Skip what follows in a line, and lines that say something else: a newer version
    /// wrote them.
    pub(crate) fn parse(text: &[u8]) -> Self {
        let mut peers = Self::default();
        for line in text.split(|byte| *byte == b'\n').take(4 * REMEMBERED + 6) {
            let mut words = str::from_utf8(line).unwrap_or_default().split_whitespace();
            match words.next() {
                Some("join") => {
                    peers.awaited.extend(words.next().and_then(|name| Endpoint::parse(name, None).ok()));
                }
                Some("self") => {
                    peers.own = words.next().and_then(|address| address.parse().ok());
                    peers.was_offline = words.next() == Some("offline");
                }
                Some("since") => {
                    peers.member_since = words.next().and_then(|since| since.parse().ok()).map(WallMs)
                }
                Some("new") => {
                    peers.new_since = words.next().and_then(|since| since.parse().ok()).map(WallMs);
                    peers.began_empty = words.next() == Some("empty");
                }
                Some("cluster") => peers.cluster = Cluster::parse(words),
                Some("seeds") => peers.seeds = words.next().and_then(|it| it.parse().ok()),
                Some("silent") => peers.silent = SilentSeeds::parse(words),
                Some("member") => peers.known.extend(Known::parse(words)),
                Some("node") => {
                    let address = words.next().and_then(|address| address.parse().ok());
                    if let Some(id) = address.and_then(|address| peers.members.get_mut(&address)) {
                        *id = words.next().and_then(|id| id.parse().ok());
                    }
                }
                address => {
                    peers.members.extend(address.and_then(|address| Some((address.parse().ok()?, None))))
                }
            }
        }
        peers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_as_far_as_they_are_known() {
        let text =
            b"127.0.0.1:1\nnonsense\n\xff\n[::1]:2 zone=b\njoin\njoin :\njoin a.b:4 soon\njoin [::1]:3\nnew 7\n";
        let peers = Peers::parse(text);
        assert_eq!(peers.text(), "127.0.0.1:1\n[::1]:2\nnew 7\njoin [::1]:3\njoin a.b:4\n");
        assert_eq!(Peers::parse(peers.text().as_bytes()), peers);
        for line in ["new 7 empty\n", "silent 7\n", "silent 7 [::1]:3 a.b:4\n"] {
            assert_eq!(Peers::parse(line.as_bytes()).text(), line);
        }
    }

    #[test]
    fn an_address_is_saved_with_the_node_that_had_it() {
        let text = "127.0.0.1:1\n127.0.0.1:2\nnode 127.0.0.1:2 0000000000000007\n";
        let peers = Peers::parse(format!("{text}node 127.0.0.1:3 0000000000000008\nnode\n").as_bytes());
        assert_eq!(
            peers.members.values().copied().collect::<Vec<_>>(),
            [None, Some(bruit_gossip::NodeId::new(7))]
        );
        assert_eq!(peers.text(), text);
    }

    #[test]
    fn the_peers_of_the_first_version_are_still_read() {
        let peers = Peers::parse(include_bytes!("../../../../core/journal/golden/format-1/peers"));
        assert_eq!(peers.text(), "127.9.8.7:4160\n");
    }
}
