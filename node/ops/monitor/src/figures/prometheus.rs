//! `/metrics`: figures in Prometheus' text format.
//!
//! **Bounded:** there are no series per client, those of topics and channels are limited (`series`), and the
//! number of others depends only on this code, on quotas, on the entries of `--push` and on the number of nodes in the mesh.

use std::time::UNIX_EPOCH;

use bruit_broker::{JournalStats, QuotaUsage};
use bruit_cluster::MeshReport;
use bruit_config::{BRUIT_VERSION, NSQ_VERSION};
use bruit_gossip::{
    Member,
    MemberState::{Alive, Down, Left, Suspect},
    View,
};
use bruit_parts::NodeParts;
use bruit_push::PushFigures;
use bruit_relay::{PeerReport, RelayReport};
use bruit_replication::ReplicationReport;
use bruit_watch::watch::{
    buffers::{BufferRow, BufferState},
    findings::{Condition, State},
    team::Team,
};

use super::{NodeFigures, exposition::Exposition, series::Series};

/// Render all figures, with series for all topics or for one.
pub fn render(sources: &NodeParts, topic: Option<String>) -> String {
    let mut out = Exposition::default();
    build_info(&mut out);
    let node = sources.node_stats();
    process(&mut out, &node);
    journal(&mut out, &node.journal);
    mesh(&mut out, &node.mesh);
    permanent_members(&mut out, &sources.mesh.view());
    relay(&mut out, &node.relay);
    let help = "Messages that connected consumers of `#ephemeral` queues are known to have missed.";
    out.counter("ephemeral_missed_total", help).value(sources.broker.gaps().messages());
    copies(&mut out, &node.copies);
    pushes(&mut out, &sources.watch.pushes.figures());
    conditions(&mut out, &sources.watch.here().conditions);
    buffers(&mut out, &sources.watch.buffers(None));
    quotas(&mut out, &sources.broker.quotas());
    certificates(&mut out, sources);
    if let Some(decisions) = node.auth {
        out.counter("auth_decisions_total", "Secrets checked, by outcome.").by("outcome", decisions);
    }
    if let Some(auth) = &sources.auth {
        let help = "Connections and HTTP requests that were let in only because of --trust, although there are tokens.";
        out.counter("auth_tolerated_total", help).value(auth.tolerated_count());
        let help = "0 while the authorisation servers fail, or the issuer's keys cannot be loaded or verify no token.";
        let sources = auth.sources_up().map(|(source, is_up)| (source.name(), u64::from(is_up)));
        out.gauge("auth_source_up", help).by("source", sources);
    }
    Series::take(sources, topic, None).write(&mut out);
    out.text
}

/// Render the series of a team's queues, and nothing that counts those of others.
pub fn render_for(team: &Team, sources: &NodeParts, topic: Option<String>) -> String {
    let mut out = Exposition::default();
    build_info(&mut out);
    let mut entries = sources.watch.pushes.figures();
    entries.retain(|entry| team.owns(&entry.topic, &entry.channel));
    pushes(&mut out, &entries);
    let mut here = sources.watch.here();
    here.diagnose_for(team, &sources.config.alarms, &sources.broker.policies());
    conditions(&mut out, &here.conditions);
    buffers(&mut out, &sources.watch.buffers(Some(&team.owner())));
    let mut own = sources.broker.quotas();
    own.retain(|quota| team.owns(&quota.pattern, ""));
    quotas(&mut out, &own);
    Series::take(sources, topic, Some(team)).write(&mut out);
    out.text
}

fn build_info(out: &mut Exposition) {
    let help = "Always 1; the labels are the versions of bruit and of the nsqd it is compatible with.";
    out.gauge("build_info", help).sample(&[("version", BRUIT_VERSION), ("nsq_version", NSQ_VERSION)], 1);
}

fn conditions(out: &mut Exposition, conditions: &[Condition]) {
    let help = "1 for each condition of `bruit doctor` that this node finds broken, else 0.";
    out.gauge("condition_fails", help)
        .by("condition", conditions.iter().map(|it| (&it.name, u8::from(it.state == State::Fails))));
}

fn buffers(out: &mut Exposition, rows: &[BufferRow]) {
    let count = |state| rows.iter().filter(|row| row.state == state).count();
    out.gauge("buffers", "Buffering sidecars of the whole mesh, by state.")
        .by("state", BufferState::LISTED.map(|state| (state.name(), count(state))));
}

fn quotas(out: &mut Exposition, all: &[QuotaUsage]) {
    let mut gauge = |name, help, value: fn(&QuotaUsage) -> u64| {
        out.gauge(name, help).by("quota", all.iter().map(|quota| (&quota.pattern, value(quota))));
    };
    gauge("quota_limit_bytes", "What the topics of a quota may store on this node.", |it| it.limit);
    gauge("quota_used_bytes", "What they store, with replicas and history.", |it| it.bytes);
    gauge("quota_unfinished_bytes", "The same without history. At the limit, publishes are refused.", |it| {
        it.unfinished
    });
    gauge("quota_refusing", "1 while a quota refuses publishes, else 0.", |it| it.refusing.into());
}

fn certificates(out: &mut Exposition, sources: &NodeParts) {
    let expiries = sources.watch.certificates().into_iter().filter_map(|it| Some((it.flag, it.valid_s?.end)));
    out.gauge("certificate_expiry_seconds", "When a certificate in use expires, in seconds since 1970.")
        .by("flag", expiries);
}

fn process(out: &mut Exposition, node: &NodeFigures) {
    let started = node.started.duration_since(UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64());
    out.gauge("start_time_seconds", "Start of the node, in seconds since 1970.").value(started);
    out.gauge("connections", "Client connections.").value(node.connections);
    out.gauge("topics", "Topics on this node.").value(node.topics);
    let (waiting, unfinished) = (node.waiting_output, node.unfinished_input);
    out.gauge("waiting_output_bytes", "Bytes waiting for clients to read them.").value(waiting);
    out.gauge("unfinished_input_bytes", "Bytes of half-received commands.").value(unfinished);
    let healthy = u8::from(node.health.is_ok());
    out.gauge("healthy", "1 if the node accepts publishes and its last write succeeded, else 0.")
        .value(healthy);
}

fn pushes(out: &mut Exposition, entries: &[PushFigures]) {
    out.counter(
        "push_requests_total",
        "Pushes that have ended, by HTTP status, `unreachable`, `timeout` or `broken`.",
    );
    for PushFigures { topic, channel, requests, .. } in entries {
        for (status, count) in requests {
            out.sample(&[("topic", topic), ("channel", channel), ("status", &status.to_string())], count);
        }
    }
    let mut gauge = |name, help, value: fn(&PushFigures) -> usize| {
        out.gauge(name, help);
        entries
            .iter()
            .for_each(|it| out.sample(&[("topic", &it.topic), ("channel", &it.channel)], value(it)));
    };
    gauge("push_open_requests", "Pushes that wait for their response.", |entry| entry.open);
    gauge("push_concurrency", "The limit on pushes at a time now; for a pattern, the lowest.", |entry| {
        entry.concurrency
    });
    gauge("push_paused", "Topics of an entry of `--push` that wait for the application.", |entry| {
        entry.paused
    });
}

fn journal(out: &mut Exposition, journal: &JournalStats) {
    out.gauge("journal_segments", "Journal files.").value(journal.segments);
    out.gauge("journal_bytes", "Size of the journal on disk.").value(journal.bytes);
    out.gauge("journal_live_bytes", "Bytes of the journal that a channel still needs.")
        .value(journal.live_bytes);
    let damaged = journal.damaged_records;
    out.gauge("journal_damaged_records", "Damaged records found since the node started.").value(damaged);
    out.counter("journal_commits_total", "Batches written.").value(journal.commits);
    out.counter("journal_syncs_total", "Batches synced to disk.").value(journal.syncs);
    let refusing = u8::from(journal.refusing.is_some());
    out.gauge("journal_refusing", "1 while publishes are refused, else 0.").value(refusing);
}

fn permanent_members(out: &mut Exposition, view: &View) {
    // A host that has yet to describe itself would raise the count for a moment, which looks like a lost node afterwards.
    let is_permanent = |it: &&Member| {
        !view.is_temporary(it.peer.id) && (!it.is_live() || view.storage(it.peer.id).is_some())
    };
    let count =
        |state| view.members().iter().filter(is_permanent).filter(|it| it.state == state).count() as u64;
    let states = [("alive", Alive), ("suspect", Suspect), ("down", Down), ("left", Left)];
    out.gauge("mesh_permanent_members", "Nodes whose --forget-after is a day or more, by state.")
        .by("state", states.map(|(name, state)| (name, count(state))));
    let holds_copies = |it: &&Member| view.storage(it.peer.id).is_some_and(|disk| disk.holds_copies);
    let holders = view.members().iter().filter(is_permanent).filter(holds_copies);
    out.gauge("mesh_permanent_holders", "Those of them that are alive and hold copies.")
        .value(holders.filter(|it| it.state == Alive).count());
    out.gauge("mesh_temporary", "1 if this node's --forget-after is less than a day, else 0.")
        .value(u64::from(view.is_temporary(view.me())));
}

fn mesh(out: &mut Exposition, report: &MeshReport) {
    let mesh = &report.mesh;
    out.gauge("mesh_members", "Nodes of the mesh by state, including this one.").by(
        "state",
        [("alive", mesh.alive), ("suspect", mesh.suspect), ("down", mesh.down), ("left", mesh.left)],
    );
    out.counter("mesh_suspicions_total", "Times that this node suspected another one.")
        .value(mesh.suspicions);
    let refuted = mesh.refuted_suspicions;
    out.counter("mesh_refuted_suspicions_total", "Suspicions that proved wrong.").value(refuted);
    out.gauge("mesh_health", "How far this node distrusts itself (Lifeguard's score); 0 is healthy.")
        .value(mesh.health);
    out.counter("mesh_gossip_packets_total", "Gossip datagrams, by direction.")
        .by("direction", [("in", report.packets_in), ("out", report.packets_out)]);
    out.counter("mesh_gossip_bytes_total", "Bytes of gossip datagrams, by direction.")
        .by("direction", [("in", report.sealed_bytes_in), ("out", report.sealed_bytes_out)]);
    out.counter("mesh_dropped_packets_total", "Datagrams that were dropped, by reason.")
        .by("reason", &report.dropped_packets);
    out.counter("mesh_refused_total", "Statements of other nodes that were refused, by reason.")
        .by("reason", &mesh.refused);
    out.counter("mesh_exchanges_total", "Exchanges with other nodes over QUIC, by outcome.")
        .by("outcome", [("done", mesh.exchanges), ("failed", mesh.exchanges_failed)]);
    out.gauge("mesh_quic_connections", "Open QUIC connections to other nodes.")
        .value(report.quic_connections);
    out.gauge("mesh_tcp_connections", "Open TCP connections to other nodes.").value(report.tcp_connections);
    out.counter("mesh_dials_total", "QUIC handshakes that this node has begun.").value(report.dials);
    out.gauge("mesh_slowness_seconds", "How late this node, or most of its peers, have lately been.")
        .value(report.slowness_ms as f64 / 1_000.0);
    out.gauge("mesh_catalogue_names", "Topics and channels that the mesh knows.").value(mesh.names);
    let tombstones = mesh.name_tombstones;
    out.gauge("mesh_catalogue_tombstones", "Deleted topics and channels that the mesh remembers.")
        .value(tombstones);
    out.gauge("mesh_catalogue_items", "Topics and channels, counted for each node that announces them.")
        .value(mesh.fact_items);
    out.gauge("mesh_catalogue_bytes", "Approximate memory of everything the node knows about the mesh.")
        .value(mesh.catalogue_bytes);
    let help = "Age of the oldest change on this node that no other node has confirmed.";
    out.gauge("mesh_oldest_unconfirmed_seconds", help).value(seconds(mesh.oldest_unconfirmed_ms));
    let help = "Time from the last change until another node knew it.";
    out.gauge("mesh_convergence_seconds", help).value(seconds(mesh.last_convergence_ms));
}

fn relay(out: &mut Exposition, report: &RelayReport) {
    out.gauge("relay_links", "Links to other nodes for consumers of this node, by state.")
        .by("state", &report.links);
    out.gauge("relay_guests", "Links from other nodes to channels of this node.").value(report.guests);
    let by_peer = |out: &mut Exposition, value: fn(&PeerReport) -> Option<f64>| {
        for (peer, value) in report.peers.iter().filter_map(|peer| Some((peer, value(peer)?))) {
            out.sample(&[("peer", &peer.node.to_string()), ("host", &peer.host)], value);
        }
    };
    out.counter("relay_messages_received_total", "Messages received from other nodes, by peer.");
    by_peer(out, |peer| Some(peer.received as f64));
    out.counter("relay_messages_sent_total", "Messages sent to other nodes, by peer.");
    by_peer(out, |peer| Some(peer.sent as f64));
    out.gauge("relay_credit", "Messages that other nodes may still send, by peer.");
    by_peer(out, |peer| Some(peer.credit as f64));
    out.gauge("relay_rtt_seconds", "Round trip to another node, by peer.");
    by_peer(out, |peer| Some(peer.rtt?.as_secs_f64()));
}

fn copies(out: &mut Exposition, report: &ReplicationReport) {
    let help = "Nodes that should keep each message, this one included.";
    out.gauge("copies_wanted", help).value(report.wanted);
    let help = "Nodes that keep each new message now, this one included.";
    out.gauge("copies", help).value(report.have);
    let complete = report.holders.iter().filter(|replica| replica.complete).count();
    out.gauge("copies_holders", "Other nodes with copies, by whether they have everything.")
        .by("complete", [("true", complete), ("false", report.holders.len() - complete)]);
    let help = "Unfinished messages that may be on fewer nodes than wanted.";
    out.gauge("copies_at_risk", help).value(report.at_risk);
    let help = "Messages that were acknowledged on fewer disks than wanted.";
    out.counter("copies_lone_oks", help).value(report.lone_oks);
    let owners: Vec<_> = report.owners.iter().map(|owner| (owner.node.to_string(), owner)).collect();
    out.gauge("copies_kept", "Unfinished messages of other nodes that this one keeps, by owner.");
    for (node, owner) in &owners {
        out.sample(&[("owner", node), ("host", &owner.host)], owner.messages);
    }
    out.gauge("copies_handed_out", "1 while this node serves an owner's messages, else 0.");
    for (node, owner) in &owners {
        let is_out = u8::from(owner.handed_out);
        out.sample(&[("owner", node), ("host", &owner.host)], is_out);
    }
}

fn seconds(milliseconds: u64) -> f64 {
    milliseconds as f64 / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;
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
        let replica = ReplicaReport { node, host: "h2".into(), complete: true };
        let owner = Owner { node, host: "h2".into(), messages: 9, handed_out: true };
        let (holders, owners) = (vec![replica], vec![owner]);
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
            assert!(out.text.contains(&format!("\nbruit_{expected}\n")), "no {expected} in {}", out.text);
        }
        assert!(out.text.contains("\nbruit_mesh_members{state=\"alive\"} 0\n"), "{}", out.text);
        assert!(
            out.text.contains("\nbruit_mesh_dropped_packets_total{reason=\"forged\"} 3\n"),
            "{}",
            out.text
        );
        assert!(out.text.contains("\nbruit_mesh_oldest_unconfirmed_seconds 1.5\n"), "{}", out.text);
        let mut families = Vec::new();
        for line in out.text.lines() {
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
