//! How long things take in a swarm, and what they cost. Each [`Sample`] is one run of one seed.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_gossip::{MemberState, NodeId, View};
use bruit_machine::dice::Dice;

use super::{
    check::{Truth, check, disagreement},
    host::Request,
    net::{HostId, Weather},
    release::Versions,
    scenario::name,
    world::World,
};

/// Anything that takes longer than this counts as never.
const LONGEST: Duration = Duration::from_secs(180);

/// How long nodes took to see something.
#[derive(Debug, Default)]
pub struct Arrivals {
    /// How long each node took to see it first, in no order. [`LONGEST`] stands for never.
    pub each: Vec<Duration>,
    /// How long it took until all nodes saw it at the same time, if they did.
    pub all: Option<Duration>,
}

/// A swarm to measure.
pub struct Sample {
    world: World<Versions>,
    dice: Dice,
    number: u64,
}

impl Sample {
    /// Start this many nodes within 50 ms, all with the same node as their seed.
    pub fn new(seed: u64, nodes: usize, weather: Weather) -> Self {
        let dice = Dice::new(seed).fork(77);
        let mut world = World::new(&dice, nodes, weather, false);
        let mut order: Vec<(u64, HostId)> =
            (0..nodes).map(|host| (dice.fork(host as u64).below(50), host)).collect();
        order.sort_unstable();
        // All nodes know one address, as with `--join`.
        world.hosts.iter_mut().for_each(|host| host.seeds.truncate(1));
        for (at, host) in order {
            world.run_until(Duration::from_millis(at));
            world.start(host);
        }
        Self { world, dice: dice.fork(1), number: 0 }
    }

    /// As [`new`](Self::new), but wait until all nodes know each other and have nothing left to say.
    pub fn settled(seed: u64, nodes: usize, weather: Weather) -> Self {
        let mut sample = Self::new(seed, nodes, weather);
        let _ = sample.joined();
        sample.world.run_for(sample.dice.millis(10_000, 11_000));
        sample
    }

    /// Measure how long it takes until every node sees every node.
    pub fn joined(&mut self) -> Arrivals {
        let truth = Truth::new(&self.world);
        self.until(|view| truth.members_agree(view))
    }

    /// Publish to a new topic on a random node. Measure how long it takes until each node's lookup names the
    /// publisher.
    pub fn first_publish(&mut self) -> Arrivals {
        self.number += 1;
        let topic = name(&format!("new-{}", self.number), None);
        let publisher = self.anybody();
        let node = self.world.hosts[publisher].node;
        self.world.request(publisher, Request::Use(topic.clone()));
        let mut arrivals = self.until(|view| {
            view.producers(topic.topic.as_str()).iter().any(|producer| producer.member.peer.id == node)
        });
        // The publisher's own view, which is the first, does not count.
        arrivals.each.sort_by_key(|time| Reverse(*time));
        arrivals.each.pop();
        self.world.run_for(self.dice.millis(1_000, 3_000));
        arrivals
    }

    /// Take a host away, or only kill its process. Measure how long it takes until each of the others knows. The
    /// node comes back later.
    pub fn lost(&mut self, is_host: bool) -> Arrivals {
        let victim = self.anybody();
        let node = self.world.hosts[victim].node;
        if is_host {
            self.world.take_away(victim);
        } else {
            self.world.kill(victim);
        }
        let arrivals = self.until(|view| shows_as_down(view, node));
        self.world.run_for(self.dice.millis(2_000, 4_000));
        self.world.start(victim);
        let _ = self.joined();
        self.world.run_for(self.dice.millis(3_000, 4_000));
        arrivals
    }

    /// Cut the swarm in halves for a while, in which both sides make and delete topics. Measure how long it takes
    /// after the heal until all nodes agree.
    pub fn healed(&mut self, cut: Duration) -> Option<Duration> {
        let nodes = self.world.hosts.len();
        for number in 0..nodes {
            let topic = name(&format!("topic-{}", number / 3), Some("channel"));
            self.world.request(number, Request::Use(topic));
        }
        self.world.run_for(Duration::from_secs(5));
        let mut sides: Vec<(u64, HostId)> = (0..nodes).map(|host| (self.dice.roll(), host)).collect();
        sides.sort_unstable_by_key(|side| Reverse(*side));
        sides.iter().take(nodes / 2).for_each(|(_, host)| self.world.net.put(*host, 1));
        self.world.net.cut(0, 1);
        self.world.net.cut(1, 0);
        let heals = self.world.now() + cut;
        for number in 0..8 {
            self.world.run_for(cut / 10);
            let request = match number {
                6 | 7 => Request::Delete(name(&format!("topic-{number}"), None)),
                _ => Request::Use(name(&format!("made-apart-{}", number / 2), Some("channel"))),
            };
            let somebody = self.anybody();
            self.world.request(somebody, request);
        }
        self.world.run_until(heals);
        self.world.net.heal();
        self.until_all_is_equal()
    }

    /// Return how many bytes of datagrams and exchanges each node sends per second while nothing happens, with
    /// this many topics in the whole swarm.
    pub fn steady(&mut self, topics: usize) -> Vec<f64> {
        let nodes = self.world.hosts.len();
        for topic in 0..topics {
            let name = name(&format!("topic-{topic}"), Some("channel"));
            self.world.request(topic % nodes, Request::Use(name));
        }
        self.world.run_for(Duration::from_secs(60));
        let sent = |world: &World<Versions>| (0..nodes).map(|host| world.net.sent(host)).collect::<Vec<_>>();
        let before = sent(&self.world);
        let length = Duration::from_secs(120);
        self.world.run_for(length);
        let bytes =
            sent(&self.world).into_iter().zip(before).map(|(after, before)| after.bytes - before.bytes);
        bytes.map(|bytes| bytes as f64 / length.as_secs_f64()).collect()
    }

    /// Pause one node again and again, or starve it, for this long. Count the pairs of nodes in which the first
    /// declared the second dead although nothing was done to it. Return the count for healthy first nodes, and
    /// then for the disturbed node.
    pub fn mistaken(&mut self, is_starved: bool, length: Duration) -> (usize, usize) {
        let victim = self.anybody();
        let end = self.world.now() + length;
        if is_starved {
            self.world.starve(victim, length);
            self.world.run_until(end);
        }
        while self.world.now() < end {
            let pause = self.dice.millis(500, [2_000, 10_000, 60_000][self.dice.clone().index(3)]);
            self.world.pause(victim, pause);
            let rest = self.dice.millis(100, 20_000);
            self.world.run_for(pause + rest);
        }
        let deaths = &self.world.guard.false_deaths;
        let own = deaths.keys().filter(|(by, _)| *by == victim).count();
        (deaths.len() - own, own)
    }

    fn anybody(&mut self) -> HostId {
        self.dice.index(self.world.hosts.len())
    }

    /// Run until the views of all members are good at the same time.
    fn until(&mut self, is_good: impl Fn(&View) -> bool) -> Arrivals {
        let begin = self.world.now();
        let mut first: BTreeMap<_, _> = self.world.live().map(|host| (host.id, LONGEST)).collect();
        let mut bad = BTreeSet::new();
        self.world.changed = first.keys().copied().collect();
        loop {
            for id in std::mem::take(&mut self.world.changed) {
                let Some(first) = first.get_mut(&id) else { continue };
                if self.world.hosts[id].process.as_ref().is_some_and(|process| is_good(&process.view)) {
                    *first = (self.world.now() - begin).min(*first);
                    bad.remove(&id);
                } else {
                    bad.insert(id);
                }
            }
            if bad.is_empty() || !self.world.step(begin + LONGEST) {
                let all = bad.is_empty().then(|| self.world.now() - begin);
                return Arrivals { each: first.into_values().collect(), all };
            }
        }
    }

    fn until_all_is_equal(&mut self) -> Option<Duration> {
        let begin = self.world.now();
        while self.world.now() < begin + LONGEST {
            self.world.run_for(Duration::from_millis(10));
            let truth = Truth::new(&self.world);
            if self.world.live().all(|host| disagreement(&truth, host).is_none())
                && check(&self.world).is_empty()
            {
                return Some(self.world.now() - begin);
            }
        }
        None
    }
}

fn shows_as_down(view: &View, node: NodeId) -> bool {
    view.member(node).is_none_or(|member| matches!(member.state, MemberState::Down | MemberState::Left))
}
