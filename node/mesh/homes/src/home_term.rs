//! What a node needs to be a topic's home in one term, and the staging of batches in it.

use std::{borrow::Cow, collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use bruit_broker::{Admit, Charge, Numbered, Staging, Ticket};
use bruit_delivery::Signal;
use bruit_gossip::{Deletion, Home, Name, NodeId, View};
use bruit_journal::admission::Refused;
use bruit_policy::{Dedupe, Gate};
use bruit_wire::{
    TopicName,
    nsq::{Content, HeaderBlock, Headers},
};
use parking_lot::{Mutex, RwLock};
use tokio::time::{sleep, timeout};

use crate::{
    batch::{self, Message, Mode},
    fifo_migration,
    keys::{self, Inherited},
    mandate::Tenure,
    messages::{HOME_WAIT, Place, Stored, Wanted},
    node::{Node, fit, home_near, is_region_unknown, is_surely_arbiter, with_room},
    votes,
};

/// How long a node waits to hear of a term that another one knows, and how often it looks.
const NEWS_WAIT: Duration = Duration::from_secs(1);
const NEWS_LOOK: Duration = Duration::from_millis(5);
/// How long an arbiter waits for gossip about a publisher's region. Its choice lasts for as long as the home runs.
const REGION_WAIT: Duration = Duration::from_secs(3);
/// How long a node leaves the first home to another arbiter. That one may need all of [`REGION_WAIT`], and both together must
/// stay below [`HOME_WAIT`].
const ARBITER_WAIT: Duration = Duration::from_secs(5);
/// The pause before a node is asked again for keys that it has not told.
const ASK_AGAIN: Duration = Duration::from_millis(250);

pub(crate) struct HomeTerms {
    pub(crate) node: Arc<Node>,
    pub(crate) tenure: Arc<Tenure>,
    /// Whoever prepares a term holds the inner lock, so that the others wait for the same one.
    held: Mutex<BTreeMap<TopicName, Slot>>,
    /// Held from the check of a term until its batch is staged: see [`HomeTerms::fence`].
    staging: Mutex<()>,
}

type Slot = Arc<tokio::sync::Mutex<Option<Arc<HomeTerm>>>>;

pub(crate) struct HomeTerm {
    topic: TopicName,
    /// `None` if the topic has no home, and this node stores its own publishes.
    term: Option<u64>,
    /// The policy by which the keys were inherited.
    dedupe: Option<Arc<Dedupe>>,
    /// The topic's last deletion before that. Keys end with their topic.
    deletion: Deletion,
    inherited: RwLock<Inherited>,
    /// Held by the task that asks for missing keys.
    catching_up: Arc<tokio::sync::Mutex<()>>,
    /// The header that the messages get. Those of the first term need none.
    stamp: HeaderBlock,
}

/// A batch that waits for its commit.
pub(crate) struct Staged {
    pub(crate) tickets: Vec<Ticket>,
    pub(crate) stored: Stored,
}

pub(crate) enum NotStaged {
    /// It has to go to another term. That may take a while, if there is a reason.
    Elsewhere(Option<String>),
    Refused(Refused),
    /// It is longer than this node reads.
    TooLarge,
}

impl HomeTerms {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        let tenure = Arc::new(Tenure::new(&node));
        Self { node, tenure, held: Mutex::default(), staging: Mutex::default() }
    }

    /// Wait until this node can take a topic's publishes, which come `from` a node.
    ///
    /// # Errors
    /// It is not the home, for this reason.
    pub(crate) async fn enter(
        &self,
        topic: TopicName,
        wanted: Wanted,
        from: NodeId,
    ) -> Result<Arc<HomeTerm>, String> {
        let node = &self.node;
        let least = match wanted {
            Wanted::Plain => return Ok(Arc::new(HomeTerm::new(topic, None, node))),
            Wanted::First => 0,
            Wanted::Term(term) => term,
        };
        let slot = Arc::clone(self.held.lock().entry(topic.clone()).or_default());
        let mut slot = slot.lock().await;

        if wanted == Wanted::First {
            self.appoint_first_home(&topic, from).await?;
        }
        self.hear_of(&topic, least).await;
        self.pass_on_unwanted(&topic, from).await;
        let term = own_term(node, &topic).ok_or("it is moving to another node")?;
        if timeout(NEWS_WAIT, self.tenure.mandate.until_covered(&topic, term)).await.is_err() {
            return Err(self.outvoted());
        }
        if let Some(home_term) =
            slot.as_ref().filter(|home_term| home_term.term == Some(term) && home_term.is_current(node))
        {
            return Ok(Arc::clone(home_term));
        }

        // A term that nobody else knows would be begun again if this node died now.
        node.announced().await;
        let home_term = HomeTerm::new(topic.clone(), Some(term), node);
        if let Some(dedupe) = home_term.dedupe.as_ref().filter(|_| term > 1) {
            *home_term.inherited.write() = keys::inherit(node, topic, term, dedupe).await?;
        }
        let home_term = slot.insert(Arc::new(home_term));
        home_term.catch_up(node);
        Ok(Arc::clone(home_term))
    }

    /// Why a topic's publishes are refused at once: this node is its home, and has lacked the votes for longer than a publish waits.
    pub(crate) fn lasting_refusal(&self, topic: &TopicName) -> Option<String> {
        let has_lasted = self.tenure.outvoted_since.lock().is_some_and(|since| since.elapsed() >= HOME_WAIT);
        let term = has_lasted.then(|| own_term(&self.node, topic)).flatten()?;
        let is_covered = self.tenure.mandate.get().covers(topic, term);
        (!is_covered).then(|| format!("the topic {topic} takes no publishes now: {}", self.outvoted()))
    }

    fn outvoted(&self) -> String {
        format!("its home {} {}", self.node.mesh.node_id(), votes::OUTVOTED)
    }

    /// If that is another node, the forwarder hears of its term and goes there, as after any move.
    async fn appoint_first_home(&self, topic: &TopicName, forwarder: NodeId) -> Result<(), String> {
        let node = &self.node;
        let has_home = |view: &View| view.home(topic.as_str()).and_then(Home::current).is_some();

        // A far home is better than none.
        let region_known =
            node.until_view(|view| has_home(view) || !is_region_unknown(view, topic, forwarder));
        let _ = timeout(REGION_WAIT, region_known).await;

        // The forwarder may lack news of a member, which other forwarders ask at this moment. It goes there too once it has that
        // news. If it never comes, this is a partition, and the vote decides.
        let decided = node.until_view(|view| has_home(view) || is_surely_arbiter(view, topic));
        let _ = timeout(ARBITER_WAIT, decided).await;

        let is_open = || {
            node.mesh.members().has_started()
                && !node.is_leaving()
                && !has_home(&fifo_migration::current_view(node, topic))
        };
        if is_open() && !votes::may_begin(node, [topic]).await && is_open() {
            return Err(format!("it has no home yet, and {} {}", node.mesh.node_id(), votes::OUTVOTED));
        }
        if is_open() {
            let view = node.mesh.view();
            let home = home_near(&view, topic, forwarder).unwrap_or(view.me());
            if home == view.me() {
                // Replicas take over only for a node of which they have something.
                node.broker.topic_or_create(topic).map_err(|why| why.to_string())?;
            }
            node.begin_terms(vec![(topic.clone(), home)]).await;
        }
        Ok(())
    }

    /// Pass a home to the `forwarder` if only that one's settings give the topic a home. Its publishes would wait for ever.
    async fn pass_on_unwanted(&self, topic: &TopicName, forwarder: NodeId) {
        let node = &self.node;
        let is_unwanted = || {
            let view = node.mesh.view();
            let term = view.home(topic.as_str()).and_then(Home::current);
            term.is_some_and(|term| term.node == view.me() && forwarder != view.me())
                && node.mesh.members().has_started()
                && !node.broker.policies().has_home(topic.as_str())
        };
        // More often, one of the two has yet to hear of a policy.
        let heard = async {
            while is_unwanted() {
                sleep(NEWS_LOOK).await;
            }
        };
        if timeout(NEWS_WAIT, heard).await.is_err() {
            node.begin_terms(vec![(topic.clone(), forwarder)]).await;
        }
    }

    /// Wait for a moment until the broker follows a term, and the latest one in the view. Return whether it stages nothing in an
    /// earlier one. So it is with a node that has exited, which follows no terms.
    pub(crate) async fn hear_of(&self, topic: &TopicName, term: u64) -> bool {
        let is_known = || {
            let view = fifo_migration::current_view(&self.node, topic);
            let latest = view.home(topic.as_str()).and_then(|home| home.current()).map_or(0, |it| it.number);
            self.node.broker.policies().term(topic.as_str()).unwrap_or(0) >= term.max(latest)
        };
        let known = async {
            while !is_known() && !self.node.broker.intake().has_exited() {
                sleep(NEWS_LOOK).await;
            }
        };
        timeout(NEWS_WAIT, known).await.is_ok()
    }

    /// Wait for a batch that is being staged. Any later one is checked against the view as it is now.
    pub(crate) fn fence(&self) {
        drop(self.staging.lock());
    }

    /// Stage a batch. `signal` is woken when its commit is settled.
    pub(crate) fn stage(
        &self,
        home_term: &HomeTerm,
        frame: &[u8],
        signal: &Arc<Signal>,
    ) -> Result<Staged, NotStaged> {
        let node = &self.node;
        let Some((mode, messages)) = batch::mode(frame).zip(batch::messages(frame)) else {
            return Err(NotStaged::Refused(Refused::Failed(
                "the topic's home cannot read the publish".into(),
            )));
        };
        if mode == Mode::Fifo && node.mesh.view().was_deleted(home_term.topic.as_str()) {
            return Err(NotStaged::Refused(Refused::Failed("the queue has been deleted".into())));
        }

        // Its replica may be the home by now, and have stored this very batch long ago.
        if home_term.term.is_some() && node.broker.standing().is_waking(node.broker.clock().now()) {
            return Err(NotStaged::Elsewhere(Some("its home has just stood still".to_owned())));
        }

        let _staging = self.staging.lock();
        let has_mandate =
            home_term.term.is_none_or(|term| self.tenure.mandate.get().covers(&home_term.topic, term));
        if !has_mandate || !home_term.is_current(node) {
            return Err(NotStaged::Elsewhere(None));
        }
        home_term.stage(node, mode, batch::charge(frame), &messages, signal).map_err(|why| {
            let view = node.mesh.view();
            let has_heir = home_term.term.is_some() && fit(&view).any(|other| other != view.me());
            match why {
                Refused::Draining if has_heir => {
                    NotStaged::Elsewhere(Some("its home is being drained".to_owned()))
                }
                Refused::DiskFull(why) if home_term.term.is_some() => {
                    let why = format!("its home {} has no room: {why}", view.me());
                    match with_room(&view).next() {
                        Some(_) => NotStaged::Elsewhere(Some(why)),
                        None => NotStaged::Refused(Refused::DiskFull(why.into())),
                    }
                }
                Refused::Exiting => NotStaged::Elsewhere(Some("its home is stopping".to_owned())),
                why => NotStaged::Refused(why),
            }
        })
    }

    /// Free the terms that have ended, and inherited keys that have run out, and ask for missing ones. Return whether some
    /// have yet to run out.
    pub(crate) fn tidy(&self) -> bool {
        let mut has_keys = false;
        self.held.lock().retain(|_, slot| {
            // One that is shared is in use.
            let Some(slot) = Arc::get_mut(slot) else {
                has_keys = true;
                return true;
            };
            let home_term = slot.get_mut().as_ref().filter(|home_term| home_term.is_current(&self.node));
            has_keys |= home_term.is_some_and(|home_term| home_term.inherited.write().expire());
            home_term.inspect(|home_term| home_term.catch_up(&self.node)).is_some()
        });
        has_keys
    }
}

/// The term in which this node is a topic's home, if it is.
fn own_term(node: &Node, topic: &TopicName) -> Option<u64> {
    let (view, policies): (Arc<View>, _) =
        (fifo_migration::current_view(node, topic), node.broker.policies());
    let home = view.home(topic.as_str()).filter(|home| !home.is_contested())?;
    // After a start, the saved term may be from before a failover.
    let term =
        home.current().filter(|term| term.node == view.me() && node.mesh.members().has_started())?.number;
    // The broker has to follow it too, or it would not hold the new term's messages back.
    (policies.has_home(topic.as_str()) && policies.term(topic.as_str()) == Some(term)).then_some(term)
}

fn last_deletion(node: &Node, topic: &TopicName) -> Deletion {
    node.mesh.view().last_deletion(&Name::topic(topic.clone()))
}

impl HomeTerm {
    fn new(topic: TopicName, term: Option<u64>, node: &Node) -> Self {
        let (policies, mut stamp) = (node.broker.policies(), HeaderBlock::default());
        if let Some(term) = term.filter(|term| *term > 1) {
            let name = if policies.is_fifo(topic.as_str()) { Gate::HEADER } else { Gate::TERM };
            stamp.add_unchecked(name, term.to_string().as_bytes());
        }
        Self {
            dedupe: policies.dedupe(topic.as_str()),
            deletion: last_deletion(node, &topic),
            topic,
            term,
            inherited: RwLock::default(),
            catching_up: Arc::default(),
            stamp,
        }
    }

    /// Ask the live nodes whose keys are missing, until all have answered.
    fn catch_up(self: &Arc<Self>, node: &Arc<Node>) {
        let Some(term) = self.term.filter(|_| self.lacks_keys(node)) else { return };
        let Ok(turn) = Arc::clone(&self.catching_up).try_lock_owned() else { return };
        let home_term = Arc::clone(self);
        let asker = Arc::clone(node);
        node.env.spawn_until(&node.exit, async move {
            while home_term.is_current(&asker) && home_term.lacks_keys(&asker) {
                keys::catch_up(&asker, &home_term.topic, term, &home_term.inherited).await;
                sleep(ASK_AGAIN).await;
            }
            drop(turn);
        });
    }

    fn lacks_keys(&self, node: &Node) -> bool {
        !self.inherited.read().unheard(&node.mesh.view()).is_empty()
    }

    /// For each message, the one of an earlier home that it repeats. Empty if there are no such messages.
    fn repeated(&self, node: &Node, messages: &[Message<'_>]) -> Vec<Option<Place>> {
        let mut earlier = self.inherited.read().find(&node.broker, self.dedupe.as_deref(), messages);
        // A node may have told its keys just before it heard of a deletion.
        let mut deleted = BTreeMap::new();
        for place in &mut earlier {
            place.take_if(|Place { owner, sequence, .. }| {
                deleted
                    .entry(*owner)
                    .or_insert_with(|| node.mesh.names().deleted(&self.topic, *owner))
                    .contains(*sequence)
            });
        }
        earlier
    }

    fn is_current(&self, node: &Node) -> bool {
        self.term.is_none()
            || (own_term(node, &self.topic) == self.term
                && node.broker.policies().dedupe(self.topic.as_str()) == self.dedupe
                && last_deletion(node, &self.topic) == self.deletion)
    }

    fn stage(
        &self,
        node: &Node,
        mode: Mode,
        charge: Charge,
        messages: &[Message<'_>],
        signal: &Arc<Signal>,
    ) -> Result<Staged, Refused> {
        let earlier = self.repeated(node, messages);
        let is_new = |(at, _): &(usize, _)| earlier.get(*at).is_none_or(Option::is_none);
        let mut new = Vec::from_iter(messages.iter().copied().enumerate().filter(is_new).map(|(_, it)| it));
        let (stamp, mut blocks) = (self.stamp_now(node), HeaderBlock::default());
        put_stamps(stamp.headers(), &mut new, &mut blocks);

        let topic = node.broker.topic_or_create(&self.topic)?;
        topic.check_keys(self.inherited.read().count())?;
        let timestamp = node.broker.clock().timestamp();
        let is_unit = mode == Mode::Together;
        let staging = Staging { timestamp, admit: Admit::Client, charge, is_unit, signal: Some(signal) };
        let (tickets, numbered) = topic.stage(new.iter().copied(), staging)?;
        if is_unit {
            return Ok(Staged { tickets, stored: Stored::default() });
        }

        let (owner, term) = (node.mesh.node_id(), self.term.unwrap_or(1));
        let mut new = numbered.into_iter().map(|Numbered { sequence, is_repeat }| Place {
            owner,
            term,
            sequence,
            is_repeat,
        });
        let places =
            (0..messages.len()).filter_map(|at| earlier.get(at).copied().flatten().or_else(|| new.next()));
        let places = Vec::from_iter(places);
        debug_assert_eq!(places.len(), messages.len(), "each message is stored, or repeats one that is");
        Ok(Staged { tickets, stored: Stored { places, too_few_copies: None } })
    }

    /// The headers that messages get now. The next home tells a key's age by its timestamp, and has to know if that is too late.
    fn stamp_now(&self, node: &Node) -> Cow<'_, HeaderBlock> {
        let mut stamp = Cow::Borrowed(&self.stamp);
        let ahead_ms = if self.dedupe.is_some() { node.stamps_ahead_ms() } else { 0 };
        if ahead_ms > 0 {
            stamp.to_mut().add_unchecked(Gate::AHEAD, ahead_ms.to_string().as_bytes());
        }
        stamp
    }
}

/// Give messages a `stamp` in the place of any that they bring along, as one does that was consumed and is published again. New
/// headers are written to `blocks`.
fn put_stamps<'a>(stamp: Headers<'a>, messages: &mut [Message<'a>], blocks: &'a mut HeaderBlock) {
    let mut rewrite = |headers: Headers<'_>| -> Range<usize> {
        let start = blocks.headers().as_bytes().len();
        let own = headers.iter().filter(|(name, _)| !Gate::is_stamp(name));
        own.chain(stamp.iter()).for_each(|(name, value)| blocks.add_unchecked(name, value));
        start..blocks.headers().as_bytes().len()
    };
    let has_headers = |content: &Content<'_>| !content.headers.as_bytes().is_empty();
    let ranges = Vec::from_iter(messages.iter().map(|(it, _)| has_headers(it).then(|| rewrite(it.headers))));

    let blocks: &'a HeaderBlock = blocks;
    for ((content, _), range) in messages.iter_mut().zip(ranges) {
        content.headers = range.map_or(stamp, |range| Headers::stored(&blocks.headers().as_bytes()[range]));
    }
}
