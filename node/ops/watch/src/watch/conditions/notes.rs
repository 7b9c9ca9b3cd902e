//! What is worth knowing about a node's replicas. A mesh may be meant to be like that, so no condition fails for it.

use bruit_cluster::ask::NodeName;

use crate::watch::{
    findings::{Finding, Severity},
    snapshot::{NodeRow, Snapshot},
};

pub(super) fn of(mesh: &Snapshot, node: &NodeRow) -> Vec<Finding> {
    let Some(placement) = &node.figures.placement else { return Vec::new() };
    // The rows tell nodes apart that share a host.
    let name = |at: &NodeName| {
        let id = at.node.to_string();
        mesh.nodes.iter().find(|row| row.id == id).map_or_else(|| at.to_string(), |row| row.host.clone())
    };
    let mut notes = Vec::new();
    let mut note = |kind, says| notes.push(node.finding(Severity::Warn, kind, says, None));

    if placement.line_full {
        let says =
            "seems to have a full network line: two replicas were both slow. Copies and deliveries share it.";
        note("line_full", says.to_owned());
    } else if let Some(replica) = placement.waits_for.as_ref().filter(|replica| replica.is_long) {
        let (ms, replica) = (replica.confirm_us / 1000, name(&replica.at));
        note("slow_replica", format!("keeps publishers waiting {ms} ms for its replica {replica}."));
    }
    if !placement.outside_region.is_empty() {
        let replicas = Vec::from_iter(placement.outside_region.iter().map(name)).join(" and ");
        let region = &node.region;
        note(
            "outside_region",
            format!(
                "has copies outside region {region}, on {replicas}, until a node within it can keep them."
            ),
        );
    }
    if node.is_confined() {
        let is_lax = |it: &&NodeRow| it.keeps_copies && !it.is_confined() && it.region == node.region;
        if let Some(NodeRow { host, .. }) = mesh.answering().find(is_lax) {
            let says = format!(
                "has --copies-within-region, but {host} does not, so copies can leave the region in a failover."
            );
            note("region_unenforced", says);
        }
    }
    notes
}
