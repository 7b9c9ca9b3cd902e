//! `bruit join` and `bruit leave`: change the mesh that a running node belongs to.

use std::{collections::BTreeSet, process::ExitCode, time::Duration};

use bruit_cluster::GOSSIP_PORT;
use bruit_fetch::escaped;
use bruit_wire::{Endpoint, InvalidEndpoint};
use clap::Args;
use serde_json::Value;
use tokio::time::Instant;

use super::members::members;
use crate::{
    client::{
        http::Http,
        node::NodeArgs,
        queues::{self, Queues},
    },
    terminal::{
        consent,
        exit::{FAILED, IN_PART},
    },
};

/// How long to wait for a peer to answer.
const ANSWER: Duration = Duration::from_secs(5);
/// How often to check for an answer.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Arguments of `bruit join`.
#[derive(Debug, Args)]
#[command(
    after_help = "The node remembers the members it meets and finds them again after a restart. Addresses \
    that should be tried at every start belong in --join of `bruit serve`.\n\nThe policies, pauses and deletions of \
    both sides then apply to all nodes, also those that this node has brought from a mesh with another --cluster-name or \
    secret.\n\nExit codes: 0 all have \
    joined, 4 some have, 1 none has within 5 s; the node keeps trying."
)]
pub struct JoinArgs {
    /// Gossip addresses of nodes in the mesh to join; port 4160 unless given
    #[arg(required = true, value_name = "HOST[:PORT]", value_parser = gossip_address)]
    peers: Vec<Endpoint>,
    #[command(flatten)]
    node: NodeArgs,
}

fn gossip_address(text: &str) -> Result<Endpoint, InvalidEndpoint> {
    Endpoint::parse(text, Some(GOSSIP_PORT))
}

/// Arguments of `bruit leave`.
#[derive(Debug, Args)]
#[command(
    after_help = "Other nodes are told at once. The node keeps running on its own until it joins a mesh \
    again or restarts.\nIts unread messages stay with it, and a replica delivers those too that it has copies of. So the \
    command asks first if there are any. To retire a node, see `bruit help operating`."
)]
pub struct LeaveArgs {
    /// Leave without asking, even if unread messages stay behind
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// Join the node to the mesh of the given peers.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub async fn join(args: &JoinArgs) -> anyhow::Result<ExitCode> {
    let http = args.node.http();
    let mut joined = 0;
    for peer in &args.peers {
        joined += usize::from(join_one(&http, peer).await?);
    }
    Ok(match joined {
        0 => ExitCode::from(FAILED),
        some if some < args.peers.len() => ExitCode::from(IN_PART),
        _ => ExitCode::SUCCESS,
    })
}

/// Take the node out of its mesh.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub async fn leave(args: &LeaveArgs) -> anyhow::Result<ExitCode> {
    let http = args.node.http();
    let queues = match queues::all(&http).await {
        // Without an answer nobody can say what is cut off, which --yes accepts.
        Err(_) if args.yes => Queues::default(),
        queues => queues?,
    };
    if !queues.unread_here().is_empty() {
        consent::obtain(&cut_off(&queues), args.yes)?;
    }
    http.post("/mesh/leave", b"").await?.ensure_success()?;
    say!(
        "the node at {} has left the mesh and keeps running on its own; `bruit join` brings it back",
        http.address()
    );
    Ok(ExitCode::SUCCESS)
}

/// Say what becomes of unread messages when their node leaves the mesh.
fn cut_off(queues: &Queues) -> String {
    let fates = [true, false].into_iter().filter_map(|is_copied| {
        let unread = Some(queues.unread_here_if_copied(is_copied)).filter(|unread| !unread.is_empty())?;
        let (stay, them) = if unread.total() == 1 { ("stays", "it") } else { ("stay", "them") };
        let fate = match is_copied {
            true => format!("a replica will deliver {them} too: consumers on both sides may get {them}"),
            false => {
                format!("no replica is known to have {them}: consumers of other nodes may never get {them}")
            }
        };
        Some(format!("{} {stay} on this node, and {fate}", unread.list("unread message")))
    });
    Vec::from_iter(fates).join(". ")
}

async fn join_one(http: &Http, peer: &Endpoint) -> anyhow::Result<bool> {
    let before = alive(&members(http).await?);
    let answer = http.post(&format!("/mesh/join?peer={}", escaped(peer.to_string())), b"").await?;
    if answer.status == 400 {
        remark!("bruit: {peer}: {}", answer.message());
        return Ok(false);
    }
    let answer = answer.json()?;
    let addresses: BTreeSet<&str> =
        answer["addresses"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let deadline = Instant::now() + ANSWER;
    loop {
        let known = members(http).await?;
        let now = alive(&known);
        // The mesh may know a node under another address than the one given.
        if now.iter().any(|address| addresses.contains(address.as_str()) || !before.contains(address)) {
            say!("{peer} is in the mesh, which has {} nodes alive", now.len() + 1);
            return Ok(true);
        }
        if Instant::now() >= deadline {
            // Only now, since a node that was just upgraded is still listed with its former version at first.
            if let Some(why) = too_old(&known, &addresses) {
                remark!("bruit: {peer} {why}");
                return Ok(false);
            }
            remark!(
                "bruit: nobody responds at {peer} within {} s; the node goes on trying. Is the address right (nodes \
                 usually meet at port {GOSSIP_PORT}), is UDP let through, and do both have the same --cluster-name \
                 and secret? `bruit doctor` may know why.",
                ANSWER.as_secs()
            );
            return Ok(false);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Gossip addresses of the other live members.
fn alive(members: &Value) -> BTreeSet<String> {
    let members = members["members"].as_array().into_iter().flatten();
    let alive = members.filter(|member| member["state"] == "alive" && member["self"] != true);
    alive.filter_map(|member| member["gossip_address"].as_str().map(str::to_owned)).collect()
}

/// Why the member at one of these addresses is turned away, if it is.
fn too_old(members: &Value, addresses: &BTreeSet<&str>) -> Option<String> {
    let is_there =
        |member: &&Value| member["gossip_address"].as_str().is_some_and(|it| addresses.contains(it));
    members["members"]
        .as_array()?
        .iter()
        .filter(is_there)
        .find_map(|it| bruit_gossip::too_old(it["version"].as_str()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_version_of_the_peer_that_was_named_counts() {
        let members = serde_json::json!({ "members": [
            { "gossip_address": "a:1", "version": "0.6.0" },
            { "gossip_address": "b:1", "version": "0.7.0" },
        ] });
        assert!(too_old(&members, &["a:1"].into()).is_some_and(|why| why.contains("0.7.0 first")));
        assert_eq!(too_old(&members, &["b:1", "c:1"].into()), None);
    }

    #[test]
    fn leaving_says_which_messages_it_cuts_off() {
        let mut held = serde_json::json!({ "node": "000000000000000a", "topics": [{ "topic": "invoices", "channels": [
            { "channel": "bill", "depth": 600, "nodes": [
                { "node": "000000000000000a", "depth": 498, "deferred": 1 }, { "node": "000000000000000b", "depth": 101 }] }] }] });
        let text = |held: &Value| cut_off(&Queues::read(held).unwrap());
        assert_eq!(
            text(&held),
            "499 unread messages of invoices/bill stay on this node, and no replica is known to have them: consumers of \
             other nodes may never get them"
        );
        held["topics"][0]["channels"][0]["nodes"][0]["depth"] = 0.into();
        assert!(text(&held).starts_with("1 unread message of invoices/bill stays on this node"));
    }

    #[test]
    fn only_others_that_are_alive_count() {
        let members = serde_json::json!({ "members": [
            { "state": "alive", "gossip_address": "a:1", "self": true },
            { "state": "alive", "gossip_address": "b:1", "self": false },
            { "state": "suspect", "gossip_address": "c:1", "self": false },
            { "state": "alive" },
        ]});
        assert_eq!(alive(&members), BTreeSet::from(["b:1".to_owned()]));
    }
}
