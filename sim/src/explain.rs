//! Makes a failure easier to understand: the faults that it needs, and the story of one message.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use bruit_machine::shrink::fewest;
use bruit_plans::fault::Fault;

use crate::{
    body::Key,
    history::{Event, Record},
    plan::{Plan, faults::FOR_GOOD},
    process::{Life, Process},
    run::{Verdict, plan_of, run_plan},
    scenario::Scenario,
};

const RUNS_MAX: usize = 60;

/// A run with as few faults as its failure needs. It is displayed as a sentence and the faults.
#[derive(Debug)]
pub struct Smallest {
    /// Its plan.
    pub plan: Plan,
    /// Its run, if it has fewer faults than the original.
    pub verdict: Option<Verdict>,
    invariant: &'static str,
    /// How many faults the original has.
    of: usize,
}

/// Find the fewest faults with which the run of `failed` still breaks its first invariant. `None` if it breaks none.
pub fn shrink(failed: &Verdict, scenario: &Scenario, software: fn(Process) -> Life) -> Option<Smallest> {
    let invariant = failed.findings.first()?.invariant;
    let whole = plan_of(failed.seed, scenario);
    let all = &whole.faults.list;
    let mut smallest = Smallest { plan: whole.clone(), verdict: None, invariant, of: all.len() };

    // The checks expect a member that leaves for good to do so.
    let is_fixed = |fault: &Fault| fault.kind.stops() && fault.lasts >= FOR_GOOD;
    let optional = (0..all.len()).filter(|position| !is_fixed(&all[*position])).collect();

    let mut runs = 0..RUNS_MAX;
    fewest(optional, |positions| {
        if runs.next().is_none() {
            return false;
        }
        let kept = all.iter().enumerate().filter(|(at, fault)| is_fixed(fault) || positions.contains(at));
        let mut plan = whole.clone();
        plan.faults.list = kept.map(|(_, fault)| fault.clone()).collect();

        let verdict = run_plan(failed.seed, scenario.name, plan.clone(), false, software);
        let fails = verdict.findings.iter().any(|finding| finding.invariant == invariant);
        if fails {
            (smallest.plan, smallest.verdict) = (plan, Some(verdict));
        }
        fails
    });
    Some(smallest)
}

impl fmt::Display for Smallest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults = &self.plan.faults.list;
        writeln!(f, "  {} still breaks with {} of the {} faults", self.invariant, faults.len(), self.of)?;
        faults.iter().try_for_each(|fault| writeln!(f, "    {}", fault.line()))
    }
}

/// List what happened to a message, and to the nodes since it was published. `None` if it never was.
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
