//! The gossip mesh as state machines.
//!
//! Like `bruit-wire`, this crate is pure: no IO, no clock, and no randomness except from the seeds it is given.
//!
//! - [`NodeId`]: a node's permanent name.
//! - [`Identity`]: that name and the number of starts, as kept on disk.
//! - [`Peer`]: a node as SWIM knows it.
//! - [`Keyring`], [`Sealer`]: the secrets of a cluster, and the seals that keep outsiders out.
//! - [`Catalogue`]: what the mesh holds and which names exist; [`View`]: a snapshot of the mesh.
//! - [`Mesh`]: the state machine that finds the other nodes and keeps up with what they hold.
//! - [`Input`], [`Output`]: what goes into that state machine, and what comes out.

#![cfg_attr(
    not(test),
    deny(clippy::indexing_slicing, clippy::unwrap_used, clippy::panic, clippy::expect_used)
)]

mod broadcast;
mod catalogue;
mod churn;
mod clones;
mod codec;
mod config;
mod digest;
mod event;
mod fact;
#[cfg(test)]
mod golden;
mod health;
pub mod hex;
mod identity;
mod interest;
mod keyring;
mod mesh;
mod names;
mod packet;
mod peer;
mod profile;
mod replay;
mod roster;
mod seal;
mod secret;
mod stamp;
mod stats;
mod suspicion;
mod timers;
mod view;

pub use catalogue::{
    Absence, Boundary, BoundaryId, Catalogue, CatalogueStats, Entry, FAILOVER_OWNERS_MAX, Heard, Home,
    HomeChange, Lag, Leaver, LeftBehind, LeftSums, LeftTopic, LogEnd, Merged, NEWS_MAX, NewsKey, PAUSES_MAX,
    POLICIES_MAX, POLICY_MAX, Policy, PolicyEdit, PolicyHistory, PushPattern, Removal, Seniority, Step,
    Storage, Term, Unlisted, Unsaved, Verb, rank,
};
pub use churn::Churn;
pub use clones::{Claim, CloneDatagram, Precedence};
pub use config::view_interval;
pub use digest::{Digest, Payload};
pub use event::{
    ADDRESSES_MAX, About, Command, DATAGRAM_MAX, Event, Input, LEG_MAX, LocalChange, LocalWhat, Name, Now,
    Order, Output, REGISTRANTS_MAX, TEXT_MAX,
};
pub use identity::{Identity, IdentityError, InvalidNodeId, NodeId};
pub use interest::{ChannelHash, Interest};
pub use keyring::{Fingerprint, InvalidFingerprint, KEYS_MAX, Keyring, KeyringError};
pub use mesh::{
    CallsElsewhere, Excerpt, ExchangeError, FORGET_AFTER_MAX, Mesh, Outdated, REMEMBERED, Setup,
    answered_identity, ask_identity, asked_identity, too_old,
};
pub use peer::Peer;
pub use profile::Profile;
pub use seal::{Opened, SEAL_OVERHEAD, SEALED_MAX, SealError, Sealer};
pub use secret::{InvalidSecret, Secret};
pub use stamp::{Deletion, MeshTime};
pub use stats::MeshStats;
pub use view::{Holding, Member, MemberState, Producer, View};
