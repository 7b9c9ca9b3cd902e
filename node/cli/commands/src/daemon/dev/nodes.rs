//! The nodes of `bruit dev`. Each runs on its own thread, as it would in its own process.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    thread::{self, JoinHandle},
};

use anyhow::{Context, anyhow};
use bruit_broker::Limits;
use bruit_env::{Env, Net, exit, exit::Exit, exit::Exiting, real};
use bruit_gossip::Profile;
use bruit_journal::JournalConfig;
use bruit_node::{Config, LogControl, MeshConfig, Ready, RunError};
use bruit_wire::Endpoint;
use tokio::{
    runtime::{Builder, Handle},
    sync::{mpsc, oneshot},
};

use crate::version;

/// Size of a journal file, bytes: small, since there are many nodes and one disk.
const SEGMENT_SIZE: u64 = 4 << 20;
/// Disk space to keep free, bytes.
const FREE_DISK: u64 = 16 << 20;

/// Where the nodes keep their data.
#[derive(derive_more::Display)]
#[display("data in {}{}", path.display(), if temporary.is_some() { ", deleted when they stop" } else { "" })]
pub(super) struct DataRoot {
    path: PathBuf,
    /// Deletes the directory and its contents when dropped.
    temporary: Option<tempfile::TempDir>,
}

impl DataRoot {
    /// Use the directory `kept`, or a temporary one.
    ///
    /// # Errors
    /// The temporary directory cannot be created.
    pub(super) fn new(kept: Option<&Path>) -> anyhow::Result<Self> {
        if let Some(path) = kept {
            return Ok(Self { path: path.to_owned(), temporary: None });
        }
        let temporary = tempfile::Builder::new().prefix("bruit-dev-").tempdir();
        let temporary =
            temporary.context("cannot create a temporary directory; choose one with --data-path")?;
        Ok(Self { path: temporary.path().to_owned(), temporary: Some(temporary) })
    }

    pub(super) fn of_node(&self, number: u16) -> PathBuf {
        self.path.join(format!("node-{number}"))
    }
}

/// Running nodes.
pub(super) struct Nodes {
    ready: Vec<Ready>,
    threads: Vec<JoinHandle<()>>,
    stop: Exit,
    ended: mpsc::UnboundedReceiver<Ended>,
}

/// A node's number, and why it ended.
type Ended = (u16, anyhow::Result<()>);

impl Nodes {
    /// Start `count` nodes; all but the first join the first.
    ///
    /// # Errors
    /// Why a node could not start. The others have stopped by then.
    pub(super) async fn start(
        count: u16,
        first_port: Option<u16>,
        root: &DataRoot,
        limits: Limits,
        net: &Arc<dyn Net>,
        set_level: &Arc<dyn Fn(&str) -> bool + Send + Sync>,
        background: Handle,
    ) -> anyhow::Result<Self> {
        let (sender, ended) = mpsc::unbounded_channel();
        let (stop, stopping) = exit::channel();
        let mut nodes = Self { ready: Vec::new(), threads: Vec::new(), stop, ended };
        for number in 1..=count {
            let seed = nodes.ready.first().and_then(|first| first.mesh.as_ref()).map(|mesh| mesh.gossip);
            let mut config = on_loopback(Config::default(), root.of_node(number), seed);
            config.limits = limits.clone();
            if let Some(tcp) = first_port.map(|first| first + 2 * (number - 1)) {
                config.tcp_address.set_port(tcp);
                config.http_address = Some(SocketAddr::new(config.tcp_address.ip(), tcp + 1));
            }
            let (level, set) = ("warn".to_owned(), Arc::clone(set_level));
            config.log = LogControl { level, set, ..LogControl::default() };
            let (greet, greeted) = oneshot::channel();
            let (sender, background, stopping) = (sender.clone(), background.clone(), stopping.clone());
            let net = Arc::clone(net);
            let thread = thread::Builder::new().name(format!("bruit-node-{number}")).spawn(move || {
                let outcome = run_node(config, net, background, stopping, greet);
                // The receiver is gone if the process is about to end.
                let _ = sender.send((number, outcome));
            });
            nodes.threads.push(thread.context("cannot start a thread")?);
            match greeted.await {
                Ok(ready) => nodes.ready.push(ready),
                // The node has ended before it was ready; its outcome says why.
                Err(_) => {
                    let why = nodes.died().await;
                    nodes.stop().await;
                    return Err(why);
                }
            }
        }
        Ok(nodes)
    }

    /// What the nodes reported when they were ready, in order.
    pub(super) fn ready(&self) -> &[Ready] {
        &self.ready
    }

    /// Wait until a node ends without being told to, and return why.
    pub(super) async fn died(&mut self) -> anyhow::Error {
        match self.ended.recv().await {
            Some((number, Err(error))) => error.context(format!("node {number}")),
            Some((number, Ok(()))) => anyhow!("node {number} has ended"),
            None => anyhow!("all nodes have ended"),
        }
    }

    /// Stop the nodes, and wait until they have ended.
    pub(super) async fn stop(mut self) {
        self.stop.tell();
        // This ends when the last thread has dropped its sender; no thread waits for this one.
        self.ended.close();
        while self.ended.recv().await.is_some() {}
        for thread in self.threads {
            // A thread that panicked has already reported it.
            let _ = thread.join();
        }
    }
}

/// Run a node on this thread until it ends.
fn run_node(
    config: Config,
    net: Arc<dyn Net>,
    background: Handle,
    stopping: Exiting,
    greet: oneshot::Sender<Ready>,
) -> anyhow::Result<()> {
    let runtime = Builder::new_current_thread().enable_all().build().context("cannot start a runtime")?;
    let env = Env { net, ..real::env(runtime.handle().clone(), background) };
    let ready = |ready: &Ready| drop(greet.send(ready.clone()));
    let outcome: Result<(), RunError> =
        runtime.block_on(bruit_node::run_with(config, Default::default(), env, stopping.told(), ready));
    Ok(outcome?)
}

/// Make `base` the settings of a small node on free ports of this machine.
pub(super) fn on_loopback(base: Config, data_path: PathBuf, seed: Option<SocketAddr>) -> Config {
    let free = SocketAddr::from(([127, 0, 0, 1], 0));
    Config {
        tcp_address: free,
        http_address: Some(free),
        data_path,
        broadcast_addresses: vec!["127.0.0.1".to_owned()],
        hostname: rustix::system::uname().nodename().to_string_lossy().replace(char::is_control, ""),
        journal: JournalConfig { segment_size: SEGMENT_SIZE, min_free_bytes: FREE_DISK, ..base.journal },
        mesh: MeshConfig {
            gossip_address: Some(free),
            mesh_address: free,
            cluster_name: "bruit-dev".to_owned(),
            join: seed.into_iter().map(Endpoint::from).collect(),
            profile: Profile::Local,
            version: version::announced(),
            ..MeshConfig::default()
        },
        ..base
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bruit_env::Rising;
    use bruit_wire::nsq;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        time::{sleep, timeout},
    };

    use bruit_client::connection::{Connection, Reply};

    use super::{super::super::serve, *};
    use crate::client::Introduction;

    async fn connect(node: &Ready) -> Connection {
        Introduction::new("test").connect(&Endpoint::from(node.tcp_address).into()).await.unwrap()
    }

    /// Take one message of the first node through a link, finish it when `may_finish` says so, and stay connected.
    async fn consume(node: &Ready, topic: &str, may_finish: &Rising) -> Connection {
        let mut client = connect(node).await;
        nsq::put_subscribe(client.out(), topic, "c");
        nsq::put_ready(client.out(), 1);
        assert_eq!(client.next().await.unwrap(), Reply::Ok);
        let Reply::Message(message) = client.next().await.unwrap() else { panic!("no message") };
        may_finish.reaches(1).await;
        nsq::put_finish(client.out(), &message.id);
        client.progress().await.unwrap();
        client
    }

    /// What `bruit doctor` would go by.
    async fn findings(node: &Ready) -> String {
        let mut conn = real::net(None).connect(node.http_address.unwrap()).await.unwrap();
        conn.writer.write_all(b"GET /ui/data HTTP/1.0\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        conn.reader.read_to_string(&mut answer).await.unwrap();
        answer
    }

    /// Run a `test` on three nodes that may have one link each way.
    fn with_one_link(test: impl AsyncFnOnce(&Nodes)) {
        let background = serve::background().unwrap();
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let root = DataRoot::new(None).unwrap();
            let limits = Limits { max_links: 1, ..Limits::default() };
            let log: Arc<dyn Fn(&str) -> bool + Send + Sync> = Arc::new(|_| true);
            let nodes =
                Nodes::start(3, None, &root, limits, &real::net(None), &log, background.handle().clone())
                    .await
                    .unwrap();
            timeout(Duration::from_secs(120), test(&nodes)).await.expect("all messages arrive");
            nodes.stop().await;
        });
    }

    async fn until_both_limits_are_named(node: &Ready) {
        for kind in ["link_limit", "guest_limit"] {
            while !findings(node).await.contains(kind) {
                sleep(Duration::from_millis(200)).await;
            }
        }
    }

    /// One node needs two links, and the owner is asked for three.
    #[test]
    fn limits_on_links_are_named_and_idle_links_give_way() {
        with_one_link(async |nodes| {
            let (ready, may_finish) = (nodes.ready(), Rising::default());
            let mut producer = connect(&ready[0]).await;
            for topic in ["a", "b", "c"] {
                nsq::put_publish(producer.out(), topic, b"x");
                assert_eq!(producer.next().await.unwrap(), Reply::Ok);
            }

            let watching = async {
                until_both_limits_are_named(&ready[0]).await;
                may_finish.raise(1);
            };
            let [a, b, c] =
                [(1, "a"), (1, "b"), (2, "c")].map(|(at, topic)| consume(&ready[at], topic, &may_finish));
            tokio::join!(biased; watching, a, b, c);
        });
    }

    #[test]
    fn ephemeral_channels_leave_links_for_a_durable_one() {
        with_one_link(async |nodes| {
            let (ready, may_finish) = (nodes.ready(), Rising::default());
            let mut producer = connect(&ready[0]).await;
            for topic in ["a", "b", "c", "durable"] {
                nsq::put_publish(producer.out(), topic, b"x");
                assert_eq!(producer.next().await.unwrap(), Reply::Ok);
            }

            let mut listeners = Vec::new();
            for (at, topic) in [(1, "a"), (1, "b"), (2, "c")] {
                let mut listener = connect(&ready[at]).await;
                nsq::put_subscribe(listener.out(), topic, "c#ephemeral");
                assert_eq!(listener.next().await.unwrap(), Reply::Ok);
                listeners.push(listener);
            }
            until_both_limits_are_named(&ready[0]).await;

            may_finish.raise(1);
            consume(&ready[1], "durable", &may_finish).await;
            // The listeners have not timed out meanwhile.
            until_both_limits_are_named(&ready[0]).await;
        });
    }
}
