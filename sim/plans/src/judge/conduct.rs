//! Names what the consumers of the user's program do wrong with their connections. Pure.

use bruit_wire::human::span;

use super::Run;
use crate::{
    conduct::{Consumers, Moment},
    report::{Report, clock},
};

/// A consumer that hangs up within this many split frames, and within half of all, does not do so by chance.
const TORN_MIN: u64 = 3;

impl Report {
    pub(super) fn judge_conduct(&mut self, run: &Run<'_>) {
        for (queue, consumers) in &run.ledger.conduct.channels {
            self.judge_absence(run, queue, consumers);

            if let Some(node) = &consumers.given_up_by {
                let finding = format!(
                    "{queue}: its consumer does not answer heartbeats, so {node} closed its connection once it was \
                     idle. Answer _heartbeat_ with NOP"
                );
                self.fail("program", &finding);
            }

            let Consumers { splits, torn, .. } = *consumers;
            if torn > 0 && torn * 2 >= splits {
                let text = format!(
                    "{queue}: its consumer hung up in the middle of {torn} of the {splits} frames that arrived in two \
                     pieces. One read is not one frame: read until the frame is whole"
                );
                self.remark(torn >= TORN_MIN, text);
            }
        }
    }

    /// Explain why messages are left. If other consumers have done the work, it is only worth a note.
    fn judge_absence(&mut self, Run { plan, ledger, now, .. }: &Run<'_>, queue: &str, consumers: &Consumers) {
        let backlog = ledger.backlogs.as_ref().and_then(|all| all.get(queue)).copied().unwrap_or_default();
        let matters = backlog.is_behind && !backlog.is_paused && backlog.consumers == 0;

        if let Some(Moment { node, at }) = &consumers.stranded {
            let advice = match consumers.speak_http {
                true => "Give each request a timeout",
                false => "Ask for heartbeats, and reconnect when two are missed",
            };
            let text = format!(
                "{queue}: its consumer is still connected to {node}, which lost power at {}, {} ago. {advice}",
                clock(*at),
                span(now.saturating_sub(*at)),
            );
            self.remark(matters, text);
        }

        // A test may close its consumer once all is done.
        let has_help = plan.consumers.iter().any(|it| it.queue == queue) && !consumers.speak_http;
        if let Some(Moment { node, at }) = consumers.gone.as_ref().filter(|_| matters || has_help) {
            let text = format!(
                "{queue}: its consumer has not come back since its connection to {node} ended at {}. Keep trying, \
                 also when a connection is refused",
                clock(*at)
            );
            self.remark(matters, text);
        }
    }

    pub(super) fn remark(&mut self, fails: bool, text: String) {
        if fails { self.fail("program", &text) } else { self.notes.push(text) }
    }
}
