//! `bruit nsqadmin`: the web UI where nsqadmin was, with nsqadmin's flags.

use std::{net::SocketAddr, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::{Context, bail};
use bruit_env::{exit, real};
use bruit_fetch::{Bounds, Dialer, HttpClient, HttpServer};
use bruit_layers::certificates::{FlagFile, Trust};
use bruit_nsqadmin::{Nsqadmin, Upstreams};
use bruit_wire::{mistake::Mistake, parse_duration};
use clap::Args;
use serde::Deserialize;
use toml::de::DeTable;

use super::serve;
use crate::{
    client::{http, reload},
    log, settings, text,
};

/// Arguments of `bruit nsqadmin`.
#[derive(Debug, Args)]
#[command(
    after_help = "Serves nsqadmin's API and a web UI for the given nsqds or nsqlookupds, classic or bruit. It stores \
    nothing and joins nothing, so it needs no secret.\n\
    nsqadmin's flags for Graphite and notifications are accepted and have no effect: bruit nodes have their own charts, \
    and report changes themselves (--notification-http-endpoint)."
)]
pub(crate) struct AdminArgs {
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
    /// Other hosts that it serves: addresses, networks such as 10.0.0.0/24, or any; may be repeated [env: BRUIT_TRUST]
    #[arg(long, value_name = "LIST")]
    trust: Vec<String>,
    /// nsqadmin's file of settings (TOML)
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Time to connect to a node
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_duration)]
    http_client_connect_timeout: Duration,
    /// Time for a node's response
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    http_client_request_timeout: Duration,
    /// A user who may change things; may be repeated. Without one, everybody may
    #[arg(long, value_name = "NAME")]
    admin_user: Vec<String>,
    /// Header in which an authenticating proxy names the user [default: X-Forwarded-User]
    #[arg(long, value_name = "HEADER")]
    acl_http_header: Option<String>,
    #[command(flatten)]
    tls: ClientTls,
    #[command(flatten)]
    ignored: Ignored,
}

/// TLS towards the nodes, as flags or in the file. An empty path means none.
#[derive(Debug, Default, Args, Deserialize)]
#[serde(default)]
struct ClientTls {
    /// CAs of the nodes' certificates (PEM)
    #[arg(long, value_name = "FILE")]
    http_client_tls_root_ca_file: Option<String>,
    /// Certificate to present to nodes (PEM)
    #[arg(long, value_name = "FILE")]
    http_client_tls_cert: Option<String>,
    /// Its key (PEM)
    #[arg(long, value_name = "FILE")]
    http_client_tls_key: Option<String>,
    /// Accept any certificate
    #[arg(long)]
    http_client_tls_insecure_skip_verify: bool,
}

/// Flags of nsqadmin that mean nothing here.
#[derive(Debug, Args)]
struct Ignored {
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
    trust: Vec<String>,
    admin_users: Vec<String>,
    acl_http_header: Option<String>,
    #[serde(flatten)]
    tls: ClientTls,
}

impl File {
    fn parse(text: &str) -> Result<Self, Mistake> {
        let root =
            DeTable::parse(text).map_err(|error| Mistake::not_toml(text, error.span(), error.message()))?;
        Self::deserialize(toml::de::Deserializer::from(root))
            .map_err(|error| Mistake::in_toml(text, error.span(), error.message()))
    }
}

/// Serve the web UI until a signal stops it.
///
/// # Errors
/// No node is named, or the address cannot be listened on.
pub(crate) fn run(args: &AdminArgs) -> anyhow::Result<ExitCode> {
    log::start(&bruit_node::LogControl::default())?;
    let file = args.config.as_ref().map(|path| {
        let text = text::read(path, 1 << 20).with_context(|| format!("cannot read {}", path.display()))?;
        File::parse(&text).map_err(|mistake| anyhow::anyhow!("{}:{mistake}", path.display()))
    });
    let file = file.transpose()?.unwrap_or_default();
    let (nsqds, lookupds) = upstreams(args, &file)?;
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
    let stopping = serve::watch_signals(&background)?;
    let env = real::env(background.handle().clone(), background.handle().clone());
    let own = rustix::system::uname().nodename().to_str().map(str::to_owned);
    let (connect, answer) = (args.http_client_connect_timeout, args.http_client_request_timeout);
    let trust = args.tls.trust(&file.tls)?;
    background.block_on(async { reload::at_hangup(trust.clone()) })?;
    let client = HttpClient::over(Dialer::new(&env, trust, None).reloading_at(&reload::HANGUPS));
    let header = args.acl_http_header.as_ref().or(file.acl_http_header.as_ref());
    let header = header.filter(|name| !name.is_empty()).map_or("X-Forwarded-User", String::as_str);
    let nsqadmin = Nsqadmin {
        upstreams: Upstreams {
            lookupds,
            nsqds,
            client,
            bounds: Bounds { connect, answer, ..http::NODE_BOUNDS },
        },
        base_path: format!("/{}", args.base_path.trim_matches('/')).trim_end_matches('/').to_owned(),
        hosts: own.into_iter().chain(args.ui_host.iter().cloned()).collect(),
        trust: super::trust::of(&args.trust, &file.trust)?,
        admins: if args.admin_user.is_empty() { &file.admin_users } else { &args.admin_user }.clone(),
        user_header: header.parse().with_context(|| format!("--acl-http-header {header:?}"))?,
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
    let served = background.block_on(bruit_nsqadmin::serve(nsqadmin, address, &env, exiting, greet));
    background.shutdown_timeout(serve::LAST_OPERATIONS);
    served.with_context(|| format!("cannot listen on {address}"))?;
    Ok(ExitCode::SUCCESS)
}

/// The nsqds and the nsqlookupds: those of the flags, or else those of the file.
fn upstreams(args: &AdminArgs, file: &File) -> anyhow::Result<(Vec<HttpServer>, Vec<HttpServer>)> {
    if !args.nsqd_http_address.is_empty() || !args.lookupd_http_address.is_empty() {
        return Ok((args.nsqd_http_address.clone(), args.lookupd_http_address.clone()));
    }
    if file.nsqd_http_addresses.is_empty() && file.nsqlookupd_http_addresses.is_empty() {
        bail!("name a node with --nsqd-http-address HOST:4151, or an nsqlookupd with --lookupd-http-address");
    }
    let parse =
        |text: &String| http::address(text).map_err(|why| anyhow::anyhow!("{text:?} in the file {why}"));
    let parse_all = |texts: &[String]| texts.iter().map(parse).collect::<anyhow::Result<_>>();
    Ok((parse_all(&file.nsqd_http_addresses)?, parse_all(&file.nsqlookupd_http_addresses)?))
}

impl ClientTls {
    fn trust(&self, file: &Self) -> anyhow::Result<Trust> {
        let named = |flag, field: fn(&Self) -> &Option<String>| {
            let path = field(self).as_ref().or(field(file).as_ref()).filter(|path| !path.is_empty())?;
            Some(FlagFile { flag, path: path.into() })
        };
        let cert = named("http-client-tls-cert", |tls| &tls.http_client_tls_cert);
        let key = named("http-client-tls-key", |tls| &tls.http_client_tls_key);
        if cert.is_some() != key.is_some() {
            bail!("give both --http-client-tls-cert and --http-client-tls-key, or neither");
        }
        Ok(Trust {
            authorities: named("http-client-tls-root-ca-file", |tls| &tls.http_client_tls_root_ca_file),
            shown: cert.zip(key),
            anyone: self.http_client_tls_insecure_skip_verify || file.http_client_tls_insecure_skip_verify,
        })
    }
}

impl Ignored {
    /// The first of these flags that was given, apart from those of the log.
    fn first(&self) -> Option<&'static str> {
        let given = [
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
