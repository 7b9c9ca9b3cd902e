//! `bruit route`: which topics get copies of what is published to others.

use std::process::ExitCode;

use anyhow::{Context, bail};
use bruit_fetch::{escaped, message_headers};
use bruit_policy::AND;
use bruit_rest::http::{Explained, ReachedRow, RouteRow, Routes};
use bruit_watch::watch::labels::Labels;
use bruit_wire::TopicName;
use bytes::Bytes;
use clap::{Args, Subcommand};
use http::Request;

use super::policy::{author, reach};
use crate::{
    client::{
        headers::header_block, http::read, node::NodeArgs, queue_name::QueueName, queues, show::ShowArgs,
    },
    terminal::{
        exit::{NOT_FOUND, stop},
        table::{self, Table, local_time},
    },
};

/// Arguments of `bruit route`.
#[derive(Debug, Args)]
#[command(
    after_help = "A route applies on all nodes, to what is published from then on. `bruit help routes` says more."
)]
pub struct RouteArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Add a route: `bruit route add 'shop.*' audit`
    Add {
        #[command(flatten)]
        route: Named,
        /// Accept a condition that looks like a mistake
        #[arg(long)]
        force: bool,
    },
    /// Remove a route
    Rm(Named),
    /// List all routes, or those to and from a topic
    Ls {
        /// The topic
        topic: Option<TopicName>,
        #[command(flatten)]
        show: ShowArgs,
    },
    /// Show which topics a message would reach, without publishing it
    Explain {
        /// The topic of the publish
        topic: TopicName,
        /// The body of the message
        #[arg(default_value = "", hide_default_value = true)]
        body: String,
        /// A header of the message; may be repeated
        #[arg(short = 'H', long = "header", value_name = "NAME: VALUE")]
        headers: Vec<String>,
        #[command(flatten)]
        show: ShowArgs,
    },
}

#[derive(Debug, Args)]
struct Named {
    /// The topic that messages are published to, with * for any characters
    source: String,
    /// The topic that gets copies
    target: String,
    /// Only messages that meet this condition, such as 'header:type ~ invoice.*'; if repeated, all have to match
    #[arg(long, value_name = "CONDITION")]
    only: Vec<String>,
    /// Only messages that take no route with --only
    #[arg(long, conflicts_with = "only")]
    otherwise: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// Add, remove or show routes.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub async fn run(args: &RouteArgs) -> anyhow::Result<ExitCode> {
    match &args.action {
        Action::Add { route, force } => {
            change(route, if *force { "add?force=true&" } else { "add?" }, "added").await
        }
        Action::Rm(route) => change(route, "remove?", "removed").await,
        Action::Ls { topic, show } => {
            let query =
                topic.as_ref().map(|topic| format!("?topic={}", escaped(topic.as_str()))).unwrap_or_default();
            let document = show.node.http().json(&format!("/routes{query}")).await?;
            let Routes { routes, amqp_labels } = read(&document, "shows its routes")?;
            if let Some(topic) = topic.as_ref().filter(|_| routes.is_empty()) {
                check_name(topic, show).await?;
            }
            show.print(&document, |_| listed(&routes, &amqp_labels))?;
            Ok(ExitCode::SUCCESS)
        }
        Action::Explain { topic, body, headers, show } => explain(topic, body, headers, show).await,
    }
}

async fn change(route: &Named, verb: &str, done: &str) -> anyhow::Result<ExitCode> {
    let Named { source, target, only, otherwise, node } = route;
    let only = if only.is_empty() { String::new() } else { format!("&only={}", escaped(only.join(AND))) };
    let named = format!("source={}&target={}{only}&otherwise={otherwise}", escaped(source), escaped(target));
    let answer = node.http().post(&format!("/routes/{verb}{named}{}&format=json", author()), b"").await?;
    match answer.status {
        400 => bail!("{}", answer.message()),
        404 if answer.message() != "NOT_FOUND" => return Err(stop(NOT_FOUND, answer.message())),
        _ => answer.ensure_success()?,
    }
    table::print(&format!("the route from {source} to {target} is {done}{}\n", reach(&answer)?))?;
    Ok(ExitCode::SUCCESS)
}

async fn explain(
    topic: &TopicName,
    body: &str,
    headers: &[String],
    show: &ShowArgs,
) -> anyhow::Result<ExitCode> {
    let target = format!("/routes/explain?topic={}", escaped(topic.as_str()));
    let mut request =
        Request::post(target).body(Bytes::from(body.to_owned())).context("the topic cannot be sent")?;
    message_headers::to_http(header_block(headers)?.headers(), request.headers_mut());
    let document = show.node.http().send(request).await?.json()?;
    let Explained { topics, amqp_labels } = read(&document, "explains its routes")?;
    if matches!(&topics[..], [own] if own.stores) {
        check_name(topic, show).await?;
    }

    let mut table = Table::new(&["TOPIC", "STORED", "BY THE ROUTE FROM", "MESSAGES"]);
    for ReachedRow { topic, stores, route } in &topics {
        let (from, which) = route
            .as_ref()
            .map(|route| (label(&route.source, &amqp_labels), which(route)))
            .unwrap_or_default();
        table.row([
            label(topic.as_str(), &amqp_labels),
            if *stores { "yes" } else { "no" }.to_owned(),
            from,
            which,
        ]);
    }
    let dropped = if topics.iter().any(|it| it.stores) { "" } else { "no topic would store this message\n" };
    show.print(&document, |_| table.render() + dropped)?;
    Ok(ExitCode::SUCCESS)
}

/// Any name is a topic without routes. It may be meant as that of an exchange, though.
async fn check_name(topic: &TopicName, show: &ShowArgs) -> anyhow::Result<()> {
    queues::all(&show.node.http()).await.unwrap_or_default().check_name(&QueueName::new(topic, None), true)
}

fn label(topic: &str, labels: &Labels) -> String {
    labels.get(topic).map_or(topic, String::as_str).to_owned()
}

fn which(route: &RouteRow) -> String {
    let binding = route.binding.as_ref().map(|binding| format!("binding {binding}"));
    route
        .only
        .clone()
        .or(binding)
        .unwrap_or_else(|| if route.otherwise { "otherwise" } else { "all" }.to_owned())
}

fn listed(routes: &[RouteRow], labels: &Labels) -> String {
    if routes.is_empty() {
        return "no routes\n".to_owned();
    }
    let mut table = Table::new(&["FROM", "TO", "MESSAGES", "SET", "BY"]);
    for route in routes {
        table.row([
            label(&route.source, labels),
            label(&route.target, labels),
            which(route),
            route.set_ms.map(local_time).unwrap_or_default(),
            route.by.clone(),
        ]);
    }
    table.render()
}
