//! Whether each message that a buffer has acknowledged has reached the mesh.

use std::collections::{BTreeMap, VecDeque};

use bruit_wire::human::{counted, span};

use super::Run;
use crate::{buffered::Buffered, plan::Producer, report::Report};

impl Report {
    pub(super) fn judge_buffers(&mut self, run: &Run<'_>) {
        for producer in run.plan.buffering() {
            if let Some(buffered) = run.ledger.buffers.get(&producer.name) {
                self.judge_buffer(run, producer, buffered);
            }
        }
    }

    fn judge_buffer(&mut self, run: &Run<'_>, producer: &Producer, buffered: &Buffered) {
        // A body may be published several times, and each of those needs an `OK` of its own.
        let mut arrivals: BTreeMap<u64, VecDeque<u64>> = BTreeMap::new();
        for (body, at) in run.ledger.forwarded(producer) {
            arrivals.entry(body).or_default().push_back(at);
        }
        let (mut missing, mut damaged, mut longest_ms) = (0_u64, 0, 0);
        for message in &buffered.accepted {
            let arrived = arrivals.get_mut(&message.body).and_then(VecDeque::pop_front);
            missing += u64::from(arrived.is_none());
            damaged += u64::from(arrived.is_none() && buffered.damaged.contains(&message.body));
            longest_ms = longest_ms.max(arrived.unwrap_or(0).saturating_sub(message.at));
        }

        let (name, accepted) = (format!("{}.buffer", producer.name), buffered.accepted.len() as u64);
        self.published = self.published + accepted - run.ledger.forwarded(producer).count() as u64;
        let (taken, longest) = (counted(accepted, "message"), span(longest_ms));
        self.notes.push(format!("{name} has taken {taken}, which waited up to {longest} for the mesh"));

        let Some(left) = &buffered.left else { return };
        // A damaged record on the only disk has to cost its messages, but not in silence.
        if left.is_damaged {
            missing -= damaged;
            self.notes.push(format!("{name} reports damage, which has cost {}", counted(damaged, "message")));
            if !run.plan.faults.iter().any(|it| it.hits_buffer_of(&producer.name) && it.hits_disk_of_buffer())
            {
                self.fail("left", &format!("{name} reports damage on an intact disk"));
            }
        }
        let lost = missing.saturating_sub(left.messages + left.dead_letters);
        self.lost += lost;
        if lost > 0 {
            self.fail("lost", &format!("{name}: {} acknowledged and lost", counted(lost, "message")));
        }
        if left.messages > 0 {
            let why = left.hold.as_deref().unwrap_or("it names nothing that holds them");
            self.fail("left", &format!("{name}: {} left: {why}", counted(left.messages, "message")));
        }
        if left.dead_letters > 0 {
            self.fail(
                "left",
                &format!("{name}: the mesh has rejected {}", counted(left.dead_letters, "message")),
            );
        }
    }
}
