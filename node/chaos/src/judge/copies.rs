//! How many messages were on one disk only, and when that ended. Pure.

use super::Run;
use crate::{ledger::Event, observer::SAMPLE_MS, plan::topic_of, report::Report};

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
            let mut before = 0;
            for &(at_ms, messages) in &ledger.on_one_disk {
                let most = &mut series[((at_ms / axis.step_ms) as usize).min(axis.steps - 1)];
                *most = (messages * self.bundle).max(*most);
                self.on_one_disk_ms += if messages > 0 { SAMPLE_MS } else { 0 };
                let down = ledger
                    .outages
                    .iter()
                    .filter(|it| (it.from_ms..it.until_ms.unwrap_or(u64::MAX)).contains(&at_ms));
                if plan.nodes.len() > down.count() + 1
                    && std::mem::replace(&mut before, messages) > 0
                    && messages == 0
                {
                    self.events.push(Event { at_ms, text: "every message is on two disks again".to_owned() });
                }
            }
        }
        self.on_one_disk = series.iter().copied().max().unwrap_or(0);
        self.timeline.on_one_disk = series;
    }
}
