//! Filters which messages are forwarded, and which of their JSON fields, as `nsq_to_nsq` does.

use bytes::Bytes;
use clap::Args;
use serde_json::{Map, Value};

/// Which messages to pass on, and which of their fields.
#[derive(Debug, Clone, Args)]
pub(super) struct Filter {
    /// Only messages that are JSON objects with this field; the others are finished
    #[arg(long, value_name = "FIELD", hide_short_help = true)]
    require_json_field: Option<String>,
    /// And only with this value in it, a text or a number; those without the field are tried again
    #[arg(long, value_name = "VALUE", requires = "require_json_field", hide_short_help = true)]
    require_json_value: Option<String>,
    /// Pass on only this field; may be given several times
    #[arg(long, value_name = "FIELD", hide_short_help = true)]
    whitelist_json_field: Vec<String>,
}

/// What to do with a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Forward it with this body.
    Pass(Bytes),
    /// Finish it without forwarding it.
    Drop,
    /// Requeue it.
    Retry,
}

impl Filter {
    /// Decide what to do with a message that has this body.
    pub(super) fn judge(&self, body: &Bytes) -> Verdict {
        if self.require_json_field.is_none() && self.whitelist_json_field.is_empty() {
            return Verdict::Pass(body.clone());
        }
        let Ok(Value::Object(object)) = serde_json::from_slice(body) else {
            remark!("bruit: a message is not a JSON object and is skipped");
            return Verdict::Drop;
        };
        if let Some(field) = &self.require_json_field {
            match (object.get(field), &self.require_json_value) {
                (None, Some(_)) => {
                    remark!("bruit: a message lacks the field {field}, and is tried again");
                    return Verdict::Retry;
                }
                (None, None) => return Verdict::Drop,
                (Some(found), Some(wanted)) if !matches_value(found, wanted) => return Verdict::Drop,
                (Some(_), _) => {}
            }
        }
        if self.whitelist_json_field.is_empty() {
            return Verdict::Pass(body.clone());
        }
        let kept = self
            .whitelist_json_field
            .iter()
            .filter_map(|field| Some((field.clone(), object.get(field)?.clone())));
        let kept: Map<String, Value> = kept.collect();
        Verdict::Pass(Value::Object(kept).to_string().into())
    }
}

fn matches_value(found: &Value, wanted: &str) -> bool {
    match found {
        Value::String(text) => text == wanted,
        Value::Number(number) => {
            number.as_f64().zip(wanted.parse().ok()).is_some_and(|(a, b): (f64, f64)| a == b)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(field: Option<&str>, value: Option<&str>, kept: &[&str], body: &str) -> Verdict {
        let filter = Filter {
            require_json_field: field.map(str::to_owned),
            require_json_value: value.map(str::to_owned),
            whitelist_json_field: kept.iter().map(|&field| field.to_owned()).collect(),
        };
        filter.judge(&Bytes::copy_from_slice(body.as_bytes()))
    }

    fn pass(body: &'static str) -> Verdict {
        Verdict::Pass(Bytes::from_static(body.as_bytes()))
    }

    #[test]
    fn messages_and_fields_are_filtered_as_in_nsq_to_nsq() {
        assert_eq!(judge(None, None, &[], "no json"), pass("no json"));
        let body = r#"{"a":"x","b":2,"c":null}"#;
        assert_eq!(judge(Some("a"), None, &[], body), pass(r#"{"a":"x","b":2,"c":null}"#));
        assert_eq!(judge(Some("z"), None, &[], body), Verdict::Drop);
        assert_eq!(judge(Some("z"), Some("1"), &[], body), Verdict::Retry);
        assert_eq!(judge(Some("a"), Some("x"), &["b"], body), pass(r#"{"b":2}"#));
        assert_eq!(judge(Some("a"), Some("y"), &["b"], body), Verdict::Drop);
        assert_eq!(judge(Some("b"), Some("2.0"), &["a", "z"], body), pass(r#"{"a":"x"}"#));
        for noise in ["no json", "[1]", ""] {
            assert_eq!(judge(Some("a"), None, &[], noise), Verdict::Drop, "{noise}");
        }
    }
}
