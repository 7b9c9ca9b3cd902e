//! Writes the plan of a run as a user's plan, for `bruit simulate` and `bruit dev --chaos`.
//!
//! The nodes, their settings, the topics and the faults are the run's. The load is an average of what its clients did.

use std::{collections::BTreeMap, fmt::Write, path::Path, time::Duration};

use bruit_plans::{fault::Fault, plan::Mode};
use bruit_wire::show_duration;

use super::{Plan, faults::FOR_GOOD};
use crate::history::{Event, Record};

/// How long a plan goes on after its last fault.
const TAIL: Duration = Duration::from_secs(1);
/// How long a node runs between two faults that stop it.
const BREATH: Duration = Duration::from_millis(50);

/// Return the nodes and the topics of `plan`, which is enough to judge losses.
pub fn outline(plan: &Plan) -> bruit_plans::plan::Plan {
    parsed(&(nodes(plan) + &topics(plan)), "")
}

/// Return a `text` from this file as a plan with a `name`.
///
/// # Panics
/// It is not a valid plan, which is a bug here.
pub fn parsed(text: &str, name: &str) -> bruit_plans::plan::Plan {
    bruit_plans::plan::Plan::parse(text, Path::new(name), Mode::Test)
        .unwrap_or_else(|error| panic!("{error}\n{text}"))
}

/// Return the text of a plan file that comes close to the run of `seed`, which had this `history`.
pub fn to_toml(plan: &Plan, seed: u64, history: &[Record]) -> String {
    let (faults, length) = faults(plan);
    let lines = String::from_iter(faults.iter().map(|fault| format!("    {:?},\n", fault.line())));
    let head = format!("seed = {seed}\nlength = {:?}\nfaults = [\n{lines}]\n", show_duration(length));
    [head, nodes(plan), settings(plan), topics(plan), producers(plan, history), consumers(plan)].join("\n")
}

/// Return the faults, and the length of a plan that has room for them.
fn faults(plan: &Plan) -> (Vec<Fault>, Duration) {
    let (mut faults, mut length) = (Vec::new(), plan.faults.end);
    // In a run a fault waits for a node that is down, and a plan has to say so.
    let mut up_at = vec![Duration::ZERO; plan.nodes.members];

    for mut fault in plan.faults.list.iter().filter(|fault| fault.at < plan.faults.end).cloned() {
        if fault.kind.stops() {
            fault.at = fault.nodes().iter().map(|node| up_at[*node]).fold(fault.at, Duration::max);
            if fault.at >= FOR_GOOD {
                continue;
            }
            fault.nodes().iter().for_each(|node| up_at[*node] = fault.end() + BREATH);
        }
        length = length.max(if fault.lasts < FOR_GOOD { fault.end() } else { fault.at });
        faults.push(fault);
    }

    length += TAIL;
    for fault in &mut faults {
        fault.lasts = fault.lasts.min(length - fault.at);
    }
    faults.sort_by_key(|fault| fault.at);
    (faults, length)
}

fn nodes(plan: &Plan) -> String {
    format!("[nodes]\nall = {:?}\n", &plan.nodes.names()[..plan.nodes.members])
}

fn settings(Plan { nodes, .. }: &Plan) -> String {
    let mut text = "[settings]\ngossip_profile = \"lan\"\ntopic_durability = \"os-*=os\"\n".to_owned();
    text += &format!("segment_size = {}\ncache_size = {}\n", nodes.segment_size, nodes.cache_bytes);
    if !nodes.relays {
        // A plan's consumers do not return to a node that was down, so its messages would be left there.
        text += "# The run had relay = \"off\", and consumers that stayed with their nodes.\n";
    }
    if nodes.refuses_alone {
        text += "when_alone = \"refuse\"\n";
    }
    text
}

fn topics(plan: &Plan) -> String {
    let mut text = "[topics]\n".to_owned();
    for topic in &plan.topics {
        let channels = Vec::from_iter(topic.channels.iter().map(|channel| &channel.name));
        // Writing into a string cannot fail.
        let _ = writeln!(text, "{:?} = {{ channels = {channels:?} }}", topic.name);
    }
    text
}

/// One producer for each topic, at the rate at which the run's publishers have tried.
fn producers(plan: &Plan, history: &[Record]) -> String {
    let mut sent = vec![0; plan.topics.len()];
    for record in history {
        if let Event::Publish { topic, keys, .. } = &record.event {
            sent[*topic] += keys.len() as u64;
        }
    }

    let (mut text, size) = ("[producers]\n".to_owned(), plan.clients.body_len);
    for (index, (topic, sent)) in plan.topics.iter().zip(sent).enumerate() {
        let rate = (sent * 1000 / plan.faults.end.as_millis().max(1) as u64).max(1);
        let _ = writeln!(
            text,
            "producer{index} = {{ topic = {:?}, rate = \"{rate}/s\", size = {size} }}",
            topic.name
        );
    }
    text
}

fn consumers(plan: &Plan) -> String {
    let mut counts = BTreeMap::new();
    for consumer in &plan.clients.consumers {
        *counts.entry(consumer.place).or_insert(0) += 1;
    }

    let mut text = "[consumers]\n".to_owned();
    for (index, (place, count)) in counts.into_iter().enumerate() {
        let channel = plan.name(place);
        let _ = writeln!(text, "consumer{index} = {{ channel = {channel:?}, count = {count} }}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::{SCENARIOS, regressions::REGRESSIONS};
    use bruit_machine::dice::Dice;

    #[test]
    fn every_scenario_gives_a_plan_that_both_commands_accept() {
        for scenario in SCENARIOS.into_iter().chain(REGRESSIONS) {
            for seed in 0..20 {
                let plan = scenario.plan(&mut Dice::new(seed));
                let text = to_toml(&plan, seed, &[]);
                for mode in [Mode::Simulation, Mode::Real { nodes: 3, has_program: false }] {
                    let read = bruit_plans::plan::Plan::parse(&text, Path::new(scenario.name), mode);
                    let read = read.unwrap_or_else(|error| panic!("{error}\n{text}"));
                    assert_eq!(read.nodes.len(), plan.nodes.members);
                    assert_eq!(read.schedule(seed), faults(&plan).0, "{text}");
                }
            }
        }
    }

    #[test]
    fn a_fault_waits_for_its_node_and_one_that_never_ends_lasts_as_long_as_the_plan() {
        let mut plan = SCENARIOS[1].plan(&mut Dice::new(1));
        plan.faults.end = Duration::from_secs(4);
        for (at, line) in [(1, "kill node0 for 2s"), (2, "power-off node0 for 1h"), (3, "kill node0")] {
            plan.faults.add(Duration::from_secs(at), line);
        }
        let lines = Vec::from_iter(faults(&plan).0.iter().map(Fault::line));
        assert_eq!(lines, ["1s kill node0 for 2s", "3s50ms power-off node0 for 1s950ms"]);
    }
}
