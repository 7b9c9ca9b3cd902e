//! What nodes could not pass on as they stopped. The mesh looks for it until it is found, back or reported lost.
//!
//! These are [notes](super::notes), so they travel with the node's goodbye and outlast any node that has heard them.
//!
//! ```text
//! key    15 | in postcard: a `Leaver`, a `Part`
//! value  nothing, so the note is passed on, and forgotten after a week
//! ```

use std::collections::BTreeMap;

use bruit_wire::TopicName;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Catalogue, NewsKey};
use crate::{NodeId, Now};

pub(super) const LEFT_BEHIND: u8 = 15;

/// One life of a node, and an owner whose messages it had. That may be the node itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Leaver {
    /// The node that has stopped.
    pub node: NodeId,
    /// In which generation.
    pub generation: u64,
    /// Whose messages it has left.
    pub owner: NodeId,
}

/// The sums of what it has left.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftSums {
    /// The node's name, which the mesh forgets with the node.
    pub host: String,
    /// Unfinished messages that no staying node was known to have.
    pub unfinished: u64,
    /// Messages that had yet to take a route. No other node can make up for that.
    pub unrouted: u64,
    /// The other nodes that had copies, each with whether it had all.
    pub replicas: Vec<(NodeId, bool)>,
}

/// The unfinished messages of one topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftTopic {
    /// Its name.
    pub name: TopicName,
    /// How many they are.
    pub messages: u64,
    /// Ranges of sequence numbers that contain them, as first and end.
    pub numbers: Vec<(u64, u64)>,
}

/// All that is known of one [`Leaver`]. `topics` may lack some that the sums count.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeftBehind {
    /// The totals.
    pub sums: LeftSums,
    /// The fullest topics.
    pub topics: Vec<LeftTopic>,
}

impl LeftBehind {
    /// The most ranges of one topic that fit into a note.
    pub const RANGES_MAX: usize = 6;
    /// The most replicas that do.
    pub const REPLICAS_MAX: usize = 6;
    /// The most bytes of a host's name that do.
    pub const HOST_MAX: usize = 120;
}

/// What one note says.
#[derive(Serialize, Deserialize)]
enum Part {
    Sums(LeftSums),
    Topic(LeftTopic),
    /// The messages are accounted for.
    Settled,
}

impl Catalogue {
    /// Write down what this node leaves behind. Return the notes to broadcast.
    pub(crate) fn note_left_behind(
        &mut self,
        now: Now,
        leaver: Leaver,
        left: LeftBehind,
    ) -> Vec<(NewsKey, Bytes)> {
        let parts = left.topics.into_iter().map(Part::Topic).chain([Part::Sums(left.sums)]);
        parts.filter_map(|part| self.write_part(now, leaver, &part)).collect()
    }

    /// Write down that what a node has left is accounted for. Return the note to broadcast.
    pub(crate) fn settle_left_behind(&mut self, now: Now, leaver: Leaver) -> Option<(NewsKey, Bytes)> {
        self.write_part(now, leaver, &Part::Settled)
    }

    fn write_part(&mut self, now: Now, leaver: Leaver, part: &Part) -> Option<(NewsKey, Bytes)> {
        let key = super::notes::key_of(vec![LEFT_BEHIND], &(leaver, part))?;
        u8::try_from(key.len()).ok()?;
        self.write_note(now, &key, &[])
    }

    /// What nodes have left, and nobody has accounted for.
    pub(crate) fn left_behind(&self) -> BTreeMap<Leaver, LeftBehind> {
        let (mut open, mut topics, mut settled) = (BTreeMap::new(), Vec::new(), Vec::new());
        for note in self.notes.with_prefix(&[LEFT_BEHIND]) {
            match postcard::from_bytes::<(Leaver, Part)>(note.key.get(1..).unwrap_or_default()) {
                Ok((leaver, Part::Sums(sums))) => {
                    drop(open.insert(leaver, LeftBehind { sums, topics: Vec::new() }))
                }
                Ok((leaver, Part::Topic(topic))) => topics.push((leaver, topic)),
                Ok((leaver, Part::Settled)) => settled.push(leaver),
                Err(_) => {}
            }
        }
        for leaver in settled {
            open.remove(&leaver);
        }
        for (leaver, topic) in topics {
            open.entry(leaver).and_modify(|left| left.topics.push(topic));
        }
        open
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bruit_wire::WallMs;

    use super::*;
    use crate::About;

    const NOW: Now = Now { elapsed: Duration::from_secs(1), wall_ms: WallMs(1_700_000_000_000) };

    #[test]
    fn the_largest_record_fits_outlasts_a_restart_and_ends_when_it_is_settled() {
        let node = NodeId::new(u64::MAX);
        let leaver = Leaver { node, generation: u64::MAX, owner: node };
        let left = LeftBehind {
            sums: LeftSums {
                host: "h".repeat(LeftBehind::HOST_MAX),
                unfinished: u64::MAX,
                unrouted: u64::MAX,
                replicas: vec![(node, true); LeftBehind::REPLICAS_MAX],
            },
            topics: vec![LeftTopic {
                name: TopicName::new(&"t".repeat(64)).unwrap(),
                messages: u64::MAX,
                numbers: vec![(u64::MAX, u64::MAX); LeftBehind::RANGES_MAX],
            }],
        };
        let [mut stopping, mut restarted, mut hearer] =
            [1, 1, 2].map(|id| Catalogue::new(NodeId::new(id), 1, About::default()));
        for (_, note) in stopping.note_left_behind(NOW, leaver, left.clone()) {
            hearer.hear_note(NOW, &note);
        }
        restarted.restore(&stopping.saved());
        assert_eq!(hearer.left_behind(), [(leaver, left)].into());
        assert_eq!(restarted.left_behind(), hearer.left_behind());

        hearer.settle_left_behind(NOW, Leaver { generation: 1, ..leaver });
        assert_eq!(hearer.left_behind().len(), 1, "that was another life");
        hearer.settle_left_behind(NOW, leaver);
        assert!(hearer.left_behind().is_empty());
    }
}
