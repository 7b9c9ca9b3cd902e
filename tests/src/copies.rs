//! Meshes whose nodes keep copies, and losing a node of them.

use std::fs;

use serde_json::Value;

use crate::{Mesh, Node, Options, wait};

/// What `/stats` says of copies.
pub fn copies(node: &Node) -> Value {
    node.http().get("/stats?format=json&include_clients=false").json()["copies"].clone()
}

/// Start nodes of which each has another one that keeps its messages.
pub fn copying(count: usize, options: &Options) -> Mesh {
    let mesh = Mesh::start_with(count, options);
    for node in mesh.iter() {
        wait::until("another node keeps copies", || copies(node)["holders"][0]["complete"] == true);
        wait::until("it could choose any node", || {
            node.member_rows().iter().all(|row| row["tcp_port"].as_u64() > Some(0))
        });
    }
    mesh
}

/// Wait until another node has everything, also where it was too slow for `OK` to wait for it.
pub fn wait_until_safe(node: &Node) {
    wait::until("nothing is at risk", || copies(node)["at_risk"] == 0);
}

/// Kill a node, and throw its disk away.
pub fn destroy(node: &mut Node) {
    node.kill();
    fs::remove_dir_all(node.data_path()).expect("the directory can be deleted");
}

/// Start the first node again.
pub fn bring_back(mesh: &mut Mesh) {
    mesh[0].start_again();
    // It has a new address, and may have been killed before it had written down whom it knows.
    mesh[1].http().post_ok(&format!("/mesh/join?peer={}", mesh[0].gossip_address()), "");
}

/// How many unfinished messages of `owner` a node keeps.
pub fn kept(node: &Node, owner: &str) -> u64 {
    let owners = copies(node)["owners"].as_array().cloned().unwrap_or_default();
    owners.iter().filter(|one| one["node"] == owner).filter_map(|one| one["messages"].as_u64()).sum()
}

/// Start a node again. It has a new address, and may have been killed before it had written down whom it knows.
pub fn start_again(mesh: &mut Mesh, place: usize) {
    mesh[place].start_again();
    let other = &mesh[(place + 1) % mesh.iter().count()];
    other.http().post_ok(&format!("/mesh/join?peer={}", mesh[place].gossip_address()), "");
    mesh.wait_until_whole();
    mesh.iter().for_each(wait_until_safe);
}

/// Start a node whose disk is gone at its old gossip address.
pub fn replace(mesh: &mut Mesh, place: usize, seed: usize) {
    let address = mesh[place].gossip_address();
    destroy(&mut mesh[place]);
    mesh[place].start_again_with(format!("--gossip-address={address}"));
    mesh[place].http().post_ok(&format!("/mesh/join?peer={}", mesh[seed].gossip_address()), "");
    mesh.wait_until_whole();
}
