//! Lets an `#ephemeral` channel go on where it was, although its owners forget it whenever a link ends.
//!
//! The consumer's node outlives those links, so it is the one that remembers:
//!
//! ```text
//!  consumer's node                                   owner
//!  [history]  -- open, with what is consumed -->     [admission] begins the channel there
//!             <-- "how old is the subscription?"     only if no position is known, as for a new host
//!             <-- a report, now and then             [reports]
//! ```
//!
//! [`messages`] has the bytes. A worker can carry the history through a restart of its own node, as a [`bookmark`].

pub(crate) mod admission;
pub(crate) mod bookmark;
pub(crate) mod history;
pub(crate) mod messages;
pub(crate) mod reports;
