//! The clients of a run, and what they do.

use std::time::Duration;

use bruit_machine::dice::Dice;

use super::{Place, Plan};

/// The clients of one run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Clients {
    /// The publishers.
    pub publishers: Vec<Publisher>,
    /// The consumers.
    pub consumers: Vec<Consumer>,
    /// The errands, each with its time.
    pub errands: Vec<(Duration, Errand)>,
    /// Whether consumers connect to a node only when a lookup names it.
    pub look_up: bool,
    /// Longest pause between two bursts of one publisher, milliseconds.
    pub pause_millis: u64,
    /// Most commands that a publisher sends before it waits for the answers.
    pub window: u64,
    /// Longest usual body, bytes. One body in fifty may be up to 20 times longer.
    pub body_len: u64,
    /// Messages with which a consumer makes trouble instead of just finishing them, per thousand.
    pub trouble_per_mille: u64,
}

/// A publisher.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Publisher {
    /// The node that it uses.
    pub node: usize,
    /// Indices of its topics.
    pub topics: Vec<usize>,
    /// When it starts.
    pub comes_at: Duration,
    /// How many messages it publishes, all at once, before it leaves. `None`: it keeps publishing.
    pub backlog: Option<u64>,
}

/// A consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Consumer {
    /// The only node that it uses.
    pub node: usize,
    /// Its channel.
    pub place: Place,
    /// When it starts.
    pub comes_at: Duration,
    /// Its RDY, and when it sends that. `None`: any RDY, at once.
    pub ready: Option<(Duration, u64)>,
}

/// Something that a client does once, usually on topics of its own. Numbers are nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Errand {
    /// Fill a topic, and delete it.
    DeleteTopic(Deletion),
    /// Delete a channel while it has consumers.
    DeleteChannel(Deletion),
    /// Make channels on the first node. Messages published on the second, once it knows the channels, belong to
    /// them.
    MakeChannels([usize; 2]),
    /// Publish to a topic in memory, which no later process of the node has.
    Flash(usize),
    /// Wait on the first node for the first message of a topic, which is published on the second.
    AwaitFirst([usize; 2]),
    /// Pause a channel on all nodes until this time.
    Pause(Place, Duration),
    /// Drain the first node while it takes publishes, with a consumer on the second, and throw the first one away.
    Retire([usize; 2]),
    /// Have a consumer of the first node fail, under policies that the second one is told.
    DeadLetters([usize; 2]),
    /// Consume messages of this node, and have them delivered again.
    Replay(usize),
    /// Throw the first node away with its history, and work with its messages through the second.
    Outlive([usize; 2]),
    /// Throw the first node away, and read its events through the second.
    Events([usize; 2]),
    /// Replay messages of the first node through the second, while the first is away.
    ReplayInFailover([usize; 2]),
    /// Publish messages with keys to a node, some of them twice, and consume them there and at the second one.
    RepeatKeys([usize; 2]),
    /// Tell this node to join the first one.
    Introduce(usize),
    /// Publish on the stranger.
    Intrude,
}

/// The nodes that take part in a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deletion {
    /// Those whose clients use the topic or channel.
    pub used_on: [usize; 2],
    /// The one that is asked to delete it.
    pub through: usize,
}

impl Clients {
    /// Draw the clients of those nodes of `plan` that stay.
    pub(crate) fn new(plan: &Plan, dice: &mut Dice) -> Self {
        let is_alone = plan.nodes.members == 1;
        let publishers = publishers(plan, dice);
        Self {
            consumers: consumers(plan, &publishers, dice),
            publishers,
            errands: errands(plan, dice),
            look_up: !is_alone && !plan.nodes.relays,
            pause_millis: if is_alone { dice.between(10, 80) } else { dice.between(50, 300) },
            window: dice.between(1, if is_alone { 12 } else { 4 }),
            body_len: dice.between(40, 600),
            trouble_per_mille: [0, 30, 150, 400][dice.index(4)],
        }
    }
}

/// Draw a few publishers for a single node. Else draw one for each node, with some of the topics, and one that
/// comes late, with the last topic.
fn publishers(plan: &Plan, dice: &mut Dice) -> Vec<Publisher> {
    let topics = plan.topics.len();
    if plan.nodes.members == 1 {
        let publisher =
            Publisher { node: 0, topics: (0..topics).collect(), comes_at: Duration::ZERO, backlog: None };
        return vec![publisher; 1 + dice.index(3)];
    }
    let (late, staying) = (topics - 1, plan.nodes.staying());
    let mut publishers: Vec<Publisher> = (0..)
        .zip(&staying)
        .map(|(at, node)| {
            let topics = (0..late).filter(|topic| at % late == *topic || dice.chance(600)).collect();
            Publisher { node: *node, topics, comes_at: dice.millis(0, 500), backlog: None }
        })
        .collect();
    let third = u64::try_from(plan.faults.end.as_millis() / 3).unwrap_or(0);
    let node = staying[dice.index(staying.len())];
    let comes_at = dice.millis(third, 2 * third);
    publishers.push(Publisher { node, topics: vec![late], comes_at, backlog: None });
    publishers
}

/// Draw consumers for every channel: on all nodes where its topic is published, or with relays on one, two or up
/// to four nodes.
fn consumers(plan: &Plan, publishers: &[Publisher], dice: &mut Dice) -> Vec<Consumer> {
    let mut nodes = plan.nodes.staying();
    if plan.nodes.relays {
        let number = match dice.below(20) {
            0..11 => 1,
            11..18 => 2,
            _ => 4,
        };
        let first = dice.index(nodes.len());
        nodes.rotate_left(first);
        nodes.truncate(number);
    }
    let mut consumers = Vec::new();
    for place in plan.places() {
        let comes_at = if dice.chance(650) { Duration::ZERO } else { dice.millis(0, 3_000) };
        // The more nodes, the fewer consumers on each.
        let number = 1 + dice.index(4 - nodes.len().min(3));
        let is_there = |node: usize| {
            let mut here = publishers.iter().filter(|publisher| publisher.node == node);
            plan.nodes.relays || here.any(|publisher| publisher.topics.contains(&place.topic))
        };
        let all = nodes.iter().filter(|node| is_there(**node)).flat_map(|node| vec![*node; number]);
        consumers.extend(all.map(|node| Consumer { node, place, comes_at, ready: None }));
    }
    consumers
}

fn errands(plan: &Plan, dice: &mut Dice) -> Vec<(Duration, Errand)> {
    let mut errands = Vec::new();
    let places: Vec<Place> = plan.kept_places().collect();
    if dice.chance(400) && !places.is_empty() {
        let from = dice.millis(500, 4_000);
        let pause = Errand::Pause(places[dice.index(places.len())], from + dice.millis(500, 3_000));
        errands.push((from, pause));
    }
    let nodes = plan.nodes.staying();
    if nodes.len() == 1 {
        return errands;
    }
    for _ in 0..2 {
        let at = dice.index(nodes.len());
        let (first, other) = (nodes[at], nodes[(at + 1 + dice.index(nodes.len() - 1)) % nodes.len()]);
        let [second, third] = [(); 2].map(|()| nodes[dice.index(nodes.len())]);
        errands.push((
            plan.faults.some_time(dice),
            Errand::DeleteTopic(Deletion { used_on: [first, second], through: third }),
        ));
        errands.push((
            plan.faults.some_time(dice),
            Errand::DeleteChannel(Deletion { used_on: [first, second], through: third }),
        ));
        errands.push((dice.millis(0, 4_000), Errand::MakeChannels([first, other])));
        errands.push((dice.millis(0, 4_000), Errand::Flash(first)));
        if plan.nodes.relays {
            errands.push((dice.millis(500, 5_000), Errand::AwaitFirst([first, other])));
        }
    }
    errands
}
