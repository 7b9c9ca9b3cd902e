//! `/metrics`: figures in Prometheus' text format.
//!
//! **Bounded:** there are no series per client, those of topics and channels are limited (`series`), and the
//! number of others depends only on this code and on the number of nodes in the mesh.

use std::{
    fmt::{Display, Write},
    time::UNIX_EPOCH,
};

use bruit_broker::JournalStats;
use bruit_cluster::MeshReport;
use bruit_config::{BRUIT_VERSION, NSQ_VERSION};
use bruit_relay::RelayReport;
use bruit_replication::ReplicationReport;

use super::{NodeFigures, Sources, series::Series};

/// Render all figures, with series for all topics or for one.
pub(crate) fn render(sources: &Sources, topic: Option<String>) -> String {
    let mut out = Exposition::default();
    out.family(
        "build_info",
        GAUGE,
        "Always 1; the labels are the versions of bruit and of the nsqd it is compatible with.",
    );
    out.sample("build_info", &[("version", BRUIT_VERSION), ("nsq_version", NSQ_VERSION)], 1);
    let node = sources.node();
    process(&mut out, &node);
    journal(&mut out, &node.journal);
    mesh(&mut out, &node.mesh);
    relay(&mut out, &node.relay);
    copies(&mut out, &node.copies);
    auth(&mut out, &node);
    let series = Series::take(sources, topic);
    let help = "Series of topics and channels left out because of --max-metrics-series.";
    out.single("metrics_omitted_series", GAUGE, help, series.omitted);
    series.write(&mut out.0);
    out.0
}

const GAUGE: &str = "gauge";
const COUNTER: &str = "counter";

fn process(out: &mut Exposition, node: &NodeFigures) {
    let started = node.started.duration_since(UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64());
    out.single("start_time_seconds", GAUGE, "Start of the node, in seconds since 1970.", started);
    out.single("connections", GAUGE, "Client connections.", node.connections);
    out.single("topics", GAUGE, "Topics on this node.", node.topics);
    let (waiting, unfinished) = (node.waiting_output, node.unfinished_input);
    out.single("waiting_output_bytes", GAUGE, "Bytes waiting for clients to read them.", waiting);
    out.single("unfinished_input_bytes", GAUGE, "Bytes of half-received commands.", unfinished);
    let healthy = u8::from(node.health.is_ok());
    out.single(
        "healthy",
        GAUGE,
        "1 if the node accepts publishes and its last write succeeded, else 0.",
        healthy,
    );
}

fn journal(out: &mut Exposition, journal: &JournalStats) {
    out.single("journal_segments", GAUGE, "Journal files.", journal.segments);
    out.single("journal_bytes", GAUGE, "Size of the journal on disk.", journal.bytes);
    out.single(
        "journal_live_bytes",
        GAUGE,
        "Bytes of the journal that a channel still needs.",
        journal.live_bytes,
    );
    let damaged = journal.damaged_records;
    out.single("journal_damaged_records", GAUGE, "Damaged records found since the node started.", damaged);
    out.single("journal_commits_total", COUNTER, "Batches written.", journal.commits);
    out.single("journal_syncs_total", COUNTER, "Batches synced to disk.", journal.syncs);
    let refusing = u8::from(journal.refusing.is_some());
    out.single("journal_refusing", GAUGE, "1 while publishes are refused, else 0.", refusing);
}

fn mesh(out: &mut Exposition, report: &MeshReport) {
    let mesh = &report.mesh;
    out.family("mesh_members", GAUGE, "Nodes of the mesh by state, including this one.");
    for (state, count) in
        [("alive", mesh.alive), ("suspect", mesh.suspect), ("down", mesh.down), ("left", mesh.left)]
    {
        out.sample("mesh_members", &[("state", state)], count);
    }
    out.single(
        "mesh_suspicions_total",
        COUNTER,
        "Times that this node suspected another one.",
        mesh.suspicions,
    );
    let refuted = mesh.refuted_suspicions;
    out.single("mesh_refuted_suspicions_total", COUNTER, "Suspicions that proved wrong.", refuted);
    out.single(
        "mesh_health",
        GAUGE,
        "How far this node distrusts itself (Lifeguard's score); 0 is healthy.",
        mesh.health,
    );
    out.family("mesh_gossip_packets_total", COUNTER, "Gossip datagrams, by direction.");
    out.sample("mesh_gossip_packets_total", &[("direction", "in")], report.packets_in);
    out.sample("mesh_gossip_packets_total", &[("direction", "out")], report.packets_out);
    out.family("mesh_gossip_bytes_total", COUNTER, "Bytes of gossip datagrams, by direction.");
    out.sample("mesh_gossip_bytes_total", &[("direction", "in")], report.sealed_bytes_in);
    out.sample("mesh_gossip_bytes_total", &[("direction", "out")], report.sealed_bytes_out);
    out.family("mesh_dropped_packets_total", COUNTER, "Datagrams that were dropped, by reason.");
    for (reason, count) in &report.dropped_packets {
        out.sample("mesh_dropped_packets_total", &[("reason", reason)], count);
    }
    out.family("mesh_refused_total", COUNTER, "Statements of other nodes that were refused, by reason.");
    for (reason, count) in &mesh.refused {
        out.sample("mesh_refused_total", &[("reason", reason)], count);
    }
    out.family("mesh_exchanges_total", COUNTER, "Exchanges with other nodes over QUIC, by outcome.");
    out.sample("mesh_exchanges_total", &[("outcome", "done")], mesh.exchanges);
    out.sample("mesh_exchanges_total", &[("outcome", "failed")], mesh.exchanges_failed);
    out.single(
        "mesh_quic_connections",
        GAUGE,
        "Open QUIC connections to other nodes.",
        report.quic_connections,
    );
    out.single("mesh_catalogue_names", GAUGE, "Topics and channels that the mesh knows.", mesh.names);
    let tombstones = mesh.name_tombstones;
    out.single(
        "mesh_catalogue_tombstones",
        GAUGE,
        "Deleted topics and channels that the mesh remembers.",
        tombstones,
    );
    out.single(
        "mesh_catalogue_items",
        GAUGE,
        "Topics and channels held, counted for each node that holds them.",
        mesh.fact_items,
    );
    out.single(
        "mesh_catalogue_bytes",
        GAUGE,
        "Approximate memory of everything the node knows about the mesh.",
        mesh.catalogue_bytes,
    );
    let help = "Age of the oldest change on this node that no other node has confirmed.";
    out.single("mesh_oldest_unconfirmed_seconds", GAUGE, help, seconds(mesh.oldest_unconfirmed_ms));
    let help = "Time from the last change until another node knew it.";
    out.single("mesh_convergence_seconds", GAUGE, help, seconds(mesh.last_convergence_ms));
}

fn relay(out: &mut Exposition, report: &RelayReport) {
    out.family("relay_links", GAUGE, "Links to other nodes for consumers of this node, by state.");
    for (state, count) in &report.links {
        out.sample("relay_links", &[("state", state)], count);
    }
    out.single("relay_guests", GAUGE, "Links from other nodes to channels of this node.", report.guests);
    let peers: Vec<_> = report.peers.iter().map(|peer| (peer.node.to_string(), peer)).collect();
    out.family("relay_messages_received_total", COUNTER, "Messages received from other nodes, by peer.");
    for (node, peer) in &peers {
        out.sample("relay_messages_received_total", &[("peer", node), ("host", &peer.host)], peer.received);
    }
    out.family("relay_messages_sent_total", COUNTER, "Messages sent to other nodes, by peer.");
    for (node, peer) in &peers {
        out.sample("relay_messages_sent_total", &[("peer", node), ("host", &peer.host)], peer.sent);
    }
    out.family("relay_credit", GAUGE, "Messages that other nodes may still send, by peer.");
    for (node, peer) in &peers {
        out.sample("relay_credit", &[("peer", node), ("host", &peer.host)], peer.credit);
    }
    out.family("relay_rtt_seconds", GAUGE, "Round trip to another node, by peer.");
    for (node, peer, rtt) in peers.iter().filter_map(|(node, peer)| Some((node, peer, peer.rtt?))) {
        out.sample("relay_rtt_seconds", &[("peer", node), ("host", &peer.host)], rtt.as_secs_f64());
    }
}

fn copies(out: &mut Exposition, report: &ReplicationReport) {
    let help = "Nodes that are to keep each message, this one included.";
    out.single("copies_wanted", GAUGE, help, report.wanted);
    let help = "Nodes that keep each new message now, this one included.";
    out.single("copies", GAUGE, help, report.have);
    let complete = report.holders.iter().filter(|holder| holder.complete).count();
    out.family("copies_holders", GAUGE, "Other nodes with copies, by whether they have everything.");
    out.sample("copies_holders", &[("complete", "true")], complete);
    out.sample("copies_holders", &[("complete", "false")], report.holders.len() - complete);
    let help = "Unfinished messages that may lie on fewer nodes than wanted.";
    out.single("copies_at_risk", GAUGE, help, report.at_risk);
    let owners: Vec<_> = report.owners.iter().map(|owner| (owner.node.to_string(), owner)).collect();
    out.family("copies_kept", GAUGE, "Unfinished messages of other nodes that this one keeps, by owner.");
    for (node, owner) in &owners {
        out.sample("copies_kept", &[("owner", node), ("host", &owner.host)], owner.messages);
    }
    out.family("copies_handed_out", GAUGE, "1 while this node hands out an owner's messages, else 0.");
    for (node, owner) in &owners {
        let is_out = u8::from(owner.handed_out);
        out.sample("copies_handed_out", &[("owner", node), ("host", &owner.host)], is_out);
    }
}

fn auth(out: &mut Exposition, node: &NodeFigures) {
    let Some(decisions) = &node.auth else { return };
    out.family("auth_decisions_total", COUNTER, "Secrets checked, by outcome.");
    for (outcome, count) in decisions {
        out.sample("auth_decisions_total", &[("outcome", outcome)], count);
    }
}

fn seconds(milliseconds: u64) -> f64 {
    milliseconds as f64 / 1000.0
}

/// Prometheus' text format, version 0.0.4. Every name begins with `bruit_`.
#[derive(Default)]
struct Exposition(String);

impl Exposition {
    fn family(&mut self, name: &str, kind: &str, help: &str) {
        // Writing to a string cannot fail.
        let _ = writeln!(self.0, "# HELP bruit_{name} {help}\n# TYPE bruit_{name} {kind}");
    }

    /// Label values need no escaping: all of them come from this program.
    fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        let labels: Vec<_> = labels.iter().map(|(label, value)| format!("{label}=\"{value}\"")).collect();
        let _ = match labels.as_slice() {
            [] => writeln!(self.0, "bruit_{name} {value}"),
            labels => writeln!(self.0, "bruit_{name}{{{}}} {value}", labels.join(",")),
        };
    }

    fn single(&mut self, name: &str, kind: &str, help: &str, value: impl Display) {
        self.family(name, kind, help);
        self.sample(name, &[], value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bruit_relay::PeerReport;
    use bruit_replication::{Owner, ReplicaReport};

    #[test]
    fn every_sample_follows_the_type_of_its_family() {
        let mut out = Exposition::default();
        let mut report = MeshReport::default();
        report.dropped_packets.insert("forged", 3);
        report.mesh.oldest_unconfirmed_ms = 1500;
        mesh(&mut out, &report);
        journal(&mut out, &JournalStats::default());
        let rtt = Some(std::time::Duration::from_micros(1500));
        let node = bruit_gossip::NodeId::new(2);
        let peer = PeerReport { node, host: "h2".into(), received: 5, sent: 6, credit: 7, rtt };
        let links = [("open", 2)].into();
        relay(&mut out, &RelayReport { links, guests: 3, peers: vec![peer] });
        let holder = ReplicaReport { node, host: "h2".into(), complete: true };
        let owner = Owner { node, host: "h2".into(), messages: 9, handed_out: true };
        let (holders, owners) = (vec![holder], vec![owner]);
        copies(
            &mut out,
            &ReplicationReport {
                wanted: 3,
                have: 2,
                at_risk: 8,
                holders,
                owners,
                ..ReplicationReport::default()
            },
        );
        for expected in [
            "copies 2",
            "copies_at_risk 8",
            "copies_holders{complete=\"true\"} 1",
            "copies_kept{owner=\"0000000000000002\",host=\"h2\"} 9",
            "copies_handed_out{owner=\"0000000000000002\",host=\"h2\"} 1",
            "relay_links{state=\"open\"} 2",
            "relay_guests 3",
            "relay_messages_received_total{peer=\"0000000000000002\",host=\"h2\"} 5",
            "relay_messages_sent_total{peer=\"0000000000000002\",host=\"h2\"} 6",
            "relay_credit{peer=\"0000000000000002\",host=\"h2\"} 7",
            "relay_rtt_seconds{peer=\"0000000000000002\",host=\"h2\"} 0.0015",
        ] {
            assert!(out.0.contains(&format!("\nbruit_{expected}\n")), "no {expected} in {}", out.0);
        }
        assert!(out.0.contains("\nbruit_mesh_members{state=\"alive\"} 0\n"), "{}", out.0);
        assert!(out.0.contains("\nbruit_mesh_dropped_packets_total{reason=\"forged\"} 3\n"), "{}", out.0);
        assert!(out.0.contains("\nbruit_mesh_oldest_unconfirmed_seconds 1.5\n"), "{}", out.0);
        let mut families = Vec::new();
        for line in out.0.lines() {
            if let Some(family) = line.strip_prefix("# TYPE ") {
                let name = family.split(' ').next().unwrap();
                assert!(!families.contains(&name), "{name} comes twice");
                families.push(name);
            } else if !line.starts_with("# HELP ") {
                let name = line.split(['{', ' ']).next().unwrap();
                assert_eq!(families.last(), Some(&name), "{line}");
                assert!(line.rsplit(' ').next().unwrap().parse::<f64>().is_ok(), "{line}");
            }
        }
    }
}
