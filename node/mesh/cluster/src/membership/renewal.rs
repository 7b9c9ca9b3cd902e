//! Follows the files of an operator's own certificates for the mesh. Open connections stay, and new ones use the new files.

use std::{ops::Range, sync::Arc};

use bruit_config::Pki;
use bruit_env::{Env, Reload, WatchedFiles};
use bruit_layers::certificates::{CertificateStatus, TlsError, TrustDigests, certificates, validity};
use parking_lot::Mutex;

use crate::{core::Core, transport::tls};

const FLAG: &str = "mesh-cert-file";

pub(crate) struct Renewal {
    pki: Pki,
    files: WatchedFiles,
    in_use: Mutex<Summary>,
}

/// What `bruit doctor` has to know of the files.
struct Summary {
    valid_s: Option<Range<i64>>,
    trust: TrustDigests,
}

impl Renewal {
    /// Call this before the files are first loaded.
    pub(crate) async fn open(pki: Option<&Pki>, env: &Env) -> Option<Arc<Self>> {
        let pki = pki?.clone();
        let files = WatchedFiles::open(env, vec![pki.ca.clone(), pki.cert.clone(), pki.key.clone()]).await;
        let in_use = Mutex::new(summary(&pki, env).await);
        Some(Arc::new(Self { pki, files, in_use }))
    }

    pub(crate) async fn follow(self: Arc<Self>, core: Arc<Core>, asked: Reload) {
        let Some(pool) = &core.pool else { return };
        let load = || async {
            match tls::of_operator(&self.pki, &core.config.cluster_name, &core.env).await {
                Ok(loaded) => Ok((loaded, summary(&self.pki, &core.env).await)),
                Err(error) => {
                    Err(format!("the mesh certificate was not changed, the one before stays in use: {error}"))
                }
            }
        };
        let apply = |(loaded, summary)| {
            pool.set_certificates(loaded);
            *self.in_use.lock() = summary;
            tracing::info!("read the mesh certificate again: new connections get the new one");
        };
        self.files.follow(&asked, load, apply).await;
    }

    pub(crate) fn trust_digests(&self) -> TrustDigests {
        self.in_use.lock().trust.clone()
    }

    pub(crate) fn status(&self) -> CertificateStatus {
        CertificateStatus {
            flag: FLAG,
            valid_s: self.in_use.lock().valid_s.clone(),
            rejection: self.files.rejection(),
        }
    }
}

async fn summary(pki: &Pki, env: &Env) -> Summary {
    let chain = certificates(env, FLAG, &pki.cert).await.unwrap_or_default();
    let authorities = certificates(env, "mesh-ca-file", &pki.ca).await.unwrap_or_default();
    Summary { valid_s: validity(&chain), trust: TrustDigests::of(&chain, &authorities) }
}

/// Check an operator's files for the mesh as a node does.
///
/// # Errors
/// They are missing or invalid.
pub async fn check_certificates(pki: &Pki, env: &Env) -> Result<CertificateStatus, TlsError> {
    tls::of_operator(pki, "", env).await?;
    Ok(CertificateStatus { flag: FLAG, valid_s: summary(pki, env).await.valid_s, rejection: None })
}
