//! Which properties of the user's program a run has put to the test. It goes by what happened, not by the plan. Pure.

use bruit_wire::human::counted;

use super::{
    Run, life,
    seen::{Seen, Shown},
    work::Log,
};
use crate::report::Report;

impl Report {
    pub(super) fn judge_coverage(&mut self, run: &Run<'_>, log: &Log<'_>) {
        let seen = Seen::of(run, log);
        for situation in life::situations() {
            match (situation.find)(&seen) {
                Ok(()) => self.tested.push(situation.name),
                Err(why_not) => self.not_tested.extend([(situation.name, why_not)]),
            }
        }

        if !seen.has_check() {
            self.unchecked.extend(log.work.is_empty().then_some("lost work"));
            self.unchecked.extend(seen.jobs(Shown::Repeats).next().is_none().then_some("repeats"));
            self.unchecked.extend(["follow-up jobs", "order"]);
        }
    }

    /// Name the messages that the program does not owe and has not finished, since a check may miss their work.
    pub(super) fn note_unfinished(&mut self, Run { ledger, .. }: &Run<'_>) {
        for (queue, left) in ledger.unfinished_follow_ups().filter(|_| ledger.outside.is_service) {
            // It may have finished them before it exited.
            let left = ledger.outside.left_at_exit.get(queue).map_or(left, |at_exit| left.min(*at_exit));
            if left == 0 {
                continue;
            }
            let left = counted(left, "message");
            self.notes.push(format!(
                "{queue}: {left} left from after the plan's end. A longer settle waits for more"
            ));
        }

        for (queue, &left) in &ledger.outside.left_at_exit {
            let before = ledger.backlogs.as_ref().and_then(|all| all.get(queue)).copied().unwrap_or_default();
            let Some(channel) = self.channels.get_mut(queue).filter(|_| !before.is_behind) else { continue };
            channel.left = left;
            if left > before.left && ledger.channels.contains_key(queue) {
                let left = counted(left, "message");
                self.notes.push(format!("{queue}: {left} left unfinished when the program exited"));
            }
        }
    }

    /// What a run that passes says nothing about.
    pub fn unchecked(&self) -> Option<String> {
        let harms = self.unchecked.join(", ");
        (!harms.is_empty())
            .then(|| format!("nobody checked: {harms}. Have --check look at your program's data"))
    }
}
