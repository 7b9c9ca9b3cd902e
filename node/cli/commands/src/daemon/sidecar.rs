//! `bruit sidecar`: serve an application on loopback, with a token in place of the mesh's secret.

mod credentials;
mod environment;

use std::{path::PathBuf, pin::pin, process::ExitCode, time::Duration};

use anyhow::Context;
use bruit_client::{Builder, nodes::node_address};
use bruit_env::{Reload, real};
use bruit_fetch::{HttpServer, Proxy};
use bruit_http::listen::{Address, listen};
use bruit_node::PushTarget;
use bruit_sidecar::{Settings, Sidecar, buffer::Buffer};
use bruit_wire::{Endpoint, parse_duration, parse_size};
use clap::Args;
use tokio::{runtime::Handle, select, signal::unix::SignalKind};

use self::{
    credentials::Credentials,
    environment::{Environment, GivenFlags},
};
use super::systemd;
use crate::{
    client::Access,
    log,
    settings::{self, SettingsError},
    system::{RELOADING, StopSignals, has_terminal, hostname, pass_on},
};

/// Arguments of `bruit sidecar`.
#[derive(Debug, Args)]
#[command(after_help = "bruit sidecar --node https://bruit:4152 --token-file /token/token\n\n\
    The application uses 127.0.0.1 as if a node ran there, and needs neither token nor TLS. The sidecar is no member of the mesh, \
    and stores nothing without --buffer. See `bruit help sidecars`, `bruit help buffering`, and `bruit help pull` for consuming over HTTP.")]
pub(crate) struct SidecarArgs {
    /// Any node of the mesh, with its HTTP port if that is not 4151; https://HOST:4152 encrypts everything, and http:// lets the token go to another host unencrypted. May be repeated, or a list with commas [env: BRUIT_NODE]
    #[arg(long, value_name = "HOST[:PORT]", value_parser = node_address, value_delimiter = ',')]
    node: Vec<HttpServer>,
    /// That node's port for NSQ's protocol, if it is forwarded under another number
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    node_tcp_port: Option<u16>,
    /// Reach the nodes through this HTTP proxy, with CONNECT: http://HOST:PORT, with USER:PASSWORD@ if it needs that [env: BRUIT_PROXY]
    // Parsed later, since clap's error would repeat the password.
    #[arg(long, value_name = "URL")]
    proxy: Option<String>,
    /// Store publishes in this directory and forward them, so that they succeed while no node is in reach
    #[arg(long, value_name = "DIR")]
    buffer: Option<PathBuf>,
    /// Refuse publishes while the buffer holds this much
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = parse_size, requires = "buffer")]
    buffer_size: u64,
    /// When it stops, wait for an empty buffer even while the mesh is out of reach or refuses, up to --stop-timeout
    #[arg(long, requires = "buffer")]
    drain_on_stop: bool,
    /// Where the application connects in NSQ's protocol, or a Unix socket
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:4150", value_parser = address)]
    tcp_address: Address,
    /// Where it uses HTTP and SQS, or a Unix socket
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:4151", value_parser = address)]
    http_address: Address,
    /// Serve only /metrics and the probes here too, such as 0.0.0.0:4153 for Prometheus
    #[arg(long, value_name = "ADDR", value_parser = address)]
    metrics_address: Option<Address>,
    /// Post a channel's messages to the application, and declare its policies, as a node's --push does; may be repeated [env: BRUIT_PUSH]
    #[arg(long, value_name = "TOPIC/CHANNEL=URL")]
    push: Vec<String>,
    /// How long all pushes of a channel may fail before they use attempts, one message at a time
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
    push_grace_period: Duration,
    /// Other hosts that it serves, with the token's permissions: addresses, networks such as 10.0.0.0/24, or any; may be repeated [env: BRUIT_TRUST]
    #[arg(long, value_name = "LIST")]
    trust: Vec<String>,
    #[arg(long, hide = true)]
    allow_remote: bool,
    /// Its name among the nodes' clients [default: the host's name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Prefer the nodes of this zone
    #[arg(long, value_name = "ZONE")]
    topology_zone: Option<String>,
    /// Pick a node at random; false prefers those in --node [default: true, unless only that node is on this host]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    spread: Option<bool>,
    /// How long a request waits while no node is in reach
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_duration)]
    node_timeout: Duration,
    /// How long open pushes and forwarding the buffer may take when it stops
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = parse_duration)]
    stop_timeout: Duration,
    /// Largest body of a request
    #[arg(long, value_name = "SIZE", default_value = "8MiB", value_parser = parse_size)]
    max_body_size: u64,
}

fn address(text: &str) -> Result<Address, String> {
    let socket = Endpoint::unix(text).and_then(|endpoint| endpoint.path().map(Into::into));
    socket.map_or_else(|| settings::address(text).map(Address::Tcp), |path| Ok(Address::Unix(path)))
}

/// Serve until a signal comes.
///
/// # Errors
/// The flags are wrong, or an address cannot be listened on.
pub(crate) async fn run(args: &SidecarArgs) -> anyhow::Result<ExitCode> {
    let (access, env) = (Access::chosen(), real::env(Handle::current(), Handle::current()));
    let wrong = |why: String| SettingsError(vec![why]);
    let variables = Environment::new(std::env::vars_os());
    let seeds = variables.nodes(&args.node).map_err(anyhow::Error::msg)?;
    let proxy = variables.proxy(args.proxy.as_deref()).map_err(wrong)?;
    let targets = variables.push(&args.push).map_err(wrong)?;
    let settings = args.settings(targets)?;
    log::start(&bruit_node::LogControl::default())?;
    // Before a missing node is refused: a misspelt variable may be why.
    for warning in variables.ignored(args.given_flags(&access), proxy.is_some()) {
        tracing::warn!("{warning}");
    }
    let builder = args.builder(&access, &seeds, proxy.clone()).map_err(wrong)?;
    let (mut signals, reload) = (StopSignals::listen()?, Reload::default());
    if !has_terminal() {
        pass_on(SignalKind::hangup(), reload.clone(), RELOADING)?;
    }
    // Each connection of the application takes two descriptors, and systemd grants 1,024 until it is asked for more.
    let _ = real::Platform::NATIVE.raise_descriptor_limit();
    if let Some(proxy) = &proxy {
        tracing::info!("connecting to nodes through the proxy at {proxy}");
    }

    let nodes = builder.start(env.clone()).map_err(|why| wrong(why.to_string()))?;
    let credentials = Credentials::load(&access, &env, &nodes).await?;
    let mut local = None;
    if let Some(dir) = &args.buffer {
        let opened = bruit_node::open_buffer(&env, dir, args.buffer_size, settings.body_max, None).await;
        local = Some(opened.map_err(anyhow::Error::msg)?);
    }
    let (tcp, http) = (
        listen(&env, args.tcp_address.clone(), "tcp").await?,
        listen(&env, args.http_address.clone(), "http").await?,
    );
    let shown = |listener: &dyn bruit_env::Listener, asked: &Address| match asked {
        Address::Tcp(_) => listener.local_addr().map(Address::Tcp).context("cannot tell where it listens"),
        Address::Unix(_) => Ok(asked.clone()),
    };
    let (version, name) = (env!("CARGO_PKG_VERSION"), &settings.name);
    let (tcp_address, http_address) = (shown(&*tcp, &args.tcp_address)?, shown(&*http, &args.http_address)?);
    let (mut metrics, mut metrics_line) = (None, String::new());
    if let Some(address) = &args.metrics_address {
        let listener = metrics.insert(listen(&env, address.clone(), "metrics").await?);
        metrics_line = format!("metrics: listening on {}\n", shown(&**listener, address)?);
    }
    log::print(&format!(
        "bruit {version} sidecar {name}\n{metrics_line}TCP: listening on {tcp_address}\nHTTP: listening on {http_address}\n"
    ));
    let buffer = local.map(|local| Buffer::start(local, &nodes, name));
    let sidecar = Sidecar::start(&settings, &env, &nodes, tcp, http, buffer.clone());
    credentials.report_to(&sidecar);
    if let Some(listener) = metrics {
        sidecar.serve_metrics(&env, listener);
    }
    systemd::ready();

    let buffer_failed = async {
        buffer?.ended().await;
        Some(())
    };
    // Also while it stops: the last jobs still need a valid token.
    let mut following = pin!(credentials.follow(&reload));
    select! {
        biased;
        _ = signals.next() => tracing::info!("stopping; a second signal stops at once"),
        () = &mut following => {}
        Some(()) = buffer_failed => return Ok(ExitCode::FAILURE),
    }
    select! {
        biased;
        () = sidecar.stop(args.stop_timeout, args.drain_on_stop) => Ok(ExitCode::SUCCESS),
        code = signals.next() => Ok(ExitCode::from(code as u8)),
        () = following => Ok(ExitCode::FAILURE),
    }
}

impl SidecarArgs {
    fn given_flags(&self, access: &Access) -> GivenFlags {
        GivenFlags {
            node: !self.node.is_empty(),
            proxy: self.proxy.is_some(),
            push: !self.push.is_empty(),
            token_file: access.token_file.is_some(),
        }
    }

    fn settings(&self, push: Vec<PushTarget>) -> Result<Settings, SettingsError> {
        if self.allow_remote {
            let why = "--allow-remote no longer exists: name the hosts that may use the token in --trust, or write --trust any";
            return Err(SettingsError(vec![why.to_owned()]));
        }
        Ok(Settings {
            name: self.name.clone().unwrap_or_else(hostname),
            push,
            push_grace_period: self.push_grace_period,
            body_max: usize::try_from(self.max_body_size).unwrap_or(usize::MAX),
            takes_any_host: !matches!(self.http_address, Address::Tcp(address) if address.ip().is_loopback()),
            trust: super::trust::of(&self.trust, &[])?,
        })
    }

    fn builder(
        &self,
        access: &Access,
        seeds: &[HttpServer],
        proxy: Option<Proxy>,
    ) -> Result<Builder, String> {
        let Some(first) = seeds.first() else { return Err("name a node of the mesh with --node".to_owned()) };
        let has_tls_flags = access.tls || access.trust.authorities.is_some() || access.trust.shown.is_some();
        if has_tls_flags && !first.secure {
            return Err(format!(
                "--node {} is not encrypted: write https://HOST:4152, with the node's port for HTTPS",
                first.endpoint
            ));
        }
        if proxy.is_some() && seeds.iter().any(|node| node.endpoint.path().is_some()) {
            return Err("a proxy cannot reach a Unix socket: name a host in --node, or leave the proxy out"
                .to_owned());
        }

        let mut builder =
            Builder::for_sidecar(seeds.to_vec(), access.trust.clone(), proxy).patience(self.node_timeout);
        if let Some(spreads) = self.spread {
            builder = builder.spread(spreads);
        }
        if let Some(port) = self.node_tcp_port {
            builder = builder.tcp_port(port);
        }
        if let Some(token) = &access.token {
            builder = builder.token(token);
        }
        Ok(match self.topology_zone.as_ref().filter(|zone| !zone.is_empty()) {
            Some(zone) => builder.zone(zone),
            None => builder,
        })
    }
}
