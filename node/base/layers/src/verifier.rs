//! Which certificates a peer may present, be it a client, a server or another node.
//!
//! rustls follows the rules of the web's PKI, which reject two things that `openssl` makes by default and that nsqd and
//! curl accept. So there are two exceptions:
//!
//! - A certificate that is itself in the list of authorities is accepted although it says `CA:TRUE`.
//! - A client may present X.509 version 1, which has no extensions, if an authority has signed it directly.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{
        CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
        verify_tls13_signature_with_raw_key,
    },
    pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime},
    server::{
        ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use webpki::RawPublicKeyEntity;
use x509_parser::{
    certificate::X509Certificate, extensions::ExtendedKeyUsage, parse_x509_certificate, x509::X509Version,
};

/// Verifies the certificates of clients and of servers.
#[derive(Debug)]
pub struct Verifier {
    algorithms: WebPkiSupportedAlgorithms,
    /// `None` accepts every server's certificate, and no client's.
    authorities: Option<Authorities>,
    checks_names: bool,
}

#[derive(Debug)]
struct Authorities {
    certificates: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl Verifier {
    /// Accept any certificate whose key the server holds.
    pub fn anyone(crypto: &CryptoProvider) -> Self {
        Self { algorithms: crypto.signature_verification_algorithms, authorities: None, checks_names: true }
    }

    /// Accept these certificates, and those that they have issued.
    ///
    /// # Errors
    /// There is no certificate, or one cannot serve as an authority.
    pub fn trusting(
        certificates: Vec<CertificateDer<'static>>,
        crypto: &Arc<CryptoProvider>,
    ) -> Result<Self, Error> {
        let mut roots = RootCertStore::empty();
        certificates.iter().try_for_each(|certificate| roots.add(certificate.clone()))?;
        let roots = Arc::new(roots);
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(crypto)).build();
        let clients = clients.map_err(|error| Error::General(error.to_string()))?;
        Ok(Self { authorities: Some(Authorities { certificates, roots, clients }), ..Self::anyone(crypto) })
    }

    /// Accept a server's certificate whichever names it carries.
    #[must_use]
    pub fn under_any_name(self) -> Self {
        Self { checks_names: false, ..self }
    }

    /// Check a signature of TLS 1.2.
    fn verify_tls12(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(old) = version_1(certificate) else {
            return verify_tls12_signature(message, certificate, signed, &self.algorithms);
        };
        let key = SubjectPublicKeyInfoDer::from(old.public_key().raw);
        let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        // In TLS 1.2 a scheme does not say on which curve the key is.
        let mut algorithms = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let is_good = algorithms.next().is_some_and(|(_, algorithms)| {
            algorithms
                .iter()
                .any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok())
        });
        match is_good {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    /// Check a signature of TLS 1.3.
    fn verify_tls13(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(old) = version_1(certificate) else {
            return verify_tls13_signature(message, certificate, signed, &self.algorithms);
        };
        let key = SubjectPublicKeyInfoDer::from(old.public_key().raw);
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }
}

impl Authorities {
    /// Parse `certificate` if it is one of the authorities.
    fn pinned<'a>(&self, certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
        self.certificates.iter().find(|trusted| **trusted == *certificate).and_then(|_| parse(certificate))
    }

    fn have_signed(&self, certificate: &X509Certificate<'_>) -> bool {
        self.certificates.iter().filter_map(parse).any(|authority| {
            authority.subject().as_raw() == certificate.issuer().as_raw()
                && certificate.verify_signature(Some(authority.public_key())).is_ok()
        })
    }
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    parse_x509_certificate(certificate).ok().map(|(_, parsed)| parsed)
}

fn version_1<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    parse(certificate).filter(|parsed| parsed.version() == X509Version::V1)
}

/// Check the dates and the purpose of a certificate that needs no chain.
fn check_alone(
    certificate: &X509Certificate<'_>,
    now: UnixTime,
    allows: fn(&ExtendedKeyUsage<'_>) -> bool,
) -> Result<(), CertificateError> {
    let (validity, now) = (certificate.validity(), i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
    let usage = certificate.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    if now < validity.not_before.timestamp() {
        Err(CertificateError::NotValidYet)
    } else if now > validity.not_after.timestamp() {
        Err(CertificateError::Expired)
    } else if usage.is_some_and(|usage| !usage.value.any && !allows(usage.value)) {
        Err(CertificateError::InvalidPurpose)
    } else {
        Ok(())
    }
}

/// Whether `name` is the common name of a certificate that has no alternative names.
fn has_only_common_name(certificate: &X509Certificate<'_>, name: &ServerName<'_>) -> bool {
    let mut common = certificate.subject().iter_common_name().filter_map(|common| common.as_str().ok());
    matches!(certificate.subject_alternative_name(), Ok(None))
        && common.any(|common| common.eq_ignore_ascii_case(&name.to_str()))
}

/// The methods that the traits for servers and for clients have in common.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.verify_tls12(message, certificate, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.verify_tls13(message, certificate, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(authorities) = &self.authorities else { return Ok(ServerCertVerified::assertion()) };
        let (parsed, pinned) = (ParsedCertificate::try_from(certificate)?, authorities.pinned(certificate));
        let (roots, algorithms) = (&authorities.roots, self.algorithms.all);
        match &pinned {
            Some(pinned) => check_alone(pinned, now, |usage| usage.server_auth)?,
            None => verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)
                .map_err(explained)?,
        }
        if self.checks_names && !pinned.is_some_and(|pinned| has_only_common_name(&pinned, name)) {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.authorities.as_ref().map_or(&[], |authorities| authorities.clients.root_hint_subjects())
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Some(authorities) = &self.authorities else { return Err(CertificateError::UnknownIssuer.into()) };
        let trusted = match (authorities.pinned(certificate), version_1(certificate)) {
            (Some(pinned), _) => pinned,
            (None, Some(old)) if authorities.have_signed(&old) => old,
            (None, Some(_)) => return Err(CertificateError::UnknownIssuer.into()),
            (None, None) => {
                return authorities
                    .clients
                    .verify_client_cert(certificate, intermediates, now)
                    .map_err(explained);
            }
        };
        check_alone(&trusted, now, |usage| usage.client_auth)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!();
}

/// Report a `CA:TRUE` certificate as untrusted, since trusting it is the remedy.
fn explained(error: Error) -> Error {
    let Error::InvalidCertificate(CertificateError::Other(other)) = &error else { return error };
    match other.0.downcast_ref() {
        Some(webpki::Error::CaUsedAsEndEntity) => CertificateError::UnknownIssuer.into(),
        _ => error,
    }
}
