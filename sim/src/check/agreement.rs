//! I11, I13, I14, I21: what must be true of the answers of all nodes some time after the faults.

use std::collections::{BTreeMap, BTreeSet};

use bruit_sweep::Finding;
use bruit_turmoil::world::{GOSSIP_PORT, TCP_PORT};

use crate::clients::Snapshot;

/// The facts that the nodes' answers must match.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Truth {
    /// The addresses of the members that are running.
    pub alive: BTreeSet<String>,
    /// The addresses of the members that are gone.
    pub dead: BTreeSet<String>,
    /// Topics that were deleted.
    pub deleted_topics: BTreeSet<String>,
    /// Channels that were deleted, with their topics.
    pub deleted_channels: BTreeSet<(String, String)>,
    /// Channels that are paused in the whole mesh, with their topics.
    pub paused: BTreeSet<(String, String)>,
    /// Topics with channels that exist.
    pub known: BTreeMap<String, BTreeSet<String>>,
    /// Topics that do not belong to the mesh.
    pub foreign: BTreeSet<String>,
}

/// Return what is wrong once the mesh has had time to recover from the faults, whatever clients do meanwhile.
/// `snapshots` holds the answers by node.
pub fn soon(truth: &Truth, snapshots: &BTreeMap<String, Snapshot>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (node, snapshot) in snapshots {
        members(truth, node, snapshot, &mut findings);
        deleted(truth, node, snapshot, &mut findings);
        for (topic, channel) in &truth.paused {
            let is_held = snapshot.held.get(topic).is_some_and(|channels| channels.contains(channel));
            if is_held && !snapshot.paused.contains(&(topic.clone(), channel.clone())) {
                let text = format!("{node} delivers {topic}/{channel}, which was paused in the whole mesh");
                findings.push(Finding::new("I25", text));
            }
        }
        for (topic, channels) in &truth.known {
            let found = snapshot.channels.get(topic);
            if !found.is_some_and(|found| channels.is_subset(found)) || !snapshot.topics.contains(topic) {
                let text = format!("{node} does not know {topic} with {channels:?}, but {found:?}");
                findings.push(Finding::new("I13", text));
            }
        }
    }
    findings
}

/// Return what is wrong when nothing has changed for a while. The answers must be the same everywhere, and true.
pub fn at_rest(truth: &Truth, snapshots: &BTreeMap<String, Snapshot>) -> Vec<Finding> {
    let mut findings = soon(truth, snapshots);
    if let Some((first, rest)) = snapshots.iter().collect::<Vec<_>>().split_first() {
        findings.extend(rest.iter().filter_map(|other| differ(first, other)));
    }
    for (node, snapshot) in snapshots {
        for (topic, producers) in &snapshot.producers {
            let owners = snapshots.iter().filter(|(_, other)| other.held.contains_key(topic));
            let owners: BTreeSet<String> = owners.filter_map(|(other, _)| truth.address_of(other)).collect();
            // A topic that nobody holds any more may have those as producers who keep copies of it.
            if *producers != owners && !owners.is_empty() {
                let text =
                    format!("{node} names {producers:?} as producers of {topic}, and it is on {owners:?}");
                findings.push(Finding::new("I13", text));
            }
        }
        // The channels of an ephemeral topic are facts of the nodes that have the topic, not names of the mesh.
        for (topic, channels) in snapshot.held.iter().filter(|(topic, _)| !topic.ends_with("#ephemeral")) {
            let known = snapshot.channels.get(topic).into_iter().flatten();
            let missing: Vec<&String> = known
                .filter(|channel| !channel.ends_with("#ephemeral") && !channels.contains(*channel))
                .collect();
            if !missing.is_empty() {
                let text = format!("{node} holds {topic} without {missing:?}, which the mesh knows");
                findings.push(Finding::new("I12", text));
            }
        }
    }
    findings
}

impl Truth {
    /// Return the address where clients reach a node. Snapshots name nodes as `name address`.
    fn address_of(&self, node: &str) -> Option<String> {
        let (_, address) = node.split_once(' ')?;
        Some(format!("{address}:{TCP_PORT}"))
    }
}

fn members(truth: &Truth, node: &str, snapshot: &Snapshot, findings: &mut Vec<Finding>) {
    let at = |address: &String| snapshot.members.get(&format!("{address}:{GOSSIP_PORT}")).map(String::as_str);
    for address in &truth.alive {
        if at(address) != Some("alive") {
            let text = format!("{node} takes {address}, which lives, for {:?}", at(address));
            findings.push(Finding::new("I14", text));
        }
        if !snapshot.nodes.contains_key(&format!("{address}:{TCP_PORT}")) {
            findings.push(Finding::new("I13", format!("{node} does not name {address} among the nodes")));
        }
    }
    for address in &truth.dead {
        if matches!(at(address), Some("alive" | "suspect")) {
            findings.push(Finding::new(
                "I14",
                format!("{node} takes {address}, which is gone, for {:?}", at(address)),
            ));
        }
    }
    let expected: BTreeSet<String> =
        truth.alive.iter().chain(&truth.dead).map(|address| format!("{address}:{GOSSIP_PORT}")).collect();
    for stranger in snapshot.members.keys().filter(|address| !expected.contains(*address)) {
        findings.push(Finding::new("I21", format!("{node} has the member {stranger}, which is none")));
    }
    let clients: BTreeSet<String> =
        truth.alive.iter().map(|address| format!("{address}:{TCP_PORT}")).collect();
    for stranger in snapshot.nodes.keys().filter(|address| !clients.contains(*address)) {
        findings.push(Finding::new("I14", format!("{node} sends clients to {stranger}, where nobody is")));
    }
    for topic in snapshot.topics.intersection(&truth.foreign) {
        findings.push(Finding::new("I21", format!("{node} knows {topic}, which is not of this mesh")));
    }
}

fn deleted(truth: &Truth, node: &str, snapshot: &Snapshot, findings: &mut Vec<Finding>) {
    for topic in &truth.deleted_topics {
        let known = snapshot.topics.contains(topic) || snapshot.producers.contains_key(topic);
        let elsewhere = snapshot.nodes.values().any(|topics| topics.contains(topic));
        if known || elsewhere || snapshot.held.contains_key(topic) {
            findings.push(Finding::new("I11", format!("{node} still has topic {topic}, which was deleted")));
        }
    }
    for (topic, channel) in &truth.deleted_channels {
        let has = |channels: &BTreeMap<String, BTreeSet<String>>| {
            channels.get(topic).is_some_and(|channels| channels.contains(channel))
        };
        if has(&snapshot.channels) || has(&snapshot.held) {
            findings.push(Finding::new(
                "I11",
                format!("{node} still has channel {topic}/{channel}, which was deleted"),
            ));
        }
    }
}

/// Return how the answers of two nodes differ, apart from what each node holds.
fn differ(first: &(&String, &Snapshot), other: &(&String, &Snapshot)) -> Option<Finding> {
    let (one, two) = (first.1, other.1);
    // A node that starts is told who is missing, but not who has left.
    let members = |snapshot: &Snapshot| {
        let mut members = snapshot.members.clone();
        members.retain(|_, state| state != "left");
        members
    };
    let what = if members(one) != members(two) {
        format!("members: {:?} and {:?}", one.members, two.members)
    } else if one.topics != two.topics {
        format!("topics: {:?}", one.topics.symmetric_difference(&two.topics).collect::<Vec<_>>())
    } else if one.channels != two.channels {
        format!("channels: {:?} and {:?}", one.channels, two.channels)
    } else if one.producers != two.producers {
        format!("producers: {:?} and {:?}", one.producers, two.producers)
    } else if one.nodes != two.nodes {
        format!("nodes: {:?} and {:?}", one.nodes, two.nodes)
    } else {
        return None;
    };
    Some(Finding::new("I13", format!("{} and {} differ in {what}", first.0, other.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    /// Return two nodes that agree: both hold `orders`, with the channel `archive`.
    fn agreed() -> (Truth, BTreeMap<String, Snapshot>) {
        let channels = BTreeMap::from([("orders".to_owned(), set(&["archive"]))]);
        let truth = Truth {
            alive: set(&["10.0.0.1", "10.0.0.2"]),
            deleted_topics: set(&["doomed"]),
            deleted_channels: [("orders".to_owned(), "goes".to_owned())].into(),
            known: channels.clone(),
            foreign: set(&["intruder"]),
            ..Truth::default()
        };
        let members = ["10.0.0.1:4160", "10.0.0.2:4160"].map(|node| (node.to_owned(), "alive".to_owned()));
        let snapshot = Snapshot {
            members: members.into(),
            topics: set(&["orders"]),
            channels: channels.clone(),
            producers: [("orders".to_owned(), set(&["10.0.0.1:4150", "10.0.0.2:4150"]))].into(),
            nodes: ["10.0.0.1:4150", "10.0.0.2:4150"].map(|node| (node.to_owned(), set(&["orders"]))).into(),
            held: channels,
            paused: BTreeSet::new(),
        };
        let named = ["a 10.0.0.1", "b 10.0.0.2"].map(|node| (node.to_owned(), snapshot.clone()));
        (truth, named.into())
    }

    fn found(change: impl FnOnce(&mut Truth, &mut Snapshot)) -> Vec<&'static str> {
        let (mut truth, mut snapshots) = agreed();
        change(&mut truth, snapshots.values_mut().next().unwrap());
        let mut found: Vec<_> = at_rest(&truth, &snapshots).iter().map(|finding| finding.invariant).collect();
        found.dedup();
        found
    }

    #[test]
    fn nodes_that_agree_with_the_truth_are_fine() {
        assert_eq!(found(|_, _| {}), [""; 0]);
    }

    #[test]
    fn who_takes_the_living_for_dead_or_the_dead_for_living_is_found() {
        let dead = |_: &mut Truth, snapshot: &mut Snapshot| {
            snapshot.members.insert("10.0.0.2:4160".to_owned(), "down".to_owned());
        };
        assert!(found(dead).contains(&"I14"));
        let alive = |truth: &mut Truth, _: &mut Snapshot| {
            truth.alive.remove("10.0.0.2");
            truth.dead.insert("10.0.0.2".to_owned());
        };
        assert!(found(alive).contains(&"I14"));
    }

    #[test]
    fn a_node_that_has_left_may_be_forgotten_and_one_that_is_down_may_not() {
        for (state, expected) in [("left", &[][..]), ("down", &["I13"])] {
            let gone = |truth: &mut Truth, snapshot: &mut Snapshot| {
                truth.dead.insert("10.0.0.3".to_owned());
                snapshot.members.insert("10.0.0.3:4160".to_owned(), state.to_owned());
            };
            assert_eq!(found(gone), expected);
        }
    }

    #[test]
    fn what_comes_back_after_it_was_deleted_is_found() {
        assert!(found(|_, snapshot| assert!(snapshot.topics.insert("doomed".to_owned()))).contains(&"I11"));
        assert!(
            found(|_, snapshot| drop(snapshot.held.insert("doomed".to_owned(), set(&[])))).contains(&"I11")
        );
        let channel = |_: &mut Truth, snapshot: &mut Snapshot| {
            snapshot.channels.insert("orders".to_owned(), set(&["archive", "goes"]));
        };
        assert!(found(channel).contains(&"I11"));
    }

    #[test]
    fn answers_that_differ_or_are_wrong_are_found() {
        assert_eq!(found(|_, snapshot| assert!(snapshot.topics.insert("more".to_owned()))), ["I13"]);
        assert_eq!(
            found(|_, snapshot| drop(snapshot.producers.insert("orders".to_owned(), set(&[])))),
            ["I13"]
        );
        assert_eq!(found(|_, snapshot| drop(snapshot.held.insert("orders".to_owned(), set(&[])))), ["I12"]);
        assert_eq!(found(|truth, _| drop(truth.known.insert("lost".to_owned(), set(&[])))), ["I13"]);
    }

    #[test]
    fn a_channel_that_goes_on_although_it_was_paused_in_the_mesh_is_found() {
        let archive = || ("orders".to_owned(), "archive".to_owned());
        assert_eq!(found(|truth, _| assert!(truth.paused.insert(archive()))), ["I25"]);
    }

    #[test]
    fn an_ephemeral_topic_need_not_have_the_channels_that_it_has_elsewhere() {
        let (truth, mut snapshots) = agreed();
        for (snapshot, channels) in snapshots.values_mut().zip([&["archive"][..], &[]]) {
            let topic = "live#ephemeral".to_owned();
            snapshot.topics.insert(topic.clone());
            snapshot.channels.insert(topic.clone(), set(&["archive"]));
            snapshot.producers.insert(topic.clone(), set(&["10.0.0.1:4150", "10.0.0.2:4150"]));
            snapshot.held.insert(topic, set(channels));
        }
        assert!(at_rest(&truth, &snapshots).is_empty());
    }

    #[test]
    fn whoever_does_not_belong_here_is_found() {
        assert!(found(|_, snapshot| assert!(snapshot.topics.insert("intruder".to_owned()))).contains(&"I21"));
        let member = |_: &mut Truth, snapshot: &mut Snapshot| {
            snapshot.members.insert("10.0.0.9:4160".to_owned(), "alive".to_owned());
        };
        assert!(found(member).contains(&"I21"));
    }
}
