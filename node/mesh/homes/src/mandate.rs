//! Has a home stop storing publishes while another side of a partition may have replaced it.
//!
//! Nothing is asked while all voters are alive. Whenever one goes or returns, a home makes sure of its *holders*, the nodes that may
//! have its copies: only those can take over. If one of them is away or silent, the home stores nothing until half of all voters
//! have agreed.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bruit_cluster::ask::NORMAL;
use bruit_gossip::{Home, MemberState, NodeId, Term, View};
use bruit_wire::TopicName;
use parking_lot::Mutex;
use tokio::{
    select,
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use crate::{
    messages::Claim,
    node::Node,
    quorum::Voters,
    votes::{self, OUTVOTED},
};

/// How long a holder may take to respond. That is less than the other side needs to take this node for dead.
const HOLDER_PATIENCE: Duration = Duration::from_secs(1);
/// The pause between two looks, and after how long to look again while a voter is absent.
const INTERVAL: Duration = Duration::from_millis(10);
const RECHECK: Duration = Duration::from_millis(250);

/// In which of its terms a home may store publishes.
#[derive(Clone)]
pub(crate) enum Mandate {
    All,
    /// Those that it had in this view, when it last had a majority. The other side may know nothing of a later one.
    TermsOf(Arc<View>),
    None,
}

impl Mandate {
    pub(crate) fn covers(&self, topic: &TopicName, number: u64) -> bool {
        match self {
            Self::All => true,
            Self::TermsOf(view) => {
                view.home(topic.as_str()).and_then(Home::current) == Some(Term { number, node: view.me() })
            }
            Self::None => false,
        }
    }

    fn covers_all(&self, claims: &[Claim]) -> bool {
        claims.iter().all(|it| it.term.is_some_and(|(number, _)| self.covers(&it.topic, number)))
    }
}

/// The mandate of now.
pub(crate) struct CurrentMandate {
    value: Mutex<Mandate>,
    changed: Notify,
}

impl CurrentMandate {
    pub(crate) fn get(&self) -> Mandate {
        self.value.lock().clone()
    }

    fn set(&self, next: Mandate) {
        *self.value.lock() = next;
        self.changed.notify_waiters();
    }

    pub(crate) async fn until_covered(&self, topic: &TopicName, term: u64) {
        loop {
            let changed = self.changed.notified();
            if self.get().covers(topic, term) {
                return;
            }
            changed.await;
        }
    }
}

/// What [`tend`] has decided.
pub(crate) struct Tenure {
    pub(crate) mandate: CurrentMandate,
    /// Since when that has not covered all terms of this node.
    pub(crate) outvoted_since: Mutex<Option<Instant>>,
}

impl Tenure {
    pub(crate) fn new(node: &Node) -> Self {
        Self {
            mandate: CurrentMandate {
                value: Mandate::TermsOf(node.mesh.view()).into(),
                changed: Notify::new(),
            },
            outvoted_since: Mutex::default(),
        }
    }
}

pub(crate) async fn tend(node: Arc<Node>, tenure: Arc<Tenure>) {
    let (node, mandate) = (&node, &tenure.mandate);
    if votes::is_waived(node) {
        mandate.set(Mandate::All);
        return;
    }
    // The last view with a majority, and the voters that were absent when the mandate was last decided.
    let (mut established, mut decided_for) = (node.mesh.view(), None);
    loop {
        // Read the count before the view, so that no newer view is missed.
        let (shown, view, voters) = (node.mesh.views_shown(), node.mesh.view(), votes::voters(node));
        let is_decided = decided_for.as_ref() == Some(&voters.absent);
        if is_decided && matches!(mandate.get(), Mandate::All) {
            established = view;
        } else {
            let claims = own_claims(node, &view);
            let review =
                Review { node, mandate, voters: &voters, claims: &claims, established: &established };
            if !is_decided || !mandate.get().covers_all(&claims) {
                let changed = node.until_view(|_| votes::voters(node).absent != voters.absent);
                select! {
                    biased;
                    next = review.run() => mandate.set(next),
                    () = changed => {
                        decided_for = None;
                        continue;
                    }
                }
                decided_for = Some(voters.absent.clone());
            }
            let is_outvoted = !mandate.get().covers_all(&claims) && node.mesh.members().has_started();
            note_outcome(&tenure, is_outvoted);
            if matches!(mandate.get(), Mandate::All) {
                established = view;
            }
        }

        if voters.absent.is_empty() && matches!(mandate.get(), Mandate::All) {
            node.mesh.view_after(shown).await;
        } else {
            let _ = timeout(RECHECK, node.mesh.view_after(shown)).await;
        }
        sleep(INTERVAL).await;
    }
}

fn note_outcome(tenure: &Tenure, is_outvoted: bool) {
    let mut since = tenure.outvoted_since.lock();
    if is_outvoted && since.is_none() {
        *since = Some(Instant::now());
        tracing::warn!("this node stores no publishes as a home, since it {OUTVOTED}");
    } else if !is_outvoted && since.take().is_some() {
        tracing::info!("this node holds back no publishes as a home any more");
    }
}

fn own_claims(node: &Node, view: &View) -> Vec<Claim> {
    let policies = node.broker.policies();
    let own = view.homes().filter(|(topic, home)| {
        home.current().is_some_and(|term| term.node == view.me()) && policies.has_home(topic.as_str())
    });
    own.map(|(topic, _)| votes::claim(view, topic)).collect()
}

/// One decision about the mandate.
struct Review<'a> {
    node: &'a Arc<Node>,
    mandate: &'a CurrentMandate,
    voters: &'a Voters,
    claims: &'a [Claim],
    established: &'a Arc<View>,
}

impl Review<'_> {
    /// Narrow the mandate at once as far as there is doubt, and return the one that holds after that is cleared up.
    async fn run(&self) -> Mandate {
        let Self { node, mandate, voters, claims, .. } = *self;
        let had_all = mandate.get().covers_all(claims);
        if had_all && voters.absent.is_empty() {
            return Mandate::All;
        }
        if claims.is_empty() {
            return Mandate::None;
        }

        let (view, holders) = (node.mesh.view(), self.holders());
        let is_alive = |it: &NodeId| view.member(*it).is_some_and(|it| it.state == MemberState::Alive);
        let narrow = Mandate::TermsOf(Arc::clone(self.established));
        if !holders.iter().all(is_alive) {
            mandate.set(Mandate::None);
        } else if had_all {
            mandate.set(narrow.clone());
            if narrow.covers_all(claims) {
                let are_all = |agreed: &BTreeSet<NodeId>| *agreed == holders;
                if are_all(&votes::poll(node, &holders, claims, HOLDER_PATIENCE, are_all).await) {
                    return narrow;
                }
                mandate.set(Mandate::None);
            }
        }

        let live =
            BTreeSet::from_iter(voters.all.union(&holders).copied().filter(|it| view.serves_itself(*it)));
        let agreed = votes::poll(node, &live, claims, NORMAL, |agreed| voters.may_go_on(agreed)).await;
        if voters.may_go_on(&agreed) {
            Mandate::All
        } else if agreed == live && holders.is_subset(&agreed) {
            narrow
        } else {
            Mandate::None
        }
    }

    /// Those that are forgotten take over from nobody.
    fn holders(&self) -> BTreeSet<NodeId> {
        let (view, mut holders) = (self.node.mesh.view(), self.node.replication.holders());
        holders.retain(|it| view.member(*it).is_some() || self.voters.all.contains(it));
        holders
    }
}
