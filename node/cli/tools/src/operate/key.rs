//! `bruit key`: make the secret of a cluster, or change it while the cluster runs.
//!
//! No secret goes over HTTP in the clear, and a node obeys only a client that knows a secret of the cluster: see
//! `bruit_cluster::keys`.

use std::{path::Path, process::ExitCode};

use anyhow::{Context, anyhow, bail};
use bruit_cluster::keys::{AbsentNode, Conversation, NodeKeys, Offer, Operation, Report};
use bruit_gossip::{Fingerprint, Secret};
use clap::{Args, Subcommand};
use ring::rand::{SecureRandom, SystemRandom};
use serde::Serialize;
use serde_json::json;

use crate::{
    client::{
        http::{Answer, Http},
        node::NodeArgs,
    },
    private,
    settings::{parse_secret, read_secret},
    terminal::{
        exit::{FAILED, IN_PART},
        table::{self, Output, Table},
    },
    text,
};

/// Environment variable with a cluster secret.
const SECRET_VARIABLE: &str = "BRUIT_CLUSTER_SECRET";
/// Environment variable that names a file with a cluster secret.
const SECRET_FILE_VARIABLE: &str = "BRUIT_CLUSTER_SECRET_FILE";
/// Most bytes to read from standard input.
const KEY_MAX: u64 = 1024;

/// Arguments of `bruit key`.
#[derive(Debug, Args)]
#[command(after_help = "To change the secret of a running mesh:\n  \
    bruit key generate > new\n  \
    bruit key install - < new      every node accepts both\n  \
    bruit key use FINGERPRINT      every node uses the new one\n  \
    bruit key remove FINGERPRINT   no node accepts the old one any more\n\
    Ask any node. Nodes that are down or stopped miss the change: repeat `install` when they are back, before you remove the \
    old key. Put the new secret into the files that nodes start with, too.\n\n\
    A fingerprint names a key without revealing it.")]
pub struct KeyArgs {
    #[command(subcommand)]
    command: KeyCommand,
}

#[derive(Debug, Subcommand)]
enum KeyCommand {
    /// Print a new random secret; a file that it goes to gets the mode 0600
    Generate,
    /// Show which keys the nodes have and use
    List(MeshArgs),
    /// Make every node accept one more key
    Install {
        /// The key, or - to read it from standard input, so that `ps` does not show it
        #[arg(value_name = "KEY")]
        key: String,
        #[command(flatten)]
        mesh: MeshArgs,
    },
    /// Make every node use a key that all accept
    Use(OneKeyArgs),
    /// Make every node forget a key that none uses
    Remove(OneKeyArgs),
}

#[derive(Debug, Args)]
struct OneKeyArgs {
    /// The key, as `bruit key list` names it
    fingerprint: Fingerprint,
    /// Do it even if that cuts off nodes that lack the key or do not respond
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    mesh: MeshArgs,
}

/// Which mesh, and the secret that authorises the request.
#[derive(Debug, Args)]
#[command(after_help = "Exit codes: 0 all nodes did it, 4 some did not or are away, 1 none did.")]
struct MeshArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// A file with a secret of the cluster, any that its nodes have [env: BRUIT_CLUSTER_SECRET_FILE]. The secret
    /// itself can be given as [env: BRUIT_CLUSTER_SECRET]
    #[arg(long, value_name = "FILE")]
    cluster_secret_file: Option<String>,
    /// Output format
    #[arg(short, long, value_enum)]
    output: Option<Output>,
}

/// Run the subcommand.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub async fn run(args: &KeyArgs) -> anyhow::Result<ExitCode> {
    let (mesh, operation) = match &args.command {
        KeyCommand::Generate => {
            private::restrict_output(private::SECRET);
            return table::print(&format!("{}\n", Secret::new(random()?).reveal()))
                .map(|()| ExitCode::SUCCESS);
        }
        KeyCommand::List(mesh) => (mesh, Operation::List),
        KeyCommand::Install { key, mesh } => (mesh, Operation::Install { key: given(key)? }),
        KeyCommand::Use(key) => {
            (&key.mesh, Operation::Use { fingerprint: key.fingerprint, force: key.force })
        }
        KeyCommand::Remove(key) => {
            (&key.mesh, Operation::Remove { fingerprint: key.fingerprint, force: key.force })
        }
    };
    ask(mesh, &operation).await
}

/// Parse the key given as an argument; `-` reads it from standard input.
fn given(key: &str) -> anyhow::Result<Secret> {
    let text = match key {
        "-" => text::read(Path::new(key), KEY_MAX).context("cannot read a key from standard input")?,
        _ => key.to_owned(),
    };
    parse_secret(&text).map_err(|error| anyhow!("{error}"))
}

async fn ask(args: &MeshArgs, operation: &Operation) -> anyhow::Result<ExitCode> {
    let secret = secret(args.cluster_secret_file.as_deref())?;
    let http = args.node.http();
    let report = request(&http, secret, operation).await?;
    let output = Output::or_suitable(args.output);
    table::print(&shown(&report, operation, output))?;
    if let Some(refused) = &report.refused {
        bail!("nothing was changed: {}", table::printable(refused));
    }
    for node in report.nodes.iter().filter(|node| node.error.is_some()) {
        let error = node.error.as_deref().unwrap_or_default();
        remark!("bruit: node {} at {}: {}", node.node, node.address, table::printable(error));
    }
    for AbsentNode { node, host, address, why } in &report.absent {
        let told = format!("node {node} on {host} at {address} is {why}");
        remark!("bruit: {}: {}", table::printable(&told), consequence(operation));
    }
    if report.down > report.absent.len() {
        remark!("bruit: {} more are down, each: {}", report.down, consequence(operation));
    }
    Ok(outcome(&report, operation))
}

/// What it means that a node has missed the operation.
const fn consequence(operation: &Operation) -> &'static str {
    match operation {
        Operation::List => "its keys are unknown",
        Operation::Install { .. } | Operation::Use { .. } => {
            "it misses the change; do this again when it is back, or `bruit members --forget` it"
        }
        Operation::Remove { .. } => {
            "if it uses that key, it is locked out until you install the key again and repeat the change"
        }
    }
}

async fn request(http: &Http, secret: Secret, operation: &Operation) -> anyhow::Result<Report> {
    let offer = http.get("/mesh/keys").await?;
    if offer.status != 200 {
        return Err(refusal(&offer, http));
    }
    let offer: Offer = serde_json::from_value(offer.json()?).with_context(|| {
        format!("the node at {} does not respond as a node of bruit does", http.address())
    })?;
    let conversation = Conversation::new(offer, secret, random()?);
    let answer = http.post("/mesh/keys", &conversation.request(operation)?).await?;
    if answer.status != 200 {
        return Err(refusal(&answer, http));
    }
    conversation.report(&answer.body).ok_or_else(|| {
        anyhow!(
            "what responds at {} does not know the secret of the cluster: do not trust it. Whether it has done \
             anything is unknown; ask another node",
            http.address()
        )
    })
}

fn refusal(answer: &Answer, http: &Http) -> anyhow::Error {
    let address = http.address();
    match answer.message().as_str() {
        "WRONG_SECRET" => anyhow!(
            "the node at {address} has other keys than the one given: give a secret that its cluster uses"
        ),
        "NO_CLUSTER_SECRET" => anyhow!(
            "the node at {address} has no cluster secret: make one with `bruit key generate > secret`, and start \
             every node with --cluster-secret-file secret"
        ),
        "CHALLENGE_EXPIRED" => {
            anyhow!("the node at {address} has waited too long for the request: try again")
        }
        _ => answer.refusal(),
    }
}

/// Find the cluster secret that authorises this command.
fn secret(file: Option<&str>) -> anyhow::Result<Secret> {
    let variable = |name: &str| {
        let value = std::env::var(name).ok()?;
        Some(text::plain(&value).to_owned()).filter(|value| !value.is_empty())
    };
    let file_variable = variable(SECRET_FILE_VARIABLE);
    let read = match (file, variable(SECRET_VARIABLE), &file_variable) {
        (Some(path), ..) => read_secret(path),
        (None, Some(_), Some(_)) => {
            bail!(
                "{SECRET_FILE_VARIABLE} and {SECRET_VARIABLE} both give the cluster's secret: leave one out"
            )
        }
        (None, Some(text), None) => {
            parse_secret(&text).map_err(|error| format!("{SECRET_VARIABLE}: {error}"))
        }
        (None, None, Some(path)) => read_secret(path),
        (None, None, None) => {
            bail!("a secret of the cluster is needed: --cluster-secret-file FILE, or {SECRET_VARIABLE}")
        }
    };
    read.map_err(|error| anyhow!("{error}"))
}

fn random<const N: usize>() -> anyhow::Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| anyhow!("the system gives no random bytes"))?;
    Ok(bytes)
}

/// Count the nodes whose keys are as the operation wants them.
fn done(report: &Report, operation: &Operation) -> usize {
    // A node that did not answer shows no keys; it must not count as having removed one.
    let is_done = |node: &&NodeKeys| !node.keys.is_empty() && operation.holds(&node.keys);
    report.nodes.iter().filter(is_done).count()
}

/// Count the nodes that the operation is meant for. A list is about those that are there.
fn concerned(report: &Report, operation: &Operation) -> usize {
    report.nodes.len() + if *operation == Operation::List { 0 } else { report.down }
}

fn outcome(report: &Report, operation: &Operation) -> ExitCode {
    match done(report, operation) {
        all if all == concerned(report, operation) => ExitCode::SUCCESS,
        0 => ExitCode::from(FAILED),
        _ => ExitCode::from(IN_PART),
    }
}

fn shown(report: &Report, operation: &Operation, output: Output) -> String {
    match output {
        Output::Json => {
            let report = json!({
                "fingerprint": operation.fingerprint(),
                "done": done(report, operation),
                "of": concerned(report, operation),
                "down": report.down,
                "absent": report.absent,
                "refused": report.refused,
                "keys": spread(report),
                "nodes": report.nodes,
            });
            format!("{report:#}\n")
        }
        Output::Table | Output::Wide if report.refused.is_some() => keys(report),
        Output::Table if *operation == Operation::List => keys(report),
        Output::Table => summary(report, operation),
        Output::Wide => format!("{}\n{}{}", keys(report), nodes(report), summary(report, operation)),
    }
}

fn summary(report: &Report, operation: &Operation) -> String {
    let (done, of) = (done(report, operation), concerned(report, operation));
    let Some(fingerprint) = operation.fingerprint() else { return String::new() };
    let (it, how) = match (operation, of) {
        (Operation::Use { .. }, 1) => ("uses", "key"),
        (Operation::Use { .. }, _) => ("use", "key"),
        (Operation::Remove { .. }, 1) => ("has", "no key"),
        (Operation::Remove { .. }, _) => ("have", "no key"),
        (_, 1) => ("has", "key"),
        (_, _) => ("have", "key"),
    };
    let nodes = if of == 1 { "node" } else { "nodes" };
    format!("{done} of {of} {nodes} {it} {how} {fingerprint}\n")
}

/// A row for each key.
fn keys(report: &Report) -> String {
    let mut table = Table::new(&["KEY", "USED BY", "HELD BY"]);
    let of = report.nodes.len();
    for Spread { fingerprint, used_by, held_by } in spread(report) {
        table.row([fingerprint.to_string(), format!("{used_by} of {of}"), format!("{held_by} of {of}")]);
    }
    table.render()
}

/// How many nodes use and hold a key.
#[derive(Debug, Serialize)]
struct Spread {
    fingerprint: Fingerprint,
    used_by: usize,
    held_by: usize,
}

fn spread(report: &Report) -> Vec<Spread> {
    let mut spread: Vec<Spread> = Vec::new();
    for key in report.nodes.iter().flat_map(|node| &node.keys) {
        let used = usize::from(key.used);
        match spread.iter_mut().find(|known| known.fingerprint == key.fingerprint) {
            Some(known) => (known.used_by, known.held_by) = (known.used_by + used, known.held_by + 1),
            None => spread.push(Spread { fingerprint: key.fingerprint, used_by: used, held_by: 1 }),
        }
    }
    spread
}

/// A row for each node.
fn nodes(report: &Report) -> String {
    let mut table = Table::new(&["NODE", "ADDRESS", "USES", "HOLDS", "ERROR"]);
    for node in &report.nodes {
        let of = |used: bool| {
            let keys = node.keys.iter().filter(|key| key.used == used);
            keys.map(|key| key.fingerprint.to_string()).collect::<Vec<_>>().join(" ")
        };
        let error = node.error.clone().unwrap_or_default();
        table.row([node.node.to_string(), node.address.clone(), of(true), of(false), error]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use bruit_gossip::NodeId;

    use super::*;
    use bruit_cluster::keys::HeldKey;

    fn fingerprint(number: u8) -> Fingerprint {
        Secret::new([number; 32]).fingerprint()
    }

    /// Nodes by the keys that they hold, the used key first.
    fn report(nodes: &[&[u8]]) -> Report {
        let node = |(at, numbers): (usize, &&[u8])| {
            let keys = numbers.iter().enumerate();
            let keys = keys.map(|(at, number)| HeldKey { fingerprint: fingerprint(*number), used: at == 0 });
            let keys: Vec<_> = keys.collect();
            let error = keys.is_empty().then(|| "no response\x1b[2J".to_owned());
            NodeKeys { node: NodeId::new(at as u64 + 1), address: format!("10.0.0.{at}:4160"), keys, error }
        };
        Report {
            refused: None,
            nodes: nodes.iter().enumerate().map(node).collect(),
            down: 0,
            absent: Vec::new(),
        }
    }

    #[test]
    fn it_is_said_how_many_nodes_are_as_asked() {
        let remove = Operation::Remove { fingerprint: fingerprint(1), force: true };
        let activate = Operation::Use { fingerprint: fingerprint(2), force: false };
        let install = Operation::Install { key: Secret::new([2; 32]) };
        let (one, two) = (fingerprint(1), fingerprint(2));
        for (nodes, operation, text, code) in [
            (&[&[2, 1][..], &[1, 2], &[1, 2]][..], &install, format!("3 of 3 nodes have key {two}\n"), 0),
            (&[&[2, 1], &[1, 2], &[]], &install, format!("2 of 3 nodes have key {two}\n"), IN_PART),
            (&[&[2, 1], &[1, 2]], &activate, format!("1 of 2 nodes use key {two}\n"), IN_PART),
            (&[&[2], &[]], &remove, format!("1 of 2 nodes have no key {one}\n"), IN_PART),
            (&[&[1]], &activate, format!("0 of 1 node uses key {two}\n"), FAILED),
        ] {
            let report = report(nodes);
            assert_eq!(shown(&report, operation, Output::Table), text);
            assert_eq!(outcome(&report, operation), ExitCode::from(code), "{text}");
        }
    }

    #[test]
    fn tables_show_each_key_and_each_node() {
        let report = report(&[&[1, 2], &[2], &[]]);
        let (one, two) = (fingerprint(1), fingerprint(2));
        let list = shown(&report, &Operation::List, Output::Table);
        assert_eq!(
            list,
            format!("KEY       USED BY  HELD BY\n{one}  1 of 3   1 of 3\n{two}  1 of 3   2 of 3\n")
        );
        let wide = shown(&report, &Operation::List, Output::Wide);
        assert!(wide.contains(&format!("10.0.0.0:4160  {one}  {two}  -")), "{wide}");
        assert!(wide.contains("no response[2J") && !wide.contains('\x1b'), "{wide}");
        let json: serde_json::Value =
            serde_json::from_str(&shown(&report, &Operation::List, Output::Json)).unwrap();
        assert_eq!(json["nodes"][0]["keys"][0], json!({ "fingerprint": one, "used": true }));
        assert_eq!(json["keys"][1], json!({ "fingerprint": two, "used_by": 1, "held_by": 2 }));
        assert_eq!((&json["done"], &json["of"]), (&json!(2), &json!(3)));
    }

    #[test]
    fn generated_secrets_are_secrets_and_differ() {
        let secrets: [Secret; 2] = std::array::from_fn(|_| Secret::new(random().unwrap()));
        assert_ne!(secrets[0], secrets[1]);
        assert_eq!(given(&secrets[0].reveal()).unwrap(), secrets[0]);
        let error = given("1234").unwrap_err().to_string();
        assert!(error.contains("64 characters") && !error.contains("1234"), "{error}");
    }
}
