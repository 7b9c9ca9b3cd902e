//! What counts as wrong with a queue. The web UI, `bruit doctor`, `bruit channels` and `/metrics` have no rules of their own.

use bruit_broker::millis;
use bruit_config::Alarms;
use bruit_policy::Policies;

use super::{
    broadcast::{self, is_broadcast},
    rows::{ChannelRow, Reason, TopicRow, Trouble, Wait},
};

/// Fewer failures than this count only if nothing was finished meanwhile.
const FEW: u64 = 5;

impl TopicRow {
    /// Set `trouble` for the topic and its channels, and say why their messages wait.
    ///
    /// A topic with the policy `unclaimed` is expected to do without channels, unless that spares its dead letters.
    pub fn diagnose(&mut self, alarms: &Alarms, policies: &Policies) {
        let has_no_reader = !self.paused && self.channel_count == 0 && self.channels.is_empty();
        let is_unread = has_no_reader && self.depth > 0 && self.oldest_ms > Some(millis(alarms.unread));
        let keeps_letters = || {
            policies.has_wide_limit(&self.topic, None)
                && policies.dead_letter_sources(&self.topic).next().is_some()
        };
        let is_unbounded = || policies.unclaimed(&self.topic).is_none() || keeps_letters();
        self.trouble = (is_unread && is_unbounded()).then_some(Trouble::Unread);
        let waits = Vec::from_iter(self.channels.iter().map(|channel| Wait::of(self, channel)));
        for (channel, wait) in self.channels.iter_mut().zip(waits) {
            channel.wait = wait;
            (channel.dead_letters, channel.only_delays) = (channel.letters(), channel.is_delay_queue());
            channel.trouble = trouble(alarms, channel).filter(|_| !self.paused);
            let is_consumed = channel.served_ms.is_some() && !self.paused && !channel.paused;
            // In a fleet, some broadcast worker has always just started.
            channel.unsettled = is_consumed
                && !is_broadcast(&channel.channel)
                && channel.depth > 0
                && channel.change_per_s.is_none()
                && channel.trouble.is_none();
        }
    }
}

pub(super) fn trouble(alarms: &Alarms, row: &ChannelRow) -> Option<Trouble> {
    if row.paused || row.needs_no_consumer() || row.unfinished() == 0 {
        return None;
    }
    // A node sums the broadcast channels that it has found sound.
    if row.channel == broadcast::ALL {
        return None;
    }
    let waits_ms = row.oldest_ms.unwrap_or_default();
    if row.idle_ms != Some(0) {
        // If it never had a consumer, or the nodes were restarted meanwhile, the oldest message says since when.
        let away_ms = row.idle_ms.unwrap_or(waits_ms);
        return (row.depth > 0 && away_ms > millis(alarms.unread)).then_some(Trouble::Unread);
    }
    let (failed, finished) = (row.failed_lately, row.finished_lately);
    let is_significant = failed >= FEW || failed > 0 && finished == 0;
    if is_significant && failed * 100 >= (failed + finished) * u64::from(alarms.failing) {
        return Some(Trouble::Failing);
    }
    let unread = millis(alarms.unread);
    let is_stuck = finished == 0 && waits_ms > unread && row.served_ms > Some(unread);
    let is_long =
        row.depth as f64 > alarms.behind.as_secs_f64() * row.out_per_s && waits_ms > millis(alarms.behind);
    let grows = row.known_change_per_s() > 0.0;
    let is_stalled = row.reason() == Some(Reason::Unknown) && waits_ms > millis(alarms.settled);
    (row.depth > 0 && (is_stuck || is_stalled || is_long && grows)).then_some(Trouble::Behind)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    fn judged(row: &ChannelRow) -> Option<Trouble> {
        trouble(&Alarms::default(), row)
    }

    /// A channel with consumers that keep up.
    fn well() -> ChannelRow {
        ChannelRow {
            channel: "c".into(),
            depth: 100,
            out_per_s: 10.0,
            oldest_ms: Some(10_000),
            idle_ms: Some(0),
            served_ms: Some(10 * MINUTE),
            change_per_s: Some(0.0),
            finished_lately: 3_000,
            ..ChannelRow::default()
        }
    }

    #[test]
    fn a_channel_that_nobody_reads_is_named_whether_or_not_anybody_ever_did() {
        let unread = |idle_ms, age: u64| {
            judged(&ChannelRow { idle_ms, served_ms: None, oldest_ms: Some(age * MINUTE), ..well() })
        };
        assert_eq!(unread(None, 20), Some(Trouble::Unread), "never, or before the nodes were restarted");
        assert_eq!(unread(None, 4), None);
        assert_eq!(unread(Some(6 * MINUTE), 20), Some(Trouble::Unread));
        assert_eq!(unread(Some(MINUTE), 20), None, "its consumers are being restarted");
        let letters = ChannelRow { channel: "c.dead".into(), idle_ms: None, ..well() };
        assert_eq!(judged(&ChannelRow { oldest_ms: Some(20 * MINUTE), ..letters }), None);
    }

    #[test]
    fn a_queue_that_expires_into_an_exchange_is_unread_only_if_it_has_lost_consumers() {
        let row =
            ChannelRow { expires_to_exchange: true, served_ms: None, oldest_ms: Some(20 * MINUTE), ..well() };
        let judged = |idle_ms| judged(&ChannelRow { idle_ms, ..row.clone() });
        assert_eq!([None, Some(6 * MINUTE)].map(judged), [None, Some(Trouble::Unread)]);
    }

    #[test]
    fn a_channel_falls_behind_if_much_waits_and_grows_or_if_nothing_is_finished() {
        let long = ChannelRow { depth: 1_000, oldest_ms: Some(MINUTE), ..well() };
        let change = |change_per_s| judged(&ChannelRow { change_per_s, ..long.clone() });
        assert_eq!(change(Some(0.5)), Some(Trouble::Behind));
        assert_eq!((change(Some(-0.5)), change(None)), (None, None), "a consumer that has just come");
        let stuck = ChannelRow { finished_lately: 0, out_per_s: 0.0, oldest_ms: Some(20 * MINUTE), ..well() };
        assert_eq!(judged(&stuck), Some(Trouble::Behind));
        assert_eq!(judged(&ChannelRow { served_ms: Some(MINUTE), ..stuck }), None);
    }

    #[test]
    fn consumers_that_fail_a_part_of_their_messages_are_named() {
        let failed =
            |failed_lately, finished_lately| judged(&ChannelRow { failed_lately, finished_lately, ..well() });
        assert_eq!(failed(792, 2_376), Some(Trouble::Failing));
        assert_eq!((failed(10, 91), failed(10, 90)), (None, Some(Trouble::Failing)));
        assert_eq!((failed(1, 3), failed(1, 0)), (None, Some(Trouble::Failing)));
        let done = ChannelRow { depth: 0, failed_lately: 9, ..well() };
        assert_eq!(judged(&done), None, "everything was finished in the end");
    }

    #[test]
    fn a_topic_without_a_channel_is_named_when_its_messages_are_old() {
        let judged = |channel_count, age: u64| {
            let mut topic =
                TopicRow { channel_count, depth: 9, oldest_ms: Some(age * MINUTE), ..TopicRow::default() };
            topic.diagnose(&Alarms::default(), &Default::default());
            topic.trouble
        };
        assert_eq!((judged(0, 6), judged(0, 4), judged(1, 6)), (Some(Trouble::Unread), None, None));
    }
}
