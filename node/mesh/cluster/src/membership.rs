//! Who is in the mesh, and how this node becomes and stays one of them.
//!
//! | subject | modules |
//! |---|---|
//! | Addresses | [`address`] chooses what to announce, and [`reach`] what to give to an asker |
//! | Joining | [`seeds`] contacts missing nodes, which [`discovery`] may list. [`peers`] saves the members, to [`recall`] them after a start; until then they are [`unmet`]. [`obstacle`] says why nobody responds |
//! | Identity | [`original`] refuses a clone, and [`clones`] that run all the same find each other. A host may have been [`moved`] to another mesh |
//! | Trust | [`keys`] holds the cluster's secrets, and [`renewal`] follows an operator's certificates |
//! | Failures | The [`detector`] gives the machine its packets and time-outs, and a [`port_check`] finds a dead process. A member may be alive, yet [`unreachable`](mod@unreachable), and a [`roll_call`] shows who is in reach. One that is down counts as [`missing`] until it is [`outlived`] |
//! | Being up to date | [`exchange`] reconciles two catalogues. [`contact`] keeps the stage of [`joining`] and the [`lateness`] of news current |
//! | Requests to members | [`ask`] is the general way, and [`invitations`] ask for links |

pub(crate) mod address;
pub mod ask;
pub(crate) mod clones;
pub(crate) mod contact;
pub(crate) mod detector;
pub(crate) mod discovery;
pub(crate) mod exchange;
pub(crate) mod invitations;
pub(crate) mod joining;
pub mod keys;
pub(crate) mod lateness;
pub(crate) mod missing;
pub(crate) mod moved;
pub(crate) mod obstacle;
pub(crate) mod original;
pub(crate) mod outdated;
pub(crate) mod outlived;
pub(crate) mod peers;
pub(crate) mod port_check;
pub(crate) mod reach;
pub(crate) mod recall;
pub(crate) mod renewal;
pub(crate) mod roll_call;
pub(crate) mod seeds;
pub(crate) mod unmet;
pub(crate) mod unreachable;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Arc, OnceLock, atomic::AtomicBool},
};

use bruit_gossip::{NodeId, Now};
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::{
    ask::Answerer,
    exchange::Exchanged,
    invitations::Invitee,
    joining::{Joining, PreviousLife, Stage},
    keys::Challenges,
    lateness::Lateness,
    outlived::Outlived,
    peers::Peers,
    recall::ToRecall,
    renewal::Renewal,
    seeds::Seeds,
};
use crate::core::Core;

/// What one node knows of its place in the mesh, beyond what gossip's machine knows.
pub(crate) struct Membership {
    pub(crate) core: Arc<Core>,

    // This node.
    pub(crate) previous_life: PreviousLife,
    pub(crate) joining: Mutex<Joining>,
    pub(crate) seeds: Seeds,
    obstacle: obstacle::Latest,
    /// Whether the address in [`Core::me`] is a placeholder. Gossip then neither sends nor listens.
    pub(crate) lacks_address: AtomicBool,
    /// The last node of this cluster whose packet was ignored for that reason.
    last_caller: Mutex<Option<SocketAddr>>,
    /// Told when this node has left its id to a [clone](clones).
    pub(crate) has_given_way: Notify,

    // The others.
    pub(crate) to_recall: ToRecall,
    pub(crate) outlived: Mutex<Outlived>,
    pub(crate) exchanged: Mutex<Exchanged>,
    /// Peers that were late with an answer, and have given none since.
    pub(crate) silent: Mutex<BTreeSet<NodeId>>,
    /// Peers whose clocks are days from this node's while no majority says which is right, each with words like `5d behind`.
    pub(crate) far_clocks: Mutex<BTreeMap<NodeId, String>>,

    // Trust.
    /// Held while the cluster's keys are changed, so that changes happen one at a time.
    changing_keys: tokio::sync::Mutex<()>,
    /// Challenges that a tool must answer before it may change keys.
    challenges: Mutex<Challenges>,
    pub(crate) renewal: Option<Arc<Renewal>>,

    // Set later, by parts of the node that need the mesh in order to start.
    pub(crate) answerer: OnceLock<Answerer>,
    pub(crate) call_answerer: OnceLock<ask::CallAnswerer>,
    pub(crate) invitee: OnceLock<Invitee>,
}

impl Membership {
    /// `saved` comes from the process that has used the data directory last, which had the `previous_generation`.
    pub(crate) fn new(
        core: Arc<Core>,
        joining: Joining,
        saved: &Peers,
        previous_generation: Option<u64>,
        renewal: Option<Arc<Renewal>>,
    ) -> Self {
        Self {
            previous_life: saved.previous_life(previous_generation),
            joining: Mutex::new(joining),
            seeds: Seeds::new(&core.config.join, saved.awaited.clone()),
            obstacle: Mutex::default(),
            lacks_address: AtomicBool::new(false),
            last_caller: Mutex::default(),
            has_given_way: Notify::new(),

            to_recall: Mutex::new(saved.known.clone()),
            outlived: Mutex::default(),
            exchanged: Mutex::default(),
            silent: Mutex::default(),
            far_clocks: Mutex::default(),

            changing_keys: tokio::sync::Mutex::default(),
            challenges: Mutex::new(Challenges::of(&core.env)),
            renewal,

            answerer: OnceLock::new(),
            call_answerer: OnceLock::new(),
            invitee: OnceLock::new(),
            core,
        }
    }

    /// Whether the node has got its mesh's names since it started, or has nobody to ask for them.
    pub(crate) fn has_settled(&self) -> bool {
        self.joining.lock().has_settled()
    }

    pub(crate) fn has_left(&self) -> bool {
        self.joining.lock().has_left()
    }

    /// Whether the mesh's names have arrived since the start.
    pub(crate) fn has_joined(&self) -> bool {
        self.joining.lock().stage() == Stage::Joined
    }

    /// Go on to a stage of joining, unless the node is there or beyond. Return whether it has.
    pub(crate) fn reach(&self, stage: Stage) -> bool {
        let has_advanced = self.joining.lock().reach(stage);
        if has_advanced {
            // Readers look at the stage whenever there is a new view, and in a quiet mesh none may follow for seconds.
            self.core.wake_readers();
        }
        has_advanced
    }

    /// Ask [`Lateness`] about this moment.
    pub(crate) fn lateness<T>(&self, ask: impl FnOnce(&mut Lateness, Now) -> T) -> T {
        let now = self.core.now();
        ask(&mut self.joining.lock().lateness, now)
    }

    pub(crate) fn may_news_be_held_up(&self) -> bool {
        self.core.broker.is_unsure() || self.lateness(|it, now| it.doubted_ms(now)).is_some()
    }
}
