//! Listening on the node's addresses.

use std::{io, net::SocketAddr, path::PathBuf};

use bruit_env::{Env, Listener, Spawn};

/// Where to listen.
#[derive(Debug, Clone, derive_more::Display, derive_more::From)]
pub enum Address {
    #[from]
    Tcp(SocketAddr),
    #[display("{}", _0.display())]
    Unix(PathBuf),
}

impl Address {
    /// The Unix socket if there is one, or else `address`.
    #[must_use]
    pub fn either(socket: Option<PathBuf>, address: SocketAddr) -> Self {
        socket.map_or(Self::Tcp(address), Self::Unix)
    }
}

/// An address cannot be listened on.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen on {address}: {error}; {}name another --{flag}-address",
    if .error.kind() == io::ErrorKind::AddrInUse { "is another node running there? " } else { "" }
)]
pub struct ListenError {
    pub address: Address,
    /// `tcp`, `http`, `https`, `lookupd-http` or `lookupd-listen-tcp`.
    pub flag: &'static str,
    /// The operating system's error.
    pub error: io::Error,
}

/// Listen on the runtime that polls this.
pub async fn listen(
    env: &Env,
    address: impl Into<Address>,
    flag: &'static str,
) -> Result<Box<dyn Listener>, ListenError> {
    let address = address.into();
    let listener = match &address {
        Address::Tcp(address) => env.net.listen(*address).await,
        Address::Unix(path) => env.net.listen_unix(path).await,
    };
    listener.map_err(|error| ListenError { address, flag, error })
}

/// Listen on the background runtime, if there is an address.
pub async fn listen_in_background(
    env: &Env,
    address: Option<impl Into<Address>>,
    flag: &'static str,
) -> Result<Option<Box<dyn Listener>>, ListenError> {
    listen_on(&*env.background, env, address, flag).await
}

/// Listen on `runtime`, if there is an address: a socket belongs to the runtime that opened it.
pub async fn listen_on(
    runtime: &dyn Spawn,
    env: &Env,
    address: Option<impl Into<Address>>,
    flag: &'static str,
) -> Result<Option<Box<dyn Listener>>, ListenError> {
    let Some(address) = address.map(Into::into) else { return Ok(None) };
    let (there, wanted) = (env.clone(), address.clone());
    let listening = runtime.run(async move { listen(&there, wanted, flag).await });
    listening.await.map_err(|error| ListenError { address, flag, error })?.map(Some)
}
