//! Reads `[settings.NAME]` and `[hosts.NAME]`, which apply to one region, zone or node.

use std::{cmp::Reverse, collections::BTreeMap, path};

use bruit_wire::parse_size;

use super::{Reader, Table, Value};
use crate::{
    fault::{Target, unknown},
    plan::{Binary, settings},
};

impl<'a> Reader<'a> {
    /// The entries of `[settings]` or `[hosts]` that are for all nodes. Unless `known` is empty, it lists their keys.
    pub(super) fn shared(&mut self, part: Option<&'a Value<'a>>, known: &str) -> Table<'a> {
        let mut table = self.table(part, "");
        table.retain(|_, value| !value.get_ref().is_table());
        for (key, value) in &table {
            if !known.is_empty() && !known.split(' ').any(|it| it == *key) {
                self.complain(value, unknown("key", key, known.split(' ')));
            }
        }
        table
    }

    pub(super) fn own_hosts(&mut self, part: Option<&'a Value<'a>>) {
        let size = |text: &str| parse_size(text).map_err(|_| "write a size, such as 20GiB".to_owned());
        let (plan, is_simulated) = (self.path, self.plan.is_simulated());
        let binary = |text: &str| {
            if is_simulated {
                return Err("a simulation runs this version only; use bruit dev --chaos".to_owned());
            }
            let path = path::absolute(plan.with_file_name(text)).ok().filter(|path| path.is_file());
            let path = path.ok_or_else(|| format!("there is no file {text}"))?;
            Ok(Binary { path, variables: Vec::new() })
        };
        for (nodes, value) in self.sections(part) {
            let table = self.table(Some(value), "disk binary link_rate");
            self.link_rate(&table, nodes.iter().copied());
            let (disk, binary) = (self.field(&table, "disk", size), self.field(&table, "binary", binary));
            for node in nodes {
                let own = self.plan.own.entry(node).or_default();
                own.disk = disk.or(own.disk);
                own.binary = binary.clone().or(own.binary.take());
            }
        }
    }

    /// Call this once the hosts and the shared settings are read.
    pub(super) fn own_settings(&mut self, part: Option<&'a Value<'a>>) {
        let shared = part.filter(|part| part.get_ref().is_table());
        let shared = self.shared(shared, "");
        let shared = self.texts(&shared);
        // Its problems have been named, and would be again for each node.
        if settings::resolve(&shared, &self.plan).is_err() {
            return;
        }

        let mut all = BTreeMap::new();
        for (nodes, value) in self.sections(part) {
            let table = self.table(Some(value), "");
            for node in nodes {
                let (texts, last) = all.entry(node).or_insert_with(|| (shared.clone(), value));
                texts.extend(self.texts(&table));
                *last = value;
            }
        }

        for (node, own) in &mut self.plan.own {
            if let Some(binary) = &mut own.binary {
                binary.variables = settings::environment(all.get(node).map_or(&shared, |(texts, _)| texts));
            }
        }

        for (node, (texts, value)) in all {
            match settings::resolve(&texts, &self.plan) {
                Ok((config, options)) => {
                    self.plan.policies.extend(config.policies.iter().cloned());
                    let own = self.plan.own.entry(node).or_default();
                    (own.config, own.options) = (Some(config), Some(options));
                }
                Err(problems) => {
                    let problems = problems.into_iter().map(|problem| (value.span().start, problem));
                    let new = Vec::from_iter(problems.filter(|problem| !self.problems.contains(problem)));
                    self.problems.extend(new);
                }
            }
        }
    }

    fn texts(&self, table: &Table<'a>) -> BTreeMap<String, &'a str> {
        table.iter().map(|(name, value)| (name.replace('-', "_"), self.text_of(value))).collect()
    }

    /// The tables within a part, each with its nodes. Regions come before their zones, and those before their nodes.
    fn sections(&mut self, part: Option<&'a Value<'a>>) -> Vec<(Vec<usize>, &'a Value<'a>)> {
        let mut tables = self.table(part.filter(|part| part.get_ref().is_table()), "");
        tables.retain(|_, value| value.get_ref().is_table());
        let mut sections = Vec::new();
        for (name, value) in tables {
            if let Some(Target::Nodes(nodes)) = self.names.get(name) {
                let is_node = self.plan.nodes.iter().any(|(node, _)| node == name);
                let is_zone = self.plan.nodes.iter().any(|(_, zone)| zone == name);
                let is_region = !is_zone && nodes.iter().any(|node| self.plan.is_in_region(*node, name));
                sections.push(((is_node, Reverse(nodes.len()), !is_region), nodes.clone(), value));
            } else {
                let known = self.names.iter().filter(|(_, target)| matches!(target, Target::Nodes(_)));
                self.complain(value, unknown("node or zone", name, known.map(|(name, _)| name.as_str())));
            }
        }
        sections.sort_by_key(|(order, ..)| *order);
        sections.into_iter().map(|(_, nodes, value)| (nodes, value)).collect()
    }
}
