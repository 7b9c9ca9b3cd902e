//! `bruit lookup`: show the nodes that hold a topic.

use std::process::ExitCode;

use bruit_fetch::{HttpServer, escaped};
use bruit_wire::{Endpoint, TopicName};
use clap::Args;
use serde_json::Value;

use crate::{
    client::{TcpAddress, http::Http, queue_name::QueueName, queues, show::ShowArgs},
    terminal::table::{self, Table},
};

/// Arguments of `bruit lookup`.
#[derive(Debug, Args)]
#[command(
    after_help = "Prints a table on a terminal, and otherwise the JSON of nsqlookupd's /lookup. The exit \
    code is 3 if the mesh does not know the topic."
)]
pub struct LookupArgs {
    /// The topic
    topic: TopicName,
    #[command(flatten)]
    show: ShowArgs,
}

/// Show the nodes that hold a topic.
///
/// # Errors
/// The node cannot be reached, or gives an invalid answer.
pub async fn run(args: &LookupArgs) -> anyhow::Result<ExitCode> {
    let http = args.show.node.http();
    let found = lookup(&http, &args.topic).await?;
    let found = queues::known(&http, &QueueName::new(&args.topic, None), found).await?;
    args.show.print(&found, |wide| lookup_table(&found, wide))?;
    Ok(ExitCode::SUCCESS)
}

/// Ask the node at `http` about a topic, and for all its producers. `None` if the mesh does not know it.
///
/// # Errors
/// As [`Http::json`].
pub async fn lookup(http: &Http, topic: &TopicName) -> anyhow::Result<Option<Value>> {
    http.json_if_known(&format!("/lookup?topic={}&relay=false", escaped(topic.as_str()))).await
}

/// The same for a consumer that takes relayed messages. It is sent only to nodes that serve it.
pub(crate) async fn lookup_with_relay(http: &Http, topic: &TopicName) -> anyhow::Result<Option<Value>> {
    http.json_if_known(&format!("/lookup?topic={}", escaped(topic.as_str()))).await
}

/// The client addresses of the producers that the [`lookup`] at `http` has `found`.
pub fn producers(http: &Http, found: &Value) -> impl Iterator<Item = TcpAddress> {
    found["producers"].as_array().into_iter().flatten().filter_map(|producer| {
        Some(TcpAddress { endpoint: at(producer, "tcp_port")?, token_rule: http.rule_of(producer) })
    })
}

/// Their HTTP addresses.
pub(crate) fn http_of_producers(http: &Http, found: &Value) -> impl Iterator<Item = HttpServer> {
    found["producers"].as_array().into_iter().flatten().filter_map(|producer| {
        let mut server = HttpServer::plain(at(producer, "http_port")?);
        server.token_rule = http.rule_of(producer);
        Some(server)
    })
}

fn at(producer: &Value, port: &str) -> Option<Endpoint> {
    let port = u16::try_from(producer[port].as_u64()?).ok()?;
    Endpoint::new(producer["broadcast_address"].as_str()?, port)
}

fn lookup_table(found: &Value, wide: bool) -> String {
    let mut heading = vec!["CLIENTS", "HTTP", "HOST", "ZONE"];
    if wide {
        heading.extend(["REGION", "VERSION", "REMOTE"]);
    }
    let mut table = Table::new(&heading);
    let producers: Vec<&Value> = found["producers"].as_array().into_iter().flatten().collect();
    for producer in &producers {
        let text = |key: &str| producer[key].as_str().unwrap_or_default().to_owned();
        let address = |port: &str| at(producer, port).map(|found| found.to_string()).unwrap_or_default();
        let mut row =
            vec![address("tcp_port"), address("http_port"), text("hostname"), text("topology_zone")];
        if wide {
            row.extend([text("topology_region"), text("version"), text("remote_address")]);
        }
        table.row(row);
    }
    let channels = strings(&found["channels"]);
    let channels = if channels.is_empty() { "none".to_owned() } else { channels.join(" ") };
    let nodes = if producers.is_empty() { "no node has it now\n".to_owned() } else { table.render() };
    format!("{nodes}channels: {}\n", table::printable(&channels))
}

fn strings(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found() -> Value {
        serde_json::json!({ "channels": ["c", "d"], "producers": [
            { "remote_address": "10.0.0.1:4160", "hostname": "a", "broadcast_address": "10.0.0.1",
              "tcp_port": 4150, "http_port": 0, "version": "1.3.0", "topology_zone": "z" },
            { "broadcast_address": "fd00::1", "tcp_port": 4150, "http_port": 4151 },
            { "hostname": "damaged" },
        ]})
    }

    #[tokio::test]
    async fn producers_are_addresses_to_connect_to() {
        let http = Http::new(crate::client::http::address("lookup:4161").unwrap());
        let shown: Vec<String> = producers(&http, &found()).map(|address| address.to_string()).collect();
        assert_eq!(shown, ["10.0.0.1:4150", "[fd00::1]:4150"]);
        assert_eq!(producers(&http, &Value::Null).count(), 0);
    }

    #[test]
    fn a_topic_is_shown_with_its_nodes_and_channels() {
        let shown = lookup_table(&found(), false);
        assert!(
            shown.starts_with("CLIENTS         HTTP            HOST     ZONE\n10.0.0.1:4150   -"),
            "{shown}"
        );
        assert!(shown.ends_with("-               -               damaged  -\nchannels: c d\n"), "{shown}");
        let nobody = lookup_table(&serde_json::json!({ "channels": [], "producers": [] }), false);
        assert_eq!(nobody, "no node has it now\nchannels: none\n");
    }
}
