//! Narrow plans in which one disk is destroyed at any moment, mostly while a stand-in has only the newest messages.
//!
//! All messages are published at `a1`. Its replica is `b1`, the only node of the other zone, and another node of its own zone
//! stands in. Three messages exceed the 32 KiB that a stand-in would get at once. Some always fail, and become dead letters.

use bruit_machine::dice::Dice;

/// The ways in which a replica is away and keeps its place.
pub(crate) const ABSENCES: [&str; 8] =
    ["restart", "restart", "kill", "power-off", "partition", "partition", "stall", "hang-disk"];

/// How long a plan goes on after its last fault.
const TAIL_MS: u64 = 1000;

/// A plan while it is being drawn. Times are in milliseconds.
struct Draft {
    dice: Dice,
    /// How many nodes the owner's zone has.
    zone_size: u64,
    /// When the trouble begins, and when it is over.
    from: u64,
    end: u64,
    faults: Vec<(u64, String)>,
    lines: Vec<String>,
}

/// The fault that takes a disk without asking the mesh.
pub(crate) fn destroy(node: &str, lasts: u64) -> String {
    format!("destroy {node} for {lasts}ms with lone_oks=excused")
}

/// The text of a seed's plan.
pub(crate) fn draw(seed: u64) -> String {
    let mut dice = Dice::new(seed);
    let (zone_size, from) = (if dice.chance(300) { 3 } else { 2 }, dice.between(4000, 5000));
    let mut draft = Draft { dice, zone_size, from, end: 0, faults: Vec::new(), lines: Vec::new() };
    draft.clients();
    match draft.dice.below(10) {
        0 => draft.dying_disk(),
        1..4 => draft.owner_leaves(),
        _ => draft.owner_is_lost(),
    }
    draft.text(seed)
}

impl Draft {
    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.dice.index(choices.len())]
    }

    fn line(&mut self, line: impl Into<String>) {
        self.lines.push(line.into());
    }

    fn fault(&mut self, at: u64, text: impl Into<String>) {
        self.faults.push((at, text.into()));
        self.end = self.end.max(at);
    }

    fn fault_for(&mut self, at: u64, text: &str, lasts: u64) {
        self.fault(at, format!("{text} for {lasts}ms"));
        self.end = self.end.max(at + lasts);
    }

    /// A node that may stand in.
    fn neighbour(&mut self) -> String {
        format!("a{}", self.dice.between(2, self.zone_size))
    }

    fn clients(&mut self) {
        // NSQ's protocol cannot say that an `OK` is on one disk.
        let (when_alone, protocol) = self.one_of(&[
            ("wait", "nsq"),
            ("wait", "http"),
            ("wait", "http"),
            ("accept", "http"),
            ("refuse", "nsq"),
        ]);
        self.line(format!("settings.when_alone = '{when_alone}'"));
        let producer = format!("topic = 't', at = 'a1', size = 12000, protocol = '{protocol}'");
        self.line(format!("producers.p = {{ {producer}, rate = '2/s' }}"));
        if self.dice.chance(300) {
            let defer = self.one_of(&["4s", "10s"]);
            self.line(format!("producers.later = {{ {producer}, rate = '1/s', defer = '{defer}' }}"));
        }

        // A slow consumer still has old messages when the replica goes.
        let (takes, protocol) = (self.one_of(&["0s", "0s", "700ms"]), self.one_of(&["nsq", "nsq", "http"]));
        let has_retries = self.dice.chance(400);
        let (attempts, fails) = if has_retries { (2, 50) } else { (1, 0) };
        self.line(format!("policies.'t/c' = {{ max-attempts = {attempts}, backoff = '50ms 50ms' }}"));
        self.line(format!(
            "consumers.c = {{ channel = 't/c', at = 'a2', protocol = '{protocol}', ready = 1, takes = '{takes}', poison = '40%', fails = '{fails}%' }}"
        ));
        if has_retries {
            self.fault(self.from - 500, "set t/c with backoff=15s 15s");
        }
    }

    /// The owner's disk hangs for about as long as it takes to count as failed, and works for less than a copy takes.
    fn dying_disk(&mut self) {
        self.line("round_trips.a1.all = '60ms'");
        let lasts = self.dice.between(9000, 16_000);
        self.fault_for(self.from, "hang-disk a1", lasts);
        let at = self.from + lasts + self.dice.between(20, 200);
        self.fault(at, destroy("a1", 500));
    }

    fn owner_is_lost(&mut self) {
        let at = self.from + self.dice.between(200, 5000);
        self.replica_is_away(at, 400);
        let lasts = self.one_of(&[500, 500, 7000]);
        self.fault(at, destroy("a1", lasts));
        if self.dice.chance(700) {
            let (verb, node) = (self.one_of(&["restart", "restart", "kill", "drain"]), self.neighbour());
            let (after, lasts) = (self.dice.between(3000, 11_000), self.one_of(&[500, 500, 7000]));
            self.fault_for(at + after, &format!("{verb} {node}"), lasts);
        }
    }

    /// The owner stops or retires. A disk is lost meanwhile, or as soon as its node is back.
    fn owner_leaves(&mut self) {
        let at = self.from + self.dice.between(2000, 5000);
        let replica_back = self.replica_is_away(at, 800);
        let verb = self.one_of(&["restart", "kill", "drain"]);
        let (node, earliest) = if verb == "drain" {
            self.fault_for(at, "drain a1", 500);
            // The drain may leave the last copy with another node, whose disk would be the second to go.
            ("a1", at)
        } else {
            let owner_back = replica_back + self.dice.below(4000);
            self.fault_for(at, &format!("{verb} a1"), owner_back - at);
            self.one_of(&[("a1", owner_back), ("a2", self.from), ("b1", replica_back)])
        };
        let lost = self.dice.between(earliest, self.end + 3000);
        self.fault(lost, destroy(node, 500));
    }

    /// The replica misses what happens before the owner is `gone`, and mostly the takeover too. Return when it is back.
    fn replica_is_away(&mut self, gone: u64, replays_per_mille: u64) -> u64 {
        let (verb, back) = (self.one_of(&ABSENCES), gone + self.dice.between(4000, 15_000));
        self.fault_for(self.from, &format!("{verb} b1"), back - self.from);

        for (verb, per_mille) in [("replay", replays_per_mille), ("redrive", 250), ("promote", 150)] {
            if !self.dice.chance(per_mille) {
                continue;
            }
            let latest = if self.dice.chance(800) { self.from.midpoint(gone) } else { back };
            let at = self.dice.between(self.from - 300, latest);
            self.fault(at, format!("{verb} t/c at {}", if at < gone { "a1" } else { "a2" }));
            if verb == "replay" {
                self.line("policies.t.keep = '1h'");
            }
            // Otherwise what comes back is finished before anything can happen to it.
            if self.dice.chance(600) {
                self.fault(at - 100, "kill t/c for 1h");
            }
        }
        back
    }

    fn text(mut self, seed: u64) -> String {
        self.faults.sort_by_key(|(at, _)| *at);
        let faults =
            String::from_iter(self.faults.iter().map(|(at, text)| format!("    \"{at}ms {text}\",\n")));
        let (length, zone_size, rest) = (self.end + TAIL_MS, self.zone_size, self.lines.join("\n"));
        format!(
            "seed = {seed}\nlength = '{length}ms'\nfaults = [\n{faults}]\nsettle = '3m'\naudit = 'clients'\n\
             nodes = {{ a = {zone_size}, b = 1 }}\nsettings.segment_size = '64KiB'\nsettings.msg_timeout = '5s'\n\
             topics.t.channels = ['c']\n{rest}\n"
        )
    }
}

#[cfg(test)]
mod tests {
    use crate::mesh::{self, Size};

    #[test]
    fn every_seed_destroys_one_disk_without_asking() {
        for size in [Size::NarrowLostDisk, Size::LostDisk] {
            let mut all = String::new();
            for seed in 1..=100 {
                let plan = mesh::plan(seed, size).unwrap();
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
