//! Draws consumers that come and go: in a tiny plan of their own, or as two more topics of a wide one.
//!
//! | topic | what it has |
//! |---|---|
//! | `news` | Consumers with `broadcast`. Under `unused`, one channel whose consumer stays, and one whose consumer leaves |
//! | `inbox` | `unclaimed`, and no channel until a fault creates one. A consumer with `broadcast` may have been there before |

use std::ops::RangeInclusive;

use bruit_chaos::{Mode, Plan, fault::Kind};
use bruit_machine::dice::Dice;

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
struct Draft {
    dice: Dice,
    nodes: Vec<String>,
    length: u64,
    faults: Vec<(u64, String)>,
    lines: Vec<String>,
    /// When nodes are stopped for a restart.
    restarts: Vec<RangeInclusive<u64>>,
}

/// The text of a seed's narrow plan.
pub(crate) fn draw(seed: u64) -> String {
    let mut dice = Dice::new(seed);
    let nodes = if dice.chance(700) { 3 } else { 2 };
    let mut draft =
        Draft::new(seed, dice.between(10_000, 20_000), (1..=nodes).map(|it| format!("n{it}")).collect());
    draft.trouble();
    let length = draft.length;
    draft.add_to(&format!(
        "seed = {seed}\nlength = '{length}ms'\nfaults = [\n]\nsettle = '3m'\naudit = 'clients'\nnodes = {nodes}\n\
         settings.segment_size = '64KiB'\nsettings.msg_timeout = '5s'\n"
    ))
}

/// Add both topics to the `text` of a wide plan.
pub(crate) fn add(text: &str, seed: u64, length_ms: u64, nodes: Vec<String>) -> String {
    // Whoever runs a plan that is invalid is told so.
    let faults = Plan::parse(text, "plan".as_ref(), Mode::Simulation).map(|plan| plan.schedule(seed));
    let restarts = faults.iter().flatten().filter(|it| it.kind == Kind::Restart);
    let restarts =
        restarts.map(|it| it.at.as_millis() as u64..=(it.at + it.lasts).as_millis() as u64).collect();
    Draft { restarts, ..Draft::new(seed, length_ms, nodes) }.add_to(text)
}

impl Draft {
    fn new(seed: u64, length: u64, nodes: Vec<String>) -> Self {
        Self {
            dice: Dice::new(seed).fork(19),
            nodes,
            length,
            faults: Vec::new(),
            lines: Vec::new(),
            restarts: Vec::new(),
        }
    }

    fn add_to(mut self, text: &str) -> String {
        self.broadcast();
        self.unused();
        self.unclaimed();
        self.faults.sort_by_key(|(at, _)| *at);
        let faults = String::from_iter(self.faults.iter().map(|(at, it)| format!("    \"{at}ms {it}\",\n")));
        text.replacen("faults = [\n", &format!("faults = [\n{faults}"), 1) + &self.lines.join("\n") + "\n"
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.dice.index(choices.len())]
    }

    fn any_node(&mut self) -> String {
        self.nodes[self.dice.index(self.nodes.len())].clone()
    }

    fn fault_for(&mut self, at: u64, text: &str, lasts: u64) {
        self.faults.push((at, format!("{text} for {lasts}ms")));
    }

    /// Have hosts come and go, one fault after the other, and make the plan outlast that.
    fn trouble(&mut self) {
        let mut now = self.dice.between(1500, 7000);
        for turn in 0..self.one_of(&[0, 1, 1, 1, 1, 1, 2, 2]) {
            let lasts = if self.dice.chance(50) { self.one_of(&LONG) } else { self.one_of(&BRIEFLY) };
            let (node, last) = (self.any_node(), format!("n{}", self.nodes.len()));
            let fault = match self.dice.below(12) {
                0 | 1 if turn == 0 => {
                    self.faults.push((now + 1, format!("add {last}")));
                    if self.dice.chance(600) {
                        now += 1000;
                        continue;
                    }
                    format!("partition {last}")
                }
                2 => format!("partition {last} {} n1", self.one_of(&["from", "to"])),
                3 => format!("{} all", self.one_of(&["kill", "power-off"])),
                4 if self.nodes.len() > 2 => format!("drain {node}"),
                5..=8 => {
                    format!("{} {node}", self.one_of(&["restart", "restart", "kill", "power-off", "stall"]))
                }
                _ => format!("partition {node}"),
            };
            self.fault_for(now, &fault, lasts);
            self.restarts.extend(fault.starts_with("restart").then_some(now..=now + lasts));
            now += lasts + self.dice.between(200, 3000);
        }
        self.length = self.length.max(now + if self.dice.chance(200) { HEALED_MS } else { 2000 });

        if self.dice.chance(350) {
            let (node, sign, by) = (self.any_node(), self.one_of(&["", "-"]), self.one_of(&CLOCK_ERRORS));
            let at = if self.dice.chance(400) { 0 } else { self.dice.below(self.length) };
            let lasts = self.dice.between(1000, self.length);
            self.fault_for(at, &format!("clock {node} by {sign}{by}"), lasts);
        }
    }

    fn producer(&mut self, topic: &str) {
        let per_hour = MESSAGES * 3_600_000 / self.length.min(60_000);
        // Only a long plan sees segments reclaimed, and has to fill some for that.
        let size = if self.length > 30_000 { 8000 } else { 0 };
        self.lines.push(format!(
            "producers.{topic}-web = {{ topic = '{topic}', rate = '{per_hour}/h', size = {size} }}"
        ));
    }

    fn consumer(&mut self, name: &str, source: &str, protocols: &[&str]) {
        let (node, protocol) = (self.any_node(), self.one_of(protocols));
        self.lines.push(format!("consumers.{name} = {{ {source}, at = '{node}', protocol = '{protocol}' }}"));
    }

    fn broadcast(&mut self) {
        self.producer("news");
        self.consumer("cache", "broadcast = 'news'", &["nsq", "http"]);
        if self.dice.chance(600) {
            self.consumer("guest", "broadcast = 'news'", &["nsq", "nsq", "http"]);
            let [at, lasts] = [(); 2].map(|()| self.dice.between(1, self.length / 2));
            self.fault_for(at, "kill guest", lasts);
        }
    }

    fn unused(&mut self) {
        // A consumer without messages hears from its node every 4 s.
        let limit = self.one_of(&[5000, 5000, 8000]);
        self.lines.push(format!("policies.'news/*'.unused = '{limit}ms'\npolicies.news.unclaimed = '2s'"));
        if self.dice.chance(800) {
            self.lines.push("topics.news.channels = ['stays', 'leaves']".to_owned());
            self.consumer("stays", "channel = 'news/stays'", &["nsq", "nsq", "http"]);
        } else {
            self.lines.push("topics.news.channels = ['leaves']".to_owned());
        }

        self.consumer("leaves", "channel = 'news/leaves'", &["nsq"]);
        let at = self.dice.between(500, self.length / 3);
        // It comes back in time, just as the channel goes, or when the plan is over.
        let close = limit + self.dice.below(3000);
        let lasts = self.one_of(&[limit / 2, close, close, self.length, self.length]);
        self.fault_for(at, "kill leaves", lasts);
        if self.dice.chance(200) {
            let paused = at + self.dice.below(limit);
            self.fault_for(paused.min(self.length - 1), "pause news/leaves", lasts);
        }
    }

    fn unclaimed(&mut self) {
        let limit = self.one_of(&["2s", "2s", "6s", "10m"]);
        self.lines.push(format!("topics.inbox.channels = ['first']\npolicies.inbox.unclaimed = '{limit}'"));
        self.producer("inbox");
        self.consumer("first", "channel = 'inbox/first'", &["nsq"]);
        let (at, over) =
            (self.dice.between(self.length / 3, self.length - 1500), self.one_of(&["", " over nsq"]));
        // A known weakness: an owner that is away meanwhile repeats its backlog, which a calm mesh must not.
        let restart = self.restarts.iter().find(|it| it.contains(&at));
        let at = restart.map_or(at, |it| (it.end() + 100).min(self.length - 1));
        self.faults.push((at, format!("create inbox/first{over}")));
        if self.dice.chance(250) {
            self.consumer("tail", "broadcast = 'inbox'", &["nsq"]);
            let left = self.dice.between(500, at);
            self.fault_for(left, "kill tail", self.length);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::{self, Size};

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
            (1..=500).map(|seed| mesh::plan(seed, Size::NarrowPubSub).unwrap().length.as_secs()).sum();
        assert!(seconds < 500 * 30, "{seconds}");

        let all = String::from_iter((1..=500).map(draw));
        let words = "add n,drain n,kill all,n3 from n1,by -120h,for 60000ms,pause news,kill tail,'http'";
        words.split(',').for_each(|word| assert!(all.contains(word), "{word}"));
    }
}
