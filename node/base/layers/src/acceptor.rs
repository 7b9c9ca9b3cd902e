//! The certificates that a node shows and asks for in TLS handshakes with clients. They come from the operator's
//! files, which are read again when they change, and on request.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use bruit_env::{Env, LogThrottle, Reload, exit::Exiting};
use parking_lot::Mutex;
use rustls::{
    ServerConfig, ServerConnection,
    pki_types::CertificateDer,
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::{CertifiedKey, SigningKey, SingleCertAndKey},
};

use crate::{
    certificates::{FlagFile, TlsError, Wall, certificates, invalid_file, private_key, read, verifier},
    config::{ClientAuth, TlsConfig, TlsVersion},
    verifier::Verifier,
};

/// How often to look whether the files have changed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What is in each file, or `None` if it cannot be read.
type Contents = Vec<Option<Vec<u8>>>;

/// Begins handshakes with clients, using the certificates that were last read.
pub struct TlsAcceptor {
    config: TlsConfig,
    env: Env,
    current: Mutex<Arc<ServerConfig>>,
    /// The files just before they were first loaded, so that no later change is missed.
    first_contents: Contents,
    failures: LogThrottle,
}

impl std::fmt::Debug for TlsAcceptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsAcceptor").field("config", &self.config).finish_non_exhaustive()
    }
}

impl TlsAcceptor {
    /// Read the files that `config` names. Return `None` if it names no certificate.
    ///
    /// # Errors
    /// A file is missing or invalid.
    pub async fn open(config: &TlsConfig, env: &Env) -> Result<Option<Arc<Self>>, TlsError> {
        if !config.is_on() {
            return Ok(None);
        }
        let first_contents = contents(config, env).await;
        let current = Mutex::new(load(config, env).await?);
        let (config, env) = (config.clone(), env.clone());
        Ok(Some(Arc::new(Self { config, env, current, first_contents, failures: LogThrottle::default() })))
    }

    /// Read the files again. Open connections are not affected.
    ///
    /// # Errors
    /// A file is missing or invalid. Then the old certificates stay in use.
    pub(crate) async fn reload(&self) -> Result<(), TlsError> {
        let loaded = load(&self.config, &self.env).await?;
        *self.current.lock() = loaded;
        Ok(())
    }

    /// Wait until the files differ from `known` and have come to rest: a certificate and its key are written one by one.
    async fn change_from(&self, known: &Contents) -> Contents {
        let mut before = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let now = contents(&self.config, &self.env).await;
            if now != *known && before.as_ref() == Some(&now) {
                return now;
            }
            before = Some(now);
        }
    }

    /// Create the node's side of a handshake, in which the client speaks first.
    ///
    /// # Errors
    /// The settings cannot be used. The text is for the client.
    pub fn handshake(&self) -> Result<ServerConnection, String> {
        let config = Arc::clone(&self.current.lock());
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
pub async fn follow_certificate(acceptor: Arc<TlsAcceptor>, asked: Reload, exit: Exiting) {
    let mut seen = 0;
    let mut tried = acceptor.first_contents.clone();
    loop {
        tried = tokio::select! {
            biased;
            () = exit.told() => return,
            () = asked.asked_beyond(seen) => contents(&acceptor.config, &acceptor.env).await,
            changed = acceptor.change_from(&tried) => changed,
        };
        seen = asked.asked();
        match acceptor.reload().await {
            Ok(()) => tracing::info!("read the certificate again: new connections get the new one"),
            Err(error) => {
                tracing::error!("the certificate was not changed, the one before stays in use: {error}");
            }
        }
    }
}

async fn contents(config: &TlsConfig, env: &Env) -> Contents {
    let authorities = config.root_ca.as_ref().filter(|_| config.client_auth == ClientAuth::RequireVerify);
    let mut contents = Contents::new();
    for path in config.cert.iter().chain(&config.key).chain(authorities) {
        contents.push(read(env, "", path).await.ok());
    }
    contents
}

async fn load(config: &TlsConfig, env: &Env) -> Result<Arc<ServerConfig>, TlsError> {
    let (cert, key) = (config.cert.as_deref(), config.key.as_deref());
    let (cert, key) = (cert.unwrap_or(Path::new("")), key.unwrap_or(Path::new("")));
    let chain = certificates(env, "tls-cert", cert).await?;
    let secret = private_key(env, "tls-key", key).await?;
    mention_expiry(cert, &chain, env);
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
    let certified = SingleCertAndKey::from(CertifiedKey::new(chain, secret));
    let mut server = builder.with_cert_resolver(Arc::new(certified));
    // Resumption is off: no client library uses it, and a ticket must not outlive the trust in a certificate.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok(Arc::new(server))
}

/// Whether a private key belongs to the first certificate, which may be of any version.
fn is_key_of(key: &dyn SigningKey, chain: &[CertificateDer<'_>]) -> bool {
    let certificate = chain.first().and_then(|first| x509_parser::parse_x509_certificate(first).ok());
    let Some((_, certificate)) = certificate else { return false };
    key.public_key().is_none_or(|own| *own == *certificate.public_key().raw)
}

/// Choose how to verify clients' certificates.
async fn clients(config: &TlsConfig, env: &Env) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    match config.client_auth {
        ClientAuth::None => Ok(WebPkiClientVerifier::no_client_auth()),
        ClientAuth::Require => Ok(Arc::new(Verifier::anyone(&env.crypto))),
        ClientAuth::RequireVerify => {
            let named = config.root_ca.clone().map(|path| FlagFile { flag: "tls-root-ca-file", path });
            Ok(Arc::new(verifier(named.as_ref(), env).await?))
        }
    }
}

/// Warn if the certificate has expired or is not valid yet. It is used all the same, because there is no better
/// one.
fn mention_expiry(path: &Path, chain: &[CertificateDer<'_>], env: &Env) {
    let now = env.wall.now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs()) as i64;
    let parsed = chain.first().and_then(|first| x509_parser::parse_x509_certificate(first).ok());
    let Some((_, certificate)) = parsed else { return };
    let validity = certificate.validity();
    if validity.not_after.timestamp() < now {
        tracing::warn!(
            "--tls-cert {}: it has expired ({}); clients refuse it",
            path.display(),
            validity.not_after
        );
    } else if validity.not_before.timestamp() > now {
        tracing::warn!("--tls-cert {}: it begins later ({})", path.display(), validity.not_before);
    }
}
