//! Where a node's messages of a topic ended when it went away.
//!
//! Its copies go with their last message. After that, only this [note](super::notes) can tell a reader that it has missed some.
//!
//! ```text
//! key   9 | the node's id u64 | topic
//! value end u64 | count u64 | last_ms u64 | until_ms u64        integers are little-endian
//! ```

use std::collections::BTreeMap;

use bruit_wire::{MeshMs, TopicName, WallMs};
use bytes::Bytes;

use super::{Catalogue, NewsKey, notes::Note};
use crate::{NodeId, Now, codec::take};

pub(super) const LOG_END: u8 = 9;
/// With so many, a further one displaces that of a former member.
const LOG_ENDS_MAX: usize = 4096;

/// The end of one owner's messages in one topic. If the owner comes back, it may add more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogEnd {
    /// The number behind its last message.
    pub end: u64,
    /// It has had at least so many messages.
    pub count: u64,
    /// None was published later than this, by the clock of its owner.
    pub last_ms: WallMs,
    /// When the mesh may forget this.
    pub until_ms: MeshMs,
}

pub(super) type LogEnds = BTreeMap<(TopicName, NodeId), LogEnd>;

impl Catalogue {
    pub(crate) fn log_ends(&self, topic: &TopicName) -> BTreeMap<NodeId, LogEnd> {
        let owners = (topic.clone(), NodeId::new(0))..=(topic.clone(), NodeId::new(u64::MAX));
        self.log_ends.range(owners).map(|((_, owner), end)| (*owner, *end)).collect()
    }

    pub(crate) fn log_end(&self, topic: &TopicName, owner: NodeId) -> Option<LogEnd> {
        self.log_ends.get(&(topic.clone(), owner)).copied()
    }

    /// Write down the ends that are news. Return the notes to broadcast.
    pub(crate) fn write_log_ends(
        &mut self,
        now: Now,
        ends: &[(TopicName, NodeId, LogEnd)],
    ) -> Vec<(NewsKey, Bytes)> {
        let mut notes = Vec::new();
        for (topic, owner, LogEnd { end, count, last_ms, until_ms }) in ends {
            let is_news = match self.log_end(topic, *owner) {
                Some(known) => known.end < *end,
                None if self.log_ends.len() < LOG_ENDS_MAX => true,
                None => {
                    self.displaced_log_ends += 1;
                    let deletion =
                        self.log_end_to_displace(*until_ms).and_then(|key| self.write_note(now, &key, &[]));
                    deletion.map(|note| notes.push(note)).is_some()
                }
            };
            if is_news {
                let value = [*end, *count, last_ms.0, until_ms.0].map(u64::to_le_bytes).concat();
                notes.extend(self.write_note(now, &key(topic, *owner), &value));
            }
        }
        notes
    }

    /// The key of the first end of a former member to expire, if that is well before `until_ms`. Two that are about as old would
    /// displace each other in turn.
    fn log_end_to_displace(&self, until_ms: MeshMs) -> Option<Vec<u8>> {
        let former = self.log_ends.iter().filter(|((_, owner), _)| self.is_stranger(*owner));
        let ((topic, owner), end) = former.min_by_key(|(_, end)| end.until_ms)?;
        (end.until_ms.plus(super::DAY_MS) < until_ms).then(|| key(topic, *owner))
    }

    /// Forget the ends whose time is up.
    pub(crate) fn forget_log_ends(&mut self, now: Now) {
        let now_ms = self.ago(now, 0).ms();
        let expired = self.log_ends.iter().filter(|(_, end)| end.until_ms < now_ms);
        for key in Vec::from_iter(expired.map(|((topic, owner), _)| key(topic, *owner))) {
            self.delete_note(now, &key);
        }
    }

    /// Take in a note, if it is about the end of a log.
    pub(super) fn note_log_end(&mut self, note: &Note<'_>) {
        let Some(log) = parse_key(note.key) else { return };
        match parse_value(note.value) {
            Some(end) => self.log_ends.insert(log, end),
            None => self.log_ends.remove(&log),
        };
    }
}

fn key(topic: &TopicName, owner: NodeId) -> Vec<u8> {
    [&[LOG_END][..], &owner.bits().to_le_bytes(), topic.as_str().as_bytes()].concat()
}

fn parse_key(key: &[u8]) -> Option<(TopicName, NodeId)> {
    let mut rest = key.strip_prefix(&[LOG_END])?;
    let owner = NodeId::new(u64::from_le_bytes(take(&mut rest)?));
    Some((TopicName::new(str::from_utf8(rest).ok()?).ok()?, owner))
}

fn parse_value(mut value: &[u8]) -> Option<LogEnd> {
    let mut next = || take(&mut value).map(u64::from_le_bytes);
    Some(LogEnd { end: next()?, count: next()?, last_ms: WallMs(next()?), until_ms: MeshMs(next()?) })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::About;

    const NOW: Now = Now { elapsed: Duration::from_secs(1), wall_ms: WallMs(1_800_000_000_000) };

    #[test]
    fn an_end_is_saved_never_set_back_and_forgotten_in_time() {
        let [mut teller, mut restarted] =
            [1, 2].map(|id| Catalogue::new(NodeId::new(id), 1, About::default()));
        let topic: TopicName = "t".parse().unwrap();
        let owner = NodeId::new(7);
        let end = LogEnd { end: 50, count: 9, last_ms: NOW.wall_ms, until_ms: MeshMs(NOW.wall_ms.0 + 10) };
        teller.write_log_ends(
            NOW,
            &[(topic.clone(), owner, end), (topic.clone(), owner, LogEnd { end: 49, ..end })],
        );
        restarted.restore(&teller.saved());
        assert_eq!(restarted.log_ends(&topic), [(owner, end)].into());

        restarted.tick(NOW);
        let jumped = Now { wall_ms: WallMs(end.until_ms.0 + 1), ..NOW };
        restarted.forget_log_ends(jumped);
        assert_eq!(restarted.log_ends(&topic).len(), 1);
        restarted.forget_log_ends(Now { elapsed: NOW.elapsed * 2, ..jumped });
        assert!(restarted.log_ends(&topic).is_empty());
    }

    #[test]
    fn at_the_limit_the_oldest_end_of_a_former_member_makes_room() {
        let mut catalogue = Catalogue::new(NodeId::new(1), 1, About::default());
        catalogue.note_member(NodeId::new(1), super::super::Presence::Live);
        let topic: TopicName = "t".parse().unwrap();
        let end = |owner, until_ms| {
            (
                topic.clone(),
                NodeId::new(owner),
                LogEnd { end: 1, count: 1, last_ms: WallMs::ZERO, until_ms: MeshMs(until_ms) },
            )
        };
        let ends = Vec::from_iter((1..=LOG_ENDS_MAX as u64).map(|owner| end(owner, owner)));
        catalogue.write_log_ends(NOW, &ends);

        catalogue.write_log_ends(NOW, &[end(9_000, 9_000), end(9_001, NOW.wall_ms.0)]);
        let has = |owner| catalogue.log_end(&topic, NodeId::new(owner)).is_some();
        assert_eq!([1, 2, 3, 9_000, 9_001].map(has), [true, false, true, false, true]);
    }
}
