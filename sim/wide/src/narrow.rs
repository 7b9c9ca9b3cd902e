//! Tiny plans about changes to channels, routes and policies.
//!
//! Most have one [story](stories) of a few requests, and one way in which the last node misses them or makes them alone. A restart
//! or a wrong clock may come on top. A run costs about its length times its nodes, so most are brief, and many have two nodes.
//!
//! No plan takes a disk before its drain has ended, or asks for what the manual says that nodes do not keep.

mod stories;

use bruit_machine::dice::Dice;
use bruit_plans::fault::Kind;

use crate::draft::Draft;

/// How long nodes are apart, in ms. These lie on both sides of the time that a change waits for a node (2 s), and after which a
/// node is taken over (5 s after it is down), is out of touch (10 s), and drops what is finished (15 s).
const BRIEFLY: [u64; 9] = [400, 1500, 2500, 4000, 4000, 8000, 8000, 12_000, 17_000];
/// The same for the time that a new node waits for its mesh (30 s), and for which nodes remember trouble (a minute).
const LONG: [u64; 5] = [27_000, 35_000, 45_000, 70_000, 70_000];
/// Beyond the quarter of an hour for which nodes remember subscriptions, and keep messages for a node that they do not know.
const VERY_LONG: u64 = 16 * 60_000;

/// On both sides of the 2 s within which clocks agree, and of the two days beyond which a stamp is refused.
const CLOCK_ERRORS: [&str; 9] = ["1500ms", "1500ms", "3s", "40s", "130s", "1h", "20h", "72h", "120h"];

/// About how many messages a plan publishes.
const MESSAGES: u64 = 24;
/// How long a plan goes on after its last fault.
const TAIL_MS: u64 = 2000;

/// A few go on for so much longer that `progress` is judged again.
const HEALED_MS: u64 = 24_000;

/// What happens in a plan. Times are in milliseconds.
struct Story {
    draft: Draft,
    dice: Dice,
    nodes: u64,
    /// From when until when the last node is apart from the first.
    from: u64,
    until: u64,
    /// Whether it takes requests meanwhile.
    is_far_awake: bool,
    messages: u64,
}

pub(crate) fn draw(seed: u64) -> Draft {
    let mut dice = Dice::new(seed);
    let mut story = Story {
        draft: Draft::new(seed, 0),
        nodes: dice.between(2, 3),
        from: dice.between(2000, 3000),
        until: 0,
        is_far_awake: true,
        messages: MESSAGES,
        dice,
    };
    let mut own = Dice::new(seed).fork(1);
    let tell = story.dice.one_of(if own.chance(200) { &stories::OTHERS } else { &stories::LATE_NEWS });
    tell(&mut story);
    if own.chance(50) {
        story.draft.end_ms += HEALED_MS;
    }
    story.into_draft()
}

impl Story {
    /// The node that is kept apart.
    fn far(&self) -> String {
        format!("n{}", self.nodes)
    }

    fn is_new(&self, node: &str) -> bool {
        self.draft.faults.iter().any(|fault| fault.is(Kind::Add) && fault.target() == node)
    }

    fn any_node(&mut self) -> String {
        format!("n{}", self.dice.between(1, self.nodes))
    }

    /// A node to ask, on either side.
    fn asked(&mut self) -> String {
        if self.is_far_awake && self.dice.chance(500) { self.far() } else { "n1".to_owned() }
    }

    /// A time at which the nodes are apart, mostly before they have noticed.
    fn meanwhile(&mut self) -> u64 {
        let latest = if self.dice.chance(700) { self.until.min(self.from + 2500) } else { self.until };
        self.dice.between(self.from + 300, latest)
    }

    /// Draw all that goes wrong.
    fn trouble(&mut self) {
        self.keep_apart();
        if self.dice.chance(350) {
            self.interrupt();
        }
        if self.dice.chance(350) {
            self.wrong_clock();
        }
    }

    fn keep_apart(&mut self) {
        let is_new = self.dice.chance(200);
        let lasts = match self.dice.below(1000) {
            0 if !is_new => VERY_LONG,
            roll if roll < if is_new { 300 } else { 70 } => self.dice.one_of(&LONG),
            _ => self.dice.one_of(&BRIEFLY),
        };
        // For its first minute, a mesh is careful anyway.
        if self.dice.chance(40) {
            self.from += 62_000;
        }
        self.until = self.from + lasts;

        let (far, from) = (self.far(), self.from);
        let cut_off = format!("partition {far}");
        if is_new {
            self.draft.fault(from + 1, format!("add {far}"));
            return self.draft.fault_for(from, &cut_off, lasts);
        }
        match self.dice.below(10) {
            // Nothing does, unless a clock is wrong.
            0 => self.until = from + lasts.min(4000),
            1 => self.draft.fault_for(from, &format!("{cut_off} to n1"), lasts),
            2 | 3 => {
                self.nodes = 3;
                self.draft.fault_for(from, "partition n3 from n1", lasts);
            }
            4 => {
                let verb = self.dice.one_of(&["restart", "kill", "power-off", "stall"]);
                self.is_far_awake = false;
                self.draft.fault_for(from, &format!("{verb} {far}"), lasts);
            }
            5 => {
                self.draft.fault_for(from - 500, &format!("restart {far}"), 600);
                self.draft.fault_for(from, &cut_off, lasts);
            }
            _ => self.draft.fault_for(from, &cut_off, lasts),
        }
    }

    /// Stop a node before the news has reached it, or while it acts on that.
    fn interrupt(&mut self) {
        let earliest = if self.is_far_awake { self.from.midpoint(self.until) } else { self.until };
        let at = self.dice.between(earliest, self.until + 3000);
        let verb = self.dice.one_of(&["restart", "restart", "kill", "power-off", "stall", "partition"]);
        let (node, lasts) = (self.any_node(), self.dice.one_of(&[100, 100, 1000, 1000, 8000]));
        self.draft.fault_for(at, &format!("{verb} {node}"), lasts);
    }

    /// Retire a node before the news has reached it, or while it acts on that. No request goes to the second of three, so no
    /// change is lost with it.
    fn maybe_drain(&mut self) {
        if self.nodes < 3 || self.dice.chance(500) {
            return;
        }
        let at = self.dice.between(self.from.midpoint(self.until), self.until + 3000);
        let lasts = self.dice.one_of(&[1000, 1000, 8000]);
        self.draft.fault_for(at, "drain n2", lasts);
    }

    fn wrong_clock(&mut self) {
        let (node, sign, by) =
            (self.any_node(), self.dice.one_of(&["", "-"]), self.dice.one_of(&CLOCK_ERRORS));
        let clock = format!("clock {node} by {sign}{by}");
        match self.dice.below(4) {
            // It is right again before anything else happens, but has stamped a change.
            0 => {
                self.draft.fault_for(0, &clock, 1000);
                self.draft.set("topics.other.channels", ["stamped"]);
                self.draft.fault(500, format!("create other/stamped at {node}"));
            }
            1 => {
                let (at, lasts) = (self.meanwhile(), self.dice.one_of(&BRIEFLY));
                self.draft.fault_for(at, &clock, lasts);
            }
            _ => {
                let lasts = self.until + self.dice.below(3000);
                self.draft.fault_for(0, &clock, lasts);
            }
        }
    }

    fn into_draft(mut self) -> Draft {
        let length = self.draft.end_ms + TAIL_MS;
        // Only a long plan sees segments reclaimed, and has to fill some for that.
        let size = if length > 17_000 { 16_000 } else { 0 };
        let per_hour = self.messages * 3_600_000 / length;

        let mut draft = Draft::narrow(self.draft.seed, length);
        draft.set("nodes", self.nodes);
        draft.set("settings.segment_size", "64KiB");
        draft.set("settings.msg_timeout", "5s");
        // The channel `old` finishes every message, so that the topic keeps none by itself.
        draft.set("topics.t.channels", ["old", "c"]);
        draft.set("consumers.old.channel", "t/old");
        draft.set("consumers.c.channel", "t/c");
        draft.set("producers.p.topic", "t");
        draft.set("producers.p.rate", format!("{per_hour}/h"));
        draft.set("producers.p.size", size);
        draft.set("producers.p.keys.'json:/kind'", 5);

        self.draft.sort_faults();
        draft.add(self.draft);
        draft
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{faults::Size, recipe::Recipe};

    #[test]
    fn every_seed_draws_a_valid_plan_and_most_are_brief() {
        let seconds: u64 =
            (1..=500).map(|seed| Recipe::of(Size::Narrow).plan(seed).unwrap().length.as_secs()).sum();
        assert!(seconds < 500 * 30, "{seconds}");

        let all = String::from_iter((1..=500).map(|seed| draw(seed).to_string()));
        let words = "as new,over nsq,delete t/c,route:t=all,set t/c,by force,promote,dedupe=,dedupe=both,by json:/number,lease=,concurrency,add n,drain n,n3 from n1,by -72h,70000ms";
        words.split(',').for_each(|word| assert!(all.contains(word), "{word}"));
    }
}
