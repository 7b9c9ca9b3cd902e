//! Follows the files of an operator's own certificates for the mesh. Open connections stay, and new ones use the new files.

use std::{ops::Range, sync::Arc};

use bruit_config::Pki;
use bruit_env::{Env, Reload, WatchedFiles};
use bruit_layers::certificates::{CertificateStatus, TlsError, certificates, validity};
use parking_lot::Mutex;

use super::{MeshHandle, core::Core, tls};

const FLAG: &str = "mesh-cert-file";

pub(super) struct Renewal {
    pki: Pki,
    files: WatchedFiles,
    valid_s: Mutex<Option<Range<i64>>>,
}

impl Renewal {
    /// Call this before the files are first loaded.
    pub(super) async fn open(pki: Option<&Pki>, env: &Env) -> Option<Arc<Self>> {
        let pki = pki?.clone();
        let files = WatchedFiles::open(env, vec![pki.ca.clone(), pki.cert.clone(), pki.key.clone()]).await;
        let valid_s = Mutex::new(valid_s(&pki, env).await);
        Some(Arc::new(Self { pki, files, valid_s }))
    }

    pub(super) async fn follow(self: Arc<Self>, core: Arc<Core>, asked: Reload) {
        let Some(pool) = &core.pool else { return };
        let load = || async {
            match tls::of_operator(&self.pki, &core.config.cluster_name, &core.env).await {
                Ok(loaded) => Ok((loaded, valid_s(&self.pki, &core.env).await)),
                Err(error) => {
                    Err(format!("the mesh certificate was not changed, the one before stays in use: {error}"))
                }
            }
        };
        let apply = |(loaded, valid_s)| {
            pool.set_certificates(loaded);
            *self.valid_s.lock() = valid_s;
            tracing::info!("read the mesh certificate again: new connections get the new one");
        };
        self.files.follow(&asked, load, apply).await;
    }
}

async fn valid_s(pki: &Pki, env: &Env) -> Option<Range<i64>> {
    validity(&certificates(env, FLAG, &pki.cert).await.ok()?)
}

/// Check an operator's files for the mesh as a node does.
///
/// # Errors
/// They are missing or invalid.
pub async fn check_certificates(pki: &Pki, env: &Env) -> Result<CertificateStatus, TlsError> {
    tls::of_operator(pki, "", env).await?;
    Ok(CertificateStatus { flag: FLAG, valid_s: valid_s(pki, env).await, rejection: None })
}

impl MeshHandle {
    /// `None` while certificates are derived from the secret.
    pub fn certificate_status(&self) -> Option<CertificateStatus> {
        let renewal = self.renewal.as_ref()?;
        Some(CertificateStatus {
            flag: FLAG,
            valid_s: renewal.valid_s.lock().clone(),
            rejection: renewal.files.rejection(),
        })
    }
}
