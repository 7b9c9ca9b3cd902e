//! Certificates and keys in PEM files, trusted authorities, and the clock for expiry. Links between nodes, client
//! connections and requests to servers all use them.

use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::UNIX_EPOCH,
};

use bruit_env::{Env, Open, WallClock};
use bruit_wire::decode_text;
use rustls::{
    ClientConfig,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject},
    time_provider::TimeProvider,
};
use x509_parser::{certificate::X509Certificate, time::ASN1Time};

use crate::verifier::Verifier;

/// Certificate files are read up to this size, bytes.
const FILE_MAX: usize = 1024 * 1024;
/// Where systems keep the authorities that they trust.
const SYSTEM_AUTHORITIES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// A file of authorities that count as the system's too. The command line sets it from `SSL_CERT_FILE`.
pub static EXTRA_AUTHORITIES: OnceLock<PathBuf> = OnceLock::new();

/// Why certificates cannot be loaded or used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read --{flag} {path}: {error}")]
    Unreadable {
        /// The flag that named the file.
        flag: &'static str,
        /// The file.
        path: PathBuf,
        /// The disk's error.
        error: io::Error,
    },
    /// A file does not contain what it should, or other nodes would not accept its content.
    #[error("--{flag} {path}: {reason}")]
    Invalid {
        /// The flag that named the file.
        flag: &'static str,
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        reason: String,
    },
    /// The environment's cryptography lacks a required feature, or no trusted authorities are known.
    #[error("TLS cannot be set up: {reason}")]
    Setup {
        /// What went wrong.
        reason: String,
    },
}

/// Read the certificates in a file, at least one.
///
/// # Errors
/// The file cannot be read, or contains something else.
#[bruit_env::compiled_once]
pub async fn certificates(
    env: &Env,
    flag: &'static str,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = read(env, flag, path).await?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        _ => {
            Err(invalid_file(flag, path, "no certificate in PEM form is in it, or one is damaged".to_owned()))
        }
    }
}

/// Read the private key in a file.
///
/// # Errors
/// The file cannot be read, or contains something else.
pub async fn private_key(
    env: &Env,
    flag: &'static str,
    path: &Path,
) -> Result<PrivateKeyDer<'static>, TlsError> {
    let text = read(env, flag, path).await?;
    let problem = match PrivateKeyDer::from_pem_slice(&text) {
        Ok(key) if env.crypto.key_provider.load_private_key(key.clone_key()).is_ok() => return Ok(key),
        _ if String::from_utf8_lossy(&text).contains("ENCRYPTED") => {
            "the key has a passphrase; remove it with `openssl pkey -in FILE -out NEW`"
        }
        Ok(_) => "this kind of key is not supported: use RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519",
        Err(_) => "no private key in PEM form is in it",
    };
    Err(invalid_file(flag, path, problem.to_owned()))
}

/// When one link of a chain is valid.
struct Link {
    /// What an error calls it.
    name: String,
    from: ASN1Time,
    to: ASN1Time,
}

/// The first certificate of a chain, and the intermediate ones that every client needs for it.
///
/// Files often have more, which may expire without harm: a root, of which clients have their own copy, the same root signed by an
/// older one, or an intermediate beside its renewal.
fn links(chain: &[CertificateDer<'_>]) -> Vec<Link> {
    let mut parsed = chain.iter().map(|it| x509_parser::parse_x509_certificate(it).ok().map(|(_, it)| it));
    let Some(mut signed) = parsed.next().flatten() else { return Vec::new() };
    let mut others = Vec::from_iter(parsed.flatten());
    let mut links = vec![Link {
        name: "it".to_owned(),
        from: signed.validity().not_before,
        to: signed.validity().not_after,
    }];

    loop {
        let issuers = Vec::from_iter(others.extract_if(.., |it| has_signed(it, &signed)));
        // A root that another has signed looks like an intermediate. But it signs no servers, and has no limit on the path.
        let may_be_root = |it: &X509Certificate<'_>| {
            it.issuer().as_raw() == it.subject().as_raw() || (links.len() > 1 && !limits_path(it))
        };
        if issuers.iter().any(may_be_root) {
            return links;
        }
        let from = issuers.iter().map(|it| it.validity().not_before).min();
        let latest = issuers.into_iter().max_by_key(|it| it.validity().not_after);
        let Some((from, latest)) = from.zip(latest) else { return links };
        let name = format!("its intermediate certificate {}", latest.subject());
        links.push(Link { name, from, to: latest.validity().not_after });
        signed = latest;
    }
}

fn has_signed(authority: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    certificate.issuer().as_raw() == authority.subject().as_raw()
        && certificate.verify_signature(Some(authority.public_key())).is_ok()
}

fn limits_path(authority: &X509Certificate<'_>) -> bool {
    authority.basic_constraints().ok().flatten().is_some_and(|it| it.value.path_len_constraint.is_some())
}

/// From when to when the first certificate of a chain and its intermediates are all valid, in seconds since 1970.
pub fn validity(chain: &[CertificateDer<'_>]) -> Option<Range<i64>> {
    let links = links(chain);
    Some(links.iter().map(|it| it.from).max()?.timestamp()..links.iter().map(|it| it.to).min()?.timestamp())
}

/// Check that the first certificate of a chain and its intermediates are valid now.
///
/// # Errors
/// One has expired, or is not valid yet.
pub fn check_validity(
    env: &Env,
    flag: &'static str,
    path: &Path,
    chain: &[CertificateDer<'_>],
) -> Result<(), TlsError> {
    let now = (env.wall_ms() / 1000) as i64;
    for Link { name, from, to } in links(chain) {
        if to.timestamp() < now {
            return Err(invalid_file(flag, path, format!("{name} has expired ({to})")));
        }
        if from.timestamp() > now {
            return Err(invalid_file(flag, path, format!("{name} begins later ({from})")));
        }
    }
    Ok(())
}

/// Tells whether two nodes would accept each other's certificates, without a handshake. Both lists have digests of public keys.
#[derive(Debug, Clone, Default)]
pub struct TrustDigests {
    /// A node accepts this one's certificate if it trusts one of these.
    pub signers: Vec<u32>,
    pub trusted: Vec<u32>,
}

impl TrustDigests {
    pub fn of(chain: &[CertificateDer<'_>], authorities: &[CertificateDer<'_>]) -> Self {
        let [mut signers, trusted] = [chain, authorities].map(|all| {
            Vec::from_iter(all.iter().filter_map(|it| Some(x509_parser::parse_x509_certificate(it).ok()?.1)))
        });
        // Whoever has signed an intermediate CA vouches for the certificate too.
        let mut others = trusted.clone();
        while let Some(at) = others.iter().position(|ca| signers.iter().any(|it| has_signed(ca, it))) {
            signers.push(others.swap_remove(at));
        }
        let [signers, trusted] = [signers, trusted].map(|all| {
            let digests =
                all.iter().map(|it| ring::digest::digest(&ring::digest::SHA256, it.public_key().raw));
            digests.filter_map(|it| Some(u32::from_le_bytes(*it.as_ref().first_chunk()?))).collect()
        });
        Self { signers, trusted }
    }
}

/// A certificate that a node shows.
#[derive(Debug, Clone)]
pub struct CertificateStatus {
    /// The flag that names its file.
    pub flag: &'static str,
    /// When the one in use is valid, in seconds since 1970.
    pub valid_s: Option<Range<i64>>,
    /// Why newer files are not in use.
    pub rejection: Option<String>,
}

/// A file, and the flag that named it.
#[derive(Debug, Clone)]
pub struct FlagFile {
    /// The flag, without the dashes.
    pub flag: &'static str,
    /// The file.
    pub path: PathBuf,
}

/// Which servers a TLS client trusts, and which certificate it shows.
#[derive(Debug, Clone, Default)]
pub struct Trust {
    /// Authorities whose server certificates are accepted. `None` means those that the system trusts.
    pub authorities: Option<FlagFile>,
    /// The client's own certificate, and its key.
    pub shown: Option<(FlagFile, FlagFile)>,
    /// Whether any server certificate is accepted.
    pub anyone: bool,
}

/// Prepare the TLS settings of a client.
///
/// # Errors
/// A file cannot be read, or contains something else.
#[bruit_env::compiled_once]
pub async fn client_config(trust: &Trust, env: &Env) -> Result<Arc<ClientConfig>, TlsError> {
    let setup_failed = |error: rustls::Error| TlsError::Setup { reason: error.to_string() };
    let builder = ClientConfig::builder_with_details(Arc::clone(&env.crypto), Arc::new(Wall::of(env)));
    let builder = builder.with_safe_default_protocol_versions().map_err(setup_failed)?;
    let verifier = match trust.anyone {
        true => Verifier::anyone(&env.crypto),
        false => verifier(trust.authorities.as_ref(), env).await?,
    };
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let config = match &trust.shown {
        None => builder.with_no_client_auth(),
        Some((cert, key)) => {
            let chain = certificates(env, cert.flag, &cert.path).await?;
            let secret = private_key(env, key.flag, &key.path).await?;
            let made = builder.with_client_auth_cert(chain, secret);
            made.map_err(|error| invalid_file(key.flag, &key.path, error.to_string()))?
        }
    };
    Ok(Arc::new(config))
}

/// Trust the authorities in the named file, or else those that the system trusts.
///
/// # Errors
/// The file cannot be read or contains something else, or the system has no list of trusted authorities.
pub async fn verifier(named: Option<&FlagFile>, env: &Env) -> Result<Verifier, TlsError> {
    if let Some(FlagFile { flag, path }) = named {
        let verifier = Verifier::trusting(certificates(env, flag, path).await?, &env.crypto);
        return verifier.map_err(|error| invalid_file(flag, path, error.to_string()));
    }
    let mut trusted = Vec::new();
    for path in SYSTEM_AUTHORITIES {
        if let Ok(found) = certificates(env, "", Path::new(path)).await {
            trusted = found;
            break;
        }
    }
    if let Some(path) = EXTRA_AUTHORITIES.get() {
        trusted.extend(certificates(env, "", path).await.unwrap_or_default());
    }
    // Every system's list has a few that cannot be used.
    trusted.retain(|certificate| webpki::anchor_from_trusted_cert(certificate).is_ok());
    let reason = "this system names no authorities that it trusts: name a file with yours";
    Verifier::trusting(trusted, &env.crypto).map_err(|_| TlsError::Setup { reason: reason.to_owned() })
}

pub(crate) async fn read(env: &Env, flag: &'static str, path: &Path) -> Result<Vec<u8>, TlsError> {
    let content = async {
        let file = env.disk.open(path, Open::Read).await?;
        file.read_at(0, FILE_MAX).await
    };
    let content =
        content.await.map_err(|error| TlsError::Unreadable { flag, path: path.to_owned(), error })?;
    // Between certificates there may be comments in any encoding.
    Ok(decode_text(&content).map_or_else(|_| content.to_vec(), String::into_bytes))
}

/// The error for a file with unusable content.
pub fn invalid_file(flag: &'static str, path: &Path, reason: String) -> TlsError {
    TlsError::Invalid { flag, path: path.to_owned(), reason }
}

/// The node's wall clock, which decides whether certificates have expired.
#[derive(derive_more::Debug)]
#[debug("Wall")]
pub struct Wall(Arc<dyn WallClock>);

impl Wall {
    /// The wall clock of `env`.
    pub fn of(env: &Env) -> Self {
        Self(Arc::clone(&env.wall))
    }
}

impl TimeProvider for Wall {
    fn current_time(&self) -> Option<UnixTime> {
        self.0.now().duration_since(UNIX_EPOCH).ok().map(UnixTime::since_unix_epoch)
    }
}
