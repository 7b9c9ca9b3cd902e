//! Stalls of 1 to 6 s, single and repeated, for the check `recovery`: added to a drawn plan, or as a tiny plan of their own.
//!
//! A stall of a second goes unnoticed. After two or three the node is marked down, and a longer one reaches its failover.

use anyhow::Result;
use bruit_machine::dice::Dice;
use bruit_plans::plan::Mode;

use crate::draft::Draft;

/// How long a tiny plan goes on after its last fault. A backoff that has outlived the stall shows by then.
const TAIL_MS: u64 = 5000;

/// Faults that follow each other. Times are in milliseconds.
struct Series {
    draft: Draft,
    dice: Dice,
    /// When the next one may begin.
    now: u64,
}

impl Series {
    fn new(draft: Draft, from: u64) -> Self {
        let mut dice = Dice::new(draft.seed).fork(19);
        Self { now: from + dice.below(2000), dice, draft }
    }

    fn fault(&mut self, words: &str, lasts: u64) {
        self.draft.fault_for(self.now, words, lasts);
    }

    /// Stall a node once, or again and again at about the same pace. None begins after `latest`.
    fn stall(&mut self, node: &str, latest: u64) {
        let count = [1, 1, 2, 4, 10][self.dice.index(5)];
        let (lasts, pause) = (self.dice.between(1000, 5500), self.dice.between(1200, 4000));
        // A stopped process finds its packets in its sockets. A virtual machine that has moved does not.
        let loses_packets = self.dice.chance(400);
        for _ in 0..count {
            if self.now >= latest {
                break;
            }
            let lasts = lasts + self.dice.below(500);
            if loses_packets {
                let cut = lasts + self.dice.below(400);
                self.fault(&format!("partition {node}"), cut);
            }
            self.fault(&format!("stall {node}"), lasts);
            self.now += lasts + pause + self.dice.below(500);
        }
    }
}

pub(crate) fn add(draft: &mut Draft) -> Result<()> {
    let plan = draft.plan(Mode::Simulation)?;
    let mut series = Series::new(draft.part(), 0);
    series.now += series.dice.below(draft.length_ms / 2);
    let (node, _) = series.dice.one_of(&plan.nodes);
    series.stall(&node, draft.length_ms);
    draft.add(series.draft);
    Ok(())
}

/// A seed's tiny plan. Each node has a producer that is told of lone `OK`s, and one has the consumer of each channel.
pub(crate) fn draw(seed: u64) -> Draft {
    let mut series = Series::new(Draft::narrow(seed, 0), 3000);
    let nodes = [2, 2, 3, 3, 4][series.dice.index(5)];
    for _ in 0..[1, 1, 2, 3][series.dice.index(4)] {
        let node = format!("n{}", series.dice.between(1, nodes));
        if series.dice.chance(700) {
            series.stall(&node, 60_000);
        } else {
            let verb = ["restart", "restart", "kill", "power-off"][series.dice.index(4)];
            let lasts = [10, 500, 3000, 9000][series.dice.index(4)];
            series.fault(&format!("{verb} {node}"), lasts);
            series.now += lasts + series.dice.between(1500, 6000);
        }
    }

    let Series { mut draft, mut dice, now } = series;
    draft.length_ms = now + TAIL_MS;
    draft.set("nodes", nodes);
    draft.set("topics.t.channels", ["tcp", "web"]);
    for node in 1..=nodes {
        draft.table(
            &format!("producers.p{node}"),
            &format!("topic = 't', at = 'n{node}', protocol = 'http', rate = '2/s'"),
        );
    }
    for (channel, protocol) in [("tcp", "nsq"), ("web", "http")] {
        let node = dice.between(1, nodes);
        draft.table(
            &format!("consumers.{channel}"),
            &format!("channel = 't/{channel}', at = 'n{node}', protocol = '{protocol}'"),
        );
    }
    draft
}

#[cfg(test)]
mod tests {
    use bruit_plans::fault::Kind;

    use crate::{
        faults::Size,
        recipe::{Recipe, Slow},
    };

    #[test]
    fn ordinary_seeds_stall_a_node_once_and_repeatedly_also_among_two() {
        for size in [Size::Full, Size::Narrow] {
            let plans = Vec::from_iter((1..=200).map(|seed| Recipe::of(size).plan(seed).unwrap()));
            let stalls = |nodes, wanted: fn(usize) -> bool| {
                let mut plans = plans.iter().filter(|plan| plan.nodes.len() == nodes);
                plans.any(|plan| wanted(plan.faults.iter().filter(|it| it.kind == Kind::Stall).count()))
            };
            assert!(stalls(2, |count| count == 1) && stalls(2, |count| count >= 4), "{size:?}");
            assert!(stalls(3, |count| count >= 4), "{size:?}");
        }
    }

    #[test]
    fn every_plan_can_have_stalls() {
        for (seed, size) in (1..=60).zip([Size::Full, Size::Short, Size::Narrow].into_iter().cycle()) {
            let plan = Recipe { slow: Slow { stalls: true, ..Slow::default() }, ..Recipe::of(size) }
                .plan(seed)
                .unwrap();
            let kinds = [Kind::Stall, Kind::Restart, Kind::Kill, Kind::PowerOff];
            assert!(plan.faults.iter().any(|it| kinds.contains(&it.kind)), "{}", plan.to_toml(seed));
        }
    }
}
