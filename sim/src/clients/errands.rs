//! Clients with an errand: each does something once, on topics of its own, and checks the result. In the end every
//! node is asked what it knows of the mesh.
//!
//! This file starts the errands and compares the answers. The errands themselves are in the files beside it, and the requests
//! that they share in [`requests`](super::requests).

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    io,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use bruit_machine::dice::Dice;
use bruit_plans::fault::Kind;
use bruit_sweep::Finding;
use tokio::{
    task::spawn_local,
    time::{Instant, sleep},
};

use super::{Findings, Snapshot, retry};
use crate::{
    check::agreement::{Truth, at_rest, soon},
    gate::Gate,
    history::{Down, Event},
    nodes::Node,
    plan::{Errand, Plan},
};

/// How long all nodes may take to agree after the faults, or after the last change.
pub(super) const AGREED_WITHIN: Duration = Duration::from_secs(10);

/// How long after the faults an errand may take, as nodes may take a while to come up.
pub(super) const DONE_WITHIN: Duration = Duration::from_secs(40);

/// A topic that only the stranger has.
const INTRUDER: &str = "intruder";

/// All errands of a run.
pub(super) struct Errands {
    pub(super) plan: Arc<Plan>,
    pub(super) nodes: Vec<Node>,
    /// Numbers of the nodes that clients use.
    pub(super) staying: Vec<usize>,
    pub(super) healed: Gate,
    findings: Findings,
    /// What all nodes must agree on in the end.
    pub(super) truth: RefCell<Truth>,
}

impl Errands {
    /// Return the errands of `plan`. Failures are added to `findings`.
    pub(super) fn new(plan: Arc<Plan>, nodes: Vec<Node>, healed: Gate, findings: Findings) -> Rc<Self> {
        let staying = plan.nodes.staying();
        let mut truth = Truth::default();
        for (at, node) in nodes.iter().enumerate().take(plan.nodes.members) {
            let side = if staying.contains(&at) { &mut truth.alive } else { &mut truth.dead };
            side.insert(node.address.to_string());
        }
        if plan.nodes.stranger.is_some() {
            truth.foreign.insert(INTRUDER.to_owned());
        }
        Rc::new(Self { plan, nodes, staying, healed, findings, truth: RefCell::new(truth) })
    }

    /// Run all errands, and check that all nodes agree soon after the faults.
    pub(super) async fn run(self: &Rc<Self>, dice: &Dice) {
        let mut errands = Vec::new();
        for (number, (at, errand)) in (0..).zip(self.plan.clients.errands.clone()) {
            let (errands_of_run, dice) = (self.clone(), dice.fork(number));
            let run = async move { errands_of_run.run_one(number, at, errand, dice).await };
            errands.push(spawn_local(run));
        }
        for errand in errands {
            // A panic is a finding already.
            if let Ok(Err(finding)) = errand.await {
                self.report(finding);
            }
        }
        self.healed.pass().await;
        self.agree(soon).await;
    }

    /// Check that all nodes agree, now that nothing changes any more.
    pub(super) async fn agree_at_rest(&self) {
        self.agree(at_rest).await;
        if self.plan.nodes.stranger.is_some() {
            self.look_at_the_stranger().await;
        }
    }

    pub(super) fn report(&self, finding: Finding) {
        self.note(format!("{finding}"));
        self.findings.lock().push(finding);
    }

    async fn run_one(
        self: &Rc<Self>,
        number: u64,
        at: Duration,
        errand: Errand,
        dice: Dice,
    ) -> Result<(), Finding> {
        // A deletion builds up what it deletes from the start of the run, and keeps its time itself.
        if !matches!(errand, Errand::DeleteTopic(_) | Errand::DeleteChannel(_)) {
            self.sleep_until(at).await;
        }
        match errand {
            Errand::DeleteTopic(nodes) => self.delete_topic(&format!("doomed{number}"), at, nodes).await,
            Errand::DeleteChannel(nodes) => {
                self.delete_channel(&format!("shop{number}"), at, nodes, dice).await
            }
            Errand::MakeChannels(nodes) => self.make_channels(&format!("fresh{number}"), nodes).await,
            Errand::Flash(node) => self.publish(&format!("flash{number}#ephemeral"), node).await,
            Errand::AwaitFirst(nodes) => self.await_first(&format!("new{number}"), nodes).await,
            Errand::Pause(place, until) => self.pause(place, until).await,
            Errand::Retire(nodes) => self.retire(&format!("retired{number}"), nodes, dice).await,
            Errand::DeadLetters(nodes) => self.dead_letters(&format!("letters{number}"), nodes, dice).await,
            Errand::Replay(node) => self.replay(&format!("history{number}"), node, dice).await,
            Errand::Outlive(nodes) => self.outlive(&format!("history{number}"), nodes, dice).await,
            Errand::Events(nodes) => self.events(&format!("audited{number}"), nodes, dice).await,
            Errand::ReplayInFailover(nodes) => {
                self.replay_in_failover(&format!("history{number}"), nodes).await
            }
            Errand::RepeatKeys(nodes) => self.repeat_keys(&format!("keyed{number}"), nodes, dice).await,
            Errand::Introduce(node) => self.introduce(node).await,
            Errand::Intrude => self.publish(INTRUDER, self.stranger()).await,
        }
    }

    /// Tell a node to join the first one.
    async fn introduce(&self, node: usize) -> Result<(), Finding> {
        let join = "/mesh/join?peer=node0:4160";
        self.post(join, node).await?;

        // A node remembers whom it has met, but not over the loss of its disk, and a bad network may keep the two from meeting.
        let faults = &self.plan.faults;
        if faults.list.iter().any(|fault| fault.kind == Kind::Destroy) || faults.harm_network() {
            self.healed.pass().await;
            self.post(join, node).await?;
        }
        Ok(())
    }

    /// Ask all nodes until nothing is wrong with their answers, or time is up.
    async fn agree(&self, judge: fn(&Truth, &BTreeMap<String, Snapshot>) -> Vec<Finding>) {
        if self.plan.nodes.members == 1 {
            return;
        }
        let (truth, began) = (self.truth.borrow().clone(), Instant::now());
        let ask = async || {
            let wrong = match self.ask_everybody(&truth).await {
                Ok(snapshots) => judge(&truth, &snapshots),
                Err(error) => vec![Finding::new("I13", format!("not everybody answers: {error}"))],
            };
            if wrong.is_empty() { Ok(()) } else { Err(wrong) }
        };
        match retry(began + AGREED_WITHIN, 200, ask).await {
            Ok(()) => self.note(format!("all agree after {:?}", began.elapsed())),
            Err(wrong) => wrong.into_iter().for_each(|finding| self.report(finding)),
        }
    }

    async fn ask_everybody(&self, truth: &Truth) -> io::Result<BTreeMap<String, Snapshot>> {
        let others: BTreeSet<String> =
            truth.deleted_topics.iter().chain(truth.known.keys()).chain(&truth.foreign).cloned().collect();
        let mut snapshots = BTreeMap::new();
        for node in self.staying.iter().map(|at| &self.nodes[*at]) {
            let snapshot = Snapshot::take(node.name(), &others).await?;
            snapshots.insert(format!("{} {}", node.name(), node.address), snapshot);
        }
        Ok(snapshots)
    }

    /// The number of the node that tries to join and must be kept out. It comes after the members.
    fn stranger(&self) -> usize {
        self.plan.nodes.members
    }

    /// Check that the stranger knows itself, its own topic, and nothing else.
    async fn look_at_the_stranger(&self) {
        let foreign = self.truth.borrow().foreign.clone();
        let snapshot = Snapshot::take(self.host(self.stranger()), &foreign).await;
        let knows = snapshot.map(|snapshot| (snapshot.topics, snapshot.nodes.len(), snapshot.members.len()));
        if knows.as_ref().ok() != Some(&(foreign, 1, 1)) {
            let text = format!("the stranger knows more, or less, than itself: {knows:?}");
            self.report(Finding::new("I21", text));
        }
    }

    /// Kill the process of a node. Another one starts soon.
    pub(super) fn crash(&self, node: usize) {
        self.nodes[node].status.lock().kill.send_replace(Some(Down::Crash));
    }

    /// End a node for good, as if its machine were thrown away.
    pub(super) fn throw_away(&self, node: usize) {
        self.nodes[node].retired.open();
    }

    pub(super) fn is_healed(&self) -> bool {
        self.healed.is_open()
    }

    /// Whether the plan has no faults.
    pub(super) fn is_calm(&self) -> bool {
        self.plan.faults.list.is_empty()
    }

    /// Whether consumers get messages of all nodes.
    pub(super) fn has_relays(&self) -> bool {
        self.plan.nodes.relays
    }

    /// The number of a node's current process.
    pub(super) fn incarnation(&self, node: usize) -> u32 {
        self.nodes[node].recorder.incarnation()
    }

    /// The hosts of the members that stay.
    pub(super) fn hosts(&self) -> impl Iterator<Item = &str> {
        self.staying.iter().map(|at| self.host(*at))
    }

    pub(super) fn host(&self, node: usize) -> &str {
        self.nodes[node].name()
    }

    pub(super) fn note(&self, what: String) {
        self.nodes[0].recorder.record(Event::Fault(what));
    }

    pub(super) fn now(&self) -> Duration {
        self.nodes[0].recorder.now()
    }

    pub(super) async fn sleep_until(&self, at: Duration) {
        sleep(at.saturating_sub(self.now())).await;
    }

    pub(super) fn time_left(&self) -> Duration {
        (self.plan.faults.end + DONE_WITHIN).saturating_sub(self.now())
    }

    pub(super) fn is_late(&self) -> bool {
        self.time_left().is_zero()
    }
}
