//! Whether a JWT is valid, given the keys and the time. Pure.

use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey, Validation,
    dangerous::insecure_decode_claims,
    decode, decode_header,
    errors::ErrorKind,
    jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyAlgorithm},
};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::Value;

use super::signature;

/// Longest JWT, in bytes. Those of Kubernetes have about 1,200.
pub(super) const TOKEN_MAX: usize = 8 * 1024;
const KEYS_MAX: usize = 100;
/// A new token is used at once, so the issuer's clock may be this far ahead. Expiry has no leeway: tokens are renewed early.
const NOT_BEFORE_LEEWAY_S: u64 = 60;
/// The year 10000. A later time is one in milliseconds, which would never come.
const EXPIRY_MAX_S: f64 = 253_402_300_800.0;

/// The usable keys of a JSON Web Key Set.
#[derive(Default, PartialEq)]
pub(super) struct KeySet {
    keys: Vec<Jwk>,
    /// A sentence for each key that may be meant for signatures, and is of no use.
    pub(super) skipped: Vec<String>,
}

/// What a token has to say.
pub(super) struct Verifier {
    issuers: Vec<String>,
    audience: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Valid {
    pub(super) subject: String,
    /// In seconds since 1970.
    pub(super) expires_s: u64,
}

/// Why a secret is refused. Clients are told.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::auth) enum Invalid {
    #[error("the token is not a JWT")]
    NoJwt,
    #[error("the token's issuer {0} is not this node's --auth-jwt-issuer")]
    Issuer(Quoted),
    #[error("the token is too large: a JWT may have {TOKEN_MAX} bytes")]
    TooLarge,
    #[error("the token has no signature")]
    Unsigned,
    #[error("the token has characters that no JWT has, such as quotation marks or a space")]
    Characters,
    #[error(
        "the token's algorithm is not accepted: use RS256, ES256 or another one that fits the issuer's public key"
    )]
    Algorithm,
    #[error("the token has no expiry (exp), as a number of seconds since 1970")]
    NoExpiry,
    #[error("the token expired {0} s ago: read it again, since it has to be renewed")]
    Expired(u64),
    #[error("the token is not valid for another {0} s: check the clocks")]
    Early(u64),
    #[error("the token has no subject (sub)")]
    NoSubject,
    #[error("the token is signed with a key that the issuer does not list")]
    UnknownKey,
    #[error("the token's signature does not match the issuer's key")]
    Signature,
    #[error("the token's audience is not {0}")]
    Audience(Quoted),
    #[error("the token is malformed: {0}")]
    Malformed(Quoted),
    #[error("the token is valid, but no entry in --auth-tokens-file has its subject {0}")]
    NoEntry(Quoted),
}

/// Text from a token, fit for a header and the log.
#[derive(Debug, PartialEq, Eq, derive_more::Display)]
#[display("'{_0}'")]
pub(in crate::auth) struct Quoted(String);

#[derive(Default, Deserialize)]
#[serde(default)]
struct Claims {
    iss: String,
    sub: Value,
    exp: Value,
    nbf: Value,
}

impl Quoted {
    pub(super) fn new(text: &str) -> Self {
        Self(text.escape_default().take(200).collect())
    }
}

impl KeySet {
    /// Keys of other types and purposes are left out. A set without a usable key is a mistake, and must not replace a good one.
    pub(super) fn parse(content: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Written {
            keys: Vec<Value>,
        }
        let text = bruit_wire::decode_text(content).map_err(|error| error.to_string())?;
        let written: Written = serde_json::from_str(&text).map_err(|error| {
            let mistake = bruit_wire::mistake::Mistake::in_json(&text, &error);
            format!("it is not a JSON Web Key Set, which begins with {{\"keys\": (line {mistake})")
        })?;

        let (mut set, mut has_public_key) = (Self::default(), false);
        for (position, key) in written.keys.into_iter().enumerate() {
            let name = key["kid"]
                .as_str()
                .map_or_else(|| format!("number {}", position + 1), |id| Quoted::new(id).to_string());
            let key = signing_key(key);
            has_public_key |= matches!(key, Ok(Some(_)));
            match key.and_then(|key| key.map(supported).transpose()) {
                Ok(key) => set.keys.extend(key),
                Err(why) if set.skipped.len() < KEYS_MAX => {
                    set.skipped.push(format!("the issuer's key {name} is skipped: {why}"))
                }
                Err(_) => {}
            }
        }
        match set.len() {
            // The node starts with such a set, and reports that it can verify nobody.
            0 if has_public_key => Ok(set),
            0 => {
                let first = set.skipped.first().map(|it| format!("; {it}")).unwrap_or_default();
                Err(format!("it has no public key for RSA, P-256, P-384 or Ed25519 signatures{first}"))
            }
            1..=KEYS_MAX => Ok(set),
            count => Err(format!("it has {count} keys; the limit is {KEYS_MAX}")),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }
}

/// Read a key as issuers write it, which is not always as the standard says. `None` if it has another purpose.
fn signing_key(mut written: Value) -> Result<Option<Jwk>, String> {
    let fields = written.as_object_mut().ok_or("it is not an object")?;
    let purpose = fields.remove("use").and_then(|it| it.as_str().map(str::to_lowercase));
    match purpose.as_deref() {
        // The other words are those of SPIFFE's bundles.
        None | Some("sig" | "jwt-svid") => {}
        Some("enc" | "x509-svid") => return Ok(None),
        Some(other) => return Err(format!("its use is {}", Quoted::new(other))),
    }
    for field in ["n", "e", "x", "y"] {
        if let Some(Value::String(number)) = fields.get_mut(field) {
            *number = number.trim_end_matches('=').replace('+', "-").replace('/', "_");
        }
    }

    let key: Jwk = serde_json::from_value(written)
        .map_err(|_| "its type or algorithm is unknown, or a field is missing")?;
    match DecodingKey::from_jwk(&key) {
        Ok(decoded) if decoded.family() == AlgorithmFamily::Hmac => Err("it is a shared secret".to_owned()),
        Ok(_) => Ok(Some(key)),
        Err(error) => Err(format!("it cannot be decoded: {}", Quoted::new(&error.to_string()))),
    }
}

/// Refuse a key with which no signature would ever be accepted.
fn supported(key: Jwk) -> Result<Jwk, String> {
    match &key.algorithm {
        AlgorithmParameters::RSA(rsa) => {
            // Base64 has six bits a character. Some issuers put a zero byte first.
            let bits = rsa.n.len() * 6 / 8 * 8;
            if (2048..=8192 + 8).contains(&bits) {
                Ok(key)
            } else {
                Err(format!("it has {bits} bits, not 2048 to 8192"))
            }
        }
        AlgorithmParameters::EllipticCurve(ec) if ec.curve == EllipticCurve::P521 => {
            Err("its curve is P-521, not P-256 or P-384".to_owned())
        }
        _ => Ok(key),
    }
}

impl Verifier {
    pub(super) fn new(issuers: Vec<String>, audience: String) -> Self {
        signature::install_provider();
        Self { issuers, audience }
    }

    pub(super) fn verify(&self, token: &[u8], keys: &KeySet, now_s: u64) -> Result<Valid, Invalid> {
        // Until the signature is checked, claims serve only to refuse. So a foreign or stale token causes no fetch of keys.
        let claims: Claims = insecure_decode_claims(token).map_err(|_| Invalid::NoJwt)?;
        if !self.issuers.contains(&claims.iss) {
            return Err(Invalid::Issuer(Quoted::new(&claims.iss)));
        }
        if token.len() > TOKEN_MAX {
            return Err(Invalid::TooLarge);
        }
        let valid = claims.at(now_s)?;
        self.check_signature(token, keys)?;
        Ok(valid)
    }

    /// What the node's `own` token shows to be wrong with the settings. Its audience is another one, but its issuer and key are
    /// those of all tokens. One that is no current JWT, or has neither, shows nothing.
    pub(super) fn mismatch(&self, own: &[u8], keys: &KeySet, now_s: u64) -> Option<String> {
        let claims: Claims = insecure_decode_claims(own).ok()?;
        let (is_trusted, issuer) = (self.issuers.contains(&claims.iss), Quoted::new(&claims.iss));
        claims.at(now_s).ok()?;
        match (is_trusted, self.check_signature(own, keys)) {
            (true, Err(Invalid::UnknownKey | Invalid::Signature)) => Some(
                "its own token is signed with none of the issuer's listed keys. Check --auth-jwt-keys"
                    .to_owned(),
            ),
            (false, Ok(()) | Err(Invalid::Audience(_))) => Some(format!(
                "its own token has a listed key, but the issuer {issuer}. Give that as --auth-jwt-issuer"
            )),
            _ => None,
        }
    }

    fn check_signature(&self, token: &[u8], keys: &KeySet) -> Result<(), Invalid> {
        if token.ends_with(b".") {
            return Err(Invalid::Unsigned);
        }
        if !token.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(byte)) {
            return Err(Invalid::Characters);
        }
        // With HMAC, anybody could sign by taking the public key for the secret.
        let header = decode_header(token).ok().filter(|header| header.alg.family() != AlgorithmFamily::Hmac);
        let header = header.ok_or(Invalid::Algorithm)?;

        let mut mismatch = Invalid::UnknownKey;
        for key in &keys.keys {
            // Where either lacks an id, only trying tells whether this is the token's key.
            let is_named = match (&header.kid, &key.common.key_id) {
                (Some(wanted), Some(id)) if wanted != id => continue,
                (wanted, id) => wanted.is_some() && id.is_some(),
            };
            match self.check_with(token, header.alg, key) {
                Err(why @ (Invalid::Algorithm | Invalid::Signature)) if is_named => mismatch = why,
                Err(Invalid::Algorithm | Invalid::Signature) => {}
                verdict => return verdict,
            }
        }
        Err(mismatch)
    }

    fn check_with(&self, token: &[u8], algorithm: Algorithm, jwk: &Jwk) -> Result<(), Invalid> {
        let is_meant = jwk.common.key_algorithm.is_none_or(|only| only == KeyAlgorithm::from(algorithm));
        let key =
            DecodingKey::from_jwk(jwk).ok().filter(|key| is_meant && key.family() == algorithm.family());
        let key = key.ok_or(Invalid::Algorithm)?;

        let mut validation = Validation::new(algorithm);
        validation.set_audience(&[&self.audience]);
        validation.set_required_spec_claims(&["aud"]);
        // The library would read the system's clock.
        validation.validate_exp = false;
        decode::<IgnoredAny>(token, &key, &validation).map(drop).map_err(|error| match error.kind() {
            ErrorKind::InvalidSignature | ErrorKind::Base64(_) => Invalid::Signature,
            ErrorKind::InvalidAudience | ErrorKind::MissingRequiredClaim(_) => {
                Invalid::Audience(Quoted::new(&self.audience))
            }
            _ => Invalid::Malformed(Quoted::new(&error.to_string())),
        })
    }
}

impl Claims {
    fn at(self, now_s: u64) -> Result<Valid, Invalid> {
        let expires_s = self.exp.as_f64().filter(|at| *at < EXPIRY_MAX_S).ok_or(Invalid::NoExpiry)? as u64;
        if let Some(ago) = now_s.checked_sub(expires_s) {
            return Err(Invalid::Expired(ago));
        }
        let not_before = if self.nbf.is_null() { Some(0.0) } else { self.nbf.as_f64() };
        let not_before = not_before.ok_or_else(|| Invalid::Malformed(Quoted::new("nbf is not a number")))?;
        let early = (not_before as u64).saturating_sub(now_s);
        if early > NOT_BEFORE_LEEWAY_S {
            return Err(Invalid::Early(early));
        }
        let subject = self.sub.as_str().filter(|subject| !subject.is_empty()).ok_or(Invalid::NoSubject)?;
        Ok(Valid { subject: subject.to_owned(), expires_s })
    }
}
