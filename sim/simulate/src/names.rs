//! Finds a consumer of the wrong channel. Subscribing creates any channel, so such a test would pass and prove nothing.

use std::collections::BTreeSet;

use bruit_plans::{plan::Plan, report::Report};

/// Names that differ in more letters than this are taken to be different on purpose.
const TYPOS_MAX: usize = 2;

/// The names that a test has given to its mesh.
#[derive(Default)]
pub(crate) struct Names {
    /// Topics.
    pub(crate) published: BTreeSet<String>,
    /// Channels, as `topic/channel`.
    pub(crate) consumed: BTreeSet<String>,
}

impl Names {
    /// Describe the first channel that the plan does not name and the test cannot have meant.
    pub(crate) fn misspelt(&self, plan: &Plan, report: &Report) -> Option<String> {
        // The report also has the channels of the test's programs.
        let used = self.consumed.iter().chain(report.channels.keys());
        let unplanned = Vec::from_iter(used.filter(|queue| !plan.channels.contains(queue)));

        for queue in &unplanned {
            let is_alike = |other: &String| strsim::damerau_levenshtein(queue, other) <= TYPOS_MAX;
            if let Some(meant) = self.neglected_for(queue, plan, report).into_iter().find(is_alike) {
                return Some(format!(
                    "the test consumes {queue}, and nobody takes the messages of {meant}. Did you mean {meant}? If \
                     not, name both channels in the plan"
                ));
            }
        }

        let is_untested = report.published > 0 && self.consumed.iter().all(|queue| is_empty(queue, report));
        let is_idle = report.channels.values().all(|channel| channel.finished == 0);
        let queue =
            unplanned.first().filter(|queue| self.consumed.contains(**queue) && is_untested && is_idle)?;
        Some(format!(
            "the test consumes {queue}, to which nothing was published, and no consumer got a message. If that is \
             meant, name the channel in the plan"
        ))
    }

    /// The channels whose messages nobody takes, and that `queue` might stand for.
    fn neglected_for(&self, queue: &str, plan: &Plan, report: &Report) -> Vec<String> {
        let (topic, channel) = split(queue);
        // A channel that gets messages has the right topic.
        let may_be = |other_topic: &str| other_topic == topic || is_empty(queue, report);

        let is_neglected = |other: &&String| {
            let is_waiting = report.channels.get(*other).is_some_and(|it| it.left > 0 && it.finished == 0);
            is_waiting && !self.consumed.contains(*other) && may_be(split(other).0)
        };
        let planned = plan.channels.iter().filter(is_neglected).cloned();

        let has_channel = |topic: &str| report.channels.keys().any(|other| split(other).0 == topic);
        let bare =
            self.published.iter().filter(|other| *other != topic && may_be(other) && !has_channel(other));
        planned.chain(bare.map(|other| format!("{other}/{channel}"))).collect()
    }
}

fn is_empty(queue: &str, report: &Report) -> bool {
    report.channels.get(queue).is_none_or(|channel| channel.published == 0)
}

/// The topic and the channel of a `topic/channel`.
fn split(queue: &str) -> (&str, &str) {
    queue.split_once('/').unwrap_or((queue, ""))
}
