//! Why messages wait that consumers could take. `bruit doctor`, `bruit channels` and the web UI all show this one reason.

use super::{
    charts::STEP_MS,
    rows::{ChannelRow, Reason, TopicRow, Wait},
};

const UNEXPLAINED: &str = "waits for no known reason";

impl Wait {
    /// Why messages of a channel wait. `None` if none does, or if consumers are only too few.
    pub fn of(topic: &TopicRow, row: &ChannelRow) -> Option<Self> {
        let reason = reason(topic, row)?;
        let says = match reason {
            Reason::Pause if row.paused => "paused".to_owned(),
            Reason::Pause => "topic paused".to_owned(),
            Reason::Push => "waits for its application".to_owned(),
            Reason::Rate | Reason::Concurrency => format!("held back by {}", row.held_back.as_ref()?),
            Reason::EarlierHome => "waits for an earlier home".to_owned(),
            Reason::OwnKey => "waits for older messages of its keys".to_owned(),
            Reason::Unknown => UNEXPLAINED.to_owned(),
        };
        Some(Self { reason, says })
    }
}

fn reason(topic: &TopicRow, row: &ChannelRow) -> Option<Reason> {
    let waits = row.depth > 0;
    let has_room = row.room > 0;
    // Any message waits for a moment. It takes a whole measurement to tell that none leaves.
    let stands_still = row.out_per_s == 0.0 && row.oldest_ms.min(row.served_ms) > Some(2 * STEP_MS);

    if (row.paused && waits) || (topic.paused && topic.depth > 0) {
        (row.consumers > 0).then_some(Reason::Pause)
    } else if row.is_push_paused && row.unfinished() > 0 {
        Some(Reason::Push)
    } else if let Some(policy) = &row.held_back {
        // Between nodes, the row has only this text.
        Some(if policy.starts_with("rate") { Reason::Rate } else { Reason::Concurrency })
    } else if row.is_gated {
        Some(Reason::EarlierHome)
    } else if row.behind_keys > 0 && (has_room || row.behind_keys == row.depth) {
        Some(Reason::OwnKey)
    } else {
        (waits && has_room && stands_still).then_some(Reason::Unknown)
    }
}

impl ChannelRow {
    pub fn reason(&self) -> Option<Reason> {
        self.wait.as_ref().map(|wait| wait.reason)
    }

    /// Name the full line of a `host`, unless the reason is known.
    pub(super) fn suspect_line_of(&mut self, host: &str) {
        if let Some(wait) = self.wait.as_mut().filter(|wait| wait.reason == Reason::Unknown) {
            wait.says = format!("may wait for the full network line of {host}");
        }
    }

    /// The reason as a sentence about the channel.
    pub fn explanation(&self) -> Option<String> {
        let Wait { reason, says } = self.wait.as_ref()?;
        let sentence = match reason {
            Reason::Pause if self.paused => "It is paused.",
            Reason::Pause => "Its topic is paused.",
            Reason::Push => "It waits for the application to which it is pushed.",
            Reason::Rate | Reason::Concurrency => {
                return Some(format!("It is held back by the policy {}.", self.held_back.as_ref()?));
            }
            Reason::EarlierHome => "It waits for older messages at an earlier home of its topic.",
            Reason::OwnKey => "Messages wait for older ones of their keys.",
            Reason::Unknown if says != UNEXPLAINED => {
                return Some(format!("Its consumers have room and get nothing. It {says}."));
            }
            Reason::Unknown => "Its consumers have room and get nothing, for no known reason.",
        };
        Some(sentence.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_line_explains_only_what_has_no_other_reason() {
        for (reason, is_named) in [(Reason::Unknown, true), (Reason::OwnKey, false)] {
            let mut row =
                ChannelRow { wait: Some(Wait { reason, says: UNEXPLAINED.into() }), ..ChannelRow::default() };
            row.suspect_line_of("shop");
            assert_eq!(row.explanation().unwrap().ends_with("full network line of shop."), is_named);
        }
    }

    #[test]
    fn messages_beside_a_consumer_with_room_have_a_reason_also_while_others_are_in_flight() {
        let minute = Some(60_000);
        let idle = || ChannelRow {
            depth: 5,
            in_flight: 1,
            consumers: 2,
            room: 1,
            oldest_ms: minute,
            served_ms: minute,
            ..ChannelRow::default()
        };
        for (row, expected) in [
            (ChannelRow { paused: true, is_gated: true, ..idle() }, Some(Reason::Pause)),
            (ChannelRow { is_push_paused: true, room: 0, ..idle() }, Some(Reason::Push)),
            (ChannelRow { held_back: Some("rate=1/h".into()), ..idle() }, Some(Reason::Rate)),
            (ChannelRow { held_back: Some("concurrency=1".into()), ..idle() }, Some(Reason::Concurrency)),
            (ChannelRow { is_gated: true, behind_keys: 5, ..idle() }, Some(Reason::EarlierHome)),
            (ChannelRow { behind_keys: 2, ..idle() }, Some(Reason::OwnKey)),
            (idle(), Some(Reason::Unknown)),
            (ChannelRow { behind_keys: 2, room: 0, ..idle() }, None),
            (ChannelRow { out_per_s: 3.0, ..idle() }, None),
            (ChannelRow { served_ms: Some(1), ..idle() }, None),
        ] {
            assert_eq!(reason(&TopicRow::default(), &row), expected, "{row:?}");
        }
    }
}
