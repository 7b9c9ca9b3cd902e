//! `bruit serve`: run a node until a signal stops it.

use std::{
    fmt::Write as _,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use bruit_env::{memory::MemoryDisk, real};
use bruit_http::listen::Address;
use bruit_journal::{Durability, JournalConfig, RecoveryReport};
use bruit_layers::TlsRequired;
use bruit_node::{MeshReady, Ready, Role, Sockets};
use tokio::{
    runtime::{Builder, Runtime},
    signal::unix::SignalKind,
    sync::oneshot,
};

use super::{config, descriptors, parent, systemd};
use crate::{
    classic, log,
    settings::{Flags, Persona, Settings},
    system::{RELOADING, StopSignals, pass_on},
    version,
};

/// How long file operations may take to finish after the node has stopped.
pub(crate) const LAST_OPERATIONS: Duration = Duration::from_secs(2);

/// What `OK` means on a file system without a disk, whatever the durability.
const IN_MEMORY: &str = "OK means held in memory: this is tmpfs or ramfs, so a reboot loses every message";

/// Arguments of `bruit serve`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Each setting can be a flag with one or two dashes, an environment variable \
    (BRUIT_TCP_ADDRESS), or a line of a TOML file (tcp_address). Flags beat the environment, which beats the \
    file.\nnsqd's other flags are accepted; the node names those without effect when it starts.\n\nSIGTERM \
    and SIGINT stop the node once everything received is on disk. A second signal stops it at once, with \
    exit code 143 or 130. Neither loses an acknowledged message.\nSIGUSR2 retires the node: it refuses \
    publishes, and stops once other nodes have everything that it has. Its disk can go then.")]
pub(crate) struct ServeArgs {
    /// Once the node is ready, print its id and addresses as a line of JSON
    #[arg(long, hide_short_help = true)]
    print_addresses: bool,
    /// Stop as on SIGTERM once the process that has started this one has ended
    #[arg(long, hide_short_help = true)]
    exit_with_parent: bool,
    #[command(flatten)]
    flags: Flags,
}

/// Run a node as `persona` on this thread, and slow work on others.
///
/// # Errors
/// Invalid settings, or an error that stops the node.
pub(crate) fn run(persona: Persona, args: &ServeArgs) -> anyhow::Result<ExitCode> {
    let parent = args.exit_with_parent.then(parent::id);
    let mut settings = Settings::from_flags(persona, &args.flags, std::env::vars_os())?;
    settings.config.log.set = log::start(&settings.config.log)?;
    settings.config.log.latest = Arc::new(log::latest);
    if let Some(limit) = real::memory_limit()
        && settings.fit_to_cgroup(limit)
    {
        tracing::info!(
            "buffers are fitted to the cgroup's limit of {} MiB (`bruit help memory`)",
            limit >> 20
        );
    }
    settings.config.settings = config::for_viewers(&settings.rows, &settings.config);
    settings.config.mesh.version = version::announced();
    settings.config.supervisor = systemd::supervisor();
    for warning in &settings.warnings {
        tracing::warn!("{warning}");
    }

    let net = descriptors::reserve(&mut settings.config);
    let background = background()?;
    let data_plane =
        Builder::new_current_thread().enable_all().build().context("cannot start the runtime")?;
    let stopping = watch_signals(&background)?;

    background.block_on(async {
        let retiring = "SIGUSR2: handing over everything, then stopping";
        pass_on(SignalKind::user_defined2(), settings.config.retire.clone(), retiring)?;
        pass_on(SignalKind::hangup(), settings.config.reload.clone(), RELOADING)
    })?;

    let mut env = real::env(data_plane.handle().clone(), background.handle().clone());
    env.net = net;
    let requests = one_thread("bruit-requests").context("cannot start the thread for HTTP")?;
    let gossip = one_thread("bruit-gossip").context("cannot start the thread for gossip")?;
    env.requests = Some(real::spawn(requests.handle().clone()));
    env.gossip = Some(real::spawn(gossip.handle().clone()));
    let queries = one_thread("bruit-queries").context("cannot start the thread for queries")?;
    env.queries = Some(real::spawn(queries.handle().clone()));
    let client_threads = client_threads(settings.config.client_threads)?;
    env.client_threads = client_threads.as_ref().map(|threads| real::spawn(threads.handle().clone()));
    if settings.config.role == Role::Lookup {
        env.disk = Arc::new(MemoryDisk::over(env.disk));
    }
    let (data, journal) = (DataPath::new(&settings.config.data_path), settings.config.journal.clone());
    let (copies, sockets) = (settings.config.copies.copies, settings.config.sockets.clone());
    let needs_https = settings.config.tls.required == TlsRequired::Everywhere;
    let retire = settings.config.drain_on_stop.then(|| settings.config.retire.clone());
    let shutdown = async {
        tokio::select! {
            biased;
            // The sender lives as long as the background runtime, which outlives the node.
            _ = stopping => {}
            () = parent::ended(parent) => {}
        }
        systemd::stopping();
        if let Some(retire) = retire {
            retire.ask();
            // The node stops by itself once it has retired.
            std::future::pending::<()>().await;
        }
    };
    let greet = |ready: &Ready| {
        match persona {
            Persona::Bruit => log::print(&banner(ready, &sockets, &data, &journal, copies, needs_https)),
            Persona::Nsqd | Persona::Nsqlookupd => classic::greet(persona, ready, &sockets),
        }
        // The banner says it, and nsqlookupd stores nothing.
        if persona == Persona::Nsqd && data.is_in_memory() {
            tracing::warn!("data: {} ({IN_MEMORY})", data.path.display());
        }
        if args.print_addresses {
            say!("{}", parent::addresses(ready));
        }
        systemd::ready();
    };
    let outcome =
        data_plane.block_on(bruit_node::run_with(settings.config, settings.options, env, shutdown, greet));
    queries.shutdown_background();
    requests.shutdown_background();
    gossip.shutdown_background();
    drop((client_threads, data_plane));
    background.shutdown_timeout(LAST_OPERATIONS);
    outcome?;
    tracing::info!("stopped");
    Ok(ExitCode::SUCCESS)
}

/// Create the runtime for TLS and compression, unless the data plane is to do them.
fn client_threads(count: usize) -> anyhow::Result<Option<Runtime>> {
    let build = || {
        Builder::new_multi_thread().worker_threads(count).thread_name("bruit-clients").enable_time().build()
    };
    (count > 1).then(build).transpose().context("cannot start the threads of --client-threads")
}

/// Create the runtime for slow work.
///
/// # Errors
/// The system has no thread left.
pub(crate) fn background() -> anyhow::Result<Runtime> {
    one_thread("bruit-background").context("cannot start the background thread")
}

fn one_thread(name: &str) -> std::io::Result<Runtime> {
    Builder::new_multi_thread().worker_threads(1).thread_name(name).enable_all().build()
}

/// Resolve the receiver at the first SIGTERM or SIGINT, and end the process at the second. This runs on the
/// background runtime, so that it works while the data plane waits for a disk.
pub(crate) fn watch_signals(background: &Runtime) -> anyhow::Result<oneshot::Receiver<()>> {
    let _context = background.enter();
    let mut signals = StopSignals::listen()?;
    let (stop, stopping) = oneshot::channel();
    background.spawn(async move {
        signals.next().await;
        tracing::info!("stopping; a second signal stops at once");
        let _ = stop.send(());
        std::process::exit(signals.next().await)
    });
    Ok(stopping)
}

/// The data directory, as the banner names it.
struct DataPath {
    /// In full: a relative path is another directory wherever the node is started.
    path: PathBuf,
    /// Whether nothing was in it before the start.
    is_new: bool,
}

impl DataPath {
    fn new(path: &Path) -> Self {
        Self {
            path: std::path::absolute(path).unwrap_or_else(|_| path.to_owned()),
            is_new: std::fs::read_dir(path).map_or(true, |mut files| files.next().is_none()),
        }
    }

    /// Whether a sync does nothing there. The directory has to exist by now.
    fn is_in_memory(&self) -> bool {
        real::Platform::NATIVE.is_in_memory(&self.path)
    }
}

/// The startup banner. Addresses are printed in nsqd's form, which scripts wait for. All lines are written at
/// once, so that a script that has seen one has seen all.
fn banner(
    ready: &Ready,
    sockets: &Sockets,
    data: &DataPath,
    journal: &JournalConfig,
    copies: usize,
    needs_https: bool,
) -> String {
    let mut banner = format!(
        "bruit {} node {} ready in {} ms\nTCP: listening on {}\n",
        env!("CARGO_PKG_VERSION"),
        ready.node_id,
        ready.took.as_millis(),
        Address::either(sockets.tcp.clone(), ready.tcp_address),
    );
    // Writing to a String cannot fail.
    let _ = match (ready.http_address, &sockets.http) {
        (Some(address), _) if needs_https => writeln!(banner, "HTTP: listening on {address}"),
        (Some(address), _) => {
            writeln!(banner, "HTTP: listening on {address}\nweb UI: http://{}/", reachable(address))
        }
        (None, Some(path)) => writeln!(banner, "HTTP: listening on {}", path.display()),
        (None, None) => writeln!(banner, "HTTP: off"),
    };
    if let Some(address) = ready.https_address {
        let _ = writeln!(banner, "HTTPS: listening on {address}");
        if needs_https || ready.http_address.is_none() {
            let _ = writeln!(banner, "web UI: https://{}/", reachable(address));
        }
    }
    if let Some(address) = ready.lookup_http_address {
        let _ = writeln!(banner, "lookup: nsqlookupd's HTTP on {address}");
    }
    if let Some(address) = ready.registry_address {
        let _ = writeln!(banner, "lookup: nsqd registers on {address}");
    }
    banner.push_str(&mesh_lines(ready.mesh.as_ref()));
    let promise = match journal.durability {
        Durability::Fsync => "OK means synced to disk",
        Durability::Os => "OK means handed to the operating system: a power cut loses messages",
        Durability::Memory => "OK means held in memory",
    };
    let exceptions = match journal.rules.len() {
        0 => "",
        _ => ", except where --topic-durability says otherwise",
    };
    let (path, new) = (data.path.display(), if data.is_new { ", new" } else { "" });
    let _ = match data.is_in_memory() {
        true => writeln!(banner, "data: {path}{new} ({IN_MEMORY})"),
        false => writeln!(banner, "data: {path}{new} ({promise}{exceptions})"),
    };
    let _ = match (copies, ready.has_others) {
        (2.., false) => writeln!(banner, "copies: 1 (no other node)"),
        _ => writeln!(banner, "copies: {copies}"),
    };
    let RecoveryReport { segments, records, topics, damaged, damaged_bytes, .. } = ready.recovery;
    if segments > 0 || topics > 0 {
        let _ =
            writeln!(banner, "recovered: {topics} topics from {segments} segments, {records} records read");
    }
    if damaged > 0 {
        let _ = writeln!(
            banner,
            "damaged: {damaged} places, {damaged_bytes} bytes; `bruit journal verify {path}` names them"
        );
    }
    banner
}

/// The address under which a browser on this machine finds `address`.
pub(crate) fn reachable(address: SocketAddr) -> String {
    if address.ip().is_unspecified() { format!("localhost:{}", address.port()) } else { address.to_string() }
}

/// Where other nodes find this one, and a command line that starts another node.
fn mesh_lines(mesh: Option<&MeshReady>) -> String {
    let Some(MeshReady { gossip, mesh, cluster, sealed }) = mesh else { return "mesh: off\n".to_owned() };
    let named = match cluster.as_str() {
        "bruit" => String::new(),
        cluster => format!(" --cluster-name {cluster}"),
    };
    let (who, how) = match sealed {
        true => ("with a secret", format!("bruit --join {gossip}{named} --cluster-secret-file FILE")),
        // The next node is on this machine too, and needs its own ports and directory.
        false => (
            "without a secret, this machine only",
            format!(
                "bruit --join {gossip}{named} --gossip-address {}:0 --tcp-address :0 --http-address :0 --data-path \
                 bruit-data-2",
                gossip.ip()
            ),
        ),
    };
    format!(
        "gossip: listening on {gossip} (UDP)\nQUIC: listening on {mesh} (UDP)\nmesh: cluster {cluster}, {who}\n\
         join: {how}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_directory_is_new_until_something_is_in_it() {
        let directory = tempfile::tempdir().unwrap();
        assert!(DataPath::new(directory.path()).is_new);
        assert!(DataPath::new(&directory.path().join("missing")).is_new);
        std::fs::write(directory.path().join("node"), "").unwrap();
        assert!(!DataPath::new(directory.path()).is_new);
        let relative = DataPath::new(Path::new("bruit-data")).path;
        assert!(relative.is_absolute() && relative.ends_with("bruit-data"), "{relative:?}");
    }

    #[test]
    fn the_banner_says_how_another_node_joins() {
        let ready = |cluster: &str, sealed| MeshReady {
            gossip: ([10, 0, 0, 1], 4160).into(),
            mesh: ([10, 0, 0, 1], 4161).into(),
            cluster: cluster.to_owned(),
            sealed,
        };
        let sealed = mesh_lines(Some(&ready("bruit", true)));
        assert!(sealed.starts_with("gossip: listening on 10.0.0.1:4160 (UDP)\n"), "{sealed}");
        assert!(
            sealed.ends_with("join: bruit --join 10.0.0.1:4160 --cluster-secret-file FILE\n"),
            "{sealed}"
        );
        let open = mesh_lines(Some(&ready("x", false)));
        assert!(open.contains("without a secret") && open.contains(" --cluster-name x "), "{open}");
        assert_eq!(mesh_lines(None), "mesh: off\n");
    }
}
