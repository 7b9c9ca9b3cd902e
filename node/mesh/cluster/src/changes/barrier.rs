//! The barrier: a change is answered once the live nodes follow it, or after two seconds.
//!
//! A node that reads a request cannot know how long it was held up, and whether the user has had an answer and gone on
//! publishing. So a request never means "now". It takes two round trips:
//!
//! ```text
//!  the node that was asked                      each live node
//!            | ------------- Prepare -------------> | notes the positions of its logs
//!            | <------------ Prepared ------------- |
//!   decides  | ------------- Decision ------------> | begins or cuts at those positions, syncs
//!            | <------------ Followed ------------- |
//!   answers  |
//! ```
//!
//! A position that has reached the first node before its decision was noted before the answer, whatever any clock says. Only
//! such positions are used. A policy needs none, and takes one round trip: see [`ages`].
//!
//! [`commands`] decides, [`round`] talks to the others, and [`participant`] is their side. A node that was not there finds the
//! command in the catalogue: see [`follow`](crate::changes::follow).

pub(crate) mod ages;
pub(crate) mod commands;
mod entries;
mod extension;
pub(crate) mod participant;
pub(crate) mod reminders;
mod round;
