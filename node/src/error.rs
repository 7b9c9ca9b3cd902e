//! Why a node did not start, or did not go on.

use bruit_access::auth::AuthError;
use bruit_cluster::MeshError;
use bruit_http::listen::ListenError;
use bruit_journal::OpenError;
use bruit_layers::certificates::TlsError;

use crate::data::DataError;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Data(#[from] DataError),
    /// The journal cannot be used.
    #[error(transparent)]
    Journal(#[from] OpenError),
    /// The certificates for clients cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The settings of authorisation cannot be used.
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// The node cannot take part in the mesh.
    #[error(transparent)]
    Mesh(#[from] MeshError),
    /// An address cannot be listened on.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The commit loop ended by itself, which only a bug causes. The node stops at once instead of running without
    /// it; everything acknowledged is on disk.
    #[error(
        "the commit loop has ended unexpectedly; the log says why. Start the node again: nothing that was acknowledged is lost"
    )]
    CommitLoop,
}
