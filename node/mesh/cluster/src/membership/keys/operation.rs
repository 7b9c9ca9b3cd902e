//! Operations on a cluster's keys, and their results.

use bruit_gossip::{Fingerprint, NodeId, Secret};
use serde::{Deserialize, Serialize};

/// An operation on the cluster's keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "operation", rename_all = "lowercase")]
pub enum Operation {
    /// List the keys, and change nothing.
    List,
    /// Add a key.
    Install {
        /// The key itself.
        #[serde(with = "secret_text")]
        key: Secret,
    },
    /// Use a key that is already held.
    Use {
        /// The key's fingerprint.
        fingerprint: Fingerprint,
        /// Proceed even if some nodes do not hold the key.
        #[serde(default)]
        force: bool,
    },
    /// Remove a key.
    Remove {
        /// The key's fingerprint.
        fingerprint: Fingerprint,
        /// Proceed even if some nodes do not answer.
        #[serde(default)]
        force: bool,
    },
}

impl Operation {
    /// The fingerprint of the key that the operation concerns, if any.
    pub fn fingerprint(&self) -> Option<Fingerprint> {
        match self {
            Self::List => None,
            Self::Install { key } => Some(key.fingerprint()),
            Self::Use { fingerprint, .. } | Self::Remove { fingerprint, .. } => Some(*fingerprint),
        }
    }

    /// Describe the finished operation for the log.
    pub(super) fn done(&self) -> String {
        let of_key =
            self.fingerprint().map(|fingerprint| format!("cluster key {fingerprint} ")).unwrap_or_default();
        let what = match self {
            Self::List => "keys listed",
            Self::Install { .. } => "is held",
            Self::Use { .. } => "is in use",
            Self::Remove { .. } => "is removed",
        };
        of_key + what
    }

    /// Whether a node with these keys is in the state that the operation asks for.
    pub fn holds(&self, keys: &[HeldKey]) -> bool {
        let Some(fingerprint) = self.fingerprint() else { return true };
        let key = keys.iter().find(|key| key.fingerprint == fingerprint);
        match self {
            Self::List => true,
            Self::Install { .. } => key.is_some(),
            Self::Use { .. } => key.is_some_and(|key| key.used),
            Self::Remove { .. } => key.is_none(),
        }
    }
}

/// A key that a node holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldKey {
    pub fingerprint: Fingerprint,
    /// Whether the node seals with this key.
    pub used: bool,
}

/// A node's answer to another node.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Answer {
    /// The keys held after the operation.
    pub(super) keys: Vec<HeldKey>,
    /// Why the operation was not done.
    pub(super) error: Option<String>,
}

/// The keys of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeKeys {
    pub node: NodeId,
    /// The node's gossip address.
    pub address: String,
    /// The keys that the node holds, the used one first. Empty if it did not answer.
    pub keys: Vec<HeldKey>,
    /// Why the operation was not done, or that the node did not answer.
    pub error: Option<String>,
}

/// The result of an operation on the mesh.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Why nothing was done, if the operation was refused.
    pub refused: Option<String>,
    /// Every live node, this one included, sorted by id.
    pub nodes: Vec<NodeKeys>,
    /// How many nodes are down or stopped, and missed the operation.
    pub down: usize,
    /// Which ones.
    pub absent: Vec<AbsentNode>,
}

/// A member that could not be asked, and may come back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbsentNode {
    pub node: NodeId,
    pub host: String,
    /// The node's gossip address.
    pub address: String,
    /// Whether it is down or was stopped, and for how long.
    pub why: String,
}

/// Serialise a secret in its usual text form.
mod secret_text {
    use bruit_gossip::Secret;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(secret: &Secret, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&secret.reveal())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Secret, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u8) -> Secret {
        Secret::new([number; 32])
    }

    #[test]
    fn golden_json() {
        let fingerprint = key(1).fingerprint();
        let secret = "01".repeat(32);
        for (operation, json) in [
            (Operation::List, r#"{"operation":"list"}"#.to_owned()),
            (Operation::Install { key: key(1) }, format!(r#"{{"operation":"install","key":"{secret}"}}"#)),
            (
                Operation::Use { fingerprint, force: true },
                r#"{"operation":"use","fingerprint":"43436261","force":true}"#.to_owned(),
            ),
            (
                Operation::Remove { fingerprint, force: false },
                r#"{"operation":"remove","fingerprint":"43436261","force":false}"#.to_owned(),
            ),
        ] {
            assert_eq!(serde_json::to_string(&operation).unwrap(), json);
            assert_eq!(serde_json::from_str::<Operation>(&json).unwrap(), operation);
            assert!(!format!("{operation:?}").contains(&secret));
        }
        for bad in [r#"{"operation":"install","key":"01"}"#, r#"{"operation":"use","fingerprint":"x"}"#, "{}"]
        {
            assert!(serde_json::from_str::<Operation>(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn each_operation_knows_when_a_node_is_as_it_should_be() {
        let (fingerprint, force) = (key(1).fingerprint(), false);
        let (install, activate, remove) = (
            Operation::Install { key: key(1) },
            Operation::Use { fingerprint, force },
            Operation::Remove { fingerprint, force },
        );
        let other = HeldKey { fingerprint: key(2).fingerprint(), used: true };
        let with = |used| [other.clone(), HeldKey { fingerprint, used }];
        let outcome = |keys: &[HeldKey]| (install.holds(keys), activate.holds(keys), remove.holds(keys));
        assert_eq!(outcome(std::slice::from_ref(&other)), (false, false, true));
        assert_eq!(outcome(&with(false)), (true, false, false));
        assert_eq!(outcome(&with(true)), (true, true, false));
    }
}
