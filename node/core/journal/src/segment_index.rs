//! The index of the segment that is being written. Pure.

use std::collections::BTreeMap;

use bruit_wire::TopicKey;

use super::{
    checkpoint::extended,
    index::{Run, RunList},
};

/// Replicas whose runs are kept in lists. With more, records are mostly too far apart to share a run anyway.
const LISTED_MAX: usize = 2048;

#[derive(Debug, Default)]
pub(crate) struct SegmentIndex {
    own: BTreeMap<TopicKey, RunList>,
    replicas: BTreeMap<TopicKey, RunList>,
    /// Earlier entries of `replicas`, serialised. A key and a list take several times as much memory.
    packed: Vec<u8>,
}

impl SegmentIndex {
    pub(crate) fn push(&mut self, topic: TopicKey, run: Run) {
        let lists = if topic.is_replica() { &mut self.replicas } else { &mut self.own };
        lists.entry(topic).or_default().push(run);
        if self.replicas.len() > LISTED_MAX {
            self.pack();
        }
    }

    fn pack(&mut self) {
        for (topic, list) in std::mem::take(&mut self.replicas) {
            self.packed = extended(std::mem::take(&mut self.packed), &(topic.as_str(), list));
        }
    }

    /// Call `visit` once for each topic, with all its runs.
    pub(crate) fn finish(mut self, mut visit: impl FnMut(&str, &RunList)) {
        self.own.iter().for_each(|(topic, list)| visit(topic.as_str(), list));
        self.pack();
        let (mut runs, mut rest) = (Vec::new(), self.packed.as_slice());
        while let Ok(((topic, list), after)) = postcard::take_from_bytes::<(&str, RunList)>(rest) {
            runs.extend(list.iter().map(|run| (topic, *run)));
            rest = after;
        }
        // The sort is stable, so a later run still replaces an earlier one.
        runs.sort_by_key(|(topic, _)| *topic);
        for runs in runs.chunk_by(|one, other| one.0 == other.0) {
            let mut list = RunList::default();
            runs.iter().for_each(|(_, run)| list.push(*run));
            visit(runs[0].0, &list);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Span;

    #[test]
    fn packing_changes_no_topics_runs() {
        let (mut index, mut expected) = (SegmentIndex::default(), BTreeMap::<String, RunList>::new());
        let mut offset = 0;
        // The last round moves the first message.
        for first in [1, 2, 7, 1] {
            for number in 0..LISTED_MAX + 100 {
                let key = TopicKey::replica(7, &format!("t{number}").parse().unwrap()).unwrap();
                let run =
                    Run { span: Span { first, count: 1 }, segment: 1, offset, len: 80, own: 80, due: 0 };
                expected.entry(key.to_string()).or_default().push(run);
                index.push(key, run);
                offset += 80;
            }
        }
        assert!(!index.packed.is_empty());
        index
            .finish(|topic, list| assert!(expected.remove(topic).unwrap().iter().eq(list.iter()), "{topic}"));
        assert!(expected.is_empty());
    }
}
