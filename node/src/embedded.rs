//! A node inside a program's own test.

use std::{net::SocketAddr, sync::Arc};

use bruit_config::{Config, Options};
use bruit_env::{
    exit::{self, Exit},
    memory::MemoryDisk,
    real,
};
use tokio::{runtime::Handle, sync::oneshot};

use crate::{
    error::RunError,
    running::{Ready, run_with},
};

/// Every segment lies in memory.
const SEGMENT_SIZE: u64 = 4 << 20;

/// One node on free ports of loopback, on the current runtime. It keeps its messages in memory, and stops when it is dropped.
///
/// ```no_run
/// # async fn example() -> Result<(), bruit_node::RunError> {
/// let node = bruit_node::Embedded::start().await?;
/// println!("curl -d hello 'http://{}/pub?topic=orders'", node.address());
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Embedded {
    tcp_address: SocketAddr,
    address: String,
    _exit: Exit,
}

impl Embedded {
    /// Start a node with the usual settings, and wait until it serves.
    ///
    /// # Errors
    /// Loopback has no free port.
    pub async fn start() -> Result<Self, RunError> {
        Self::start_with_options(Config::default(), Options::default()).await
    }

    /// The same with other settings, such as policies, limits and tokens. Addresses and the mesh are replaced.
    ///
    /// # Errors
    /// Also if a file that the settings name is unusable.
    pub async fn start_with_options(mut config: Config, options: Options) -> Result<Self, RunError> {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        (config.tcp_address, config.http_address, config.https_address) = (any, Some(any), Some(any));
        config.mesh.gossip_address = None;
        (config.journal.segment_size, config.journal.min_free_bytes) =
            (config.journal.segment_size.min(SEGMENT_SIZE), 0);
        let mut env = real::env(Handle::current(), Handle::current());
        env.disk = Arc::new(MemoryDisk::over(env.disk));

        let ((exit, exiting), (serve, serving), (fail, failed)) =
            (exit::channel(), oneshot::channel(), oneshot::channel());
        env.spawn.clone().spawn(Box::pin(async move {
            let ready = |ready: &Ready| drop(serve.send(ready.clone()));
            drop(fail.send(run_with(config, options, env, exiting.told(), ready).await));
        }));
        let Ok(Ready { tcp_address, http_address, .. }) = serving.await else {
            return Err(failed.await.ok().and_then(Result::err).unwrap_or(RunError::CommitLoop));
        };
        Ok(Self { tcp_address, address: http_address.unwrap_or(any).to_string(), _exit: exit })
    }

    /// Where it takes HTTP, as `bruit_client::Client::connect` wants it.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Where it speaks NSQ's protocol.
    #[must_use]
    pub const fn tcp_address(&self) -> SocketAddr {
        self.tcp_address
    }
}
