//! What a buffering sidecar posts to a node, and what it gets back.

use bruit_watch::watch::buffers::Contents;
use serde::{Deserialize, Serialize};

/// Most earlier runs in one report.
pub const REPLACED_MAX: usize = 8;
/// Longest text of a refusal that nodes keep, bytes.
pub const REFUSAL_MAX: usize = 300;

/// One process of a sidecar, up to one of its reports.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Run {
    /// Random and secret. Each start draws its own, so hosts from one image stay apart.
    pub key: String,
    /// Rises with each report.
    pub sequence: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    pub run: Run,
    /// The runs whose buffer it has taken over. One that has reported since then is on another host, and stays listed.
    #[serde(default)]
    pub replaces: Vec<Run>,
    pub name: String,
    /// Whether this is the run's last report.
    #[serde(default)]
    pub stopped: bool,
    pub contents: Contents,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Accepted {
    /// How the mesh lists the run.
    pub id: String,
    /// When the next report is due.
    pub interval_ms: u64,
}
