//! Policies of one node: `orders/*: max-attempts=5` as a flag, and a table of tables in the file.

use bruit_policy::Policy;
use toml::de::{DeTable, DeValue};

use super::form::Form;

/// `PATTERN: KEY=VALUE`, separated by commas.
pub(super) struct Policies;

impl Form<Vec<Policy>> for Policies {
    fn parse(&self, text: &str) -> Result<Vec<Policy>, String> {
        let written = |part: &String| policy(part)?.written().map_err(|wrong| format!("is wrong: {wrong}"));
        parts(text).iter().map(written).collect()
    }

    fn show(&self, policies: &Vec<Policy>) -> String {
        let shown = policies.iter().map(|Policy { pattern, key, value }| format!("{pattern}: {key}={value}"));
        shown.collect::<Vec<_>>().join(",")
    }
}

/// Warnings about policies that were probably meant otherwise. The node starts anyway.
pub(super) fn doubts(text: &str) -> impl Iterator<Item = String> {
    let doubt =
        |part: String| Some(format!("the policy {part:?} is doubtful: {}", policy(&part).ok()?.doubt()?));
    parts(text).into_iter().filter_map(doubt)
}

fn parts(text: &str) -> Vec<String> {
    let mut parts: Vec<String> = Vec::new();
    for part in text.split(',') {
        match parts.last_mut() {
            // A value may contain commas.
            Some(last) if !part.contains(": ") => *last = format!("{last},{part}"),
            _ => parts.push(part.to_owned()),
        }
    }
    parts.iter().map(|part| part.trim().to_owned()).filter(|part| !part.is_empty()).collect()
}

fn policy(text: &str) -> Result<Policy, String> {
    let parts = text.split_once(": ").and_then(|(pattern, rest)| Some((pattern, rest.split_once('=')?)));
    let (pattern, (key, value)) =
        parts.ok_or("should be PATTERN: KEY=VALUE, as in 'orders/*: max-attempts=5'")?;
    Ok(Policy { pattern: pattern.trim().into(), key: key.trim().into(), value: value.trim().into() })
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

    #[test]
    fn a_doubtful_policy_holds_as_before_with_a_warning() {
        let settings =
            crate::tests::resolve(&["--policy=t: keep=6M", "--policy=t/c: only=json:/n >= 5"], &[]).unwrap();
        assert_eq!(Policies.show(&settings.config.policies), "t: keep=6MiB,t/c: only=json:/n > = 5");
        assert_eq!(settings.warnings.iter().filter(|warning| warning.contains("is doubtful")).count(), 2);
    }
}
