//! Narrow plans in which one disk is destroyed at any moment, mostly while a stand-in has only the newest messages.
//!
//! All messages are published at `a1`. Its replica is `b1`, the only node of the other zone, and another node of its own zone
//! stands in. Three messages exceed the 32 KiB that a stand-in would get at once. Some always fail, and become dead letters.

use bruit_machine::dice::Dice;

use crate::draft::Draft;

/// The ways in which a replica is away and keeps its place.
pub(crate) const ABSENCES: [&str; 8] =
    ["restart", "restart", "kill", "power-off", "partition", "partition", "stall", "hang-disk"];

/// How long a plan goes on after its last fault.
const TAIL_MS: u64 = 1000;

/// What happens in a plan. Times are in milliseconds.
struct Story {
    draft: Draft,
    dice: Dice,
    /// How many nodes the owner's zone has.
    zone_size: u64,
    /// When the trouble begins.
    from: u64,
}

/// The fault that takes a disk without asking the mesh.
pub(crate) fn destroy(node: &str, lasts: u64) -> String {
    format!("destroy {node} for {lasts}ms with lone_oks=excused")
}

pub(crate) fn draw(seed: u64) -> Draft {
    let mut dice = Dice::new(seed);
    let (zone_size, from) = (if dice.chance(300) { 3 } else { 2 }, dice.between(4000, 5000));
    let mut draft = Draft::narrow(seed, 0);
    draft.table("nodes", &format!("a = {zone_size}, b = 1"));
    draft.set("settings.segment_size", "64KiB");
    draft.set("settings.msg_timeout", "5s");
    draft.set("topics.t.channels", ["c"]);

    let mut story = Story { draft, dice, zone_size, from };
    story.clients();
    match story.dice.below(10) {
        0 => story.dying_disk(),
        1..4 => story.owner_leaves(),
        _ => story.owner_is_lost(),
    }
    story.draft.sort_faults();
    story.draft.length_ms = story.draft.end_ms + TAIL_MS;
    story.draft
}

impl Story {
    /// A node that may stand in.
    fn neighbour(&mut self) -> String {
        format!("a{}", self.dice.between(2, self.zone_size))
    }

    fn clients(&mut self) {
        // NSQ's protocol cannot say that an `OK` is on one disk.
        let (when_alone, protocol) = self.dice.one_of(&[
            ("wait", "nsq"),
            ("wait", "http"),
            ("wait", "http"),
            ("accept", "http"),
            ("refuse", "nsq"),
        ]);
        self.draft.set("settings.when_alone", when_alone);
        let producer = format!("topic = 't', at = 'a1', size = 12000, protocol = '{protocol}'");
        self.draft.table("producers.p", &format!("{producer}, rate = '2/s'"));
        if self.dice.chance(300) {
            let defer = self.dice.one_of(&["4s", "10s"]);
            self.draft.table("producers.later", &format!("{producer}, rate = '1/s', defer = '{defer}'"));
        }

        // A slow consumer still has old messages when the replica goes.
        let (takes, protocol) =
            (self.dice.one_of(&["0s", "0s", "700ms"]), self.dice.one_of(&["nsq", "nsq", "http"]));
        let has_retries = self.dice.chance(400);
        let (attempts, fails) = if has_retries { (2, 50) } else { (1, 0) };
        self.draft.table("policies.'t/c'", &format!("max-attempts = {attempts}, backoff = '50ms 50ms'"));
        self.draft.table("consumers.c", &format!("channel = 't/c', at = 'a2', protocol = '{protocol}', ready = 1, takes = '{takes}', poison = '40%', fails = '{fails}%'"));
        if has_retries {
            self.draft.fault(self.from - 500, "set t/c with backoff=15s 15s");
        }
    }

    /// The owner's disk hangs for about as long as it takes to count as failed, and works for less than a copy takes.
    fn dying_disk(&mut self) {
        self.draft.set("round_trips.a1.all", "60ms");
        let lasts = self.dice.between(9000, 16_000);
        self.draft.fault_for(self.from, "hang-disk a1", lasts);
        let at = self.from + lasts + self.dice.between(20, 200);
        self.draft.fault(at, destroy("a1", 500));
    }

    fn owner_is_lost(&mut self) {
        let at = self.from + self.dice.between(200, 5000);
        self.replica_is_away(at, 400);
        let lasts = self.dice.one_of(&[500, 500, 7000]);
        self.draft.fault(at, destroy("a1", lasts));
        if self.dice.chance(700) {
            let (verb, node) = (self.dice.one_of(&["restart", "restart", "kill", "drain"]), self.neighbour());
            let (after, lasts) = (self.dice.between(3000, 11_000), self.dice.one_of(&[500, 500, 7000]));
            self.draft.fault_for(at + after, &format!("{verb} {node}"), lasts);
        }
    }

    /// The owner stops or retires. A disk is lost meanwhile, or as soon as its node is back.
    fn owner_leaves(&mut self) {
        let at = self.from + self.dice.between(2000, 5000);
        let replica_back = self.replica_is_away(at, 800);
        let verb = self.dice.one_of(&["restart", "kill", "drain"]);
        let (node, earliest) = if verb == "drain" {
            self.draft.fault_for(at, "drain a1", 500);
            // The drain may leave the last copy with another node, whose disk would be the second to go.
            ("a1", at)
        } else {
            let owner_back = replica_back + self.dice.below(4000);
            self.draft.fault_for(at, &format!("{verb} a1"), owner_back - at);
            self.dice.one_of(&[("a1", owner_back), ("a2", self.from), ("b1", replica_back)])
        };
        let lost = self.dice.between(earliest, self.draft.end_ms + 3000);
        self.draft.fault(lost, destroy(node, 500));
    }

    /// The replica misses what happens before the owner is `gone`, and mostly the takeover too. Return when it is back.
    fn replica_is_away(&mut self, gone: u64, replays_per_mille: u64) -> u64 {
        let (verb, back) = (self.dice.one_of(&ABSENCES), gone + self.dice.between(4000, 15_000));
        self.draft.fault_for(self.from, &format!("{verb} b1"), back - self.from);

        for (verb, per_mille) in [("replay", replays_per_mille), ("redrive", 250), ("promote", 150)] {
            if !self.dice.chance(per_mille) {
                continue;
            }
            let latest = if self.dice.chance(800) { self.from.midpoint(gone) } else { back };
            let at = self.dice.between(self.from - 300, latest);
            self.draft.fault(at, format!("{verb} t/c at {}", if at < gone { "a1" } else { "a2" }));
            if verb == "replay" {
                self.draft.set("policies.t.keep", "1h");
            }
            // Otherwise what comes back is finished before anything can happen to it.
            if self.dice.chance(600) {
                self.draft.fault(at - 100, "kill t/c for 1h");
            }
        }
        back
    }
}

#[cfg(test)]
mod tests {
    use crate::{faults::Size, recipe::Recipe};

    #[test]
    fn every_seed_destroys_one_disk_without_asking() {
        for size in [Size::NarrowLostDisk, Size::LostDisk] {
            let mut all = String::new();
            for seed in 1..=100 {
                let plan = Recipe::of(size).plan(seed).unwrap();
                let text = plan.to_toml(seed);
                assert!(text.matches(" destroy ").count() == 1 && !text.contains("when safe"), "{text}");
                assert_eq!(plan.disk_scale(), 1, "{text}");
                all += &text;
            }
            let words = "replay,redrive,promote,backoff,defer,max-attempts,drain,hang-disk,refuse";
            words.split(',').for_each(|word| assert!(all.contains(word), "{word}"));
        }
    }
}
