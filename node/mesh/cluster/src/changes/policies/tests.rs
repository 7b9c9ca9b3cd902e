//! Policies that follow each change, beside those that are built anew.

use bruit_gossip::{About, Name, NodeId, Peer, Profile, Setup, Verb};
use bruit_wire::WallMs;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;

const TOPICS: [&str; 4] = ["a", "ab", "b", "ba"];
const CHANNELS: [&str; 4] = ["c", "cd", "d", "c.dead"];
const OF_TOPICS: [(&str, &[&str]); 8] = [
    ("keep", &["1h", "2h"]),
    ("copies", &["1", "3"]),
    ("home", &["one", "any"]),
    ("dedupe", &["5m by body"]),
    ("quota", &["1GiB", "2GiB"]),
    ("unclaimed", &["1h", "off"]),
    ("route:b", &["all"]),
    ("route:ab", &["all"]),
];
const OF_CHANNELS: [(&str, &[&str]); 8] = [
    ("max-attempts", &["3", "5"]),
    ("max-depth", &["9 refuse"]),
    ("unused", &["1h", "off"]),
    ("dead-to", &["a", "b"]),
    ("order", &["all"]),
    ("default:order", &["all"]),
    ("priority", &["by body"]),
    (SQS_HOME, &["1 1"]),
];

/// One node's catalogue, and the policies that have followed it.
struct Follower {
    mesh: Mesh,
    now: Now,
    view: Arc<View>,
    configured: Vec<Policy>,
    policies: Policies,
}

impl Follower {
    fn new(configured: Vec<Policy>) -> Self {
        let gossip = ([127, 0, 0, 1], 4160).into();
        let peer = Peer { id: NodeId::new(1), generation: 1, renewal: 0, gossip, mesh_port: 4161 };
        let setup =
            Setup { peer, about: About::default(), profile: Profile::Lan, random: [7; 32], saved: None };
        let now = Now { elapsed: Duration::from_secs(1), wall_ms: WallMs(1_800_000_000_000) };
        let mut mesh = Mesh::new(setup, now);
        let view = mesh.view(now).unwrap();
        Self { policies: anew(&view, &configured), mesh, now, view, configured }
    }

    fn set(&mut self, pattern: &str, key: &str, value: Option<&str>) {
        write(&mut self.mesh, self.now, &[Setting::new(pattern, key, value)], "", Unset::Remembered);
    }

    fn decide(&mut self, topic: &str, channel: &str, verb: Verb) {
        let name = Name::channel(topic.parse().unwrap(), channel.parse().unwrap());
        let id = self.mesh.decide(self.now, &name, verb);
        self.mesh.record(self.now, &name, id, &[]);
    }

    /// Follow the next view. Return the policies before, and what is touched.
    fn follow(&mut self) -> (Policies, Touched) {
        self.now.wall_ms = self.now.wall_ms.plus(1000);
        let view = self.mesh.view(self.now).unwrap_or_else(|| Arc::clone(&self.view));
        let followed = std::mem::replace(&mut self.view, view);
        let news = News::between(&followed, &self.view, &self.policies);
        let (after, touched) = news.applied_to(&self.policies, &self.configured);
        (std::mem::replace(&mut self.policies, after), touched)
    }

    fn change_something(&mut self, random: &mut StdRng) {
        let set = Vec::from_iter(self.view.policies().map(followed));
        match random.random_range(0..10) {
            0 | 1 => {
                let verb = pick(random, &[Verb::Create, Verb::Create, Verb::Delete]);
                self.decide(pick(random, &TOPICS), pick(random, &CHANNELS), verb);
            }
            2..5 if !set.is_empty() => {
                let Policy { pattern, key, .. } = pick(random, &set);
                self.set(&pattern, &key, None);
            }
            _ => {
                let Policy { pattern, key, value } = any_policy(random);
                self.set(&pattern, &key, Some(&value));
            }
        }
    }
}

fn anew(view: &View, configured: &[Policy]) -> Policies {
    let rule = HomeRule { implied: Implied::Always, copies: 2, uncopied: Vec::new() };
    built(view, configured).with_home_rule(Arc::new(rule))
}

fn pick<T: Clone>(random: &mut StdRng, all: &[T]) -> T {
    all[random.random_range(0..all.len())].clone()
}

fn any_policy(random: &mut StdRng) -> Policy {
    let topics = pick(random, &["*", "a*", "*a", "*b*", "a*b", "a", "ab"]);
    let (pattern, (key, values)) = match pick(random, &["", "", "", "*", "c*", "*d", "c", "d"]) {
        "" => (topics.to_owned(), pick(random, &OF_TOPICS)),
        channels => (format!("{topics}/{channels}"), pick(random, &OF_CHANNELS)),
    };
    Policy { pattern, key: key.to_owned(), value: pick(random, values).to_owned() }
}

/// All that decides for a topic, or also for one of its channels.
fn decided(policies: &Policies, topic: &str, channel: Option<&str>) -> String {
    let (about, home) =
        (policies.about(topic, channel), (policies.has_home(topic), policies.is_ordered(topic)));
    format!("{about:?} {home:?} {}", policies.is_routed(topic))
}

/// What is asked of all policies together.
fn summed_up(it: &Policies) -> String {
    let any = (it.most_copies(), it.have_bounds(), it.have_unused(), it.have_unclaimed());
    let paths = TOPICS.map(|topic| {
        let (name, sources) = (topic.parse().unwrap(), Vec::from_iter(it.dead_letter_sources(topic)));
        format!("{:?} {sources:?} {}", it.downstream_of(&name), it.may_be_full(topic))
    });
    format!("{any:?} {:?} {paths:?}", Vec::from_iter(it.quotas()))
}

#[test]
fn policies_that_follow_changes_are_like_new_ones_and_differ_only_for_what_is_touched() {
    let mut reordered = 0;
    for seed in 0..30 {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut node = Follower::new(vec![any_policy(random)]);
        for step in 0..60 {
            (0..random.random_range(1..4)).for_each(|_| node.change_something(random));
            let (before, touched) = node.follow();
            let (after, new) = (&node.policies, anew(&node.view, &node.configured));

            assert_eq!(summed_up(after), summed_up(&new), "seed {seed}, step {step}");
            for topic in TOPICS {
                let at = format!("seed {seed}, step {step}, {topic}");
                for channel in CHANNELS.map(Some).into_iter().chain([None]) {
                    let now = decided(after, topic, channel);
                    assert_eq!(now, decided(&new, topic, channel), "{at} {channel:?}");
                    let is_touched =
                        channel.map_or(touched.has_topic(topic), |it| touched.has_channel(topic, it));
                    assert!(is_touched || now == decided(&before, topic, channel), "{at} {channel:?}");
                }
                let copied = |it: &Policies| (it.copies(topic, 2), it.written_keep(topic), it.dedupe(topic));
                assert!(!after.copy_like(&before) || copied(after) == copied(&before), "{at}");
                reordered += usize::from(after.is_ordered(topic) != before.is_ordered(topic));
            }
        }
    }
    assert!(reordered > 10, "only {reordered} topics have got or lost their order");
}

#[test]
fn a_policy_for_one_service_touches_no_queue_of_another_and_no_replica() {
    let mut node = Follower::new(Vec::new());
    let services = Vec::from_iter((0..50).map(|number| format!("service{number}")));
    for service in &services {
        node.decide("all", service, Verb::Create);
        node.decide(service, service, Verb::Create);
        node.set(&format!("*/{service}"), "max-attempts", Some("5"));
    }
    node.set("*/*", "max-attempts", Some("9"));
    node.follow();

    for (value, attempts) in [(Some("3"), 3), (None, 9)] {
        node.set("*/service17", "max-attempts", value);
        let (before, touched) = node.follow();
        let queues = services.iter().flat_map(|it| ["all", it.as_str()].map(|topic| (topic, it.as_str())));
        let queues = Vec::from_iter(queues.filter(|(topic, channel)| touched.has_channel(topic, channel)));
        assert_eq!(queues, [("all", "service17"), ("service17", "service17")]);
        assert!(node.policies.copy_like(&before));
        assert_eq!(node.policies.max_attempts("all", "service17").attempts, attempts);
    }
}
