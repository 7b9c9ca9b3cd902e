//! The settings of authorisation: their checks.

use std::time::Duration;

use bruit_node::{AuthConfig, HttpGuard};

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
}

#[cfg(test)]
mod tests {
    use bruit_access::auth::auth_server;

    use super::*;
    use crate::form::List;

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
        assert_eq!(warnings(&[]), "");
    }

    #[test]
    fn values_are_shown_as_they_are_read() {
        for text in ["", "127.0.0.1:4181", "a:1,http://b/x?y=z"] {
            assert_eq!(List(auth_server).show(&List(auth_server).parse(text).unwrap()), text);
        }
        assert!(List(auth_server).parse("a:1,b").unwrap_err().contains("\"b\" should be host:port"));
    }
}
