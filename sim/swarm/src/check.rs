//! What must be true of a swarm some time after everything was healed.

use std::{collections::BTreeMap, fmt::Write as _};

use bruit_gossip::{MemberState, Name, NodeId, Peer, View};
use bruit_machine::dice::digest;
use bruit_sweep::Finding;

use super::{first, guard::was_deleted, host::Host, net::HostId, software::Software, world::World};

/// Return everything that is wrong now, by I11, I12, I13 and I14 of `INVARIANTS.md`.
pub fn check<S: Software>(world: &World<S>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let truth = Truth::new(world);
    for host in world.live() {
        findings.extend(disagreement(&truth, host));
        findings.extend(missing_channel(host));
    }
    findings.extend(unequal_names(world));
    findings.extend(surviving_deletes(world));
    findings
}

/// What every node should see.
#[derive(Debug)]
pub struct Truth {
    /// The live nodes, each with its generation and the names that it holds.
    live: BTreeMap<NodeId, (u64, Vec<Name>)>,
}

impl Truth {
    /// Return the truth as it is now.
    pub fn new<S: Software>(world: &World<S>) -> Self {
        let entry = |host: &Host<S>| (host.node, (life(host), host.holds.keys().cloned().collect()));
        Self { live: world.live().map(entry).collect() }
    }

    /// Whether a view shows all live nodes, and no others, as alive.
    pub fn members_agree(&self, view: &View) -> bool {
        self.wrong_member(view).is_none()
    }

    fn wrong_member(&self, view: &View) -> Option<String> {
        let mut seen = 0;
        for member in view.members() {
            let is_alive = matches!(member.state, MemberState::Alive | MemberState::Suspect);
            match self.live.get(&member.peer.id) {
                Some((generation, _)) if is_alive && member.peer.generation == *generation => seen += 1,
                Some((generation, _)) => {
                    return Some(format!(
                        "shows the live {} (generation {generation}) as {:?} (generation {}, renewal {})",
                        member.peer.id, member.state, member.peer.generation, member.peer.renewal
                    ));
                }
                None if is_alive => {
                    return Some(format!("shows the dead {} as {:?}", member.peer.id, member.state));
                }
                None => {}
            }
        }
        (seen != self.live.len()).then(|| format!("shows {seen} of {} live nodes", self.live.len()))
    }

    fn wrong_holding(&self, view: &View) -> Option<String> {
        for (node, (_, holds)) in &self.live {
            let shown = names_held(view, *node);
            if shown != *holds {
                let missing: Vec<_> = holds.iter().filter(|name| !shown.contains(name)).take(3).collect();
                let extra: Vec<_> = shown.iter().filter(|name| !holds.contains(name)).take(3).collect();
                return Some(format!(
                    "shows {} names at {node}, which holds {}; missing {missing:?}, too many {extra:?}",
                    shown.len(),
                    holds.len()
                ));
            }
        }
        None
    }
}

/// Return what is wrong with a node's view of the members and of what they hold.
pub fn disagreement<S>(truth: &Truth, host: &Host<S>) -> Option<Finding> {
    let view = &host.process.as_ref()?.view;
    let finding = |invariant, text: String| Finding::new(invariant, format!("host {} {text}", host.id));
    let member = truth.wrong_member(view).map(|text| finding("I14", text));
    member.or_else(|| truth.wrong_holding(view).map(|text| finding("I13", text)))
}

/// Return the generation of a node. The node may have had to outrank a higher generation at its address, or the
/// lie of a faulty member, so what it says of itself counts.
fn life<S: Software>(host: &Host<S>) -> u64 {
    let shown = host.process.as_ref().and_then(|process| process.view.member(host.node));
    shown.map_or(host.generation, |member| member.peer.generation.max(host.generation))
}

fn names_held(view: &View, node: NodeId) -> Vec<Name> {
    let mut names = Vec::new();
    for holding in view.holdings(node) {
        names.push(Name::topic(holding.topic.clone()));
        names.extend(
            holding.channels.into_iter().map(|channel| Name::channel(holding.topic.clone(), channel)),
        );
    }
    names.sort();
    names
}

/// I12: a node that holds a topic holds all lasting channels of the topic that it knows of.
fn missing_channel<S>(host: &Host<S>) -> Option<Finding> {
    let view = &host.process.as_ref()?.view;
    for topic in host.holds.keys().filter(|name| name.channel.is_none() && !name.is_ephemeral()) {
        for channel in view.lasting_channels(topic.topic.as_str()) {
            let name = Name::channel(topic.topic.clone(), channel);
            if !host.holds.contains_key(&name) {
                return Some(Finding::new("I12", format!("host {} has not made {name:?}", host.id)));
            }
        }
    }
    None
}

/// I13 for names: all live nodes know the same ones.
fn unequal_names<S: Software>(world: &World<S>) -> Option<Finding> {
    let mut versions: BTreeMap<u64, Vec<HostId>> = BTreeMap::new();
    for host in world.live() {
        let view = host.process.as_ref().map(|process| process.view.clone())?;
        versions.entry(digest(names_text(&view).as_bytes())).or_default().push(host.id);
    }
    let summary: Vec<_> =
        versions.values().map(|hosts| (hosts.len(), &hosts[..hosts.len().min(3)])).collect();
    let differs = || {
        let example = |hosts: &Vec<HostId>| hosts.first().and_then(|id| world.hosts[*id].process.as_ref());
        let mut texts = versions.values().filter_map(example).map(|process| names_text(&process.view));
        let (first, second) = (texts.next().unwrap_or_default(), texts.next().unwrap_or_default());
        let mut lines = first.lines().filter(|line| !second.contains(line)).map(|line| format!("-{line}"));
        let mut others = second.lines().filter(|line| !first.contains(line)).map(|line| format!("+{line}"));
        format!("{:?} {:?}", lines.next(), others.next())
    };
    (versions.len() > 1).then(|| {
        let count = versions.len();
        Finding::new("I13", format!("there are {count} versions of the names, at {summary:?}: {}", differs()))
    })
}

fn names_text(view: &View) -> String {
    let mut text = String::new();
    for topic in view.topics() {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{topic} {:?}", view.channels(topic.as_str()));
    }
    text
}

/// I13 for notes: all live nodes have the same ones. Their digest follows the [`first`] parts of a leg.
pub fn unequal_notes<S: Software>(world: &mut World<S>) -> Option<Finding> {
    let hosts: Vec<(HostId, Peer)> = world.live().map(|host| (host.id, host.peer())).collect();
    let mut versions: BTreeMap<Vec<u8>, Vec<HostId>> = BTreeMap::new();
    for (id, peer) in hosts {
        let leg = world.with_mesh(id, |mesh, now| mesh.exchange_open(now, &peer))?;
        if let Some(digests) = leg.get(first::leg(&leg)?..).and_then(first_part) {
            versions.entry(digests.to_vec()).or_default().push(id);
        }
    }
    let hosts: Vec<&Vec<HostId>> = versions.values().collect();
    (hosts.len() > 1).then(|| Finding::new("I13", format!("these hosts have different notes: {hosts:?}")))
}

/// Return the first of the parts that have a tag and a length.
fn first_part(parts: &[u8]) -> Option<&[u8]> {
    let (length, rest) = parts.get(1..)?.split_first_chunk()?;
    rest.get(..u32::from_le_bytes(*length) as usize)
}

/// I11: a deleted name is known nowhere and held nowhere, unless the only node that knew of the deletion is gone
/// for good.
fn surviving_deletes<S: Software>(world: &World<S>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, by) in world.guard.deletions() {
        let views = || world.live().filter_map(|host| Some((host, &host.process.as_ref()?.view)));
        let is_known = world.host_with(by).is_some_and(Host::is_member)
            || views().any(|(_, view)| was_deleted(view, name));
        if !is_known {
            continue;
        }
        if let Some((host, _)) = views().find(|(_, view)| view.knows_name(name)) {
            findings.push(Finding::new("I11", format!("host {} still knows the deleted {name:?}", host.id)));
        }
        if let Some(host) = world.live().find(|host| host.holds.contains_key(name)) {
            findings.push(Finding::new("I11", format!("host {} still holds the deleted {name:?}", host.id)));
        }
    }
    findings
}
