//! Has every broker follow the changes that users make at any node: creations, removals, policies and cancellations.
//!
//! A change reaches the live nodes in a [`barrier`], before its user gets an answer. A node that was not there finds it in the
//! catalogue, and makes up for the time between:
//!
//! | change | is carried out by | and if it comes late |
//! |---|---|---|
//! | a creation or removal | the [`barrier`] | [`follow`], with [`channel_ages`] |
//! | one that has no positions | [`by_time`], also after [`deletion_news`] | the same |
//! | a policy, a route or one of the [`defaults`] | [`policies`] | [`late_drops`], [`late_routes`], [`former_bindings`] |
//!
//! [`local`] connects gossip's machine to the broker, and [`cancellations`] saves what was cancelled. A node that goes away
//! leaves its [`log_ends`] and what its channels have [`skipped`], and has a [`parting`] exchange of catalogues.
//! Finished messages are kept for channels that are still [`unheard`] of, and a [`tombstone`] hides a producer.
//!
//! [`views`] shows readers the machine, for which [`late_policies`] notes what has come late. [`late_work`] carries out news that
//! needs the disk. The state is pure: [`agenda`], [`requests`], [`subscriptions`], [`policy_changes`], [`untold`] and [`out_of_reach`].

mod agenda;
pub(crate) mod barrier;
pub(crate) mod barrier_messages;
pub(crate) mod by_time;
pub(crate) mod cancellations;
pub(crate) mod channel_ages;
pub mod defaults;
pub(crate) mod deletion_news;
pub(crate) mod follow;
pub(crate) mod former_bindings;
pub(crate) mod late_drops;
pub(crate) mod late_policies;
pub(crate) mod late_routes;
mod late_work;
pub(crate) mod local;
pub(crate) mod log_ends;
pub(crate) mod out_of_reach;
pub(crate) mod parting;
pub(crate) mod policies;
pub(crate) mod policy_changes;
pub(crate) mod pushes;
mod requests;
pub(crate) mod skipped;
mod subscriptions;
pub(crate) mod tombstone;
pub(crate) mod unheard;
mod untold;
mod views;

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicU64},
};

use bruit_gossip::{Name, Verb};
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::{
    agenda::Agenda, out_of_reach::Partition, policy_changes::PolicyChanges, subscriptions::Subscriptions,
    untold::Untold,
};
use crate::{core::Core, membership::Membership};

/// Is told of each queue that a barrier empties or deletes here.
type RemovalObserver = Box<dyn Fn(&Name, Verb) + Send + Sync>;

/// The changes that one node has yet to follow, or to tell others of.
pub(crate) struct Changes {
    pub(crate) core: Arc<Core>,
    pub(crate) membership: Arc<Membership>,

    // Creations and removals.
    pub(crate) agenda: Mutex<Agenda>,
    /// Told when the agenda has something [to spread](Agenda::to_spread).
    has_news_to_spread: Notify,
    pub(crate) subscriptions: Mutex<Subscriptions>,
    /// How many tasks still carry out [late news](late_work).
    catching_up: AtomicU64,
    /// Set later, by a part of the node that needs the mesh in order to start.
    pub(crate) removal_observer: OnceLock<RemovalObserver>,

    // Policies.
    pub(crate) route_changes: Mutex<PolicyChanges>,
    pub(crate) drop_changes: Mutex<PolicyChanges>,
    pub(crate) untold: Mutex<Untold>,
    /// Told when that has got an entry.
    has_untold: Notify,

    // Who may have made changes that are still unheard of.
    /// Whether a member may be beyond a partition, or has just come back from one.
    pub(crate) is_anybody_silent: AtomicBool,
    pub(crate) partition: Mutex<Option<Partition>>,
}

impl Changes {
    pub(crate) fn new(membership: &Arc<Membership>) -> Self {
        Self {
            core: Arc::clone(&membership.core),
            membership: Arc::clone(membership),

            agenda: Mutex::default(),
            has_news_to_spread: Notify::new(),
            subscriptions: Mutex::default(),
            catching_up: AtomicU64::new(0),
            removal_observer: OnceLock::new(),

            route_changes: Mutex::default(),
            drop_changes: Mutex::default(),
            untold: Mutex::default(),
            has_untold: Notify::new(),

            is_anybody_silent: AtomicBool::new(false),
            partition: Mutex::default(),
        }
    }
}
