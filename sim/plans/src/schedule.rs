//! The faults of one run: those of the plan, and those that the seed draws. Pure.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

use crate::{
    fault::{Fault, Kind, Target},
    plan::{Intensity, Mode, Plan},
};

/// Kinds of faults, and whether each hits the consumers instead of a node. `mild` draws from the first three.
const DECK: [(Kind, bool); 9] = [
    (Kind::Restart, false),
    (Kind::Disconnect, true),
    (Kind::Delay, false),
    (Kind::Kill, false),
    (Kind::PowerOff, false),
    (Kind::Partition, false),
    (Kind::Partition, true),
    (Kind::SlowDisk, false),
    (Kind::FillDisk, false),
];

/// This many faults of `rough` fit into a minute, whatever their gaps.
const WITHIN_A_MINUTE: usize = 7;

impl Plan {
    /// All faults in the order of their times. The same plan and seed give the same ones.
    pub fn schedule(&self, seed: u64) -> Vec<Fault> {
        faults(self, seed)
    }
}

fn faults(plan: &Plan, seed: u64) -> Vec<Fault> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut faults = plan.faults.clone();
    if let Some(intensity) = plan.random {
        let mut drawn = draw(intensity, plan, &mut rng);
        aim_at_first_node(plan, intensity, &mut drawn);
        if intensity == Intensity::Rough {
            drawn.extend(lost_answers(plan, &drawn));
        }
        faults.extend(drawn);
    }
    faults.sort_by_key(|fault| fault.at);
    for index in 0..faults.len() {
        if faults[index].target == Target::AnyNode {
            let on = |node: usize| Fault {
                name: plan.nodes[node].0.clone(),
                target: Target::Nodes(vec![node]),
                ..faults[index].clone()
            };
            let mut choices: Vec<Fault> = (0..plan.nodes.len()).map(on).collect();
            choices.shuffle(&mut rng);
            let free =
                choices.iter().position(|choice| !faults.iter().any(|other| choice.clashes_with(other)));
            if let Some(free) = free {
                faults[index] = choices.swap_remove(free);
            }
        }
    }
    // These found every node down already.
    faults.retain(|fault| fault.target != Target::AnyNode);
    faults
}

/// A program is given the first node, so that one suffers the first of each fault that ends a connection.
fn aim_at_first_node(plan: &Plan, intensity: Intensity, drawn: &mut [Fault]) {
    let kinds: &[Kind] = match intensity {
        Intensity::Mild => &[Kind::Restart],
        Intensity::Rough => &[Kind::Kill, Kind::PowerOff],
        Intensity::Jobs => &[Kind::Kill],
    };
    for kind in kinds {
        let Some(first) =
            drawn.iter_mut().find(|fault| fault.kind == *kind && fault.target == Target::AnyNode)
        else {
            continue;
        };
        let aimed = Fault { name: plan.nodes[0].0.clone(), target: Target::Nodes(vec![0]), ..first.clone() };
        if !plan.faults.iter().any(|written| aimed.clashes_with(written)) {
            *first = aimed;
        }
    }
}

/// Disconnect the plan's producers along with the consumers, so that the user's program meets a retried publish.
fn lost_answers(plan: &Plan, drawn: &[Fault]) -> Vec<Fault> {
    let is_wanted = matches!(plan.mode, Mode::Real { has_program: true, .. }) && !plan.producers.is_empty();
    let disconnects = drawn.iter().filter(|fault| is_wanted && fault.kind == Kind::Disconnect);
    let of_producers = |fault: &Fault| Fault {
        name: "producers".to_owned(),
        target: Target::Producers(None),
        ..fault.clone()
    };
    disconnects.map(of_producers).collect()
}

/// Whether a short run gets the three faults that break most clients, and far enough apart to meet one client each.
fn is_thorough(deck: &[(Kind, bool)]) -> bool {
    let is_vital = |(kind, _): &(Kind, bool)| matches!(kind, Kind::Kill | Kind::PowerOff | Kind::Disconnect);
    !deck.iter().skip(WITHIN_A_MINUTE).any(is_vital) && !deck.windows(2).any(|pair| pair.iter().all(is_vital))
}

/// Deal from a shuffled deck, so that every kind comes before any comes twice. No fault outlasts two gaps.
fn draw(intensity: Intensity, plan: &Plan, rng: &mut StdRng) -> Vec<Fault> {
    let length = plan.length;
    let (kinds, gap) = match intensity {
        Intensity::Mild => (&DECK[..3], 10..=20),
        Intensity::Rough => (&DECK[..], 4..=8),
        Intensity::Jobs => return round_of_jobs(plan, rng),
    };
    let (mut faults, mut at) = (Vec::new(), Duration::ZERO);
    loop {
        let mut deck = kinds.to_vec();
        deck.shuffle(rng);
        while faults.is_empty() && !is_thorough(&deck) {
            deck.shuffle(rng);
        }
        for (kind, hits_consumers) in deck {
            at += Duration::from_secs(rng.random_range(gap.clone()));
            if at >= length {
                return faults;
            }
            let seconds = match kind {
                Kind::Disconnect => 0,
                // Longer than the message timeout.
                Kind::Partition => 7,
                _ => rng.random_range(2..=7),
            };
            let by = Duration::from_millis(if kind.slows() { 20 * rng.random_range(2..=15) } else { 0 });
            let (name, target) = if hits_consumers {
                ("consumers", Target::Consumers(None))
            } else {
                ("any", Target::AnyNode)
            };
            let lasts = Duration::from_secs(seconds).min(length - at);
            faults.push(Fault { by, lasts, ..Fault::new(at, kind, name, target) });
        }
    }
}

/// The faults of `jobs`. The seed only shifts them a little, since their order matters: the backlog after the full disks
/// keeps a worker busy while it is killed.
fn round_of_jobs(plan: &Plan, rng: &mut StdRng) -> Vec<Fault> {
    let all = Target::Nodes((0..plan.nodes.len()).collect());
    let round = [
        (1000, Kind::Disconnect, "consumers", Target::Consumers(None), 0),
        (1000, Kind::Disconnect, "producers", Target::Producers(None), 0),
        // Longer than the 15 s for which bruit's clients retry, so that the program sees a publish fail.
        (2500, Kind::FillDisk, "all", all, 17),
        (20_000, Kind::Disconnect, "consumers", Target::Consumers(None), 0),
        (21_500, Kind::Kill, "program", Target::Program, 0),
        (23_500, Kind::Kill, "program", Target::Program, 0),
        (25_500, Kind::Kill, "program", Target::Program, 0),
        // Not earlier: a duplicate of the whole backlog would make up for the jobs that a program drops at a kill.
        (26_500, Kind::Disconnect, "producers", Target::Producers(None), 0),
        (28_000, Kind::Kill, "any", Target::AnyNode, 1),
    ];
    // A simulated program gets no signals, and no trap holds its `OK` for one more kill.
    let has_process = matches!(plan.mode, Mode::Real { has_program: true, .. });
    let stops = [(22_500, Kind::Restart), (24_500, Kind::Restart), (26_000, Kind::Kill)]
        .map(|(at_ms, kind)| (at_ms, kind, "program", Target::Program, 0));
    let has_program = matches!(plan.mode, Mode::Real { has_program: true, .. } | Mode::Test);
    let mut faults = Vec::new();
    for (at_ms, kind, name, target, seconds) in
        round.into_iter().chain(stops.into_iter().filter(|_| has_process))
    {
        let at = Duration::from_millis(at_ms + 100 * rng.random_range(0..5_u64));
        if at < plan.length && (has_program || target != Target::Program) {
            let lasts = Duration::from_secs(seconds).min(plan.length - at);
            faults.push(Fault { lasts, ..Fault::new(at, kind, name, target) });
        }
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(faults: &str) -> Plan {
        let mode = Mode::Real { nodes: 3, has_program: false };
        Plan::parse(&format!("faults = {faults}"), "plan.toml".as_ref(), mode).unwrap()
    }

    #[test]
    fn a_seed_draws_faults_that_can_be_written_down_and_overlap_no_more_than_promised() {
        for (name, at_once) in [("'mild'", 1), ("'rough'", 2), ("'jobs'", 2)] {
            for seed in 0..100 {
                let drawn = faults(&plan(name), seed);
                assert!(drawn.len() >= 2);
                assert_eq!(drawn, faults(&plan(name), seed));
                let written = Vec::from_iter(drawn.iter().map(Fault::line));
                assert_eq!(plan(&format!("{written:?}")).faults, drawn);
                let active = |at| {
                    drawn.iter().filter(|fault| (fault.at..=fault.at + fault.lasts).contains(&at)).count()
                };
                assert!(drawn.iter().all(|fault| active(fault.at) <= at_once), "{written:?}");
            }
        }
    }

    #[test]
    fn every_seed_stops_the_first_node_within_a_minute() {
        for seed in 0..500 {
            let has = |name, line: &str| {
                faults(&plan(name), seed).iter().any(|it| it.to_string().starts_with(line))
            };
            assert!(
                ["kill n1", "power-off n1", "disconnect consumers"].iter().all(|line| has("'rough'", line))
            );
            let drawn = faults(&plan("['rough', 'kill n1 for 1m']"), seed);
            assert_eq!(drawn.iter().filter(|it| it.kind.stops() && it.name == "n1").count(), 1);
        }
    }

    #[test]
    fn a_partition_cuts_both_ways_and_only_between_its_sides() {
        let cuts = |text| {
            [(0, 1), (1, 0), (0, 2), (1, 2)].map(|(one, other)| plan(text).faults[0].separates(one, other))
        };
        assert_eq!(cuts("'partition n1'"), [true, true, true, false]);
        assert_eq!(cuts("'partition n1 from n2'"), [true, true, false, false]);
    }
}
