//! Certificates in files, as an operator makes them, and the TLS configurations that use them.

use std::{path::PathBuf, sync::Arc};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SigningKey,
};
use rustls::{
    ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme,
    SupportedProtocolVersion,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime},
    sign::{CertifiedKey, SingleCertAndKey},
};

use crate::Options;

/// A certificate authority, and the directory for its files.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    params: CertificateParams,
    certificate: CertificateDer<'static>,
    directory: tempfile::TempDir,
}

/// A certificate and its key.
#[derive(Debug)]
pub struct Certified {
    /// The certificate in DER.
    pub certificate: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
    /// File with the certificate in PEM.
    pub cert_file: PathBuf,
    /// File with the key in PEM.
    pub key_file: PathBuf,
}

impl Certified {
    /// Options for a node that shows this certificate, with HTTPS on a free port.
    pub fn options(&self) -> Options {
        let Self { cert_file, key_file, .. } = self;
        Options::new()
            .arg(format!("--tls-cert={}", cert_file.display()))
            .arg(format!("--tls-key={}", key_file.display()))
            .arg("--https-address=127.0.0.1:0")
    }

    /// The same certificate with the key of `thief`.
    pub fn stolen_by(self, thief: Self) -> Self {
        Self { key: thief.key, ..self }
    }

    /// For a client, which shows this certificate whatever its X.509 version is.
    fn shown(&self) -> Arc<SingleCertAndKey> {
        let key = rustls::crypto::ring::sign::any_supported_type(&self.key).expect("a key that can sign");
        Arc::new(CertifiedKey::new(vec![self.certificate.clone()], key).into())
    }

    /// TLS configuration of a server that shows this certificate.
    pub fn server(&self) -> Arc<ServerConfig> {
        let crypto = crypto();
        let builder = ServerConfig::builder_with_provider(crypto).with_safe_default_protocol_versions();
        let builder = builder.expect("versions that exist").with_no_client_auth();
        let made = builder.with_single_cert(vec![self.certificate.clone()], self.key.clone_key());
        Arc::new(made.expect("a sound certificate"))
    }
}

impl Authority {
    /// Make an authority.
    pub fn new(name: &str) -> Self {
        let key = KeyPair::generate().expect("a key can be made");
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let certificate = params.self_signed(&key).expect("an authority can be made");
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(directory.path().join("ca.pem"), certificate.pem()).expect("a file can be written");
        Self {
            certificate: certificate.der().clone(),
            issuer: Issuer::new(params.clone(), key),
            params,
            directory,
        }
    }

    /// Sign the name and key of another authority until a year begins. Return that intermediate certificate in PEM.
    pub fn endorse(&self, other: &Self, until: i32, constraints: BasicConstraints) -> String {
        let mut params = other.params.clone();
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        params.is_ca = IsCa::Ca(constraints);
        params.signed_by(other.issuer.key(), &self.issuer).expect("a certificate can be made").pem()
    }

    /// File with the authority's own certificate in PEM.
    pub fn file(&self) -> PathBuf {
        self.directory.path().join("ca.pem")
    }

    /// Make a certificate that is valid for a node on this machine and for a client.
    pub fn certify(&self, name: &str) -> Certified {
        self.certify_for(name, &["127.0.0.1", "localhost"])
    }

    /// Like [`certify`](Self::certify), for a node at `hosts`, which are addresses or DNS names.
    pub fn certify_for(&self, name: &str, hosts: &[&str]) -> Certified {
        let hosts: Vec<String> = hosts.iter().map(|&host| host.to_owned()).collect();
        self.sign(name, CertificateParams::new(hosts).expect("good names"))
    }

    /// Make a certificate that expired long ago.
    pub fn certify_expired(&self, name: &str) -> Certified {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("a good name");
        params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        self.sign(name, params)
    }

    fn sign(&self, name: &str, mut params: CertificateParams) -> Certified {
        let key = KeyPair::generate().expect("a key can be made");
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate can be made");
        let path = |end: &str| self.directory.path().join(format!("{name}.{end}"));
        let (cert_file, key_file) = (path("pem"), path("key"));
        std::fs::write(&cert_file, certificate.pem()).expect("a file can be written");
        std::fs::write(&key_file, key.serialize_pem()).expect("a file can be written");
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        Certified { certificate: certificate.der().clone(), key, cert_file, key_file }
    }

    /// Make a certificate of X.509 version 1, as `openssl x509 -req` does by default.
    pub fn certify_of_version_1(&self, name: &str) -> Certified {
        let certified = self.certify(name);
        let certificate = version_1(&certified.certificate, self.issuer.key());
        let pem = pem::encode(&pem::Pem::new("CERTIFICATE", certificate.as_slice()));
        std::fs::write(&certified.cert_file, pem).expect("a file can be written");
        Certified { certificate: certificate.into(), ..certified }
    }

    /// Options for a node with a new certificate, and HTTPS on a free port.
    pub fn options(&self) -> Options {
        self.certify("node").options()
    }

    /// TLS configuration of a client that trusts this authority and shows `certified`, if any.
    pub fn client(&self, certified: Option<&Certified>) -> Arc<ClientConfig> {
        self.client_of(rustls::ALL_VERSIONS, certified)
    }

    /// Like [`client`](Self::client), with only some versions of TLS.
    pub fn client_of(
        &self,
        versions: &[&'static SupportedProtocolVersion],
        certified: Option<&Certified>,
    ) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.clone()).expect("an authority");
        let crypto = crypto();
        let builder = ClientConfig::builder_with_provider(crypto).with_protocol_versions(versions);
        let builder = builder.expect("versions that exist").with_root_certificates(roots);
        Arc::new(match certified {
            None => builder.with_no_client_auth(),
            Some(certified) => builder.with_client_cert_resolver(certified.shown()),
        })
    }
}

/// TLS configuration of a client that trusts any node and shows `certified`.
pub fn trusting_client(
    versions: &[&'static SupportedProtocolVersion],
    certified: &Certified,
) -> Arc<ClientConfig> {
    let crypto = crypto();
    let schemes = crypto.signature_verification_algorithms.supported_schemes();
    let builder = ClientConfig::builder_with_provider(crypto).with_protocol_versions(versions);
    let builder = builder.expect("versions that exist").dangerous();
    let builder = builder.with_custom_certificate_verifier(Arc::new(Trusting(schemes)));
    Arc::new(builder.with_client_cert_resolver(certified.shown()))
}

/// Accepts every certificate and signature.
#[derive(Debug)]
struct Trusting(Vec<SignatureScheme>);

impl ServerCertVerifier for Trusting {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}

/// Turn a certificate into one of version 1: remove its version and extensions, and sign it again.
fn version_1(certificate: &[u8], authority: &KeyPair) -> Vec<u8> {
    const VERSION: u8 = 0xa0;
    const EXTENSIONS: u8 = 0xa3;
    let parts = elements(certificate);
    let fields = elements(parts[0]).into_iter().filter(|field| ![VERSION, EXTENSIONS].contains(&field[0]));
    let content = element(0x30, &fields.collect::<Vec<_>>().concat());
    let signature = authority.sign(&content).expect("the authority can sign");
    // The first byte of a bit string counts the unused bits in the last one.
    let signature = element(0x03, &[&[0], &signature[..]].concat());
    element(0x30, &[&content, parts[1], &signature].concat())
}

/// A DER element. `content` must be shorter than 64 KiB.
fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = u16::try_from(content.len()).expect("a short certificate").to_be_bytes();
    [&[tag, 0x82], &length[..], content].concat()
}

/// The child elements of a DER element.
fn elements(whole: &[u8]) -> Vec<&[u8]> {
    let (head, _) = extent(whole);
    let (mut rest, mut elements) = (&whole[head..], Vec::new());
    while !rest.is_empty() {
        let (head, content) = extent(rest);
        let (first, others) = rest.split_at(head + content);
        elements.push(first);
        rest = others;
    }
    elements
}

/// Lengths of an element's header and content.
fn extent(element: &[u8]) -> (usize, usize) {
    match element[1] {
        short @ ..=0x7f => (2, short.into()),
        0x81 => (3, element[2].into()),
        0x82 => (4, u16::from_be_bytes([element[2], element[3]]).into()),
        _ => panic!("a certificate is shorter than 64 KiB"),
    }
}

#[expect(deprecated, reason = "bruit has this provider too")]
fn crypto() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
