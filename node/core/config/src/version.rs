//! The versions that a node reports.

/// The version of nsqd that this node behaves like. Client libraries and nsqadmin compare it.
pub const NSQ_VERSION: &str = "1.3.0";
pub const BRUIT_VERSION: &str = env!("CARGO_PKG_VERSION");
