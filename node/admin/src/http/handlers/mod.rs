//! What each endpoint does, by subject. [`endpoints`](super::endpoints) says which path leads where.

pub(super) mod change;
pub(super) mod directory;
pub(super) mod dismiss;
pub(super) mod events;
pub(super) mod filter;
pub(super) mod history;
pub(super) mod info;
pub(super) mod keys;
pub(super) mod lookup;
pub(super) mod mesh;
pub(super) mod message;
pub(super) mod names;
pub(super) mod nodes;
pub(super) mod options;
pub(super) mod ping;
pub(super) mod policies;
pub(super) mod probes;
pub(super) mod publish;
pub(super) mod queues;
pub(super) mod recent_changes;
pub(super) mod sifting;
pub(super) mod stats;
pub(super) mod tail;
pub(super) mod unauthorized;
pub(super) mod usage;
