//! Puts a drawn plan on slow links: far regions, a host on a thin line, and replicas that turn slow.
//!
//! **Invariant:** every line can carry twice the plan's load, so a backlog that stays is the nodes' fault.

use anyhow::Result;
use bruit_machine::dice::Dice;
use bruit_plans::plan::{Mode, Plan};

use crate::draft::Draft;

/// The time between two large messages.
const BULK_EVERY_S: u64 = 12;

/// What is added to a plan.
struct Links<'a> {
    draft: Draft,
    plan: &'a Plan,
    dice: Dice,
    /// Milliseconds, by the two ends with a dot between them. Where two overlap, the later one counts.
    round_trips: Vec<(String, u64)>,
}

pub(crate) fn slow_down(draft: &mut Draft) -> Result<()> {
    let plan = draft.plan(Mode::Simulation)?;
    let dice = Dice::new(draft.seed).fork(13);
    let mut links = Links { draft: draft.part(), plan: &plan, dice, round_trips: Vec::new() };
    let has_regions = links.dice.chance(500);
    if has_regions {
        links.regions();
    }
    if !has_regions || links.dice.chance(600) {
        links.thin_line();
    }
    if links.dice.chance(300) {
        links.slow_replica();
    }

    for (ends, ms) in links.round_trips {
        links.draft.set(&format!("round_trips.{ends}"), format!("{ms}ms"));
    }
    draft.add(links.draft);
    Ok(())
}

impl Links<'_> {
    fn node(&mut self) -> String {
        self.plan.nodes[self.dice.index(self.plan.nodes.len())].0.clone()
    }

    fn for_a_while(&mut self, fault: &str) {
        let length = self.plan.length.as_millis() as u64;
        let (at, lasts) = (self.dice.between(1000, length / 2), self.dice.between(1500, length));
        self.draft.fault_for(at, fault, lasts);
    }

    /// Two regions of any sizes. Sometimes the nodes are not told of them.
    fn regions(&mut self) {
        let names = Vec::from_iter(self.plan.nodes.iter().map(|(name, _)| name));
        let (eu, us) = names.split_at(1 + self.dice.index(names.len() - 1));
        let ms = self.dice.one_of(&[30, 70, 70, 150, 300]);
        if self.dice.chance(750) {
            self.draft.table("regions", &format!("eu = {eu:?}, us = {us:?}"));
            self.round_trips.push(("eu.us".to_owned(), ms));
            return;
        }
        for near in eu {
            self.round_trips.extend(us.iter().map(|far| (format!("{near}.{far}"), ms)));
        }
    }

    /// The load so far takes up to a quarter of the line.
    fn thin_line(&mut self) {
        let node = self.node();
        let kbits = self.dice.one_of(&[512, 1000, 2000]).max((4 * 8 * self.plan.line_load()).div_ceil(1000));
        if self.dice.chance(600) {
            self.draft.set(&format!("hosts.{node}.link_rate"), format!("{kbits}kbit/s"));
        } else {
            self.for_a_while(&format!("throttle {node} to {kbits}kbit/s"));
        }
        if self.dice.chance(500) {
            // First, so that another region stays as far as it is.
            self.round_trips.insert(0, (format!("{node}.all"), 40));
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
        self.draft.set("topics.scans.channels", ["archive"]);
        self.draft.table(
            "producers.scanner",
            &format!("topic = 'scans', rate = '1/{BULK_EVERY_S}s', size = {size}, at = '{node}'"),
        );
        self.draft.table("consumers.archive", "channel = 'scans/archive', ready = 1");
    }

    fn slow_replica(&mut self) {
        let (node, ms) = (self.node(), self.dice.one_of(&[50, 200, 200, 450]));
        self.for_a_while(&format!("delay {node} by {ms}ms"));
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        faults::Size,
        recipe::{Recipe, Slow},
    };

    #[test]
    fn every_plan_has_slow_links_that_carry_twice_its_load() {
        let mut all = String::new();
        for (seed, size) in (0..100).zip([Size::Full, Size::Short].into_iter().cycle()) {
            let plan = Recipe { slow: Slow { links: true, ..Slow::default() }, ..Recipe::of(size) }
                .plan(seed)
                .unwrap();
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
