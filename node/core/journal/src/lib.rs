//! The journal: the messages of all topics in one append-only log of segment files.
//!
//! `FORMAT.md` beside this file specifies the bytes. In reading order: [`record`] and [`segment`] encode and
//! decode, [`index`] finds, [`checkpoint`] and [`replay`] rebuild, [`numbering`] leaves gaps (all pure); [`store`]
//! owns the files, [`writer`] appends, [`mod@open`] starts, [`upkeep`] prepares and releases files.
//!
//! **Invariant:** the journal has no notion of a topic, only of names and sequence numbers. Only the broker's
//! commit loop holds the [`writer::Writer`].

pub mod admission;
pub mod beginnings;
pub mod checkpoint;
mod config;
pub mod dense_map;
pub mod doubts;
pub(crate) mod index;
pub mod known_replays;
pub mod numbering;
mod op;
mod open;
pub mod ranges;
pub mod record;
pub mod replay;
pub mod replicas;
pub mod segment;
mod segment_index;
mod spares;
pub mod store;
#[cfg(test)]
mod tests;
pub mod upkeep;
pub mod writer;

pub use self::{
    config::{Durability, DurabilityRule, JournalConfig, matches},
    index::{LEFT_OUT, READ_OVERHEAD, Run, RunList, SCATTERED},
    open::{OpenError, Opened, RecoveryReport, open},
    record::{Held, NewRecord, Op, Redelivery, Span},
    replicas::Replicas,
    store::Store,
    writer::Writer,
};
