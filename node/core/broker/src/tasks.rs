//! The broker's tasks: the commit loop, and the maintenance that runs beside it.

mod backlogs;
pub(crate) mod bounds;
pub(crate) mod checkpoints;
pub(crate) mod committer;
pub(crate) mod damage;
pub(crate) mod dead_lettering;
pub(crate) mod dedupe_recovery;
pub(crate) mod idle_topics;
pub(crate) mod key_expiry;
mod logs;
pub(crate) mod quotas;
pub(crate) mod reclaim;
pub(crate) mod scrub;
