//! Makes a failure easier to understand: the faults that it needs, and the story of one message.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_machine::shrink::fewest;

use crate::{
    body::Key,
    history::{Event, Record},
    plan::{Action, Cable, Plan},
    process::{Life, Process},
    run::{Verdict, plan_of, run_plan},
    scenario::Scenario,
};

const RUNS_MAX: usize = 60;

#[derive(Clone)]
enum Fault {
    Node(usize, Action),
    Network(Cable),
}

/// List the fewest faults with which the run of `failed` still breaks its first invariant.
#[must_use]
pub fn shrink(failed: &Verdict, scenario: &Scenario, software: fn(Process) -> Life) -> String {
    let Some(invariant) = failed.findings.first().map(|finding| finding.invariant) else {
        return String::new();
    };
    let mut calm = plan_of(failed.seed, scenario);
    let mut faults =
        Vec::from_iter(calm.faults.cables.drain(..).map(|(at, cable)| (at, Fault::Network(cable))));
    // The checks expect a member that leaves for good to do so.
    for node in calm.nodes.staying() {
        faults.extend(calm.faults.nodes[node].drain(..).map(|(at, action)| (at, Fault::Node(node, action))));
    }
    faults.sort_by_key(|(at, _)| *at);
    let (all, mut runs) = (faults.len(), 0..RUNS_MAX);
    let needed = fewest(faults, |faults| {
        let run = || run_plan(failed.seed, scenario.name, with(calm.clone(), faults), false, software);
        runs.next().is_some() && run().findings.iter().any(|finding| finding.invariant == invariant)
    });
    let lines = needed.iter().map(|(at, fault)| match fault {
        Fault::Node(node, action) => format!("{:>9.3} node{node} {action:?}\n", at.as_secs_f64()),
        Fault::Network(cable) => format!("{:>9.3} {cable:?}\n", at.as_secs_f64()),
    });
    format!(
        "  {invariant} still breaks with {} of the {all} faults\n{}",
        needed.len(),
        String::from_iter(lines)
    )
}

fn with(mut plan: Plan, faults: &[(Duration, Fault)]) -> Plan {
    for (at, fault) in faults.iter().cloned() {
        match fault {
            Fault::Node(node, action) => plan.faults.nodes[node].push((at, action)),
            Fault::Network(cable) => plan.faults.cables.push((at, cable)),
        }
    }
    plan
}

/// List what happened to a message, and to the nodes since it was published. `None` if it never was.
#[must_use]
pub fn story(history: &[Record], message: Key) -> Option<String> {
    // The connections that hold the message, each with its id.
    let (mut commands, mut holders, mut story) = (BTreeSet::new(), BTreeMap::new(), String::new());
    for Record { at, node, event, .. } in history {
        let matters = match event {
            Event::Publish { op, keys, .. } => keys.contains(&message) && commands.insert(op),
            Event::Published(op) | Event::Refused(op, _) | Event::Unanswered(op) | Event::Silence(op, _) => {
                commands.contains(op)
            }
            Event::Delivered { conn, id, key, .. } if *key == Some(message) => {
                holders.insert(conn, id);
                true
            }
            Event::Touch(conn, id) => holders.get(conn) == Some(&id),
            Event::Finish(conn, id) | Event::Requeue(conn, id, _) => {
                holders.get(conn) == Some(&id) && holders.remove(conn).is_some()
            }
            Event::Left(conn) => holders.remove(conn).is_some(),
            Event::Fault(_) | Event::Down(_) | Event::Burnt | Event::Serving => !commands.is_empty(),
            _ => false,
        };
        if matters {
            story += &format!("{:>9.3} node{node} {event:?}\n", at.as_secs_f64());
        }
    }
    (!story.is_empty()).then_some(story)
}
