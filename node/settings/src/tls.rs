//! Implied values and validation for the TLS settings.

use bruit_config::Config;
use bruit_layers::{ClientAuth, TlsConfig, TlsRequired};

use super::{Texts, check::within, form::count};

/// Compression levels of deflate.
const DEFLATE_LEVELS: std::ops::RangeInclusive<u32> = 1..=9;

/// Apply the settings that follow from others. `texts` holds the given ones.
pub(super) fn settle(tls: &mut TlsConfig, texts: &Texts, warnings: &mut Vec<String>) {
    // A policy for client certificates implies that clients must use TLS.
    if tls.client_auth != ClientAuth::None && !texts.contains_key("tls-required") {
        tls.required = TlsRequired::Everywhere;
    }
    let version = texts.get("tls-min-version").map(|given| given.text.to_ascii_lowercase());
    if let Some(old) = version.filter(|text| !["", "tls1.2", "tls1.3"].contains(&text.as_str())) {
        warnings.push(format!(
            "tls-min-version {old} is taken as tls1.2, which every client library speaks: older versions can be \
             broken by anyone who listens"
        ));
    }
}

/// Report invalid settings in `problems`.
pub(super) fn check(config: &Config, problems: &mut Vec<String>) {
    let tls = &config.tls;
    problems.extend(within(count, "max-deflate-level", config.limits.max_deflate_level, DEFLATE_LEVELS));
    if tls.client_auth != ClientAuth::None && tls.root_ca.is_none() {
        problems.push(
            "--tls-client-auth-policy needs --tls-root-ca-file: name the CA that issues your clients' certificates, or a file with \
             their self-signed ones. The system's CAs would admit strangers"
                .to_owned(),
        );
    }
    let (one, other) = match (&tls.cert, &tls.key) {
        (Some(_), Some(_)) => return,
        (None, None) => {
            let flag = match (tls.client_auth, tls.required) {
                (ClientAuth::None, TlsRequired::No) => return,
                (ClientAuth::None, _) => "--tls-required",
                _ => "--tls-client-auth-policy",
            };
            let advice = "name a certificate with --tls-cert and its key with --tls-key";
            return problems.push(format!("{flag} needs TLS: {advice}"));
        }
        (Some(_), None) => ("cert", "key"),
        (None, Some(_)) => ("key", "cert"),
    };
    problems.push(format!("--tls-{one} goes with --tls-{other}: name both files, or none"));
}

#[cfg(test)]
mod tests {
    use bruit_layers::TlsVersion;

    use super::{super::tests::resolve, *};

    const PAIR: [&str; 2] = ["--tls-cert=c.pem", "--tls-key=k.pem"];

    fn tls(flags: &[&str]) -> TlsConfig {
        resolve(&[&PAIR[..], flags].concat(), &[]).unwrap().config.tls
    }

    fn refusal(flags: &[&str], because: &str) {
        let error = resolve(flags, &[]).unwrap_err();
        assert!(error.contains(because), "{flags:?}: {error}");
    }

    #[test]
    fn tls_is_required_in_three_ways() {
        for (flag, required) in [
            ("--tls-required", TlsRequired::Everywhere),
            ("--tls-required=true", TlsRequired::Everywhere),
            ("--tls-required=tcp-https", TlsRequired::TcpOnly),
            ("--tls-required=false", TlsRequired::No),
        ] {
            assert_eq!(tls(&[flag]).required, required, "{flag}");
        }
        refusal(&["--tls-required=maybe"], "write true, tcp-https or false");
    }

    #[test]
    fn a_policy_for_clients_requires_tls_unless_that_is_decided() {
        let flag = "--tls-client-auth-policy=require";
        let ca = "--tls-root-ca-file=ca.pem";
        assert_eq!(tls(&[flag, ca]).required, TlsRequired::Everywhere);
        assert_eq!(tls(&[flag, ca, "--tls-required=tcp-https"]).required, TlsRequired::TcpOnly);
        assert_eq!(tls(&[flag, ca, "--tls-required=false"]).required, TlsRequired::No);
        refusal(&["--tls-client-auth-policy=verify"], "write require-verify or nothing");
        refusal(&[&PAIR[..], &[flag]].concat(), "--tls-client-auth-policy needs --tls-root-ca-file");
    }

    #[test]
    fn tls_needs_a_certificate_and_its_key() {
        for flags in [["--tls-required", "--tls-cert="], ["--tls-required=tcp-https", "--tls-key="]] {
            refusal(&flags, "--tls-required needs TLS: name a certificate with --tls-cert");
        }
        refusal(&["--tls-client-auth-policy=require-verify"], "--tls-client-auth-policy needs TLS");
        refusal(&PAIR[..1], "--tls-cert goes with --tls-key: name both");
        refusal(&PAIR[1..], "--tls-key goes with --tls-cert: name both");
    }

    #[test]
    fn old_versions_are_taken_for_the_oldest_safe_one_with_a_warning() {
        assert_eq!(tls(&[]).min_version, TlsVersion::Tls12);
        assert_eq!(tls(&["--tls-min-version=tls1.3"]).min_version, TlsVersion::Tls13);
        for (given, warnings) in [("", 0), ("tls1.2", 0), ("tls1.1", 1), ("tls1.0", 1), ("ssl3.0", 1)] {
            let settings = resolve(&[&format!("--tls-min-version={given}")], &[]).unwrap();
            assert_eq!(settings.config.tls.min_version, TlsVersion::Tls12, "{given}");
            assert_eq!(settings.warnings.len(), warnings, "{given}: {:?}", settings.warnings);
        }
        refusal(&["--tls-min-version=1.2"], "write tls1.2 or tls1.3");
    }

    #[test]
    fn deflate_has_levels_and_may_be_off() {
        refusal(&["--max-deflate-level=0"], "from 1 to 9");
        refusal(&["--max-deflate-level=10"], "from 1 to 9");
        let limits = resolve(&["--deflate=false", "--snappy=0", "--max-deflate-level=9"], &[]).unwrap();
        let limits = limits.config.limits;
        assert_eq!((limits.deflate, limits.snappy, limits.max_deflate_level), (false, false, 9));
    }

    #[test]
    fn the_port_of_https_is_its_own_where_there_is_tls() {
        let clash = ["--https-address=127.0.0.1:4151", "--http-address=127.0.0.1:4151"];
        assert!(resolve(&clash, &[]).is_ok());
        refusal(&[&PAIR[..], &clash].concat(), "--http-address and --https-address are both");
    }
}
