//! Reads `[regions]`, `[round_trips]`, and the `link_rate` of hosts.

use std::{collections::BTreeSet, time::Duration};

use super::{Reader, Table, Value, items};
use crate::{
    bit_rate::BitRate,
    fault::{Target, time, unknown},
};

const ROUND_TRIP_MAX: Duration = Duration::from_secs(2);
pub(super) const OTHER_BINARY: &str = "the packets of a node from another binary are out of reach, so a plan with one has no regions, round trips or link rates";

impl<'a> Reader<'a> {
    /// Call this once the nodes are read.
    pub(super) fn regions(&mut self, part: Option<&'a Value<'a>>) {
        let earlier_problems = self.problems.len();
        for (region, members) in self.table(part, "") {
            let mut nodes = BTreeSet::new();
            for member in items(members) {
                nodes.extend(self.nodes_called(member, self.text_of(member)));
            }
            if items(members).is_empty() {
                self.complain(members, format!("{region} is empty: list its zones"));
            }
            for node in &nodes {
                if let Some(other) = self.plan.network.regions.insert(*node, region.to_owned()) {
                    self.complain(
                        members,
                        format!("{} is in both {other} and {region}", self.plan.nodes[*node].0),
                    );
                }
            }
            self.name(members, region, Target::Nodes(nodes.into_iter().collect()));
        }

        // A misspelt zone has been named already.
        let Some(part) = part.filter(|_| self.problems.len() == earlier_problems) else { return };
        if let Some(node) =
            (0..self.plan.nodes.len()).find(|node| !self.plan.network.regions.contains_key(node))
        {
            self.complain(
                part,
                format!("{} is in no region: add it or its zone to one", self.plan.nodes[node].0),
            );
        }
    }

    pub(super) fn round_trips(&mut self, part: Option<&'a Value<'a>>) {
        let mut entries = Vec::new();
        for (one, others) in self.table(part, "") {
            if others.get_ref().is_table() {
                entries.extend(
                    self.table(Some(others), "").into_iter().map(|(other, value)| (one, other, value)),
                );
            } else {
                let ends =
                    if self.names.contains_key(one) { format!("{one}.all") } else { "eu.us".to_owned() };
                self.complain(others, format!("name both ends, such as {ends} = \"70ms\""));
            }
        }

        // A later line overrides an earlier one.
        entries.sort_by_key(|(.., value)| value.span().start);
        for (one, other, value) in entries {
            let [near, far] = [one, other].map(|name| self.nodes_called(value, name));
            let Some(round_trip) = time(self.text_of(value)).ok().filter(|it| *it <= ROUND_TRIP_MAX) else {
                self.complain(value, format!("{one}.{other}: write a time of up to 2s, such as 70ms"));
                continue;
            };
            for from in near {
                let pairs = far.iter().filter(|to| **to != from).flat_map(|to| [[from, *to], [*to, from]]);
                self.plan.network.round_trips.extend(pairs.map(|pair| (pair, round_trip)));
            }
        }
    }

    /// Read the key from a table of `[hosts]` that is about `nodes`.
    pub(super) fn link_rate(&mut self, table: &Table<'a>, nodes: impl Iterator<Item = usize>) {
        if let Some(rate) = self.field(table, "link_rate", BitRate::parse) {
            self.plan.network.link_rates.extend(nodes.map(|node| (node, rate)));
        }
    }

    /// Call this once the hosts and the settings are read.
    pub(super) fn check_network(&mut self, top: &Table<'a>) {
        let hosts = top.get("hosts").filter(|_| self.plan.has_link_rates());
        let written = top.get("regions").or(top.get("round_trips")).or(hosts);
        let Some(written) = written else { return };
        if self.plan.binaries().next().is_some() {
            self.complain(written, OTHER_BINARY.to_owned());
        }

        for (node, region) in self.plan.network.regions.clone() {
            let (name, label) = (&self.plan.nodes[node].0, &self.plan.config_of(node).topology_region);
            if !label.is_empty() && *label != region {
                self.complain(
                    written,
                    format!("{name} is in {region}, but its topology_region is {label}: remove that setting"),
                );
            }
        }
    }

    fn nodes_called(&mut self, written: &Value<'_>, name: &str) -> Vec<usize> {
        if let Some(Target::Nodes(nodes)) = self.names.get(name) {
            return nodes.clone();
        }
        let known = self.names.iter().filter(|(_, target)| matches!(target, Target::Nodes(_)));
        self.complain(written, unknown("node, zone or region", name, known.map(|(name, _)| name.as_str())));
        Vec::new()
    }
}
