//! The broker: topics, channels, and the commit loop that makes publishes durable.
//!
//! A publish to a [`topic`] is staged in the [`log`] and written by the commit loop, one of the [`tasks`]. The topic's
//! channels then see it. A [`channel`] delivers it to a [consumer](bruit_delivery), as its [policy](bruit_policy) allows;
//! the channel's state is the pure [`queue`](bruit_delivery::queue). [`replication`] stores and serves other nodes' topics. [`registry`] knows
//! all topics, and [`opening`] starts everything.
//!
//! **Invariants:** no message body is copied between the journal's buffer and a consumer's socket on first delivery. No
//! lock is held over an await. No task or timer exists per message. No module imports one that imports it.

mod beginnings;
mod boundaries;
mod broadcasts;
mod cancelled;
mod changes;
mod channel;
mod channel_list;
mod clock;
mod config;
mod connections;
mod damage_reports;
mod ephemeral;
mod evictions;
mod floors;
mod full;
mod gaps;
mod intake;
mod leases;
mod letter_list;
mod log;
mod opening;
mod parts;
mod private;
mod quarantine;
mod quotas;
mod registry;
mod regrouping;
mod removals;
mod replication;
mod shared;
mod tasks;
#[cfg(test)]
mod tests;
mod timer;
mod topic;
mod turns;
mod undo;
mod unheard;
mod worklist;

pub use self::{
    beginnings::Beginnings,
    changes::{ChangedNames, Changes},
    channel::{
        Channel, SubscribeError,
        allowance::{Limit, Need, Share},
        consumed::Consumed,
        figures::ChannelStats,
        picked::Delays,
        stay::{Place, Stay},
        unfinished::{MessageState, Whereabouts},
    },
    clock::{Clock, millis},
    config::{LatencyConfig, Limits, ReplicationConfig, WhenAlone},
    connections::Connections,
    evictions::Evicted,
    gaps::Gaps,
    log::{
        chunk::{Chunk, Scattered},
        commits::{Commits, ReplicaRecords, Settled, Ticket},
        hold::Hold,
        key_room::HeldKeys,
        outbox::{Behind, Cargo, Outbox, Overdue, Parcel},
    },
    opening::{Opening, Tasks},
    parts::{
        DeadLettering, DedupeKeys, Failovers, Intake, LateNews, Leases, Outgoing, PrivateTopics, Repairs,
        ReplicaStore,
    },
    quotas::{Charge, QuotaUsage},
    registry::{Broker, JournalStats},
    removals::Missed,
    replication::{
        catchup::CatchUp,
        description::{ChannelDescription, Description},
        inventory::Inventory,
    },
    tasks::{
        bounds::{Loss, Sifted},
        dedupe_recovery::KeyAges,
        key_expiry::KeyUsage,
    },
    topic::{
        Topic, TopicStats,
        boundaries::Position,
        browse::Browsed,
        find::Sweep,
        history::{Picked, Seen, Selector},
        parts::{Boundaries, Broadcasts, History, Messages, Positions, Replicated, Unclaimed},
        stager::{Admit, Numbered, Stager, Staging},
        terms::{KeyScan, Search},
        unread::Stretch,
        usage::{Usage, Why},
    },
    turns::Turns,
    undo::Moment,
};
