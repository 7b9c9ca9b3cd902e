//! `bruit debug bundle`: the state of a node in one file, for a bug report.

use std::{fs::OpenOptions, io::Write, os::unix::fs::OpenOptionsExt, path::PathBuf, process::ExitCode};

use anyhow::Context;
use clap::{Args, Subcommand};
use regex::Regex;
use serde_json::{Value, json};

use crate::{
    client::{http::Http, node::NodeArgs},
    private,
    terminal::{exit::IN_PART, table},
    version,
};

/// The parts of a bundle. None of these endpoints returns messages, keys, or what clients say about themselves.
const PARTS: [(&str, &str); 10] = [
    ("health", "/health/ready"),
    ("settings", "/mesh/settings"),
    ("log", "/mesh/log"),
    ("members", "/mesh/members"),
    ("mesh", "/mesh/stats"),
    ("copies", "/mesh/copies"),
    ("queues", "/mesh/queues"),
    ("policies", "/policies"),
    ("stats", "/stats?format=json&include_clients=false"),
    ("metrics", "/metrics"),
];

/// A URL, with its scheme and host as groups. Any other part may hold credentials.
const URL: &str = r"(https?://)(?:[^\s/]*@)?([^\s/?#,]*)[^\s,]*";

/// Arguments of `bruit debug`.
#[derive(Debug, Args)]
pub struct DebugArgs {
    #[command(subcommand)]
    command: DebugCommand,
}

#[derive(Debug, Subcommand)]
enum DebugCommand {
    /// Write a node's settings, log and stats to a file, without messages or secrets
    #[command(after_help = "The file names hosts, topics, channels and policies.\n\n\
        Exit codes: 0 done, 1 the node does not respond, 4 some parts are missing.")]
    Bundle {
        /// The file to create, or - for standard output
        #[arg(default_value = "bruit-debug.json")]
        file: PathBuf,
        #[command(flatten)]
        node: NodeArgs,
    },
}

/// Write a bundle.
///
/// # Errors
/// The node does not answer, or the file exists or cannot be written.
pub async fn run(args: &DebugArgs) -> anyhow::Result<ExitCode> {
    let DebugCommand::Bundle { file, node } = &args.command;
    let (http, system) = (node.http(), rustix::system::uname());
    let mut bundle = json!({
        "info": http.json("/info").await?,
        "collector": {
            "version": version::long(),
            "time": jiff::Timestamp::now().to_string(),
            "kernel": system.release().to_string_lossy(),
            "machine": system.machine().to_string_lossy(),
        },
    });
    let mut code = ExitCode::SUCCESS;
    for (name, target) in PARTS {
        bundle[name] = part(&http, target).await.unwrap_or_else(|error| {
            remark!("bruit: {name} is missing: {error}");
            code = ExitCode::from(IN_PART);
            json!({ "error": error.to_string() })
        });
    }
    redact(&mut bundle, &Regex::new(URL)?);
    if file.as_os_str() == "-" {
        private::restrict_output(private::SECRET);
        table::print(&format!("{bundle:#}\n"))?;
        return Ok(code);
    }
    let created = OpenOptions::new().write(true).create_new(true).mode(private::SECRET).open(file);
    created
        .and_then(|mut file| file.write_all(format!("{bundle:#}\n").as_bytes()))
        .with_context(|| format!("cannot write {}", file.display()))?;
    say!("wrote {}; it names hosts, topics and channels, so read it before you share it", file.display());
    Ok(code)
}

/// An answer as JSON, or else as its lines. A probe that fails with 503 is an answer, too.
async fn part(http: &Http, target: &str) -> anyhow::Result<Value> {
    let answer = http.get(target).await?;
    if answer.status != 200 && !(answer.status == 503 && target.starts_with("/health/")) {
        return Err(answer.refusal());
    }
    Ok(serde_json::from_slice(&answer.body)
        .unwrap_or_else(|_| String::from_utf8_lossy(&answer.body).lines().collect()))
}

fn redact(value: &mut Value, url: &Regex) {
    match value {
        Value::String(text) => *text = url.replace_all(text, "$1$2").into_owned(),
        Value::Array(items) => items.iter_mut().for_each(|item| redact(item, url)),
        Value::Object(fields) => fields.values_mut().for_each(|field| redact(field, url)),
        _ => {}
    }
}
