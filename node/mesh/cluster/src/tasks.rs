//! The tasks that serve both [membership](crate::membership) and [changes](crate::changes).
//!
//! [`gossip`] does what the machine asks for, and [`saved`] keeps names and peers on disk. [`standing`] finds out whether to
//! trust policies and the clock, and [`barriers`] serves the requests of other nodes.

pub(crate) mod barriers;
pub(crate) mod gossip;
pub(crate) mod saved;
pub(crate) mod standing;
