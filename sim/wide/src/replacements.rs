//! Hosts that go for good, and empty ones that follow them: added to a drawn plan, or as a tiny plan of their own.
//!
//! Up to half of the nodes get SIGTERM, at once or within seconds. A host vanishes only once the mesh has said that it can,
//! or as the first of a tiny plan to go. So every loss without a named excuse is the nodes' fault.

use anyhow::Result;
use bruit_machine::dice::Dice;
use bruit_plans::{fault::Kind, plan::Mode};

use crate::{
    draft::{Draft, Fault},
    mesh::OLDER,
};

/// Within how many ms the hosts of one scale-in are told to stop. The longer spreads outlast a takeover.
const SPREADS: [u64; 6] = [0, 0, 50, 400, 3000, 10_000];
/// For how many ms a host's place stays empty. The longest outlasts `forget_after`.
const VACANCIES: [u64; 5] = [0, 0, 500, 7000, 16_000];
const FORGET_AFTER: [&str; 3] = ["5s", "10s", "30s"];
/// How long `when safe` waits after the last host has come, and a little more.
const SAFE_AFTER_MS: u64 = 22_000;
/// How long a tiny plan goes on after its last fault.
const TAIL_MS: u64 = 3000;
/// The same if it is to show a topic that has halted. Only a refusal so long after the last fault has no excuse.
const HALTED_TAIL_MS: u64 = 105_000;
/// The ways in which a topic gets a home.
const HOMES: [(&str, &str); 3] =
    [("policies.t.home", "one"), ("policies.'t/c'.order", "all"), ("policies.t.dedupe", "1h by body")];

/// Faults that follow each other. Times are in milliseconds.
struct Series {
    dice: Dice,
    /// The nodes that may go.
    nodes: Vec<String>,
    /// One that runs another binary. It gets no SIGTERM, and goes only `when safe`.
    older: Option<&'static str>,
    /// When the next fault may begin.
    now: u64,
    /// The last clauses of each `replace`.
    clauses: &'static str,
    faults: Vec<Fault>,
}

impl Series {
    fn new(dice: Dice, nodes: Vec<String>, now: u64) -> Self {
        Self { dice, nodes, older: None, now, clauses: "with stranded=excused", faults: Vec::new() }
    }

    fn any_node(&mut self) -> String {
        self.nodes[self.dice.index(self.nodes.len())].clone()
    }

    /// Add a fault that takes hosts. Return when the next ones start, unless it has to wait.
    fn take(&mut self, at: u64, verb: &str, nodes: &str, clauses: &str) -> u64 {
        let (address, lasts) =
            (self.dice.one_of(&["a new address", "the same address"]), self.dice.one_of(&VACANCIES));
        self.faults.push(Fault::new(at, format!("{verb} {nodes} at {address} for {lasts}ms {clauses}")));
        at + lasts
    }

    /// Choose so many hosts that may get SIGTERM.
    fn choose(&mut self, count: usize) -> Vec<String> {
        let mut rest =
            Vec::from_iter(self.nodes.iter().filter(|it| Some(it.as_str()) != self.older).cloned());
        (0..count).map(|_| rest.swap_remove(self.dice.index(rest.len()))).collect()
    }

    /// Stop so many hosts, with one fault or with one for each.
    fn scale_in(&mut self, count: usize) {
        let nodes = self.choose(count);
        let (spread, from) = (self.dice.one_of(&SPREADS), self.now);
        for group in if spread == 0 { vec![nodes.join(",")] } else { nodes } {
            let at = from + self.dice.between(0, spread);
            self.now = self.now.max(self.take(at, "replace", &group, self.clauses));
        }
    }

    fn vanish(&mut self, clauses: &str) {
        let node = self.any_node();
        self.now = self.take(self.now, "destroy", &node, clauses);
    }

    /// How many hosts go at once: mostly half of them.
    fn several(&mut self) -> usize {
        let half = self.nodes.len() / 2;
        if self.dice.chance(700) { half } else { 1 + self.dice.index(half) }
    }

    /// Hinder any node, from shortly before the next fault or just after its beginning.
    fn hinder(&mut self) {
        let [node, other] = [(); 2].map(|()| self.any_node());
        let what = match self.dice.below(8) {
            0..3 => format!("stall {node}"),
            3 | 4 if node != other => format!("partition {node} from {other}"),
            3..6 => format!("partition {node}"),
            6 => format!("hang-disk {node}"),
            _ => format!("delay {node} by 300ms"),
        };
        let at = (self.now + self.dice.below(3000)).saturating_sub(2500);
        let lasts = self.dice.one_of(&[1000, 3000, 6000, 12_000]);
        self.faults.push(Fault::new(at, format!("{what} for {lasts}ms")));
    }

    /// One or two waves of SIGTERM, which meet a backlog.
    fn waves(&mut self) {
        for _ in 0..self.dice.one_of(&[1, 1, 1, 2]) {
            if self.dice.chance(400) {
                self.hinder();
            }
            let count = self.several();
            self.scale_in(count);
            self.now += self.dice.between(1500, 9000);
        }
    }

    /// Hosts get SIGTERM in an outage that ends within their time to stop, or just after it. With `misses_route`, the others add the
    /// route from the topic `in` meanwhile.
    fn short_outage(&mut self, misses_route: bool) {
        let count = self.several();
        let going = self.choose(count);
        let staying = Vec::from_iter(self.nodes.iter().filter(|it| !going.contains(it)).cloned());
        let (going, lasts) = (going.join(","), self.dice.one_of(&[2000, 5000, 8000]));
        self.faults.push(Fault::new(
            self.now,
            format!("partition {going} from {} for {lasts}ms", staying.join(",")),
        ));
        if misses_route {
            self.faults
                .push(Fault::new(self.now + 500, format!("set in at {} with route:t=all", staying[0])));
        }

        let signal = self.now + self.dice.between(lasts / 2, lasts + 1000);
        self.now = self.take(signal, "replace", &going, self.clauses) + self.dice.between(1500, 9000);
    }

    /// One host after the other, so that the replicas of the first go too. One pause in six outlasts the minute for which a
    /// node keeps what nobody needs.
    fn turnover(&mut self) {
        if self.dice.chance(500) {
            self.vanish("with lone_oks=excused");
        } else {
            self.scale_in(1);
        }
        for _ in 1..self.nodes.len() {
            let pause = self.dice.one_of(&[1500, 4000, 9000, SAFE_AFTER_MS, SAFE_AFTER_MS, 65_000]);
            self.now += pause;
            if pause >= SAFE_AFTER_MS && self.dice.chance(500) {
                self.vanish("when safe");
            } else {
                self.scale_in(1);
            }
        }
    }
}

pub(crate) fn add(draft: &mut Draft) -> Result<()> {
    let is_mixed = draft.has(&format!("hosts.{OLDER}.binary"));
    let mode = if is_mixed { Mode::Real { nodes: 3, has_program: false } } else { Mode::Simulation };
    let plan = draft.plan(mode)?;
    let present = plan.nodes.iter().enumerate().filter(|(position, _)| !plan.adds(*position));
    let nodes = Vec::from_iter(present.map(|(_, (name, _))| name.clone()));
    // Nothing is passed on of a topic that is to be on one disk.
    if nodes.len() < 2 || draft.policies("copies").any(|copies| copies == "1") {
        return Ok(());
    }

    let length = draft.length_ms;
    let mut series = Series::new(Dice::new(draft.seed).fork(20), nodes, 0);
    series.older = is_mixed.then_some(OLDER);
    // A stopping node cannot know that the other copy is damaged or old.
    if plan.faults.iter().any(|it| matches!(it.kind, Kind::Damage | Kind::Restore | Kind::Clone)) {
        series.clauses = "when safe with stranded=excused";
    }
    series.now = series.dice.between(1000, length / 2);
    while series.now < length {
        // It may never be safe, so a scale-in comes first.
        if series.dice.chance(400) && !series.faults.is_empty() {
            series.vanish("when safe");
        } else {
            let count = series.several();
            series.scale_in(count);
        }
        series.now += series.dice.between(2000, length);
    }

    if series.dice.chance(600) {
        let time = series.dice.one_of(&FORGET_AFTER);
        for (name, _) in plan.nodes.iter().filter(|(name, _)| series.older != Some(name)) {
            draft.set(&format!("settings.{name}.forget_after"), time);
        }
    }
    for fault in series.faults {
        // A plan is invalid if two faults stop a node at once.
        draft.faults.insert(0, fault);
        if draft.plan(mode).is_err() {
            draft.faults.remove(0);
        }
    }
    Ok(())
}

/// What a tiny plan is about.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Theme {
    /// Waves of SIGTERM meet unfinished messages.
    Waves,
    ShortOutage,
    LateRoute,
    /// The waves meet a home whose messages are finished. It must go on taking publishes.
    Home,
    Turnover,
}

/// A seed's tiny plan. Each node has a producer that is told of lone `OK`s.
pub(crate) fn draw(seed: u64) -> Draft {
    use Theme::{Home, LateRoute, ShortOutage, Turnover, Waves};

    let mut dice = Dice::new(seed).fork(20);
    let theme =
        [Waves, Waves, Waves, Waves, Waves, ShortOutage, LateRoute, Home, Turnover, Turnover][dice.index(10)];
    let has_backlog = !matches!(theme, Home | Turnover);
    let count = match theme {
        Waves => [2, 3, 4, 4, 4, 6][dice.index(6)],
        Home => 4,
        _ => dice.between(3, 4),
    };
    let (nodes, from) =
        (Vec::from_iter((1..=count).map(|number| format!("n{number}"))), dice.between(3000, 5000));
    let mut series = Series::new(dice, nodes.clone(), from);
    match theme {
        Waves | Home => series.waves(),
        ShortOutage | LateRoute => series.short_outage(theme == LateRoute),
        Turnover => series.turnover(),
    }
    let length = series.now + if theme == Home { HALTED_TAIL_MS } else { TAIL_MS };

    let mut draft = Draft::narrow(seed, length);
    draft.set("nodes", count);
    draft.set("settings.segment_size", "64KiB");
    draft.set("settings.msg_timeout", "5s");
    // With a brief `warn_after`, a run need not wait a minute for an alarm.
    draft.set("settings.warn_after", "5s");
    draft.set("topics.t.channels", ["c"]);

    // Three large messages exceed what a stand-in gets at once.
    let (size, rate) = if has_backlog { (series.dice.one_of(&[0, 12_000]), "1/s") } else { (0, "10/m") };
    let via = if theme == LateRoute { ", via = 'in'" } else { "" };
    for node in &nodes {
        let defer = if has_backlog && series.dice.chance(150) { "15s" } else { "0s" };
        draft.table(&format!("producers.p{node}"), &format!("topic = 't', at = '{node}', protocol = 'http', rate = '{rate}', size = {size}, defer = '{defer}'{via}"));
    }

    let has_dead_letters = has_backlog && series.dice.chance(250);
    let (protocol, poison) = (series.dice.one_of(&["nsq", "http"]), if has_dead_letters { 40 } else { 0 });
    draft.table("consumers.c", &format!("channel = 't/c', protocol = '{protocol}', poison = '{poison}%'"));
    if has_dead_letters {
        draft.set("policies.'t/c'.max-attempts", 1);
    } else if has_backlog {
        series.faults.push(Fault::new(series.dice.below(from), format!("kill t/c for {length}ms")));
    }
    if theme == Home || series.dice.chance(200) {
        let (key, value) = series.dice.one_of(&HOMES);
        draft.set(key, value);
    }
    // Only then does a host take publishes while it is out of reach by itself.
    if theme == LateRoute || (theme == ShortOutage && series.dice.chance(500)) {
        draft.set("settings.when_alone", "accept");
    }
    // Forgetting a home would end a halt.
    if theme != Home && series.dice.chance(if has_backlog { 300 } else { 700 }) {
        draft.set("settings.forget_after", series.dice.one_of(&FORGET_AFTER));
    }

    series.faults.sort();
    draft.faults = series.faults;
    draft
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        faults::Size,
        mesh::Hosts,
        recipe::{Recipe, Slow},
    };

    #[test]
    fn plans_of_each_size_replace_hosts_in_every_way() {
        for size in [Size::Full, Size::Short, Size::Narrow] {
            let slow = Slow { replacements: true, ..Slow::default() };
            let all = String::from_iter(
                (1..=40).map(|seed| Recipe { slow, ..Recipe::of(size) }.plan(seed).unwrap().to_toml(seed)),
            );
            let words = "replace n1 at|destroy n|a new address|the same address|when safe|forget_after| stall | partition ";
            words.split('|').for_each(|word| assert!(all.contains(word), "{size:?}: {word}"));
            let mut targets = all.split(" replace ").skip(1).filter_map(|rest| rest.split(' ').next());
            assert!(targets.any(|nodes| nodes.contains(',')), "{size:?}: several at once");
        }
    }

    #[test]
    fn tiny_plans_replace_hosts_under_homes_late_routes_and_short_outages() {
        let drafts = Vec::from_iter((1..=100).map(draw));
        for draft in &drafts {
            draft.plan(Mode::Simulation).unwrap();
        }
        for (key, value) in HOMES {
            assert!(drafts.iter().any(|draft| draft.get(key) == Some(value)), "{key}");
        }
        let all = String::from_iter(drafts.iter().map(Draft::to_string));
        for words in ["with route:t=all", "via = 'in'", " for 8000ms"] {
            assert!(all.contains(words), "{words}");
        }
    }

    #[test]
    fn another_binary_neither_gets_the_setting_nor_has_to_pass_anything_on() {
        let (older, slow) = (std::env::current_exe().ok(), Slow { replacements: true, ..Slow::default() });
        let recipe = Recipe { size: Size::Full, hosts: Hosts::Real, slow, amqp: false, older };
        let all = String::from_iter((1..=30).map(|seed| recipe.draw(seed).unwrap().to_string()));
        assert!(
            ["replace n2", "destroy n1", "n2.forget_after"].iter().all(|words| all.contains(words)),
            "{all}"
        );
        assert!(!["replace n1", ",n1 ", "n1.forget_after"].iter().any(|words| all.contains(words)), "{all}");
    }
}
