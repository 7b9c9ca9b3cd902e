//! Reports copies of a data directory that were started beside each other.

use std::collections::BTreeSet;

use bruit_cluster::Namesake;

use super::{Watch, incidents::CLONED};
use crate::events::event::{Event, Level};

/// Most refused copies that a finding names.
const NAMED_MAX: usize = 10;

/// The copies of this node that have refused to start. A supervisor starts them again and again, so each is told once.
#[derive(Default)]
pub(super) struct Clones(BTreeSet<String>);

impl Clones {
    pub(super) fn update(&mut self, watch: &Watch) {
        for Namesake { node, host, address, .. } in watch.mesh.members().take_namesakes() {
            let (name, me) = (watch.events.name(None), watch.mesh.node_id());
            let text = if node != me {
                format!(
                    "{name} is a clone of node {node}, which runs on {host} at {address}. It goes on as node {me}. Messages that \
                     both had may come twice. Keep data directories out of machine images"
                )
            } else if self.0.len() < NAMED_MAX && self.0.insert(format!("{host} at {}", address.ip())) {
                let hosts = Vec::from_iter(self.0.iter().map(String::as_str)).join(", ");
                format!(
                    "{name} has a clone that refuses to start, on {hosts}. Give it an empty data directory"
                )
            } else {
                continue;
            };
            let event = Event::new("node_cloned", Level::Warning, text);
            watch.record_incident(Event { finding: CLONED.to_owned(), ..event });
        }
    }
}
