//! Read an authorisation server's reply by Go's rules: keys in any case, `null` for nothing.

use std::time::Duration;

use super::{Authorization, Grant, InvalidPattern, Pattern, REPLY_MAX, Scope};
use crate::go_json::go_object;

/// Most patterns in one reply.
const PATTERNS_MAX: usize = 4096;
/// Most patterns that need a compiled expression.
const EXPRESSIONS_MAX: usize = 128;
/// Longest identity and longest link to more about it, bytes.
const IDENTITY_MAX: usize = 1024;
/// No grant holds longer than ten years, because timers cannot count much further.
const TTL_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);

/// Why a reply is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    #[error("the reply is longer than {REPLY_MAX} bytes")]
    Long,
    #[error("the reply is not valid: {0}")]
    Json(String),
    #[error("the reply has a ttl of {0}; it must be above 0")]
    Ttl(i64),
    #[error("the reply has a permission {0:?}, expected subscribe or publish, or manage")]
    Permission(String),
    #[error(transparent)]
    Pattern(#[from] InvalidPattern),
    #[error("the reply has more than {0} {1}")]
    Many(usize, &'static str),
    #[error("the reply has an identity of more than {IDENTITY_MAX} bytes")]
    Identity,
}

pub(super) fn parse(body: &[u8]) -> Result<Grant, GrantError> {
    if body.len() > REPLY_MAX {
        return Err(GrantError::Long);
    }
    let reply: Reply = serde_json::from_slice(body).map_err(|error| GrantError::Json(error.to_string()))?;
    let ttl = reply.ttl.unwrap_or_default();
    let seconds = u64::try_from(ttl).ok().filter(|seconds| *seconds > 0).ok_or(GrantError::Ttl(ttl))?;
    let identity = reply.identity.unwrap_or_default();
    let identity_url = reply.identity_url.unwrap_or_default();
    if identity.len().max(identity_url.len()) > IDENTITY_MAX {
        return Err(GrantError::Identity);
    }
    let mut budget = Budget { patterns: PATTERNS_MAX, expressions: EXPRESSIONS_MAX };
    let authorizations = reply.authorizations.unwrap_or_default();
    let authorizations =
        authorizations.into_iter().map(|entry| budget.authorization(entry)).collect::<Result<_, _>>()?;
    Ok(Grant {
        identity,
        identity_url,
        ttl: Duration::from_secs(seconds).min(TTL_MAX),
        authorizations,
        scopes: reply.scopes.unwrap_or_default().iter().filter_map(|scope| known_scope(scope)).collect(),
    })
}

/// Scopes are bruit's own. A server that uses the key for something else loses nothing.
fn known_scope(text: &str) -> Option<Scope> {
    match text {
        "read" => Some(Scope::Read),
        "admin" => Some(Scope::Admin),
        _ => None,
    }
}

/// Patterns that the rest of the reply may still add.
struct Budget {
    patterns: usize,
    expressions: usize,
}

impl Budget {
    fn authorization(&mut self, entry: Entry) -> Result<Authorization, GrantError> {
        let topic = self.pattern(&entry.topic.unwrap_or_default())?;
        let channels = entry.channels.unwrap_or_default();
        let channels = channels.iter().map(|channel| self.pattern(channel)).collect::<Result<_, _>>()?;
        Authorization::named(topic, channels, &entry.permissions.unwrap_or_default())
            .map_err(GrantError::Permission)
    }

    fn pattern(&mut self, text: &str) -> Result<Pattern, GrantError> {
        let patterns = GrantError::Many(PATTERNS_MAX, "patterns");
        self.patterns = self.patterns.checked_sub(1).ok_or(patterns)?;
        let pattern = Pattern::new(text)?;
        if pattern.is_compiled() {
            let expressions = GrantError::Many(EXPRESSIONS_MAX, "regular expressions");
            self.expressions = self.expressions.checked_sub(1).ok_or(expressions)?;
        }
        Ok(pattern)
    }
}

go_object! {
    struct Reply {
        ttl: Option<i64>,
        identity: Option<String>,
        identity_url: Option<String>,
        authorizations: Option<Vec<Entry>>,
        scopes: Option<Vec<String>>,
    }
}

go_object! {
    struct Entry {
        topic: Option<String>,
        channels: Option<Vec<String>>,
        permissions: Option<Vec<String>>,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn granted(body: &str) -> Grant {
        parse(body.as_bytes()).unwrap()
    }

    fn refused(body: &str) -> String {
        parse(body.as_bytes()).unwrap_err().to_string()
    }

    #[test]
    fn a_reply_allows_what_it_says_and_nothing_else() {
        let grant = granted(
            r#"{"ttl":3600,"identity":"me","identity_url":"http://u","authorizations":[
                {"topic":"^a$","channels":["^c1$"],"permissions":["subscribe","publish"]},
                {"topic":"^b$","channels":[".*"],"permissions":["publish"]}]}"#,
        );
        assert_eq!(grant.ttl, Duration::from_secs(3600));
        assert!(grant.may_subscribe("a", "c1") && !grant.may_subscribe("a", "c2"));
        assert!(!grant.may_subscribe("b", "c1"));
        // A channel pattern must match the empty name.
        assert!(!grant.may_publish("a") && grant.may_publish("b") && !grant.may_publish("c"));
        assert!(grant.may_look_up("a") && !grant.may_look_up("b"));
        assert!(!grant.may(Scope::Read) && !grant.may(Scope::Admin));
        let json = r#"{"identity":"me","identity_url":"http://u","permission_count":2}"#;
        assert_eq!(String::from_utf8(grant.to_json()).unwrap(), json);
    }

    #[test]
    fn keys_and_nulls_are_read_as_go_reads_them() {
        let grant = granted(r#"{"TTL":1,"Identity":null,"Authorizations":[{"Topic":"t","Channels":null}]}"#);
        assert_eq!((grant.identity.as_str(), grant.authorizations.len()), ("", 1));
        assert!(!grant.may_publish("t"));
        assert_eq!(granted(r#"{"ttl":1}"#).authorizations.len(), 0);
        assert_eq!(granted(r#"{"ttl":9223372036854775807}"#).ttl, TTL_MAX);
    }

    #[test]
    fn scopes_are_an_addition() {
        assert!(granted(r#"{"ttl":1,"scopes":["read"]}"#).may(Scope::Read));
        let admin = granted(r#"{"ttl":1,"scopes":["admin","x"]}"#);
        assert!(admin.may(Scope::Read) && admin.may(Scope::Admin) && admin.may_look_up("any"));
    }

    #[test]
    fn a_reply_that_makes_no_sense_is_refused_as_a_whole() {
        for (body, because) in [
            ("", "EOF"),
            ("[]", "invalid type"),
            ("{}", "ttl of 0"),
            (r#"{"ttl":0}"#, "ttl of 0"),
            (r#"{"ttl":-1}"#, "ttl of -1"),
            (r#"{"ttl":"1"}"#, "invalid type"),
            (r#"{"ttl":1.5}"#, "invalid type"),
            (r#"{"ttl":1,"authorizations":[{"permissions":["admin"]}]}"#, "permission \"admin\""),
            (r#"{"ttl":1,"authorizations":[{"topic":"("}]}"#, "not a usable regular expression"),
            (r#"{"ttl":1,"authorizations":[{"channels":["a","["]}]}"#, "not a usable regular expression"),
            (r#"{"ttl":1} x"#, "trailing"),
        ] {
            let error = refused(body);
            assert!(error.contains(because), "{body}: {error}");
        }
    }

    #[test]
    fn what_a_reply_makes_the_node_keep_is_bounded() {
        let channels = |count: usize, pattern: &str| {
            let channels = vec![format!("\"{pattern}\""); count].join(",");
            format!(r#"{{"ttl":1,"authorizations":[{{"topic":"t","channels":[{channels}]}}]}}"#)
        };
        granted(&channels(4095, "a"));
        assert_eq!(refused(&channels(4096, "a")), "the reply has more than 4096 patterns");
        granted(&channels(128, "a+"));
        assert_eq!(refused(&channels(129, "a+")), "the reply has more than 128 regular expressions");
        assert_eq!(parse(&[b' '; REPLY_MAX + 1]).unwrap_err(), GrantError::Long);
        let identity = "x".repeat(1025);
        assert!(refused(&format!(r#"{{"ttl":1,"identity":"{identity}"}}"#)).contains("1024 bytes"));
        // Deep nesting must end in an error, not in a stack overflow.
        assert!(refused(&format!("{{\"x\":{}", "[".repeat(100_000))).contains("EOF"));
    }
}
