//! Certificates for connections between nodes: who may connect, and how a node proves its id.
//!
//! Each secret of the cluster defines an authority: an Ed25519 key that HKDF derives from the secret and the
//! cluster's name. Any holder of the secret can issue a certificate, and every node issues its own when it starts,
//! with a fresh key and its id in the name `<id>.node.bruit`. Nothing is stored and nothing expires. The clock is
//! not consulted, so a clock that jumps cuts no node off. While secrets are rotated, the authorities of all held
//! secrets are trusted, and a node's certificate comes from the used one.
//!
//! An operator's own certificates replace these if given. They need not name node ids: any node with a valid
//! certificate from the operator's authority may connect.
//!
//! Either way, authentication is mutual, and TLS 1.3 only. Every connection authenticates anew: with resumption, a
//! removed key could live on. Nodes of other clusters already fail in the handshake, since ALPN names the cluster
//! and the protocol versions that a node speaks.

use std::{io, net::Ipv4Addr, sync::Arc, time::Duration};

use bruit_config::{MeshConfig, Pki};
use bruit_env::Env;
use bruit_gossip::{Keyring, NodeId, Secret};
use bruit_layers::{
    Verifier,
    certificates::{TlsError, Wall, certificates, invalid_file, private_key},
};
use bruit_wire::peer::VERSIONS;
use quinn::crypto::rustls::{HandshakeData, QuicClientConfig, QuicServerConfig};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use rustls::{
    CertificateError, InconsistentKeys,
    client::{Resumption, danger::ServerCertVerifier},
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime},
    server::{NoServerSessionStorage, danger::ClientCertVerifier},
    sign::CertifiedKey,
    time_provider::TimeProvider,
};

/// What follows the node's id in its certificate's name.
const DOMAIN: &str = ".node.bruit";
/// PKCS #8 version 1 around the 32 bytes of an Ed25519 key (RFC 8410, section 7).
const ED25519_PKCS8: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];
/// The time at which derived certificates are checked. Any time will do, as they never expire.
const ANY_TIME: Duration = Duration::from_secs(1_700_000_000);

/// A node's certificate and the rules for those of others, for each transport.
pub(crate) struct Certificates {
    pub(crate) server: quinn::ServerConfig,
    pub(crate) client: quinn::ClientConfig,
    pub(crate) tcp: TcpTls,
}

/// Begins the handshakes of trunks.
#[derive(Clone)]
pub(crate) struct TcpTls {
    server: Arc<rustls::ServerConfig>,
    client: Arc<rustls::ClientConfig>,
}

impl TcpTls {
    pub(crate) fn dial(self, peer: NodeId) -> io::Result<rustls::ClientConnection> {
        let name = server_name(peer).try_into().map_err(io::Error::other)?;
        rustls::ClientConnection::new(self.client, name).map_err(io::Error::other)
    }

    pub(crate) fn accept(self) -> io::Result<rustls::ServerConnection> {
        rustls::ServerConnection::new(self.server).map_err(io::Error::other)
    }
}

/// What a node needs to authenticate itself and others.
struct Material {
    authorities: Vec<CertificateDer<'static>>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    /// Whether certificates name node ids.
    named: bool,
    time: Arc<dyn TimeProvider>,
}

/// Build the certificates of the node `me`, and the rules for those of other nodes.
///
/// # Errors
/// The operator's files are missing or invalid.
pub(crate) async fn build(
    config: &MeshConfig,
    keyring: &Keyring,
    me: NodeId,
    env: &Env,
) -> Result<Certificates, TlsError> {
    match &config.pki {
        None => derived(&config.cluster_name, keyring, me, env),
        Some(pki) => of_operator(pki, &config.cluster_name, env).await,
    }
}

/// Load an operator's own certificates.
///
/// # Errors
/// The files are missing or invalid.
pub(crate) async fn of_operator(pki: &Pki, cluster_name: &str, env: &Env) -> Result<Certificates, TlsError> {
    let material = Material::load(pki, env).await?;
    material.check(pki, &env.crypto)?;
    material.configs(cluster_name, env)
}

/// Derive certificates from the cluster's secrets.
///
/// # Errors
/// The environment's cryptography lacks Ed25519, which none does.
pub(crate) fn derived(
    cluster_name: &str,
    keyring: &Keyring,
    me: NodeId,
    env: &Env,
) -> Result<Certificates, TlsError> {
    let mut seed = [0; 32];
    env.entropy.fill(&mut seed);
    let material = Material::derive(cluster_name, keyring, me, &seed);
    let material = material.map_err(|error| TlsError::Setup { reason: error.to_string() })?;
    material.configs(cluster_name, env)
}

/// The name that a node's certificate must have.
pub(crate) fn server_name(id: NodeId) -> String {
    format!("{id}{DOMAIN}")
}

/// The node at the other end, if its certificate names one.
pub(crate) fn peer_id(connection: &quinn::Connection) -> Option<NodeId> {
    let chain = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    named_id(chain.first()?)
}

fn named_id(certificate: &CertificateDer<'_>) -> Option<NodeId> {
    let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
    let mut ids = certificate.valid_dns_names().filter_map(|name| name.strip_suffix(DOMAIN)?.parse().ok());
    let id = ids.next()?;
    // A certificate may name only one node.
    ids.next().is_none().then_some(id)
}

impl Material {
    fn derive(
        cluster_name: &str,
        keyring: &Keyring,
        me: NodeId,
        seed: &[u8; 32],
    ) -> Result<Self, rcgen::Error> {
        let mut authorities = Vec::new();
        for (secret, _) in keyring.held() {
            let (params, key) = authority(cluster_name, secret)?;
            authorities.push(params.self_signed(&key)?.der().clone());
        }
        let (params, key) = authority(cluster_name, keyring.used())?;
        let issuer = Issuer::new(params, key);
        let key = ed25519(seed)?;
        let certificate = node(me)?.signed_by(&key, &issuer)?;
        Ok(Self {
            authorities,
            chain: vec![certificate.der().clone()],
            key: PrivateKeyDer::Pkcs8(key.serialize_der().into()),
            named: true,
            time: Arc::new(Fixed(ANY_TIME)),
        })
    }

    async fn load(pki: &Pki, env: &Env) -> Result<Self, TlsError> {
        let authorities = certificates(env, "mesh-ca-file", &pki.ca).await?;
        let key = private_key(env, "mesh-key-file", &pki.key).await?;
        Ok(Self {
            authorities,
            chain: certificates(env, "mesh-cert-file", &pki.cert).await?,
            key,
            named: false,
            time: Arc::new(Wall::of(env)),
        })
    }

    /// Check that other nodes will accept the loaded certificate. An error now is better than one at each of them
    /// later.
    fn check(&self, pki: &Pki, crypto: &Arc<CryptoProvider>) -> Result<(), TlsError> {
        let key = crypto.key_provider.load_private_key(self.key.clone_key());
        let key = key.map_err(|error| invalid_file("mesh-key-file", &pki.key, plain(&error)))?;
        let fits = CertifiedKey::new(self.chain.clone(), key).keys_match();
        if fits == Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) {
            let reason = "it is not the key of the certificate in --mesh-cert-file".to_owned();
            return Err(invalid_file("mesh-key-file", &pki.key, reason));
        }
        let [certificate, intermediates @ ..] = self.chain.as_slice() else {
            return Err(invalid_file("mesh-cert-file", &pki.cert, "no certificate is in it".to_owned()));
        };
        let now = self.time.current_time().unwrap_or(UnixTime::since_unix_epoch(Duration::ZERO));
        let unaccepted = |error: &rustls::Error, as_what| {
            let reason = format!("other nodes would not accept it {as_what}: {}", plain(error));
            invalid_file("mesh-cert-file", &pki.cert, reason)
        };
        let verifier =
            self.verifier(crypto).map_err(|error| invalid_file("mesh-ca-file", &pki.ca, plain(&error)))?;
        let any_name = ServerName::from(Ipv4Addr::UNSPECIFIED);
        let as_server = verifier.verify_server_cert(certificate, intermediates, &any_name, &[], now);
        as_server.map_err(|error| unaccepted(&error, "when they connect to this one"))?;
        let as_client = verifier.verify_client_cert(certificate, intermediates, now);
        as_client.map(drop).map_err(|error| unaccepted(&error, "when this one connects to them"))
    }

    fn configs(self, cluster_name: &str, env: &Env) -> Result<Certificates, TlsError> {
        // Every copy is encrypted and decrypted once, and this is the cheapest suite of TLS 1.3.
        let mut crypto = CryptoProvider::clone(&env.crypto);
        crypto
            .cipher_suites
            .sort_by_key(|suite| suite.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
        let (server, client) = self.rustls(cluster_name, &Arc::new(crypto))?;
        let tcp = TcpTls { server: Arc::new(server.clone()), client: Arc::new(client.clone()) };
        let none = |_| TlsError::Setup { reason: "QUIC needs TLS13_AES_128_GCM_SHA256".to_owned() };
        let server: QuicServerConfig = server.try_into().map_err(none)?;
        let client: QuicClientConfig = client.try_into().map_err(none)?;
        // Signs address tokens.
        let mut token_key = [0; 32];
        env.entropy.fill(&mut token_key);
        let token_key = ring::hkdf::Salt::new(ring::hkdf::HKDF_SHA256, &[]).extract(&token_key);
        let server = quinn::ServerConfig::new(Arc::new(server), Arc::new(token_key));
        Ok(Certificates { server, client: quinn::ClientConfig::new(Arc::new(client)), tcp })
    }

    fn rustls(
        self,
        cluster_name: &str,
        crypto: &Arc<CryptoProvider>,
    ) -> Result<(rustls::ServerConfig, rustls::ClientConfig), TlsError> {
        let setup_failed = |error: rustls::Error| TlsError::Setup { reason: plain(&error) };
        let clients = self.verifier(crypto).map_err(setup_failed)?;
        let servers = Arc::clone(&clients);
        let (time, protocols) = (self.time, alpn(cluster_name));
        let mut server = rustls::ServerConfig::builder_with_details(Arc::clone(crypto), Arc::clone(&time))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(setup_failed)?
            .with_client_cert_verifier(clients)
            .with_single_cert(self.chain.clone(), self.key.clone_key())
            .map_err(setup_failed)?;
        server.alpn_protocols = protocols.clone();
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let mut client = rustls::ClientConfig::builder_with_details(Arc::clone(crypto), time)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(setup_failed)?
            .dangerous()
            .with_custom_certificate_verifier(servers)
            .with_client_auth_cert(self.chain, self.key)
            .map_err(setup_failed)?;
        client.alpn_protocols = protocols;
        client.resumption = Resumption::disabled();
        Ok((server, client))
    }

    fn verifier(&self, crypto: &Arc<CryptoProvider>) -> Result<Arc<Verifier>, rustls::Error> {
        let verifier = Verifier::trusting(self.authorities.clone(), crypto)?;
        Ok(Arc::new(if self.named { verifier } else { verifier.under_any_name() }))
    }
}

/// The authority of a secret: the same on every node that holds it.
fn authority(cluster_name: &str, secret: &Secret) -> Result<(CertificateParams, KeyPair), rcgen::Error> {
    let key = ed25519(&secret.derive(cluster_name, "certificates: authority"))?;
    let mut params = for_ever(format!("bruit mesh {}", secret.fingerprint()))?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok((params, key))
}

fn node(me: NodeId) -> Result<CertificateParams, rcgen::Error> {
    let mut params = for_ever(me.to_string())?;
    params.subject_alt_names = vec![rcgen::SanType::DnsName(server_name(me).try_into()?)];
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

fn for_ever(common_name: String) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = rcgen::date_time_ymd(2000, 1, 1);
    params.not_after = rcgen::date_time_ymd(4096, 1, 1);
    Ok(params)
}

fn ed25519(seed: &[u8; 32]) -> Result<KeyPair, rcgen::Error> {
    let pkcs8 = [&ED25519_PKCS8[..], seed].concat();
    KeyPair::try_from(&PrivatePkcs8KeyDer::from(pkcs8))
}

/// List the ALPN protocols, one per version, the highest first. A hash stands for the cluster's name, because ALPN
/// is sent in the clear.
fn alpn(cluster_name: &str) -> Vec<Vec<u8>> {
    let hash = ring::digest::digest(&ring::digest::SHA256, cluster_name.as_bytes());
    let hash = bruit_gossip::hex::encode(&hash.as_ref()[..8]);
    VERSIONS.rev().map(|version| format!("bruit/{version}/{hash}").into_bytes()).collect()
}

/// The version of the peer protocol on which the ends of a connection have agreed.
pub(crate) fn version(connection: &quinn::Connection) -> u8 {
    let handshake = connection.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
    let protocol = handshake.and_then(|handshake| String::from_utf8(handshake.protocol?).ok());
    protocol.and_then(|protocol| protocol.split('/').nth(1)?.parse().ok()).unwrap_or(*VERSIONS.start())
}

/// Describe a certificate error without the words that suit only a handshake.
fn plain(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "it comes from no CA in --mesh-ca-file".to_owned()
        }
        rustls::Error::InvalidCertificate(error) => error.to_string(),
        other => other.to_string(),
    }
}

#[derive(Debug)]
struct Fixed(Duration);

impl TimeProvider for Fixed {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(self.0))
    }
}

#[cfg(test)]
mod tests;
