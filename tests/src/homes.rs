//! Topics with a home.

use serde_json::Value;

use crate::{Mesh, Node, command::said};

/// A mesh with the channel `t/c`, whose topic has a home and these policies.
pub fn homed(mesh: Mesh, policies: &[(&str, &str)]) -> Mesh {
    said(&mesh[0], &["channel", "create", "t", "c"]);
    for (pattern, policy) in [("t", "home=one")].iter().chain(policies) {
        said(&mesh[0], &["policy", "set", pattern, policy]);
    }
    mesh
}

/// What a node says of the home of a topic.
pub fn home_row(node: &Node, topic: &str) -> Value {
    node.http().get(&format!("/policies?topic={topic}")).json()["home"].clone()
}

/// The place in the mesh of the home, as the node at `asked` sees it. `ids` are those of the nodes.
pub fn home(mesh: &Mesh, ids: &[String], asked: usize, topic: &str) -> usize {
    let row = home_row(&mesh[asked], topic);
    ids.iter().position(|id| row["node"] == **id).unwrap_or_else(|| panic!("no home: {row}"))
}

/// The ids of the nodes, in order.
pub fn ids(mesh: &Mesh) -> Vec<String> {
    mesh.iter().map(Node::id).collect()
}
