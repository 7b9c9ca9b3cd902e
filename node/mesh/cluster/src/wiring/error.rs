//! The errors of a start.

use std::{io, net::SocketAddr, path::PathBuf};

use bruit_gossip::NodeId;
use bruit_layers::certificates::TlsError;

use crate::membership::keys::KeysError;

/// Why a node cannot take part in the mesh.
#[derive(Debug, thiserror::Error)]
pub enum MeshError {
    /// An address cannot be bound.
    #[error("cannot take {flag} {address}: {error}; is another node running there? Name another --{flag}")]
    Bind {
        /// The flag that sets the address.
        flag: &'static str,
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        error: io::Error,
    },
    /// The node has tokens and seeds, but no secret.
    #[error(
        "a node with tokens joins no mesh without a secret, since any user of this host could join it too and read everything: run \
         `bruit key generate > secret`, and start every node with --cluster-secret-file secret"
    )]
    TokensWithoutSecret,
    /// Other machines can reach this node, and no secret authenticates them.
    #[error(
        "--gossip-address {address} can be reached from other machines, and there is no cluster secret: run \
         `bruit key generate > secret`, and start every node with --cluster-secret-file secret; or keep to \
         this machine with --gossip-address 127.0.0.1:4160"
    )]
    Unprotected {
        /// The address.
        address: SocketAddr,
    },
    /// The data directory is a copy of that of a running node.
    #[error(
        "node {node} is running at {address}, and {dir} is a copy of its data directory: stop that node first, or \
         give this one an empty --data-path",
        dir = dir.display()
    )]
    Clone {
        /// The id that both have.
        node: NodeId,
        /// The gossip address of the other one.
        address: SocketAddr,
        /// This node's data directory.
        dir: PathBuf,
    },
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The saved keys cannot be used.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// The files of the mesh cannot be read.
    #[error("cannot read {file} in {dir}: {error}; make it readable for this user", dir = dir.display())]
    Saved {
        /// The file.
        file: &'static str,
        /// The file's directory.
        dir: PathBuf,
        /// The error from the disk.
        error: io::Error,
    },
}
