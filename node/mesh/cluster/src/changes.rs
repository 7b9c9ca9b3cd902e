//! Has every broker follow the changes that users make at any node: creations, removals, policies and cancellations.
//!
//! A change reaches the live nodes in a [`barrier`], before its user gets an answer. A node that was not there finds it in the
//! catalogue, and makes up for the time between:
//!
//! | change | is carried out by | and if it comes late |
//! |---|---|---|
//! | a creation or removal | the [`barrier`], or [`older`] beside earlier releases | [`follow`], with [`channel_ages`] |
//! | a policy, a route or one of the [`defaults`] | [`policies`] | [`late_drops`], [`late_routes`] |
//!
//! [`local`] connects gossip's machine to the broker, and [`cancellations`] saves what was cancelled. A node that goes away
//! leaves its [`log_ends`] and what its channels have [`skipped`], and hands over its [`unshared`] changes.
//! Nodes watch the [`usage`] of channels, so that one of them can delete those that are [`unused`].

pub(crate) mod barrier;
pub(crate) mod barrier_messages;
pub(crate) mod cancellations;
pub(crate) mod channel_ages;
pub mod defaults;
pub(crate) mod follow;
pub(crate) mod late_drops;
pub(crate) mod late_routes;
pub(crate) mod local;
pub(crate) mod log_ends;
pub(crate) mod older;
pub(crate) mod policies;
pub(crate) mod skipped;
pub(crate) mod unshared;
pub mod unused;
pub(crate) mod usage;
