//! Whether a node has started and takes publishes, for probes and for the service manager.

use bruit_config::Supervisor;
use bruit_env::exit::Exiting;
use bruit_parts::NodeParts;
use serde::Serialize;
use tokio::time::sleep;

const REFUSING: &str = "refusing";

/// Why a probe fails.
#[derive(Debug, Serialize)]
pub struct Reason {
    pub code: &'static str,
    pub message: String,
}

/// Why the start is not complete. The journal is open, or nobody could ask.
pub fn why_not_started(node: &NodeParts) -> Vec<Reason> {
    if node.mesh.members().has_started() {
        return Vec::new();
    }
    let message = match node.mesh.members().is_alone() {
        true => "no other node has responded yet",
        false => "the mesh's topics and channels have not arrived yet",
    };
    vec![Reason { code: "joining", message: message.to_owned() }]
}

/// Why publishers should go to another node.
pub fn why_not_ready(node: &NodeParts) -> Vec<Reason> {
    let mut reasons = why_not_started(node);
    reasons.extend(node.gate.why_closed().map(|_| Reason {
        code: "no_tokens",
        message: "this node serves no client: it has no tokens, while its mesh requires them".to_owned(),
    }));
    if let Err(message) = node.broker.intake().health() {
        let view = node.mesh.view();
        let about = view.member(view.me()).and_then(|me| me.about.as_deref());
        reasons.push(match (about.is_some_and(|about| about.draining), node.mesh.members().has_left()) {
            (true, true) => Reason {
                code: "retired",
                message: "this node has retired: remove it, or run `bruit drain --cancel`".to_owned(),
            },
            (true, false) => Reason { code: "draining", message },
            (false, _) => Reason { code: REFUSING, message },
        });
    }
    if node.broker.intake().refuses_clients() {
        reasons.push(Reason { code: "stopping", message: "this node is stopping".to_owned() });
    }
    reasons
}

/// Why consumers should go to another node. Only they can make room on a full disk.
pub fn why_not_ready_for_consumers(node: &NodeParts) -> Vec<Reason> {
    why_not_ready(node).into_iter().filter(|reason| reason.code != REFUSING).collect()
}

/// Report to the service manager, if there is one, until the node exits.
pub fn supervise(node: &NodeParts, exit: &Exiting) {
    if let Some(supervisor) = node.config.supervisor {
        node.env.spawn_until(exit, report(node.clone(), supervisor));
        if node.config.drain_on_stop {
            node.env.spawn_until(exit, report_drain(node.clone(), supervisor));
        }
    }
}

/// Ask for more time while a drain makes progress. One that is stuck must not hold up a shutdown without end.
async fn report_drain(node: NodeParts, supervisor: Supervisor) {
    node.config.retire.asked_beyond(0).await;
    let (mut messages, mut bytes) = (u64::MAX, u64::MAX);
    loop {
        let handover = node.replication.handover().await;
        if handover.left < messages || handover.bytes_left < bytes {
            (supervisor.extend_stop)();
        }
        (messages, bytes) = (handover.left, handover.bytes_left);
        sleep(supervisor.interval).await;
    }
}

/// Each report also waits for the data plane, so reports stop if either thread hangs.
async fn report(node: NodeParts, supervisor: Supervisor) {
    while node.env.spawn.run(async {}).await.is_ok() {
        (supervisor.report)(&status(&node));
        sleep(supervisor.interval).await;
    }
}

fn status(node: &NodeParts) -> String {
    if let Some(reason) = why_not_ready(node).pop() {
        return format!("not ready: {}", reason.message);
    }
    let view = node.mesh.view();
    let alive = view.members().iter().filter(|member| member.is_live()).count();
    format!("ready; {alive} of {} nodes alive", view.members().len())
}
