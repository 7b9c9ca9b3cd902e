//! Changing the keys of all nodes from one of them.

use std::{io, sync::Arc, time::Duration};

use bruit_gossip::{Member, Peer};
use bruit_wire::{WallMs, peer::Purpose};
use tokio::{
    sync::{Semaphore, oneshot},
    time::timeout,
};

use super::{
    ANSWER_MAX, AbsentNode, NodeKeys, Offer, Operation, Report, apply, distrust,
    envelope::{Refusal, SealedAnswer},
    held,
    operation::Answer,
};
use crate::{
    core::Core,
    membership::{Membership, ask::Missing},
    transport::fan_out::FanOut,
};

/// Maximum number of nodes asked at the same time.
const AT_ONCE: usize = 64;
/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(6);

/// See [`ClusterKeys::keys_offer`](crate::ClusterKeys::keys_offer).
pub(crate) fn offer(membership: &Membership) -> Result<Offer, Refusal> {
    let core = &membership.core;
    if core.state.lock().keyring.is_open() {
        return Err(Refusal::NoSecret);
    }
    let challenge = membership.challenges.lock().offer(core.now().elapsed, core.env.random());
    Ok(Offer { challenge, cluster: core.config.cluster_name.clone() })
}

/// See [`ClusterKeys::keys_request`](crate::ClusterKeys::keys_request).
pub(crate) async fn carry_out(membership: &Arc<Membership>, request: &[u8]) -> Result<SealedAnswer, Refusal> {
    let membership = Arc::clone(membership);
    let keyring = membership.core.state.lock().keyring.clone();
    if keyring.is_open() {
        return Err(Refusal::NoSecret);
    }
    let (now, cluster) = (membership.core.now().elapsed, &membership.core.config.cluster_name);
    let opened = membership.challenges.lock().open(now, cluster, &keyring, request);
    let (operation, conversation) = opened?;
    let (done, answered) = oneshot::channel();
    let spawn = Arc::clone(&membership.core.env.background);
    spawn.spawn(Box::pin(async move {
        // The tool may have disconnected.
        let _ = done.send(change(&membership, operation).await);
    }));
    let report = answered.await.map_err(|_| Refusal::Exiting)?;
    conversation.answer(&report).map_err(|_| Refusal::Exiting)
}

/// Apply an operation to every live node, unless it would cut some of them off.
async fn change(membership: &Arc<Membership>, operation: Operation) -> Report {
    let core = &membership.core;
    let view = core.view();
    // A node that was stopped comes back with its old keys, just like one that has crashed.
    let absent = view.members().iter().filter(|member| !member.is_live() && member.peer.id != core.id());
    let absent: Vec<AbsentNode> = absent.map(|member| absent_node(member, core.now().wall_ms)).collect();
    let down = absent.len();
    let others = view.members().iter().filter(|member| member.is_live() && member.peer.id != core.id());
    let others: Vec<Peer> = others.map(|member| member.peer).collect();
    if matches!(operation, Operation::Use { .. } | Operation::Remove { .. }) {
        let nodes = ask_all(membership, &others, &Operation::List).await;
        if let Some(refused) = objection(&operation, &nodes) {
            return Report { refused: Some(refused), nodes, down, absent };
        }
    }
    let nodes = ask_all(membership, &others, &operation).await;
    if matches!(operation, Operation::Remove { .. }) {
        distrust(core);
    }
    Report { refused: None, nodes, down, absent }
}

fn absent_node(member: &Member, now_ms: WallMs) -> AbsentNode {
    let Missing { at, why } = Missing::away(member, now_ms);
    AbsentNode { node: at.node, host: at.host, address: member.peer.gossip.to_string(), why }
}

/// Why the operation would cut off some of `nodes`, if it would.
fn objection(operation: &Operation, nodes: &[NodeKeys]) -> Option<String> {
    let all = nodes.len();
    match operation {
        Operation::Use { fingerprint, force: false } => {
            let holds = |node: &&NodeKeys| node.keys.iter().any(|key| key.fingerprint == *fingerprint);
            let count = nodes.iter().filter(holds).count();
            (count < all).then(|| {
                format!(
                    "{count} of {all} nodes have key {fingerprint}: the others would be cut off. Install it again, \
                     or --force it"
                )
            })
        }
        Operation::Remove { fingerprint, force } => {
            let is_used =
                |node: &&NodeKeys| node.keys.iter().any(|key| key.used && key.fingerprint == *fingerprint);
            let using = nodes.iter().filter(is_used).count();
            let silent = nodes.iter().filter(|node| node.keys.is_empty()).count();
            if using > 0 {
                Some(format!("key {fingerprint} is in use on {using} of {all} nodes: use another one first"))
            } else if silent > 0 && !force {
                Some(format!(
                    "{silent} of {all} nodes do not respond, and may still use key {fingerprint}: they would be cut \
                     off. Try again, or --force it"
                ))
            } else {
                None
            }
        }
        Operation::List | Operation::Install { .. } | Operation::Use { .. } => None,
    }
}

/// Apply an operation here and on all `others`. Return the keys of every node, sorted by id.
async fn ask_all(membership: &Arc<Membership>, others: &[Peer], operation: &Operation) -> Vec<NodeKeys> {
    let core = &membership.core;
    let room = Arc::new(Semaphore::new(AT_ONCE));
    let jobs = others.iter().map(|&peer| {
        let (core, operation, room) = (Arc::clone(core), operation.clone(), Arc::clone(&room));
        async move {
            // The semaphore is never closed.
            let _room = room.acquire().await;
            ask_one(&core, &peer, &operation).await
        }
    });
    let running = FanOut::start(|job| core.env.background.spawn(job), jobs);
    let error = apply(membership, operation, "a person").await.err();
    let address = core.me.gossip.to_string();
    let mut nodes = vec![NodeKeys { node: core.id(), address, keys: held(core), error }];
    nodes.extend(running.all().await);
    nodes.sort_by_key(|node| node.node);
    nodes
}

async fn ask_one(core: &Core, peer: &Peer, operation: &Operation) -> NodeKeys {
    let late = |_| io::Error::other(format!("no response within {} s", TIMEOUT.as_secs()));
    let (keys, error) = match timeout(TIMEOUT, request(core, peer, operation)).await.map_err(late).flatten() {
        Ok(Answer { keys, error }) => (keys, error),
        Err(error) => (Vec::new(), Some(error.to_string())),
    };
    NodeKeys { node: peer.id, address: peer.gossip.to_string(), keys, error }
}

async fn request(core: &Core, peer: &Peer, operation: &Operation) -> io::Result<Answer> {
    let (pool, request) = (core.pool()?, serde_json::to_vec(operation)?);
    let answer = match pool.request(peer, Purpose::Keys, &request, ANSWER_MAX).await {
        // Either side may just have given up the connection. Repeating an operation is harmless.
        Err(_) => pool.request(peer, Purpose::Keys, &request, ANSWER_MAX).await?,
        Ok(answer) => answer,
    };
    serde_json::from_slice(&answer).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use bruit_gossip::{NodeId, Secret};

    use super::{super::HeldKey, *};

    /// Build nodes that hold these keys, the used one first.
    fn nodes(keys: &[&[u8]]) -> Vec<NodeKeys> {
        let held = |numbers: &[u8]| {
            let fingerprints = numbers.iter().map(|number| Secret::new([*number; 32]).fingerprint());
            fingerprints.enumerate().map(|(at, fingerprint)| HeldKey { fingerprint, used: at == 0 }).collect()
        };
        let node = |(at, numbers): (usize, &&[u8])| NodeKeys {
            node: NodeId::new(at as u64),
            address: String::new(),
            keys: held(numbers),
            error: None,
        };
        keys.iter().enumerate().map(node).collect()
    }

    fn objection_to(name: &str, force: bool, keys: &[&[u8]]) -> Option<String> {
        let fingerprint = Secret::new([1; 32]).fingerprint();
        let operation = match name {
            "use" => Operation::Use { fingerprint, force },
            _ => Operation::Remove { fingerprint, force },
        };
        objection(&operation, &nodes(keys))
    }

    #[test]
    fn a_key_is_used_only_where_all_hold_it() {
        assert_eq!(objection_to("use", false, &[&[2, 1], &[2, 1], &[1]]), None);
        let refused = objection_to("use", false, &[&[2, 1], &[2], &[1]]).unwrap();
        assert!(refused.starts_with("2 of 3 nodes have key"), "{refused}");
        assert!(
            objection_to("use", false, &[&[2, 1], &[]]).is_some(),
            "one that does not respond may lack it"
        );
        assert_eq!(objection_to("use", true, &[&[2, 1], &[2], &[]]), None);
    }

    #[test]
    fn a_key_in_use_is_not_removed_and_silence_may_mean_use() {
        assert_eq!(objection_to("remove", false, &[&[2, 1], &[2]]), None);
        for force in [false, true] {
            let refused = objection_to("remove", force, &[&[2, 1], &[1, 2], &[]]).unwrap();
            assert!(refused.contains("in use on 1 of 3 nodes"), "{refused}");
        }
        let refused = objection_to("remove", false, &[&[2, 1], &[]]).unwrap();
        assert!(refused.contains("1 of 2 nodes do not respond"), "{refused}");
        assert_eq!(objection_to("remove", true, &[&[2, 1], &[]]), None);
    }
}
