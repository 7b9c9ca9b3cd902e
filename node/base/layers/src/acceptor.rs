//! The certificates that a node shows and asks for in TLS handshakes with clients. They come from the operator's
//! files, which are read again when they change, and on request.
//!
//! **Invariant:** where clients' certificates are asked for, a handshake completes only with one that the named authorities vouch for.

use std::{path::Path, sync::Arc};

use bruit_env::{Env, LogThrottle, Reload, WatchedFiles, exit::Exiting};
use parking_lot::Mutex;
use rustls::{
    ServerConfig, ServerConnection,
    pki_types::CertificateDer,
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::{CertifiedKey, SigningKey, SingleCertAndKey},
};

use crate::{
    certificates::{
        CertificateStatus, FlagFile, TlsError, Wall, certificates, check_validity, invalid_file, private_key,
        validity, verifier,
    },
    config::{ClientAuth, TlsConfig, TlsVersion},
};

/// Begins handshakes with clients, using the certificates that were last read.
#[derive(derive_more::Debug)]
#[debug("TlsAcceptor {{ config: {config:?}, .. }}")]
pub struct TlsAcceptor {
    config: TlsConfig,
    env: Env,
    current: Mutex<Loaded>,
    files: WatchedFiles,
    failures: LogThrottle,
}

struct Loaded {
    server: Arc<ServerConfig>,
    chain: Vec<CertificateDer<'static>>,
}

impl TlsAcceptor {
    /// Read the files that `config` names. Return `None` if it names no certificate.
    ///
    /// # Errors
    /// A file is missing or invalid.
    #[bruit_env::compiled_once]
    pub async fn open(config: &TlsConfig, env: &Env) -> Result<Option<Arc<Self>>, TlsError> {
        if !config.is_on() {
            return Ok(None);
        }
        let authorities = config.root_ca.as_ref().filter(|_| config.client_auth == ClientAuth::RequireVerify);
        let paths = config.cert.iter().chain(&config.key).chain(authorities).cloned().collect();
        let files = WatchedFiles::open(env, paths).await;
        let current = Mutex::new(load(config, env).await?);
        let acceptor = Self {
            config: config.clone(),
            env: env.clone(),
            current,
            files,
            failures: LogThrottle::default(),
        };
        // It is used all the same, because there is no better one.
        if let Err(error) = acceptor.check_validity() {
            tracing::warn!("{error}; clients refuse it");
        }
        Ok(Some(Arc::new(acceptor)))
    }

    /// Check the dates of the certificate in use.
    ///
    /// # Errors
    /// It has expired, or is not valid yet.
    pub fn check_validity(&self) -> Result<(), TlsError> {
        self.check_dates(&self.current.lock())
    }

    fn check_dates(&self, loaded: &Loaded) -> Result<(), TlsError> {
        let path = self.config.cert.as_deref().unwrap_or(Path::new(""));
        check_validity(&self.env, "tls-cert", path, &loaded.chain)
    }

    pub fn status(&self) -> CertificateStatus {
        let valid_s = validity(&self.current.lock().chain);
        CertificateStatus { flag: "tls-cert", valid_s, rejection: self.files.rejection() }
    }

    /// Read the files again. A valid certificate gives way only to another valid one.
    async fn replacement(&self) -> Result<Loaded, TlsError> {
        let loaded = load(&self.config, &self.env).await?;
        if self.check_validity().is_ok() {
            self.check_dates(&loaded)?;
        }
        Ok(loaded)
    }

    /// Create the node's side of a handshake, in which the client speaks first.
    ///
    /// # Errors
    /// The settings cannot be used. The text is for the client.
    pub fn handshake(&self) -> Result<ServerConnection, String> {
        let config = Arc::clone(&self.current.lock().server);
        ServerConnection::new(config).map_err(|error| error.to_string())
    }

    /// Log that a handshake with `client` failed.
    pub fn failed(&self, client: impl std::fmt::Display, why: &str) {
        if let Some(count) = self.failures.due() {
            tracing::warn!("TLS handshakes failed: {count}, the last one with {client}: {why}");
        }
    }
}

/// Read the files again on each request and whenever they change, until the node exits. Kubernetes renews a mounted
/// certificate without a signal.
#[bruit_env::compiled_once]
pub async fn follow_certificate(acceptor: Arc<TlsAcceptor>, asked: Reload, exit: Exiting) {
    let load = || async {
        let loaded = acceptor.replacement().await;
        loaded
            .map_err(|error| format!("the certificate was not changed, the one before stays in use: {error}"))
    };
    let apply = |loaded| {
        *acceptor.current.lock() = loaded;
        tracing::info!("read the certificate again: new connections get the new one");
    };
    tokio::select! {
        biased;
        () = exit.told() => {}
        () = acceptor.files.follow(&asked, load, apply) => {}
    }
}

async fn load(config: &TlsConfig, env: &Env) -> Result<Loaded, TlsError> {
    let (cert, key) = (config.cert.as_deref(), config.key.as_deref());
    let (cert, key) = (cert.unwrap_or(Path::new("")), key.unwrap_or(Path::new("")));
    let chain = certificates(env, "tls-cert", cert).await?;
    let secret = private_key(env, "tls-key", key).await?;
    let versions: &[_] = match config.min_version {
        TlsVersion::Tls12 => &[&rustls::version::TLS13, &rustls::version::TLS12],
        TlsVersion::Tls13 => &[&rustls::version::TLS13],
    };
    let setup_failed = |error: rustls::Error| TlsError::Setup { reason: error.to_string() };
    let builder = ServerConfig::builder_with_details(Arc::clone(&env.crypto), Arc::new(Wall::of(env)));
    let builder = builder.with_protocol_versions(versions).map_err(setup_failed)?;
    let builder = builder.with_client_cert_verifier(clients(config, env).await?);
    let secret = env.crypto.key_provider.load_private_key(secret);
    let secret = secret.map_err(|error| invalid_file("tls-key", key, error.to_string()))?;
    if !is_key_of(&*secret, &chain) {
        return Err(invalid_file(
            "tls-key",
            key,
            "it is not the key of the certificate in --tls-cert".to_owned(),
        ));
    }
    let certified = SingleCertAndKey::from(CertifiedKey::new(chain.clone(), secret));
    let mut server = builder.with_cert_resolver(Arc::new(certified));
    // Resumption is off: no client library uses it, and a ticket must not outlive the trust in a certificate.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok(Loaded { server: Arc::new(server), chain })
}

/// Whether a private key belongs to the first certificate, which may be of any version.
fn is_key_of(key: &dyn SigningKey, chain: &[CertificateDer<'_>]) -> bool {
    let certificate = chain.first().and_then(|first| x509_parser::parse_x509_certificate(first).ok());
    let Some((_, certificate)) = certificate else { return false };
    key.public_key().is_none_or(|own| *own == *certificate.public_key().raw)
}

/// Choose how to verify clients' certificates.
async fn clients(config: &TlsConfig, env: &Env) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    match (config.client_auth, config.root_ca.clone()) {
        (ClientAuth::None, _) => Ok(WebPkiClientVerifier::no_client_auth()),
        (ClientAuth::RequireVerify, Some(path)) => {
            Ok(Arc::new(verifier(Some(&FlagFile { flag: "tls-root-ca-file", path }), env).await?))
        }
        // The system's authorities would admit every customer of a public CA.
        (ClientAuth::RequireVerify, None) => {
            Err(TlsError::Setup { reason: "--tls-client-auth-policy needs --tls-root-ca-file".to_owned() })
        }
    }
}
