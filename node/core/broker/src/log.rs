//! The write path. A publish passes [`dedupe`], is staged ([`stage`]), waits in [`commits`] with what channels have
//! [`pending`](bruit_delivery::pending), goes to replicas through the [`outbox`], and ends up in its topic's [`tail`](bruit_delivery::tail) for as long as
//! [`retention`] requires.

pub(crate) mod chunk;
pub(crate) mod commits;
pub(crate) mod dedupe;
pub(crate) mod gathering;
pub(crate) mod hold;
pub(crate) mod key_room;
pub(crate) mod outbox;
pub(crate) mod recent;
pub(crate) mod rest;
pub(crate) mod retention;
pub(crate) mod stage;
pub(crate) mod stamps;
