//! Every host has a channel of its own, and hosts are replaced without a word, one after the other.
//!
//! `FLEET=20x10` replaces each of 20 hosts ten times. With `--nocapture`, the test prints what they store after each round.

use std::{collections::VecDeque, env};

use crate::{
    doubts::{User, story_of_plan},
    unused::Consumer,
};

/// The seconds between two replacements.
const STEP: u64 = 10;
/// A message of a lost host may take this many seconds to come from its replica.
const FAILOVER: u64 = 25;
/// The seconds after the last replacement.
const END: u64 = 50;

/// How many hosts there are, and how often each is replaced.
fn size() -> (u64, u64) {
    let size = env::var("FLEET").unwrap_or_else(|_| "5x3".to_owned());
    let (hosts, rounds) = size.split_once('x').expect("FLEET is like 20x10");
    (hosts.parse().unwrap(), rounds.parse().unwrap())
}

struct Host {
    node: String,
    consumer: Consumer,
    /// The second of each publish since it has subscribed, which is also its body.
    owed: Vec<u64>,
}

impl Host {
    async fn start(user: &User, node: String, round: u64) -> Self {
        let consumer = user.start_consumer(&node, &format!("{node}-{round}"), 100).await;
        Self { node, consumer, owed: Vec::new() }
    }

    /// Assert that it has all that was published `until` some second. Return how many messages that are.
    fn check(&self, until: u64) -> usize {
        let (bodies, owed) = (self.consumer.bodies.borrow(), self.owed.iter().filter(|it| **it <= until));
        let missed = Vec::from_iter(owed.clone().filter(|it| !bodies.contains(&it.to_string())));
        assert!(missed.is_empty() && self.consumer.is_connected(), "{} has missed {missed:?}", self.node);
        owed.count()
    }
}

async fn publish(user: &User, hosts: &mut VecDeque<Host>, second: u64) {
    let node = &hosts[second as usize % hosts.len()].node;
    user.at(second).await.ask(node, "POST /pub?topic=t", &format!("{second:10000}")).await;
    hosts.iter_mut().for_each(|host| host.owed.push(second));
}

/// The sum of a metric over all hosts.
async fn total(user: &User, hosts: &VecDeque<Host>, metric: &str) -> u64 {
    let mut sum = 0;
    for host in hosts {
        let page = user.response_to(&host.node, "GET /metrics", "").await;
        let line = page.lines().find(|line| line.starts_with(metric)).unwrap();
        sum += line.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
    }
    sum
}

async fn replace_hosts(user: &User) {
    let (count, rounds) = size();
    user.set_unused("20s").await;
    let mut hosts = VecDeque::new();
    for host in 1..=count {
        hosts.push_back(Host::start(user, format!("n{host}"), 0).await);
    }

    let (mut second, mut checked) = (0, 0);
    for round in 1..=rounds {
        for _ in 0..count {
            second += STEP;
            user.at(second - 1).await;
            let lost = hosts.pop_front().unwrap();
            checked += lost.check(second.saturating_sub(FAILOVER));
            publish(user, &mut hosts, second + 1).await;
            hosts.push_back(Host::start(user.at(second + 5).await, lost.node, round).await);
            publish(user, &mut hosts, second + 7).await;
        }

        let channels = user.channel_names("n2").await.len() as u64;
        assert!(channels <= count + 4, "{channels} channels after round {round}");
        let journals = total(user, &hosts, "bruit_journal_bytes").await / 1000;
        let needed = total(user, &hosts, "bruit_journal_live_bytes").await / 1000;
        let catalogue = total(user, &hosts, "bruit_mesh_catalogue_bytes").await / count / 1000;
        println!(
            "round {round}: {channels} channels; journals {journals} kB, needed {needed} kB; catalogue {catalogue} kB"
        );
    }

    user.at(second + END - 5).await;
    for host in &hosts {
        checked += host.check(u64::MAX);
        assert_eq!(user.channel_names(&host.node).await.len() as u64, count);
    }
    println!("{count} channels stay, and none of {checked} deliveries is missing");
}

#[test]
fn only_the_channels_of_living_hosts_stay_and_those_miss_nothing() {
    let (hosts, rounds) = size();
    let fault = |nth| format!("{}s destroy n{} for 2s", (nth + 1) * STEP, nth % hosts + 1);
    let faults = Vec::from_iter((0..hosts * rounds).map(fault));
    let length = hosts * rounds * STEP + END;
    let load = "topics.other = {}\nproducers.other = { topic = 'other', rate = '1/m' }";
    let settings = "settings.segment_size = '64KiB'";
    let plan = format!("length = '{length}s'\nnodes = {hosts}\nfaults = {faults:?}\n{load}\n{settings}");
    story_of_plan(&plan, |_| {}, "unused-fleet", async |user| replace_hosts(user).await);
}
