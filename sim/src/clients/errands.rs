//! Clients with an errand: each does something once, on topics of its own, and checks the result. In the end every
//! node is asked what it knows of the mesh.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    io,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use bruit_chaos::fault::Kind;
use bruit_wire::nsq;
use tokio::{
    task::{JoinSet, spawn_local},
    time::{Instant, sleep, timeout},
};

use super::{Findings, Snapshot, list, retry};
use crate::{
    body::{self, Key},
    check::{
        Finding,
        agreement::{Truth, at_rest, soon},
    },
    client::{Client, Identify, TIMEOUT, http, refused},
    dice::Dice,
    gate::Gate,
    history::{Down, Event},
    nodes::Node,
    plan::{Errand, Place, Plan},
};

/// How long all nodes may take to agree after the faults, or after the last change.
const AGREED_WITHIN: Duration = Duration::from_secs(10);

/// How long after the faults an errand may take, as nodes may take a while to come up.
const DONE_WITHIN: Duration = Duration::from_secs(40);

const IDENTIFY: Identify =
    Identify { msg_timeout: Duration::from_secs(5), heartbeat: Duration::from_secs(1) };

/// A topic that only the stranger has.
const INTRUDER: &str = "intruder";

/// Channels that are made before their topic has any message.
const FRESH: [&str; 2] = ["one", "two"];

/// Two channels of a topic. The second one is deleted.
const DOOMED: [&str; 2] = ["stays", "goes"];

/// When each message was acknowledged.
pub(super) type Acknowledged = RefCell<BTreeMap<Key, Instant>>;

/// All errands of a run.
pub(super) struct Errands {
    plan: Arc<Plan>,
    nodes: Vec<Node>,
    /// Numbers of the nodes that clients use.
    staying: Vec<usize>,
    healed: Gate,
    findings: Findings,
    /// What all nodes must agree on in the end.
    truth: RefCell<Truth>,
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
            Errand::Introduce(node) => {
                let join = "/mesh/join?peer=node0:4160";
                let faults = &self.plan.faults;
                let burns = faults.list.iter().any(|fault| fault.kind == Kind::Destroy);
                let forgets = burns || faults.harm_network();
                self.post(join, node).await?;
                if forgets {
                    // A node remembers whom it has met, and that is lost with its disk.
                    self.healed.pass().await;
                    self.post(join, node).await?;
                }
                Ok(())
            }
            Errand::Intrude => self.publish(INTRUDER, self.plan.nodes.members).await,
        }
    }

    /// I11: make and fill a topic on two nodes, and delete it through any node.
    async fn delete_topic(
        &self,
        topic: &str,
        at: Duration,
        [first, second, through]: [usize; 3],
    ) -> Result<(), Finding> {
        self.publish(topic, first).await?;
        // Publish on the second node only once it knows the topic. When two nodes make a topic independently, one
        // may have a clock that is ahead, and then its topic counts as the later one.
        let knows = self.until(second, "/topics", |known| list(&known["topics"]).any(|name| name == topic));
        if let Ok(Ok(())) = timeout(Duration::from_secs(5), knows).await {
            self.publish(topic, second).await?;
            // The node that deletes the topic has to hear of that one too, for the same reason.
            sleep(Duration::from_millis(200)).await;
        }
        self.sleep_until(at).await;
        if self.delete(topic, None, through).await? {
            self.truth.borrow_mut().deleted_topics.insert(topic.to_owned());
        }
        Ok(())
    }

    /// I11: delete a channel with consumers on two nodes, through any node. The consumers are disconnected, and
    /// the channel stays deleted. I25: pause the topic's other channel in the same way.
    async fn delete_channel(
        self: &Rc<Self>,
        topic: &str,
        at: Duration,
        [first, second, through]: [usize; 3],
        mut dice: Dice,
    ) -> Result<(), Finding> {
        let [stays, goes] = DOOMED;
        self.create(topic, stays, first).await?;
        let (deleting, connecting) = (Gate::default(), Rc::new(Cell::new(0)));
        // They end with this errand, if not before.
        let mut consumers = JoinSet::new();
        for node in [first, second] {
            let (errands, topic) = (self.clone(), topic.to_owned());
            let (connecting, deleting) = (connecting.clone(), deleting.clone());
            consumers.spawn_local(async move {
                errands.consume_doomed(&topic, node, &connecting, &deleting).await
            });
        }
        while self.now() < at {
            // A node that does not take the message is going down.
            let node = self.staying[dice.index(self.staying.len())];
            let _ = self.publish_once(topic, node).await;
            sleep(dice.millis(20, 400)).await;
        }
        deleting.open();
        while connecting.get() > 0 {
            sleep(Duration::from_millis(5)).await;
        }
        if !self.delete(topic, Some(goes), through).await? {
            return Ok(());
        }
        self.truth.borrow_mut().deleted_channels.insert((topic.to_owned(), goes.to_owned()));
        // A node that knew nobody yet may have burnt together with the name.
        self.post(&format!("/channel/create?topic={topic}&channel={stays}"), through).await?;
        // The other one is paused everywhere, also on nodes that are away now.
        self.post(&format!("/channel/pause?topic={topic}&channel={stays}"), through).await?;
        self.truth.borrow_mut().paused.insert((topic.to_owned(), stays.to_owned()));
        self.healed.pass().await;
        let gone = timeout(DONE_WITHIN, consumers.join_all()).await.is_ok();
        ensure!(gone, "I11", "{topic}/{goes} was deleted, and still has a consumer");
        Ok(())
    }

    /// Consume the doomed channel of `topic`, reconnecting until the channel is about to be deleted.
    async fn consume_doomed(&self, topic: &str, node: usize, connecting: &Cell<usize>, deleting: &Gate) {
        while !deleting.is_open() {
            connecting.update(|count| count + 1);
            let client = self.subscribe(topic, DOOMED[1], node).await;
            connecting.update(|count| count - 1);
            if let Ok(mut client) = client {
                while client.take().await.is_ok() {}
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// I12: make channels on one node. Once another node knows them, messages published there belong to them.
    async fn make_channels(&self, topic: &str, [here, there]: [usize; 2]) -> Result<(), Finding> {
        let mut keys = BTreeSet::new();
        while keys.len() < 5 {
            let process = self.nodes[there].recorder.incarnation();
            let what = format!("{} does not take {topic} with {FRESH:?}", self.host(there));
            let key = self.insist(&what, async || self.publish_if_known(topic, here, there).await).await?;
            // A process that started in between may not have known the channels.
            if process == self.nodes[there].recorder.incarnation() {
                keys.insert(key);
            }
        }
        self.note(format!("{topic} owes {keys:?}"));
        self.truth.borrow_mut().known.insert(topic.to_owned(), FRESH.map(str::to_owned).into());
        self.healed.pass().await;
        for channel in FRESH {
            self.expect("I12", [topic, channel], there, keys.clone(), AGREED_WITHIN).await?;
        }
        Ok(())
    }

    async fn publish_if_known(&self, topic: &str, here: usize, there: usize) -> io::Result<Key> {
        let known = Snapshot::channels(self.host(there), topic).await.unwrap_or_default();
        if !FRESH.iter().all(|channel| known.contains(*channel)) {
            for channel in FRESH {
                self.subscribe(topic, channel, here).await?;
            }
            return Err(io::Error::other(format!("it knows {known:?}")));
        }
        self.publish_once(topic, there).await
    }

    /// I24: deliver the first message of a topic to a consumer that waits for it on another node.
    async fn await_first(&self, topic: &str, [here, there]: [usize; 2]) -> Result<(), Finding> {
        let subscribe = async || self.subscribe(topic, "waiting", here).await;
        let what = format!("{} lets nobody subscribe to {topic}", self.host(here));
        let mut client = self.insist(&what, subscribe).await?;
        sleep(Duration::from_millis(500)).await;
        self.publish(topic, there).await?;
        let published_at = self.now();
        loop {
            match client.take().await {
                Ok(Some(_)) => break,
                Ok(None) => {}
                Err(_) => client = self.insist(&what, subscribe).await?,
            }
            ensure!(
                !self.is_late(),
                "I24",
                "node{here} never got {topic} from node{there} ({published_at:?})"
            );
        }
        self.note(format!("{topic} was heard of elsewhere after {:?}", self.now() - published_at));
        Ok(())
    }

    /// I10: pause a channel on all nodes for a while.
    async fn pause(&self, place: Place, until: Duration) -> Result<(), Finding> {
        let (topic, channel) = (&self.plan.topic(place.topic).name, &self.plan.channel(place).name);
        let query = format!("topic={topic}&channel={channel}&nodes=here");
        for node in self.staying.iter().map(|at| &self.nodes[*at]) {
            let path = format!("/channel/pause?{query}");
            if let Ok((200, _)) = http("POST", node.name(), &path).await {
                node.recorder.record(Event::Paused(place, true));
            }
        }
        self.sleep_until(until).await;
        // Also on nodes that did not confirm the pause: the answer may have been lost.
        for at in &self.staying {
            self.nodes[*at].recorder.record(Event::Paused(place, false));
            let resume =
                async || match http("POST", self.host(*at), &format!("/channel/unpause?{query}")).await? {
                    (200 | 404, _) => Ok(()),
                    (status, body) => Err(refused(status, &body)),
                };
            self.insist(&format!("{} does not resume {query}", self.host(*at)), resume).await?;
        }
        Ok(())
    }

    /// Ask `node` to delete a topic, or one of its channels, until the node confirms or no node has it any more: an
    /// answer may have been lost. Return whether the name has to stay away: what only a burnt node had may come back with its
    /// copies, and a node may burn before it has told the others.
    async fn delete(&self, topic: &str, channel: Option<&str>, node: usize) -> Result<bool, Finding> {
        let path = match channel {
            None => format!("/topic/delete?topic={topic}"),
            Some(channel) => format!("/channel/delete?topic={topic}&channel={channel}"),
        };
        let delete = async || match http("POST", self.host(node), &path).await? {
            (200, _) => Ok(true),
            (404, _) if self.is_gone(topic, channel).await? => Ok(false),
            (status, body) => Err(refused(status, &body)),
        };
        let is_confirmed = self.insist(&format!("{} does not {path}", self.host(node)), delete).await?;
        self.note(format!("{path} done by {}", self.host(node)));
        let has_told = if self.plan.faults.harm_network() { Duration::MAX } else { Duration::from_secs(1) };
        Ok(is_confirmed && !self.burns_within(node, has_told))
    }

    /// Whether a node is to lose its disk before `time` has passed.
    fn burns_within(&self, node: usize, time: Duration) -> bool {
        let soon = self.now()..self.now().saturating_add(time);
        self.plan.faults.of_node(node).any(|fault| soon.contains(&fault.at) && fault.kind == Kind::Destroy)
    }

    async fn is_gone(&self, topic: &str, channel: Option<&str>) -> io::Result<bool> {
        for at in &self.staying {
            let held = Snapshot::held(self.host(*at)).await?;
            let channels = held.get(topic);
            if channels.is_some_and(|channels| channel.is_none_or(|channel| channels.contains(channel))) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) async fn create(&self, topic: &str, channel: &str, node: usize) -> Result<(), Finding> {
        self.post(&format!("/topic/create?topic={topic}"), node).await?;
        self.post(&format!("/channel/create?topic={topic}&channel={channel}"), node).await
    }

    pub(super) async fn post(&self, path: &str, node: usize) -> Result<(), Finding> {
        let post = async || match http("POST", self.host(node), path).await? {
            // A policy that is not saved yet comes with a warning.
            (200, body) if body.is_empty() || !path.starts_with("/policies/") => Ok(()),
            (status, body) => Err(refused(status, &body)),
        };
        self.insist(&format!("{} does not {path}", self.host(node)), post).await
    }

    /// Publish a few messages to a node, each until it is acknowledged.
    async fn publish(&self, topic: &str, node: usize) -> Result<(), Finding> {
        let what = format!("{} does not take a message for {topic}", self.host(node));
        for _ in 0..3 {
            self.insist(&what, async || self.publish_once(topic, node).await).await?;
        }
        Ok(())
    }

    pub(super) async fn publish_once(&self, topic: &str, node: usize) -> io::Result<Key> {
        let key = self.nodes[node].recorder.new_key();
        self.ask(node, |out| nsq::put_publish(out, topic, &body::write(key, 40))).await?;
        Ok(key)
    }

    /// Publish without end, and note when each message was acknowledged.
    pub(super) async fn produce(&self, topic: &str, node: usize, pause_ms: u64, acknowledged: &Acknowledged) {
        loop {
            if let Ok(key) = self.publish_once(topic, node).await {
                acknowledged.borrow_mut().insert(key, Instant::now());
            }
            sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    /// Connect to `node`, and have it accept the command that `put` writes.
    pub(super) async fn ask(&self, node: usize, put: impl FnOnce(&mut Vec<u8>)) -> io::Result<Client> {
        let mut client = Client::connect(self.host(node), TIMEOUT, IDENTIFY).await?;
        client.ask(put).await?;
        Ok(client)
    }

    pub(super) async fn subscribe(&self, topic: &str, channel: &str, node: usize) -> io::Result<Client> {
        let mut client = self.ask(node, |out| nsq::put_subscribe(out, topic, channel)).await?;
        client.tell(|out| nsq::put_ready(out, 10)).await?;
        Ok(client)
    }

    /// Subscribe and run `session`, again and again until a session ends without an error.
    pub(super) async fn consume(
        &self,
        [topic, channel]: [&str; 2],
        node: usize,
        mut session: impl AsyncFnMut(Client) -> io::Result<()>,
    ) {
        while async { session(self.subscribe(topic, channel, node).await?).await }.await.is_err() {
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Consume until all that are `left` have come. If they do not come in time, the `invariant` is broken.
    pub(super) async fn expect(
        &self,
        invariant: &'static str,
        queue: [&str; 2],
        node: usize,
        mut left: BTreeSet<Key>,
        within: Duration,
    ) -> Result<(), Finding> {
        let session = async |mut client: Client| {
            while !left.is_empty() {
                let key = client.take().await?.as_deref().and_then(body::read);
                left.retain(|left| Some(*left) != key);
            }
            Ok(())
        };
        let _ = timeout(within, self.consume(queue, node, session)).await;
        ensure!(left.is_empty(), invariant, "{left:?} never came to {} at node{node}", queue.join("/"));
        Ok(())
    }

    /// Repeat `attempt` until it succeeds or it is too late. `what` describes the failure.
    pub(super) async fn insist<T>(
        &self,
        what: &str,
        attempt: impl AsyncFn() -> io::Result<T>,
    ) -> Result<T, Finding> {
        let result = retry(Instant::now() + self.time_left(), 100, attempt).await;
        result.map_err(|error| Finding::new("I24", format!("{what}: {error}")))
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

    /// Check that the stranger knows itself, its own topic, and nothing else.
    async fn look_at_the_stranger(&self) {
        let foreign = self.truth.borrow().foreign.clone();
        let snapshot = Snapshot::take(self.host(self.plan.nodes.members), &foreign).await;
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
    pub(super) fn life(&self, node: usize) -> u32 {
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

    fn now(&self) -> Duration {
        self.nodes[0].recorder.now()
    }

    async fn sleep_until(&self, at: Duration) {
        sleep(at.saturating_sub(self.now())).await;
    }

    pub(super) fn time_left(&self) -> Duration {
        (self.plan.faults.end + DONE_WITHIN).saturating_sub(self.now())
    }

    pub(super) fn is_late(&self) -> bool {
        self.time_left().is_zero()
    }
}
