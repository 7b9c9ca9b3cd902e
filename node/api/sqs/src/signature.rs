//! AWS Signature Version 4. Pure.

use std::collections::BTreeMap;

use http::{header::AUTHORIZATION, request::Parts};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use ring::{
    digest::{SHA256, digest},
    hmac,
};

use crate::{
    checksum::hex,
    error::{Kind, Result},
    protocol::form,
};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// How far a client's clock may be off, in seconds.
pub(crate) const SKEW_MAX: i64 = 15 * 60;
/// For how long a URL may be signed, in seconds.
const EXPIRES_MAX: i64 = 7 * 86_400;
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const ENCODED_IN_PATHS: &AsciiSet = &ENCODED.remove(b'/');

/// What a request says of its signature. Nothing of it is checked yet.
pub(crate) struct Signature {
    pub(crate) access_key: String,
    /// `DATE/REGION/SERVICE/aws4_request`.
    scope: String,
    signed_headers: String,
    signature: String,
    time: String,
    /// For how many seconds a signed URL holds.
    expires: i64,
}

pub(crate) fn is_signed(request: &http::HeaderMap) -> bool {
    request.get(AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(ALGORITHM.as_bytes()))
}

impl Signature {
    /// Read it from the header or from the query. `None` if the request is not signed.
    pub(crate) fn of(request: &Parts) -> Option<Result<Self>> {
        let header = |name: &str| request.headers.get(name).and_then(|value| value.to_str().ok());
        let mut fields = BTreeMap::new();
        if let Some(listed) = header("authorization").and_then(|value| value.strip_prefix(ALGORITHM)) {
            let pairs = listed.split(',').filter_map(|field| field.trim().split_once('='));
            fields.extend(
                pairs
                    .chain(header("x-amz-date").map(|time| ("Date", time)))
                    .map(|(name, value)| (name.to_owned(), value.to_owned())),
            );
            // It is not signed here, so anybody could prolong the signature with it.
            fields.remove("Expires");
        } else {
            for (name, value) in form::pairs(request.uri.query()?.as_bytes()) {
                let name = String::from_utf8_lossy(&name);
                fields.extend(
                    name.strip_prefix("X-Amz-")
                        .map(|name| (name.to_owned(), String::from_utf8_lossy(&value).into_owned())),
                );
            }
            fields.get("Algorithm").filter(|algorithm| *algorithm == ALGORITHM)?;
        }
        let why = "A signature needs Credential, SignedHeaders, Signature and X-Amz-Date.";
        Some(Self::of_fields(fields).ok_or_else(|| Kind::IncompleteSignature.because(why)))
    }

    fn of_fields(mut fields: BTreeMap<String, String>) -> Option<Self> {
        let credential = fields.remove("Credential")?;
        let (access_key, scope) =
            credential.split_once('/').filter(|(_, scope)| scope.split('/').count() == 4)?;
        Some(Self {
            access_key: access_key.to_owned(),
            scope: scope.to_owned(),
            signed_headers: fields.remove("SignedHeaders")?,
            signature: fields.remove("Signature")?,
            time: fields.remove("Date")?,
            expires: fields.get("Expires").map_or(Some(0), |seconds| seconds.parse().ok())?.min(EXPIRES_MAX),
        })
    }

    pub(crate) fn region(&self) -> &str {
        self.scope.split('/').nth(1).unwrap_or_default()
    }

    /// Check it against the `secret` of its access key, at `now` in seconds since 1970.
    pub(crate) fn verify(
        &self,
        request: &Parts,
        body: &[u8],
        has_tls: bool,
        secret: &str,
        now: i64,
    ) -> Result<()> {
        self.check_time(now)?;
        let canonical = self.canonical_request(request, &payload_hash(request, body, has_tls)?)?;
        let signed = format!(
            "{ALGORITHM}\n{}\n{}\n{}",
            self.time,
            self.scope,
            hex(digest(&SHA256, &canonical).as_ref())
        );
        let key = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
        let first = key(format!("AWS4{secret}").as_bytes());
        let derived = self
            .scope
            .split('/')
            .fold(first, |outer, part| key(hmac::sign(&outer, part.as_bytes()).as_ref()));

        let pairs = (0..self.signature.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(self.signature.get(at..at + 2)?, 16).ok());
        let given: Option<Vec<u8>> = pairs.collect();
        hmac::verify(&derived, signed.as_bytes(), &given.unwrap_or_default()).map_err(|_| {
            Kind::SignatureDoesNotMatch.because(
                "The signature does not match. The secret key has to be the token, and no proxy may change the Host header.",
            )
        })
    }

    fn check_time(&self, now: i64) -> Result<()> {
        let time = jiff::civil::DateTime::strptime("%Y%m%dT%H%M%SZ", &self.time);
        let time = time.and_then(|time| jiff::tz::Offset::UTC.to_timestamp(time));
        let signed = time
            .map_err(|_| Kind::IncompleteSignature.because("X-Amz-Date is written as 20260131T235959Z."))?
            .as_second();
        let holds_for = if self.expires > 0 { self.expires } else { SKEW_MAX };
        if !(signed - SKEW_MAX..=signed + holds_for).contains(&now) {
            let why = format!(
                "The request was signed at {}, {} s from this node's time.",
                self.time,
                now.abs_diff(signed)
            );
            return Err(Kind::RequestExpired.because(why));
        }
        Ok(())
    }

    fn canonical_request(&self, request: &Parts, payload_hash: &str) -> Result<Vec<u8>> {
        let names = || self.signed_headers.split(';');
        // Otherwise a signed request could be sent again as another action.
        let is_left_out =
            |name: &&str| request.headers.contains_key(*name) && !names().any(|signed| signed == *name);
        if let Some(name) = ["host", "x-amz-target"].iter().find(|name| is_left_out(name)) {
            return Err(
                Kind::IncompleteSignature.because(format_args!("The header {name} has to be signed."))
            );
        }
        // A name that is listed again and again would multiply the size of the request.
        if !names().is_sorted_by(|one, next| one < next) {
            return Err(Kind::IncompleteSignature.because("SignedHeaders has to be sorted."));
        }

        let encoded = |text: &[u8]| percent_encode(text, ENCODED).to_string();
        let pairs = form::pairs(request.uri.query().unwrap_or_default().as_bytes());
        let mut pairs = Vec::from_iter(
            pairs
                .filter(|(name, _)| name != b"X-Amz-Signature")
                .map(|(name, value)| (encoded(&name), encoded(&value))),
        );
        pairs.sort_unstable();
        let query = Vec::from_iter(pairs.iter().map(|(name, value)| format!("{name}={value}"))).join("&");
        let path = percent_encode(request.uri.path().as_bytes(), ENCODED_IN_PATHS);

        let mut canonical = format!("{}\n{path}\n{query}\n", request.method).into_bytes();
        for name in names() {
            let collapsed = |value: &http::HeaderValue| {
                Vec::from_iter(
                    value.as_bytes().split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()),
                )
                .join(&b' ')
            };
            let values = Vec::from_iter(request.headers.get_all(name).iter().map(collapsed)).join(&b',');
            canonical.extend([name.as_bytes(), b":", &values, b"\n"].concat());
        }
        canonical.extend(format!("\n{}\n{payload_hash}", self.signed_headers).into_bytes());
        Ok(canonical)
    }
}

fn payload_hash(request: &Parts, body: &[u8], has_tls: bool) -> Result<String> {
    const UNSIGNED: &str = "UNSIGNED-PAYLOAD";
    let actual = hex(digest(&SHA256, body).as_ref());
    match request.headers.get("x-amz-content-sha256") {
        Some(claimed) if claimed == UNSIGNED && has_tls => Ok(UNSIGNED.to_owned()),
        Some(claimed) if claimed != &actual => Err(Kind::SignatureDoesNotMatch.because(
            "X-Amz-Content-Sha256 is not the hash of the body. A body may be unsigned only over TLS.",
        )),
        _ => Ok(actual),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The simplest case of Amazon's test suite for signatures, and its time.
    fn example(change: impl FnOnce(http::request::Builder) -> http::request::Builder) -> Parts {
        let authorization = "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20150830/us-east-1/service/aws4_request, \
             SignedHeaders=host;x-amz-date, Signature=5fa00fa31553b73ebf1942676e86291e8372ff2a2260956d9b8aae1d763fbf31, Expires=9999";
        let request = http::Request::get("/")
            .header("host", "example.amazonaws.com")
            .header("x-amz-date", "20150830T123600Z");
        change(request.header("authorization", authorization)).body(()).unwrap().into_parts().0
    }
    const THEN: i64 = 1_440_938_160;

    fn refusal(request: &Parts, body: &[u8], now: i64) -> Option<Kind> {
        let signature = Signature::of(request).unwrap().unwrap();
        signature
            .verify(request, body, false, "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY", now)
            .err()
            .map(|error| error.kind)
    }

    #[test]
    fn a_signature_holds_for_a_quarter_of_an_hour_and_only_for_its_request() {
        let plain = example(|request| request);
        for (off, expected) in [
            (-SKEW_MAX - 1, Some(Kind::RequestExpired)),
            (-SKEW_MAX, None),
            (SKEW_MAX, None),
            (SKEW_MAX + 1, Some(Kind::RequestExpired)),
        ] {
            assert_eq!(refusal(&plain, b"", THEN + off), expected, "{off}");
        }
        assert_eq!(refusal(&plain, b"Action=PurgeQueue", THEN), Some(Kind::SignatureDoesNotMatch));
        assert_eq!(
            refusal(&example(|it| it.uri("/?Action=PurgeQueue")), b"", THEN),
            Some(Kind::SignatureDoesNotMatch)
        );
        let unsigned = example(|it| it.header("x-amz-content-sha256", "UNSIGNED-PAYLOAD"));
        assert_eq!(refusal(&unsigned, b"", THEN), Some(Kind::SignatureDoesNotMatch));
        let retargeted = example(|it| it.header("x-amz-target", "AmazonSQS.PurgeQueue"));
        assert_eq!(refusal(&retargeted, b"", THEN), Some(Kind::IncompleteSignature));
    }
}
