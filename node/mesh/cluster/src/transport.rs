//! Carries bytes to other nodes. It is told who they are, and does not know what the bytes mean.
//!
//! Gossip's datagrams go through a [`socket`]. All else is a stream over [`quic`], whose ends prove their ids with [`tls`].
//! The [`bulk`] streams that carry messages may take a [`trunk`] instead, which they share through a [`mux`]. [`routing`] decides
//! that, [`moves`] takes a running stream there, and [`framed`] cuts one into frames.
//!
//! [`pacing`] bounds attempts and retries, [`patience`] fits timeouts to a peer's distance, [`unanswered`] notes who owes a
//! response, and [`fan_out`] runs a job for each of several peers. [`hosts`] names them in the log.

pub(crate) mod bulk;
pub mod fan_out;
pub mod framed;
pub(crate) mod hosts;
mod moves;
mod mux;
pub mod pacing;
pub mod patience;
pub(crate) mod quic;
pub(crate) mod routing;
pub(crate) mod socket;
pub(crate) mod tls;
pub(crate) mod trunk;
pub(crate) mod unanswered;
