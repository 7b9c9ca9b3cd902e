//! How many messages were on one disk only, and when that ended. Pure.

use super::Run;
use crate::{
    fault::Kind,
    ledger::{Event, Ledger},
    plan::{Plan, sample_ms, topic_of},
    report::Report,
    waits::is_lasting,
};

impl Report {
    pub(super) fn judge_copies(&mut self, Run { plan, ledger, axis, .. }: &Run<'_>) {
        let mut series = vec![0; axis.steps];
        if plan.config.copies.others() == 0 {
            // Nodes that want no replica miss none, so count the longest backlog of each topic.
            let channels = Vec::from_iter(&self.timeline.channels);
            for topic in channels.chunk_by(|one, next| topic_of(one.0) == topic_of(next.0)) {
                for (step, sum) in series.iter_mut().enumerate() {
                    *sum += topic.iter().map(|(_, it)| it.waiting[step]).max().unwrap_or(0);
                }
            }
            self.on_one_disk_ms = self.length_ms;
        } else {
            for &(at_ms, messages) in &ledger.on_one_disk {
                let most = &mut series[((at_ms / axis.step_ms) as usize).min(axis.steps - 1)];
                *most = (messages * self.bundle).max(*most);
                self.on_one_disk_ms += if messages > 0 { sample_ms(plan) } else { 0 };
            }
            let text = "every message is on two disks again";
            let recoveries = recoveries(plan, ledger, &self.timeline.faults);
            self.events.extend(recoveries.into_iter().map(|at_ms| Event { at_ms, text: text.to_owned() }));
        }
        self.on_one_disk = series.iter().copied().max().unwrap_or(0);
        self.timeline.on_one_disk = series;
    }
}

/// The times at which every message had its second copy back, and kept it.
fn recoveries(plan: &Plan, ledger: &Ledger, faults: &[(u64, u64, String)]) -> Vec<u64> {
    let (mut recoveries, mut was_exposed) = (Vec::new(), false);
    let mut latest = None;
    for &(at_ms, messages) in &ledger.on_one_disk {
        if messages > 0 {
            recoveries.extend(latest.take().filter(|since| is_lasting(*since..at_ms, faults)));
            was_exposed = true;
        } else if was_exposed && !is_a_node_alone(plan, ledger, at_ms) {
            (latest, was_exposed) = (Some(at_ms), false);
        }
    }
    recoveries.extend(latest);
    recoveries
}

/// Whether a running node reaches no other. If it has no message at risk, that is only until the next publish.
fn is_a_node_alone(plan: &Plan, ledger: &Ledger, at_ms: u64) -> bool {
    let is_running = |node: &usize| {
        let mut outages = ledger.outages.iter().filter(|it| it.node == plan.nodes[*node].0);
        !outages.any(|it| (it.from_ms..it.until_ms.unwrap_or(u64::MAX)).contains(&at_ms))
    };
    let running = Vec::from_iter((0..plan.nodes.len()).filter(is_running));

    let partitions = Vec::from_iter(ledger.faults.values().filter(|(fault, end)| {
        fault.kind == Kind::Partition && (fault.at.as_millis() as u64..*end).contains(&at_ms)
    }));
    let reaches = |one, other| one != other && !partitions.iter().any(|(cut, _)| cut.separates(one, other));
    running.is_empty() || running.iter().any(|one| !running.iter().any(|other| reaches(*one, *other)))
}
