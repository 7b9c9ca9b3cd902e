//! The settings of authorisation: their checks.

use std::time::Duration;

use bruit_access::auth::KeyLocation;
use bruit_access::auth::{AuthConfig, HttpGuard, Optional};
use bruit_config::{Config, Options, TlsRequired};

use super::{check::at_least, choice::Word, form::Form};

/// Report invalid settings in `problems`.
pub(super) fn check(auth: &AuthConfig, problems: &mut Vec<String>) {
    let least = Duration::from_millis(1);
    at_least("http-client-connect-timeout", auth.connect_timeout, least, problems);
    at_least("http-client-request-timeout", auth.request_timeout, least, problems);
    if auth.http != HttpGuard::Off && !auth.is_enabled() {
        problems.push(format!(
            "--http-auth={} lets nobody in: say who may with --auth-tokens-file or --auth-http-address",
            Word.show(&auth.http)
        ));
    }
    if auth.optional != Optional::Off && !auth.is_enabled() {
        problems.push(
            "--auth-optional has no tokens to check: give --auth-tokens-file or --auth-http-address"
                .to_owned(),
        );
    } else if auth.optional == Optional::Http && auth.http == HttpGuard::Off {
        problems.push(
            "--auth-optional=http has nothing to check: say what will need a token with --http-auth"
                .to_owned(),
        );
    }
}

/// Check the settings for JWTs.
pub(super) fn check_issuer(
    auth: &AuthConfig,
    options: &Options,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    if options.auth_jwt_issuers.is_empty() {
        return match options.auth_jwt_keys.is_some() || options.auth_jwt_audience.is_some() {
            true => Err("--auth-jwt-keys and --auth-jwt-audience need --auth-jwt-issuer".to_owned()),
            false => Ok(()),
        };
    }
    if auth.tokens_file.is_none() {
        return Err("--auth-jwt-issuer lets nobody in: name the subjects in --auth-tokens-file".to_owned());
    }
    if let Some(url) = KeyLocation::of(&options.auth(None))?.url().filter(|url| !url.server().secure) {
        warnings.push(format!(
            "the issuer's keys come from {url} without TLS: whoever can replace them can make tokens"
        ));
    }
    Ok(())
}

/// Say what stays open although there are tokens.
pub(super) fn warn(config: &Config, warnings: &mut Vec<String>) {
    let auth = &config.auth;
    if auth.optional != Optional::Off {
        warnings.push(format!(
            "--auth-optional={} lets in clients without a token: remove it once `bruit unauthorized` lists nobody",
            Word.show(&auth.optional)
        ));
    }
    let open = match (config.http_address, config.mesh.lookupd_http_address) {
        _ if !auth.is_enabled() || auth.http != HttpGuard::Off => return,
        (Some(_), _) => "--http-address can publish and delete",
        (None, Some(_)) if config.tls.required != TlsRequired::Everywhere => {
            "the port for lookups can delete"
        }
        (None, _) => return,
    };
    warnings.push(format!(
        "clients have to AUTH, but anyone who reaches {open} without a token: see --http-auth"
    ));
}

#[cfg(test)]
mod tests {
    use bruit_access::auth::auth_server;

    use super::*;
    use crate::form::{List, UrlBy};

    #[test]
    fn a_guard_needs_to_know_whom_to_let_in() {
        let told = |config: AuthConfig| {
            let mut problems = Vec::new();
            check(&config, &mut problems);
            problems.concat()
        };
        let guarded = AuthConfig { http: HttpGuard::Changes, ..AuthConfig::default() };
        assert!(told(guarded.clone()).starts_with("--http-auth=changes lets nobody in"));
        assert_eq!(told(AuthConfig { tokens_file: Some("tokens.toml".into()), ..guarded }), "");
        let early = AuthConfig { optional: Optional::Http, ..AuthConfig::default() };
        assert!(told(early.clone()).contains("no tokens to check"));
        assert!(told(AuthConfig { tokens_file: Some("t".into()), ..early }).contains("with --http-auth"));
        let hasty = AuthConfig { request_timeout: Duration::ZERO, ..AuthConfig::default() };
        assert!(told(hasty).contains("--http-client-request-timeout is 0s"));
    }

    #[test]
    fn an_unprotected_port_beside_a_protected_one_is_mentioned() {
        let warnings = |flags: &[&str]| super::super::tests::resolve(flags, &[]).unwrap().warnings.concat();
        let locked = "--auth-tokens-file=tokens.toml";
        assert!(warnings(&[locked]).contains("see --http-auth"));
        assert_eq!(warnings(&[locked, "--http-auth=changes"]), "");
        assert_eq!(warnings(&[locked, "--http-address="]), "");
        assert!(warnings(&[locked, "--http-address=", "--lookupd-http-address=:1"]).contains("lookups"));
        assert!(warnings(&[locked, "--http-auth=all", "--auth-optional=all"]).contains("lets in clients"));
        assert_eq!(warnings(&[]), "");
    }

    #[test]
    fn values_are_shown_as_they_are_read() {
        for text in ["", "127.0.0.1:4181", "a:1,http://b/x?y=z"] {
            assert_eq!(List(UrlBy(auth_server)).show(&List(UrlBy(auth_server)).parse(text).unwrap()), text);
        }
        assert!(List(UrlBy(auth_server)).parse("a:1,b").unwrap_err().contains("\"b\" should be host:port"));
    }
}
