//! The mesh's own events, as messages of the topic `bruit.events`.
//!
//! [`event`] is their format, and `log` writes and reads them. The audit log, `watch::membership` and `watch::problems` record
//! them.

pub mod event;
pub mod log;
