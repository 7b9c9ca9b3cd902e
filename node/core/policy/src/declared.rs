//! The defaults that an application declares for its own queue. Pure.
//!
//! A default is stored as a policy whose key has a prefix, as in `default:max-attempts`. So it is spread, saved and exported like
//! any other, and neither it nor an operator's policy overwrites the other. The index strips the prefix, and ranks it last.

use super::{
    Policies, Policy,
    kinds::{declarable, declarable_count},
};

const PREFIX: &str = "default:";

/// The policies that an application may declare.
pub const DECLARABLE: [&str; declarable_count()] = declarable();

/// The key under which the default for a policy is stored.
pub fn default_key(key: &str) -> String {
    format!("{PREFIX}{key}")
}

/// What a stored key decides, whether it is a default or not.
pub fn plain_key(key: &str) -> &str {
    key.strip_prefix(PREFIX).filter(|plain| DECLARABLE.contains(plain)).unwrap_or(key)
}

impl Policy {
    pub fn is_default(&self) -> bool {
        plain_key(&self.key) != self.key
    }

    /// The same policy with its [`plain_key`].
    #[must_use]
    pub fn plain(&self) -> Self {
        Self { key: plain_key(&self.key).to_owned(), ..self.clone() }
    }
}

impl Policies {
    /// Whether one of the policies that [`about`](Self::about) has returned is a default.
    pub fn is_declared(&self, topic: &str, policy: &Policy) -> bool {
        self.index.declared(topic).iter().any(|(default, _)| std::ptr::eq(default, policy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy((pattern, key, value): (&str, &str, &str)) -> Policy {
        Policy { pattern: pattern.into(), key: key.into(), value: value.into() }
    }

    #[test]
    fn any_policy_of_an_operator_overrides_a_default() {
        let default = ("t/c", "default:max-attempts", "3");
        let attempts =
            |all: &[_]| Policies::new(all.iter().copied().map(policy)).max_attempts("t", "c").attempts;
        assert_eq!(attempts(&[default, ("t/d", "max-attempts", "9")]), 3);
        for pattern in ["t/c", "t/*", "*/*"] {
            assert_eq!(attempts(&[default, (pattern, "max-attempts", "9")]), 9, "{pattern}");
        }
    }

    #[test]
    fn an_operators_priority_overrides_a_default_order() {
        let both = [("t/c", "default:order", "all"), ("t/*", "priority", "by header:p")];
        let policies = Policies::new(both.into_iter().map(policy));
        assert!(policies.order("t", "c").is_none() && policies.sort("t", "c").is_some());
    }

    #[test]
    fn a_default_is_read_like_its_policy_and_names_one_queue() {
        assert_eq!(policy(("t/c", "default:backoff", "1s..10m")).typed().unwrap().value, "1s 10m");
        for wrong in
            [("t/*", "default:lease", "1s"), ("t/c", "default:dead-to", "u"), ("t/c", "default:lease", "x")]
        {
            assert!(policy(wrong).typed().is_err(), "{wrong:?}");
        }
    }
}
