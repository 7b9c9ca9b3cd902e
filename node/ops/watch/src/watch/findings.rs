//! What the check of the conditions yields, as the web UI, `bruit doctor` and other nodes get it.

use serde::{Deserialize, Serialize};

use super::rows::Trouble;

/// A condition, and whether it holds.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Condition {
    pub name: String,
    /// What is true while it holds.
    pub says: String,
    pub state: State,
    /// Why it cannot be told yet.
    pub notes: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Holds,
    /// Nothing speaks against it, but a node or a consumer is too new to tell, or a node too old.
    Unsettled,
    /// It does not hold, but has not failed for as long as `--warn-after`.
    Pending,
    Fails,
    /// A node that would have to say has not answered.
    #[default]
    #[serde(other)]
    Unknown,
}

impl State {
    /// The state of a condition, given the nodes that are `unanswered` and its own `notes`.
    pub(super) const fn of(fails: bool, is_pending: bool, unanswered: &[String], notes: &[String]) -> Self {
        match (fails, is_pending) {
            (true, _) => Self::Fails,
            (_, true) => Self::Pending,
            _ if !unanswered.is_empty() => Self::Unknown,
            _ if !notes.is_empty() => Self::Unsettled,
            _ => Self::Holds,
        }
    }
}

/// Something that is wrong, with the screen on which to fix it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Finding {
    #[serde(rename = "gravity")]
    pub severity: Severity,
    /// A stable name for the rule, such as `unread` or `disk_low`.
    pub kind: String,
    /// The name of the condition that it breaks.
    pub condition: String,
    /// What is wrong with a queue, if it is about one.
    #[serde(skip_deserializing)]
    pub(crate) trouble: Option<Trouble>,
    /// The path of that screen: `["topics", "orders", "invoices"]`.
    pub at: Vec<String>,
    /// What the sentence is about.
    pub what: String,
    /// The rest of the sentence.
    pub says: String,
    /// For how long, if that is known.
    pub for_ms: Option<u64>,
    /// How many messages are lost or at risk, if it is about that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages: Option<u64>,
    /// Whether it is about the past, and so stays until somebody dismisses it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dismissible: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Messages cannot be reached, or are refused.
    Bad,
    #[default]
    #[serde(other)]
    Warn,
}
