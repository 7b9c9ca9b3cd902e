//! The tasks that serve both [membership](crate::membership) and [changes](crate::changes).
//!
//! [`gossip`] does what the machine asks for, and [`saved`] keeps names and peers on disk.

pub(crate) mod gossip;
pub(crate) mod saved;
