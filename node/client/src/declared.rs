//! What a declaration has done.

use std::collections::BTreeMap;

use serde_json::Value;

/// The result of [`Client::declare_with`](crate::Client::declare_with). Its maps have policies by their names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Declared {
    /// Whether the queue or a default is new.
    pub changed: bool,
    /// The operators' policies that apply instead of declared ones.
    pub overridden: BTreeMap<String, String>,
    /// The defaults that apply although they were not named.
    pub inherited: BTreeMap<String, String>,
    /// The defaults that stay in place of stricter earlier values. One that stays unset is empty.
    pub kept: BTreeMap<String, String>,
    /// What was not applied and why, and what has become stricter.
    pub warnings: Vec<String>,
    /// The nodes that go by the old defaults until they hear of these.
    pub missing: Vec<MissingNode>,
}

/// A node that has not confirmed a change.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingNode {
    /// Its id.
    pub node: String,
    /// The name of its host.
    pub host: String,
    /// What is known of it, such as `is not running`.
    pub why: String,
}

// For the sidecar, which declares through `Nodes`.
#[doc(hidden)]
impl Declared {
    pub fn parse(response: &Value) -> Self {
        let list = |key: &str| response[key].as_array().into_iter().flatten();
        let missing = |it: &Value| MissingNode {
            node: text(&it["node"]),
            host: text(&it["host"]),
            why: text(&it["why"]),
        };
        Self {
            changed: response["changed"] == true,
            overridden: policies(&response["overridden"]),
            inherited: policies(&response["inherited"]),
            kept: policies(&response["kept"]),
            warnings: list("warnings").map(text).collect(),
            missing: list("missing").map(missing).collect(),
        }
    }

    pub fn log(&self, queue: &str) {
        for warning in &self.warnings {
            tracing::warn!("{queue}: {warning}");
        }
        for MissingNode { host, why, .. } in &self.missing {
            let host = if host == "any other node" { "the rest of the mesh" } else { host };
            tracing::warn!("{queue}: {host} does not follow the declaration yet: {why}");
        }
        for (key, value) in &self.inherited {
            tracing::warn!(
                "{queue}: the default {key}='{value}' was declared elsewhere, and applies. An empty value removes it"
            );
        }
    }
}

pub(crate) fn policies(object: &Value) -> BTreeMap<String, String> {
    object.as_object().into_iter().flatten().map(|(key, value)| (key.clone(), text(value))).collect()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
