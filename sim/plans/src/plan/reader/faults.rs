//! Reads a plan's `faults`, and checks that they go together.

use super::{FAULTS_MAX, Reader, Value, network::OTHER_BINARY};
use crate::{
    fault::{Fault, Kind, Scope, Target},
    plan::{Intensity, Mode},
};

impl<'a> Reader<'a> {
    pub(super) fn faults(&mut self, values: &'a [Value<'a>]) {
        let mut lines = Vec::new();
        for value in values {
            match self.text_of(value) {
                text @ ("mild" | "rough" | "jobs") if self.plan.binaries().next().is_some() => {
                    let problem = "draws faults that a node from another binary cannot have: list the faults";
                    self.complain(value, format!("{text} {problem}"));
                }
                "mild" => self.plan.random = Some(Intensity::Mild),
                "rough" => self.plan.random = Some(Intensity::Rough),
                "jobs" => self.plan.random = Some(Intensity::Jobs),
                text => match self.fault(text) {
                    Ok(fault) => {
                        self.plan.faults.push(fault);
                        lines.push(value);
                    }
                    Err(problem) => self.complain(value, format!("{text:?}: {problem}")),
                },
            }
        }

        // Faults may be listed in any order, so a backup may stand after its restore.
        for (index, value) in lines.into_iter().enumerate() {
            let fault = &self.plan.faults[index];
            if fault.lacks_backup(&self.plan.faults) {
                let (text, name) = (self.text_of(value), &fault.name);
                self.complain(value, format!("{text:?}: there is no \"backup {name}\" before it"));
            }
        }
    }

    fn fault(&self, text: &str) -> Result<Fault, String> {
        let plan = &self.plan;
        if plan.faults.len() == FAULTS_MAX {
            return Err(format!("a plan has at most {FAULTS_MAX} faults"));
        }
        let sources = &Vec::from_iter(plan.producers.iter().map(|it| it.via.clone()));
        let scope = Scope {
            names: &self.names,
            topics: &plan.topics,
            channels: &plan.channels,
            sources,
            length: plan.length,
        };
        let fault = Fault::parse(text, &scope)?;

        if let Some(other) = plan.faults.iter().find(|other| fault.surely_clashes_with(other)) {
            return Err(format!("it overlaps with \"{other}\""));
        }
        let can_stop_consumers = plan.mode == Mode::Test || plan.has_consumers();
        if fault.kind.stops() && matches!(fault.target, Target::Consumers(_)) && !can_stop_consumers {
            return Err(
                "only the plan's own [consumers] can be stopped, and your program as `program`".to_owned()
            );
        }
        if fault.kind.stops() && matches!(fault.target, Target::Producers(_)) && plan.producers.is_empty() {
            return Err(
                "only the plan's own [producers] can be stopped, and your program as `program`".to_owned()
            );
        }
        if fault.link_rate.is_some() && plan.binaries().next().is_some() {
            return Err(OTHER_BINARY.to_owned());
        }
        if let Some(node) = plan.binaries().find(|node| needs_this_binary(&fault, *node, plan.nodes.len())) {
            let name = &plan.nodes[node].0;
            return Err(format!(
                "{name} runs from another binary, so its network, disk and clock are out of reach"
            ));
        }
        if fault.kind == Kind::Add {
            if let Some(node) = fault.nodes().iter().find(|node| plan.adds(**node)) {
                return Err(format!("{} is added twice", plan.nodes[*node].0));
            }
            if (0..plan.nodes.len()).all(|node| plan.adds(node) || fault.nodes().contains(&node)) {
                return Err("at least one node has to run from the beginning".to_owned());
            }
        }
        Ok(fault)
    }
}

/// Whether a fault may have to reach into the process of `node`, which is one of so many `nodes`.
fn needs_this_binary(fault: &Fault, node: usize, nodes: usize) -> bool {
    let is_hit = fault.target == Target::AnyNode || fault.nodes().contains(&node);
    match fault.kind {
        Kind::Partition => {
            is_hit || (0..nodes).any(|other| fault.separates(other, node) || fault.separates(node, other))
        }
        Kind::Add => is_hit && fault.original().is_some(),
        Kind::Delay | Kind::Throttle | Kind::SlowCpu | Kind::Clock | Kind::Clone => is_hit,
        Kind::SlowDisk | Kind::FillDisk | Kind::FailDisk | Kind::HangDisk => is_hit,
        _ => false,
    }
}
