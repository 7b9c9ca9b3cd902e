//! The settings of authorisation: their checks.

use std::time::Duration;

use bruit_access::auth::{AuthConfig, KeyLocation};
use bruit_config::{Config, Options};
use bruit_wire::trust::Trusted;

use super::{Texts, check::at_least, choice::Word, form::Form, table::SETTINGS};

/// Report invalid settings in `problems`.
pub(super) fn check(auth: &AuthConfig, problems: &mut Vec<String>) {
    let least = Duration::from_millis(1);
    at_least("http-client-connect-timeout", auth.connect_timeout, least, problems);
    at_least("http-client-request-timeout", auth.request_timeout, least, problems);
}

/// Check that `--http-auth`, if it is written, has tokens to ask for.
pub(super) fn check_guard(auth: &AuthConfig, texts: &Texts) -> Option<String> {
    (texts.contains_key("http-auth") && !auth.is_enabled()).then(|| {
        let value = Word.show(&auth.http);
        format!(
            "--http-auth={value} lets nobody in: say who may with --auth-tokens-file or --auth-http-address"
        )
    })
}

/// Take out the settings that `--trust` has replaced, and return a sentence for each.
pub(super) fn take_removed(texts: &mut Texts) -> Vec<String> {
    let mut problems = Vec::new();
    for setting in SETTINGS {
        let Some(given) = texts.get(setting.name) else { continue };
        let remedy = match (setting.name, given.text.trim().to_ascii_lowercase().as_str()) {
            ("auth-optional", "off") => "remove it. Only --trust lets in clients without a token now",
            ("auth-optional", "http") | ("http-auth", "off") => {
                "remove it, and name in --trust the hosts whose clients have no token. They then need none for NSQ's protocol either"
            }
            ("auth-optional", _) => {
                "write --trust any instead, or name in --trust the hosts that have no token yet"
            }
            _ => continue,
        };
        problems.push(format!("{} = {} no longer exists: {remedy}", given.name_of(setting), given.text));
        texts.remove(setting.name);
    }
    problems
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

/// Say so if one place's `trust` replaces that of another. Clients are locked out by an operator who has meant to add to it.
pub(super) fn warn_of_replaced_trust(earlier: &Texts, later: &Texts, warnings: &mut Vec<String>) {
    let Some(setting) = SETTINGS.iter().find(|setting| setting.name == "trust") else { return };
    if let Some((earlier, later)) = earlier.get(setting.name).zip(later.get(setting.name))
        && earlier.text != later.text
    {
        let (replaced, by) = (earlier.name_of(setting), later.name_of(setting));
        warnings.push(format!(
            "{replaced} has no effect, since {by} replaces it: write the whole list in one place"
        ));
    }
}

/// Say where a setting does less than it seems to.
pub(super) fn warn(config: &Config, texts: &Texts, warnings: &mut Vec<String>) {
    if config.auth.is_enabled() && config.auth.trust.as_ref().is_some_and(Trusted::is_any) {
        warnings.push(
            "--trust any lets in everybody, whatever the tokens say: remove it once `bruit unauthorized` lists nobody".to_owned(),
        );
    }
    if config.has_gossip_to_guard() && texts.contains_key("gossip-address") {
        warnings.push(
            "--gossip-address has no effect without a secret: a node with tokens, client certificates or Unix sockets lets no \
             other user of this host join it"
                .to_owned(),
        );
    }
}

#[cfg(test)]
mod tests {
    use bruit_access::auth::auth_server;

    use super::{super::tests::resolve, *};
    use crate::form::{List, UrlBy};

    const TOKENS: &str = "--auth-tokens-file=tokens.toml";

    #[test]
    fn a_guard_needs_to_know_whom_to_let_in() {
        assert!(
            resolve(&["--http-auth=changes"], &[])
                .unwrap_err()
                .starts_with("--http-auth=changes lets nobody in")
        );
        assert!(resolve(&["--http-auth=changes", TOKENS], &[]).is_ok());
        let error = resolve(&["--http-client-request-timeout=0s"], &[]).unwrap_err();
        assert!(error.contains("--http-client-request-timeout is 0s"));
    }

    #[test]
    fn the_removed_settings_name_their_replacement_beside_every_other_problem() {
        let error = resolve(&["--http-auth=OFF", "--max-rdy-count=0"], &[("BRUIT_AUTH_OPTIONAL", "all")])
            .unwrap_err();
        let [http, optional, other] = Vec::from_iter(error.lines())[..] else { panic!("{error}") };
        assert!(http.starts_with("--http-auth = OFF no longer exists") && http.contains("--trust"), "{http}");
        assert!(
            optional.starts_with("BRUIT_AUTH_OPTIONAL = all") && optional.contains("--trust any"),
            "{optional}"
        );
        assert!(other.contains("--max-rdy-count"));
        assert_eq!(resolve(&["--auth-optional=off", "--copies=x"], &[]).unwrap_err().lines().count(), 2);
    }

    #[test]
    fn trust_is_a_list_and_an_empty_one_is_not_written() {
        let trust = |flags: &[&str], variables| resolve(flags, variables).unwrap().config.auth.trust;
        let both = trust(&["--trust=localhost", "--trust", "10.0.0.0/8"], &[]);
        assert_eq!(both, trust(&[], &[("BRUIT_TRUST", "\"10.0.0.0/8, localhost\"\r")]));
        assert_eq!(both.unwrap().to_string(), "localhost,10.0.0.0/8");
        assert_eq!((trust(&["--trust="], &[]), trust(&[], &[("BRUIT_TRUST", "")])), (None, None));
        let replaced = resolve(&["--trust=localhost"], &[("BRUIT_TRUST", "10.0.0.4")]).unwrap();
        assert!(replaced.warnings.concat().starts_with("BRUIT_TRUST has no effect, since --trust"));
        assert!(resolve(&["--trust=web-1"], &[]).unwrap_err().contains("write an IP address"));
    }

    #[test]
    fn tokens_that_keep_nobody_out_and_gossip_that_stays_off_are_mentioned() {
        let warnings = |flags: &[&str]| resolve(flags, &[]).unwrap().warnings.concat();
        assert!(warnings(&[TOKENS, "--trust=any"]).contains("lets in everybody"));
        assert!(warnings(&[TOKENS, "--gossip-address=127.0.0.1:1"]).contains("without a secret"));
        for quiet in [
            &[TOKENS][..],
            &[TOKENS, "--trust=localhost"],
            &["--trust=any"],
            &["--gossip-address=127.0.0.1:1"],
        ] {
            assert_eq!(warnings(quiet), "");
        }
    }

    #[test]
    fn values_are_shown_as_they_are_read() {
        for text in ["", "127.0.0.1:4181", "a:1,http://b/x?y=z"] {
            assert_eq!(List(UrlBy(auth_server)).show(&List(UrlBy(auth_server)).parse(text).unwrap()), text);
        }
        assert!(List(UrlBy(auth_server)).parse("a:1,b").unwrap_err().contains("\"b\" should be host:port"));
    }
}
