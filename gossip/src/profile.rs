//! The kind of network that the timeouts are made for.

/// A set of timeouts and rates (`--gossip-profile`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    /// One data centre: round trips of milliseconds.
    #[default]
    Lan,
    /// Round trips of tens to hundreds of milliseconds.
    Wan,
    /// All nodes on one machine.
    Local,
}
