//! Draws consumers that come and go: in a tiny plan of their own, or as two more topics of a wide one.
//!
//! | topic | what it has |
//! |---|---|
//! | `news` | Consumers with `broadcast`. Under `unused`, one channel whose consumer stays, and one whose consumer leaves |
//! | `inbox` | `unclaimed`, and no channel until a fault creates one. A consumer with `broadcast` may have been there before |

use std::ops::RangeInclusive;

use bruit_machine::dice::Dice;
use bruit_plans::{fault::Kind, plan::Mode};

use crate::draft::Draft;

/// How long a fault lasts, in ms: on both sides of the policies' limits, and of the time in which a node is found to be down.
const BRIEFLY: [u64; 8] = [100, 400, 1500, 4000, 4000, 8000, 12_000, 17_000];
/// Up to and beyond the minute for which an ephemeral channel catches up.
const LONG: [u64; 4] = [35_000, 58_000, 60_000, 100_000];
const CLOCK_ERRORS: [&str; 6] = ["1500ms", "3s", "40s", "1h", "20h", "120h"];

/// Some plans go on for so long after their faults that an abandoned channel has to be gone.
const HEALED_MS: u64 = 28_000;

/// About how many messages each topic gets, in a plan of up to a minute.
const MESSAGES: u64 = 20;

/// Times are in milliseconds.
struct PubSub {
    draft: Draft,
    dice: Dice,
    nodes: Vec<String>,
    /// When nodes are stopped for a restart.
    restarts: Vec<RangeInclusive<u64>>,
}

/// A seed's narrow plan.
pub(crate) fn draw(seed: u64) -> Draft {
    hosts(seed).with_topics()
}

/// The nodes and faults of that plan.
pub(crate) fn draw_hosts(seed: u64) -> Draft {
    hosts(seed).draft
}

fn hosts(seed: u64) -> PubSub {
    let mut dice = Dice::new(seed);
    let nodes = if dice.chance(700) { 3 } else { 2 };
    let mut draft = Draft::narrow(seed, dice.between(10_000, 20_000));
    draft.set("nodes", nodes);
    draft.set("settings.segment_size", "64KiB");
    draft.set("settings.msg_timeout", "5s");

    let mut pub_sub = PubSub::new(draft, (1..=nodes).map(|it| format!("n{it}")).collect());
    pub_sub.trouble();
    pub_sub
}

/// Add both topics to a wide plan.
pub(crate) fn add(draft: &mut Draft, nodes: Vec<String>) {
    // Whoever runs a plan that is invalid is told so.
    let faults = draft.plan(Mode::Simulation).map(|plan| plan.schedule(draft.seed));
    let restarts = faults.iter().flatten().filter(|it| it.kind == Kind::Restart);
    let restarts =
        restarts.map(|it| it.at.as_millis() as u64..=(it.at + it.lasts).as_millis() as u64).collect();
    draft.add(PubSub { restarts, ..PubSub::new(draft.part(), nodes) }.with_topics());
}

impl PubSub {
    fn new(draft: Draft, nodes: Vec<String>) -> Self {
        Self { dice: Dice::new(draft.seed).fork(19), draft, nodes, restarts: Vec::new() }
    }

    fn with_topics(mut self) -> Draft {
        self.broadcast();
        self.unused();
        self.unclaimed();
        self.draft.sort_faults();
        self.draft
    }

    fn any_node(&mut self) -> String {
        self.nodes[self.dice.index(self.nodes.len())].clone()
    }

    /// Have hosts come and go, one fault after the other, and make the plan outlast that.
    fn trouble(&mut self) {
        let mut now = self.dice.between(1500, 7000);
        for turn in 0..self.dice.one_of(&[0, 1, 1, 1, 1, 1, 2, 2]) {
            let lasts =
                if self.dice.chance(50) { self.dice.one_of(&LONG) } else { self.dice.one_of(&BRIEFLY) };
            let (node, last) = (self.any_node(), format!("n{}", self.nodes.len()));
            let fault = match self.dice.below(12) {
                0 | 1 if turn == 0 => {
                    self.draft.fault(now + 1, format!("add {last}"));
                    if self.dice.chance(600) {
                        now += 1000;
                        continue;
                    }
                    format!("partition {last}")
                }
                2 => format!("partition {last} {} n1", self.dice.one_of(&["from", "to"])),
                3 => format!("{} all", self.dice.one_of(&["kill", "power-off"])),
                4 if self.nodes.len() > 2 => format!("drain {node}"),
                5..=8 => {
                    format!(
                        "{} {node}",
                        self.dice.one_of(&["restart", "restart", "kill", "power-off", "stall"])
                    )
                }
                _ => format!("partition {node}"),
            };
            self.draft.fault_for(now, &fault, lasts);
            let is_restart = self.draft.faults.last().is_some_and(|it| it.is(Kind::Restart));
            self.restarts.extend(is_restart.then_some(now..=now + lasts));
            now += lasts + self.dice.between(200, 3000);
        }
        self.draft.length_ms =
            self.draft.length_ms.max(now + if self.dice.chance(200) { HEALED_MS } else { 2000 });

        if self.dice.chance(350) {
            let (node, sign, by) =
                (self.any_node(), self.dice.one_of(&["", "-"]), self.dice.one_of(&CLOCK_ERRORS));
            let at = if self.dice.chance(400) { 0 } else { self.dice.below(self.draft.length_ms) };
            let lasts = self.dice.between(1000, self.draft.length_ms);
            self.draft.fault_for(at, &format!("clock {node} by {sign}{by}"), lasts);
        }
    }

    fn producer(&mut self, topic: &str) {
        let per_hour = MESSAGES * 3_600_000 / self.draft.length_ms.min(60_000);
        // Only a long plan sees segments reclaimed, and has to fill some for that.
        let size = if self.draft.length_ms > 30_000 { 8000 } else { 0 };
        self.draft.table(
            &format!("producers.{topic}-web"),
            &format!("topic = '{topic}', rate = '{per_hour}/h', size = {size}"),
        );
    }

    fn consumer(&mut self, name: &str, source: &str, protocols: &[&str]) {
        let (node, protocol) = (self.any_node(), self.dice.one_of(protocols));
        self.draft.table(
            &format!("consumers.{name}"),
            &format!("{source}, at = '{node}', protocol = '{protocol}'"),
        );
    }

    fn broadcast(&mut self) {
        self.producer("news");
        self.consumer("cache", "broadcast = 'news'", &["nsq", "http"]);
        if self.dice.chance(600) {
            self.consumer("guest", "broadcast = 'news'", &["nsq", "nsq", "http"]);
            let [at, lasts] = [(); 2].map(|()| self.dice.between(1, self.draft.length_ms / 2));
            self.draft.fault_for(at, "kill guest", lasts);
        }
    }

    fn unused(&mut self) {
        // A consumer without messages hears from its node every 4 s.
        let limit = self.dice.one_of(&[5000, 5000, 8000]);
        self.draft.set("policies.'news/*'.unused", format!("{limit}ms"));
        self.draft.set("policies.news.unclaimed", "2s");
        if self.dice.chance(800) {
            self.draft.set("topics.news.channels", ["stays", "leaves"]);
            self.consumer("stays", "channel = 'news/stays'", &["nsq", "nsq", "http"]);
        } else {
            self.draft.set("topics.news.channels", ["leaves"]);
        }

        self.consumer("leaves", "channel = 'news/leaves'", &["nsq"]);
        let at = self.dice.between(500, self.draft.length_ms / 3);
        // It comes back in time, just as the channel goes, or when the plan is over.
        let close = limit + self.dice.below(3000);
        let lasts = self.dice.one_of(&[limit / 2, close, close, self.draft.length_ms, self.draft.length_ms]);
        self.draft.fault_for(at, "kill leaves", lasts);
        if self.dice.chance(200) {
            let paused = at + self.dice.below(limit);
            self.draft.fault_for(paused.min(self.draft.length_ms - 1), "pause news/leaves", lasts);
        }
    }

    fn unclaimed(&mut self) {
        let limit = self.dice.one_of(&["2s", "2s", "6s", "10m"]);
        self.draft.set("topics.inbox.channels", ["first"]);
        self.draft.set("policies.inbox.unclaimed", limit);
        self.producer("inbox");
        self.consumer("first", "channel = 'inbox/first'", &["nsq"]);
        let (at, over) = (
            self.dice.between(self.draft.length_ms / 3, self.draft.length_ms - 1500),
            self.dice.one_of(&["", " over nsq"]),
        );
        // A known weakness: an owner that is away meanwhile repeats its backlog, which a calm mesh must not.
        let restart = self.restarts.iter().find(|it| it.contains(&at));
        let at = restart.map_or(at, |it| (it.end() + 100).min(self.draft.length_ms - 1));
        self.draft.fault(at, format!("create inbox/first{over}"));
        if self.dice.chance(250) {
            self.consumer("tail", "broadcast = 'inbox'", &["nsq"]);
            let left = self.dice.between(500, at);
            self.draft.fault_for(left, "kill tail", self.draft.length_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use bruit_plans::plan::Plan;

    use super::*;
    use crate::{faults::Size, recipe::Recipe};

    /// Settings that the checks know nothing of play the part of a bug.
    #[test]
    fn checks_fail_if_nodes_do_not_keep_to_the_plan() {
        let plan = |setting: &str| {
            let text = format!(
                r#"
                length = "18s"
                faults = ["1s kill guest for 4s", "1s kill back for 8s", "1s kill gone for 1m", "12s create inbox/first"]
                audit = "clients"
                nodes = 2
                settings = {{ {setting} }}
                topics = {{ news.channels = ["stays", "back", "gone"], inbox.channels = ["first"] }}
                policies = {{ "*/back".unused = "1m", "*/gone".unused = "5s", "in*".unclaimed = "6s" }}
                producers = {{ p = {{ topic = "news", rate = "2/s" }}, q = {{ topic = "inbox", rate = "2/s" }} }}
                settle = "1s"
                [consumers]
                guest.broadcast = "news"
                stays.channel = "news/stays"
                back.channel = "news/back"
                gone.channel = "news/gone"
                first.channel = "inbox/first"
                "#
            );
            Plan::parse(&text, "plan".as_ref(), Mode::Simulation).unwrap()
        };
        let failed = |setting: &str| {
            let mut misled = plan("");
            misled.config = plan(setting).config;
            crate::paths::simulate(&misled, 1, false).unwrap().0.failed
        };
        assert_eq!(failed(""), [""; 0]);
        for (setting, checks) in [
            ("relay = 'off'", &["broadcast"][..]),
            ("policy = 'news/back: unused=1s,inbox: unclaimed=1s'", &["in_use", "lost", "backlog"]),
            ("policy = 'news/gone: unused=1h,inbox: unclaimed=1h'", &["unused", "unclaimed"]),
        ] {
            let failed = failed(setting);
            assert!(checks.iter().all(|check| failed.contains(check)), "{setting}: {failed:?}");
        }
    }

    #[test]
    fn every_seed_draws_a_valid_plan_and_most_are_brief() {
        let seconds: u64 =
            (1..=500).map(|seed| Recipe::of(Size::NarrowPubSub).plan(seed).unwrap().length.as_secs()).sum();
        assert!(seconds < 500 * 30, "{seconds}");

        let all = String::from_iter((1..=500).map(|seed| draw(seed).to_string()));
        let words = "add n,drain n,kill all,n3 from n1,by -120h,for 60000ms,pause news,kill tail,'http'";
        words.split(',').for_each(|word| assert!(all.contains(word), "{word}"));
    }
}
