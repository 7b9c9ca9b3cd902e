//! Listening on the node's addresses.

use std::{io, net::SocketAddr, sync::Arc};

use bruit_env::{Env, Listener};
use tokio::sync::oneshot;

/// An address cannot be listened on.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {error}; is another node running there? name another --{flag}-address")]
pub struct ListenError {
    pub address: SocketAddr,
    /// `tcp`, `http`, `https`, `lookupd-http` or `lookupd-listen-tcp`.
    pub flag: &'static str,
    /// The operating system's error.
    pub error: io::Error,
}

/// Listen for clients, on the runtime of the data plane.
pub async fn listen(
    env: &Env,
    address: SocketAddr,
    flag: &'static str,
) -> Result<Box<dyn Listener>, ListenError> {
    env.net.listen(address).await.map_err(|error| ListenError { address, flag, error })
}

/// Listen on the background runtime, if there is an address: a socket belongs to the runtime that opened it.
pub async fn listen_in_background(
    env: &Env,
    address: Option<SocketAddr>,
    flag: &'static str,
) -> Result<Option<Box<dyn Listener>>, ListenError> {
    let Some(address) = address else { return Ok(None) };
    let (bound, binding) = oneshot::channel();
    let net = Arc::clone(&env.net);
    env.background.spawn(Box::pin(async move {
        // The receiver is gone if the start was given up.
        let _ = bound.send(net.listen(address).await);
    }));
    let gone = || io::Error::other("the background runtime has ended");
    let listener = binding.await.unwrap_or_else(|_| Err(gone()));
    listener.map(Some).map_err(|error| ListenError { address, flag, error })
}
