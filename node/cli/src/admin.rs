//! `bruit nsqadmin`: the web UI where nsqadmin was, with nsqadmin's flags.

use std::{net::SocketAddr, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::{Context, bail};
use bruit_access::http_client::{HttpClient, HttpServer};
use bruit_env::{exit, real};
use bruit_node::{Door, serve_door};
use bruit_wire::parse_duration;
use clap::Args;
use serde::Deserialize;

use super::{client::Access, http, log, serve, settings};

/// Arguments of `bruit nsqadmin`.
#[derive(Debug, Args)]
#[command(
    after_help = "Serves the web UI of the mesh to which the given nodes or nsqlookupds belong. It holds nothing and joins \
    nothing, so it needs no secret: every request goes to one of the nodes, and to another if that does not answer.\n\
    nsqadmin's other flags are accepted and have no effect: the nodes have charts of their own, know who may change \
    something (--http-auth), and tell others of changes (--notification-http-endpoint)."
)]
pub(super) struct AdminArgs {
    /// Where to serve it
    #[arg(long, value_name = "ADDR", default_value = "0.0.0.0:4171")]
    http_address: String,
    /// HTTP address of an nsqlookupd or a node; may be repeated
    #[arg(long, value_name = "HOST:PORT", value_parser = http::address)]
    lookupd_http_address: Vec<HttpServer>,
    /// HTTP address of a node; may be repeated
    #[arg(long, value_name = "HOST:PORT", value_parser = http::address)]
    nsqd_http_address: Vec<HttpServer>,
    /// Path below which it is served
    #[arg(long, value_name = "PATH", default_value = "/")]
    base_path: String,
    /// Name under which browsers reach it, if that is not its address; may be repeated
    #[arg(long, value_name = "HOST")]
    ui_host: Vec<String>,
    /// nsqadmin's file of settings (TOML)
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Time to connect to a node
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_duration)]
    http_client_connect_timeout: Duration,
    /// Time for a node's answer
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    http_client_request_timeout: Duration,
    #[command(flatten)]
    ignored: Ignored,
}

/// Flags of nsqadmin that mean nothing here.
#[derive(Debug, Args)]
struct Ignored {
    #[arg(long, hide = true)]
    acl_http_header: Option<String>,
    #[arg(long, hide = true)]
    admin_user: Vec<String>,
    #[arg(long, hide = true)]
    allow_config_from_cidr: Option<String>,
    #[arg(long, hide = true)]
    dev_static_dir: Option<String>,
    #[arg(long, hide = true)]
    graphite_url: Option<String>,
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    proxy_graphite: Option<bool>,
    #[arg(long, hide = true)]
    notification_http_endpoint: Option<String>,
    #[arg(long, hide = true)]
    statsd_counter_format: Option<String>,
    #[arg(long, hide = true)]
    statsd_gauge_format: Option<String>,
    #[arg(long, hide = true)]
    statsd_prefix: Option<String>,
    #[arg(long, hide = true)]
    statsd_interval: Option<String>,
    #[arg(long, hide = true)]
    log_level: Option<String>,
    #[arg(long, hide = true)]
    log_prefix: Option<String>,
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    verbose: Option<bool>,
}

/// The part of nsqadmin's file that means something here.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct File {
    http_address: Option<String>,
    nsqlookupd_http_addresses: Vec<String>,
    nsqd_http_addresses: Vec<String>,
}

/// Serve the web UI until a signal stops it.
///
/// # Errors
/// No node is named, or the address cannot be listened on.
pub(super) fn run(args: &AdminArgs) -> anyhow::Result<ExitCode> {
    log::start(&bruit_node::LogControl::default())?;
    let file = args.config.as_ref().map(|path| {
        let text =
            std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
        toml::from_str::<File>(&text).with_context(|| format!("{} is not nsqadmin's file", path.display()))
    });
    let file = file.transpose()?.unwrap_or_default();
    let known = known(args, &file)?;
    if let Some(flag) = args.ignored.first() {
        tracing::warn!("--{flag} has no effect: `bruit help ui` says what the nodes do instead");
    }
    // The flag has a default, so only another value of it counts more than the file.
    let address = match (&file.http_address, args.http_address.as_str()) {
        (Some(address), "0.0.0.0:4171") => address,
        (_, address) => address,
    };
    let address =
        settings::address(address).map_err(|why| anyhow::anyhow!("--http-address {address:?} {why}"))?;
    let background = serve::background()?;
    let stopping = serve::watch_signals(&background).context("cannot listen to signals")?;
    let env = real::env(background.handle().clone(), background.handle().clone());
    let own = rustix::system::uname().nodename().to_str().map(str::to_owned);
    let door = Door {
        known,
        base_path: args.base_path.trim_end_matches('/').to_owned(),
        hosts: own.into_iter().chain(args.ui_host.iter().cloned()).collect(),
        client: HttpClient::new(&env, Access::chosen().trust),
        patience: (args.http_client_connect_timeout, args.http_client_request_timeout),
    };
    let (exit, exiting) = exit::channel();
    background.spawn(async move {
        let _ = stopping.await;
        exit.tell();
    });
    let path = args.base_path.trim_matches('/').to_owned();
    let greet = move |address: SocketAddr| {
        tracing::info!("HTTP: listening on {address}");
        tracing::info!("web UI: http://{}/{path}", serve::reachable(address));
    };
    let served = background.block_on(serve_door(door, address, &env, exiting, greet));
    background.shutdown_timeout(serve::LAST_OPERATIONS);
    served.with_context(|| format!("cannot listen on {address}"))?;
    Ok(ExitCode::SUCCESS)
}

fn known(args: &AdminArgs, file: &File) -> anyhow::Result<Vec<HttpServer>> {
    let mut known: Vec<HttpServer> =
        args.nsqd_http_address.iter().chain(&args.lookupd_http_address).cloned().collect();
    if known.is_empty() {
        for text in file.nsqd_http_addresses.iter().chain(&file.nsqlookupd_http_addresses) {
            known.push(http::address(text).map_err(|why| anyhow::anyhow!("{text:?} in the file {why}"))?);
        }
    }
    if known.is_empty() {
        bail!("name a node with --nsqd-http-address HOST:4151, or an nsqlookupd with --lookupd-http-address");
    }
    Ok(known)
}

impl Ignored {
    /// The first of these flags that was given, apart from those of the log.
    fn first(&self) -> Option<&'static str> {
        let given = [
            (self.acl_http_header.is_some(), "acl-http-header"),
            (!self.admin_user.is_empty(), "admin-user"),
            (self.allow_config_from_cidr.is_some(), "allow-config-from-cidr"),
            (self.dev_static_dir.is_some(), "dev-static-dir"),
            (self.graphite_url.is_some(), "graphite-url"),
            (self.proxy_graphite.is_some(), "proxy-graphite"),
            (self.notification_http_endpoint.is_some(), "notification-http-endpoint"),
            (self.statsd_counter_format.is_some(), "statsd-counter-format"),
            (self.statsd_gauge_format.is_some(), "statsd-gauge-format"),
            (self.statsd_prefix.is_some(), "statsd-prefix"),
            (self.statsd_interval.is_some(), "statsd-interval"),
        ];
        given.into_iter().find_map(|(is_given, flag)| is_given.then_some(flag))
    }
}
