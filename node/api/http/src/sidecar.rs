//! What a sidecar and a node tell each other beyond the ordinary API. None of it gives any right.

use http::HeaderName;
use serde::{Deserialize, Serialize};

/// The `Host` by which the application has reached its sidecar. SQS's queue URLs have to lead there.
pub const HOST: HeaderName = HeaderName::from_static("bruit-sidecar-host");
/// The region for which the application has signed a request to SQS.
pub const REGION: HeaderName = HeaderName::from_static("bruit-sidecar-region");
/// On a pull: the sidecar wants no message yet, and only its consumer is to stay.
pub const WAITS: HeaderName = HeaderName::from_static("bruit-sidecar-waits");
/// On a pull: the sidecar pushes these messages, and needs the [`Terms`] in the answer.
pub const PUSHES: HeaderName = HeaderName::from_static("bruit-sidecar-pushes");

/// What a channel's policies and the node's limits mean for pushing. All times are in ms.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Terms {
    /// How long a request to the application may take.
    pub lease: u32,
    /// The first and the longest delay of the policy `backoff`.
    pub backoff: Option<(u64, u64)>,
    /// `--max-req-timeout`.
    pub longest_delay: u64,
    /// Whether the channel has the policy `order`.
    #[serde(default)]
    pub is_ordered: bool,
    /// Whether it has the policy `concurrency`.
    #[serde(default)]
    pub has_concurrency: bool,
}
