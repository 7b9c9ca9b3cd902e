//! The cluster's secrets and certificates.

use bruit_gossip::Secret;
use bruit_layers::certificates::{CertificateStatus, TrustDigests};

use crate::{
    handle::parts::ClusterKeys,
    membership::keys::{Offer, Refusal, SealedAnswer, spread},
};

impl ClusterKeys<'_> {
    /// The secrets that the nodes of the mesh share, the used one first. `None` if there are none.
    pub fn secrets(&self) -> Option<Vec<Secret>> {
        let keyring = &self.mesh.core.state.lock().keyring;
        (!keyring.is_open()).then(|| keyring.held().map(|(secret, _)| secret.clone()).collect())
    }

    /// What a tool needs to know before it sends a request.
    pub fn keys_offer(&self) -> Result<Offer, Refusal> {
        spread::offer(&self.mesh.membership)
    }

    /// Carry out a sealed request on the whole mesh, and seal the answer. The operation continues if the tool
    /// disconnects.
    ///
    /// # Errors
    /// The request is refused: see [`Refusal`].
    #[bruit_env::compiled_once]
    pub async fn keys_request(&self, request: &[u8]) -> Result<SealedAnswer, Refusal> {
        spread::carry_out(&self.mesh.membership, request).await
    }

    /// Empty while certificates are derived from the secret.
    pub fn trust_digests(&self) -> TrustDigests {
        self.mesh.membership.renewal.as_ref().map(|renewal| renewal.trust_digests()).unwrap_or_default()
    }

    /// `None` while certificates are derived from the secret.
    pub fn certificate_status(&self) -> Option<CertificateStatus> {
        self.mesh.membership.renewal.as_ref().map(|renewal| renewal.status())
    }
}
