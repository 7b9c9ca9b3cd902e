//! Policies of one node: `orders/*: max-attempts=5` as a flag, and a table of tables in the file.

use bruit_node::Policy;
use toml::de::{DeTable, DeValue};

use super::form::Form;

/// `PATTERN: KEY=VALUE`, separated by commas.
pub(super) struct Policies;

impl Form<Vec<Policy>> for Policies {
    fn parse(&self, text: &str) -> Result<Vec<Policy>, String> {
        let mut parts: Vec<String> = Vec::new();
        for part in text.split(',') {
            match parts.last_mut() {
                // A value may contain commas.
                Some(last) if !part.contains(": ") => *last = format!("{last},{part}"),
                _ => parts.push(part.to_owned()),
            }
        }
        parts.iter().filter(|part| !part.trim().is_empty()).map(|part| policy(part.trim())).collect()
    }

    fn show(&self, policies: &Vec<Policy>) -> String {
        let shown = policies.iter().map(|Policy { pattern, key, value }| format!("{pattern}: {key}={value}"));
        shown.collect::<Vec<_>>().join(",")
    }
}

fn policy(text: &str) -> Result<Policy, String> {
    let parts = text.split_once(": ").and_then(|(pattern, rest)| Some((pattern, rest.split_once('=')?)));
    let (pattern, (key, value)) =
        parts.ok_or("should be PATTERN: KEY=VALUE, as in 'orders/*: max-attempts=5'")?;
    let policy =
        Policy { pattern: pattern.trim().into(), key: key.trim().into(), value: value.trim().into() };
    policy.written().map_err(|wrong| format!("is wrong: {wrong}"))
}

/// The table `[policies]` of a file in the form that a flag takes: `"orders/*" = { max-attempts = "5" }`.
pub(super) fn of_table(table: &DeTable<'_>) -> Result<String, String> {
    let mut policies = Vec::new();
    for (pattern, keys) in table {
        let pattern = pattern.get_ref();
        let DeValue::Table(keys) = keys.get_ref() else {
            return Err(format!("needs a table for {pattern}, such as {{ max-attempts = \"5\" }}"));
        };
        for (key, value) in keys {
            let value = match value.get_ref() {
                DeValue::String(text) => text.to_string(),
                DeValue::Integer(number) => number.as_str().to_owned(),
                other => {
                    return Err(format!(
                        "{pattern}: {} cannot be of type {}",
                        key.get_ref(),
                        other.type_str()
                    ));
                }
            };
            policies.push(format!("{pattern}: {}={value}", key.get_ref()));
        }
    }
    Ok(policies.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_is_a_pattern_a_key_and_a_value() {
        let text = "orders/*: max-attempts=5 drop,orders: keep=7d";
        let policies = Policies.parse(text).unwrap();
        assert_eq!((policies.len(), policies[0].value.as_str()), (2, "5 drop"));
        assert_eq!(Policies.show(&policies), text);
        assert_eq!(Policies.parse("").unwrap(), []);
        for (wrong, says) in [("orders/*", "PATTERN: KEY=VALUE"), ("orders/*: expire=x", "10m")] {
            let error = Policies.parse(wrong).unwrap_err();
            assert!(error.contains(says), "{error}");
        }
    }
}
