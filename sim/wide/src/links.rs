//! Puts a drawn plan on slow links: far regions, a host on a thin line, and replicas that turn slow.
//!
//! **Invariant:** every line can carry twice the plan's load, so a backlog that stays is the nodes' fault.

use anyhow::Result;
use bruit_chaos::{Mode, Plan};
use bruit_machine::dice::Dice;

/// The time between two large messages.
const BULK_EVERY_S: u64 = 12;

/// What is added to a plan.
struct Draft<'a> {
    plan: &'a Plan,
    dice: Dice,
    lines: Vec<String>,
    faults: Vec<String>,
}

/// Add to the `text` of a seed's plan, which has only dotted keys.
pub(crate) fn slow_down(text: &str, seed: u64) -> Result<String> {
    let plan = Plan::parse(text, "plan".as_ref(), Mode::Simulation)?;
    let mut draft =
        Draft { plan: &plan, dice: Dice::new(seed).fork(13), lines: Vec::new(), faults: Vec::new() };
    let has_regions = draft.dice.chance(500);
    if has_regions {
        draft.regions();
    }
    if !has_regions || draft.dice.chance(600) {
        draft.thin_line();
    }
    if draft.dice.chance(300) {
        draft.slow_replica();
    }

    let faults = String::from_iter(draft.faults.iter().map(|line| format!("    {line:?},\n")));
    Ok(text.replacen("faults = [\n", &format!("faults = [\n{faults}"), 1) + &draft.lines.join("\n") + "\n")
}

impl Draft<'_> {
    fn one_of<const N: usize>(&mut self, choices: [u64; N]) -> u64 {
        choices[self.dice.index(N)]
    }

    fn node(&mut self) -> String {
        self.plan.nodes[self.dice.index(self.plan.nodes.len())].0.clone()
    }

    fn for_a_while(&mut self, fault: &str) {
        let length = self.plan.length.as_millis() as u64;
        let (at, lasts) = (self.dice.between(1000, length / 2), self.dice.between(1500, length));
        self.faults.push(format!("{at}ms {fault} for {lasts}ms"));
    }

    /// Two regions of any sizes. Sometimes the nodes are not told of them.
    fn regions(&mut self) {
        let names = Vec::from_iter(self.plan.nodes.iter().map(|(name, _)| name));
        let (eu, us) = names.split_at(1 + self.dice.index(names.len() - 1));
        let ms = self.one_of([30, 70, 70, 150, 300]);
        if self.dice.chance(750) {
            self.lines.push(format!("regions = {{ eu = {eu:?}, us = {us:?} }}"));
            self.lines.push(format!("round_trips.eu.us = \"{ms}ms\""));
            return;
        }
        for near in eu {
            self.lines.extend(us.iter().map(|far| format!("round_trips.{near}.{far} = \"{ms}ms\"")));
        }
    }

    /// The load so far takes up to a quarter of the line.
    fn thin_line(&mut self) {
        let node = self.node();
        let kbits = self.one_of([512, 1000, 2000]).max((4 * 8 * self.plan.line_load()).div_ceil(1000));
        if self.dice.chance(600) {
            self.lines.push(format!("hosts.{node}.link_rate = \"{kbits}kbit/s\""));
        } else {
            self.for_a_while(&format!("throttle {node} to {kbits}kbit/s"));
        }
        if self.dice.chance(500) {
            // First, so that another region stays as far as it is.
            self.lines.insert(0, format!("round_trips.{node}.all = \"40ms\""));
        }

        let has_room = (0..self.plan.nodes.len()).all(|node| self.plan.disk_of(node).is_none());
        if has_room && self.plan.length.as_secs() > BULK_EVERY_S && self.dice.chance(500) {
            self.bulk(&node, kbits * 1000 / 8);
        }
    }

    /// Messages that take another quarter, with their copies and their delivery. Each makes a replica late.
    fn bulk(&mut self, node: &str, bytes_per_second: u64) {
        let crossings = self.plan.config.copies.copies as u64;
        let size = (bytes_per_second * BULK_EVERY_S / 4 / crossings * 9 / 10).min(400_000);
        self.lines.extend([
            "topics.scans.channels = [\"archive\"]".to_owned(),
            format!("producers.scanner = {{ topic = \"scans\", rate = \"1/{BULK_EVERY_S}s\", size = {size}, at = {node:?} }}"),
            "consumers.archive = { channel = \"scans/archive\", ready = 1 }".to_owned(),
        ]);
    }

    fn slow_replica(&mut self) {
        let (node, ms) = (self.node(), self.one_of([50, 200, 200, 450]));
        self.for_a_while(&format!("delay {node} by {ms}ms"));
    }
}

#[cfg(test)]
mod tests {
    use crate::mesh::{Size, Slow, plan_on};

    #[test]
    fn every_plan_has_slow_links_that_carry_twice_its_load() {
        let mut all = String::new();
        for (seed, size) in (0..100).zip([Size::Full, Size::Short].into_iter().cycle()) {
            let plan = plan_on(seed, size, Slow { links: true, ..Slow::default() }).unwrap();
            let text = plan.to_toml(seed);
            assert!(text.contains("bit/s") || text.contains("round_trips"), "{text}");
            if let Some((before, _)) = text.split_once("kbit/s") {
                let kbits: u64 = before.rsplit([' ', '"']).next().unwrap().parse().unwrap();
                assert!(2 * 8 * plan.line_load() <= kbits * 1000, "{text}");
            }
            all += &text;
        }
        for word in ["regions", "link_rate", " throttle ", "scanner", "by 450ms"] {
            assert!(all.contains(word), "{word}");
        }
    }
}
