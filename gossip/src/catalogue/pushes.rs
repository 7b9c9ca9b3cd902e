//! The channels that nodes push in every topic that matches a pattern. A new topic begins with those, at any node.
//!
//! Each is a [status](Note::status_of) of the node that pushes. Every node saves it, since it holds while that one is away. It ends
//! when that node starts without the setting, or is [forgotten](super::hosts).
//!
//! ```text
//! key   14 | the node's id | pattern | 0xff | channel
//! value its generation (u64 LE)
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bruit_wire::ChannelName;
use bytes::Bytes;

use super::{Catalogue, NewsKey, notes::Note};
use crate::{NodeId, Now, codec::take};

pub(super) const PUSH: u8 = 14;

/// A pattern for topics, and the channel that is pushed in each.
pub type PushPattern = (String, ChannelName);

/// Which nodes push each pattern.
pub(crate) type Pushers = BTreeMap<PushPattern, BTreeSet<NodeId>>;

#[derive(Debug, Default)]
pub(super) struct Pushes {
    pub(super) all: Arc<Pushers>,
    /// What this node's settings say, once it has been told.
    own: Option<BTreeSet<PushPattern>>,
}

fn key(node: NodeId, (pattern, channel): &PushPattern) -> Vec<u8> {
    [&[PUSH][..], &node.bits().to_le_bytes(), pattern.as_bytes(), &[0xff], channel.as_str().as_bytes()]
        .concat()
}

fn parse_key(key: &[u8]) -> Option<(NodeId, PushPattern)> {
    let mut rest = key.strip_prefix(&[PUSH])?;
    let node = NodeId::new(u64::from_le_bytes(take(&mut rest)?));
    let mut parts = rest.splitn(2, |byte| *byte == 0xff).map(|part| str::from_utf8(part).ok());
    Some((node, (parts.next()??.to_owned(), ChannelName::new(parts.next()??).ok()?)))
}

impl Pushes {
    /// The keys of a node's notes.
    pub(super) fn keys_of(&self, node: NodeId) -> Vec<Vec<u8>> {
        self.all.iter().filter(|(_, nodes)| nodes.contains(&node)).map(|(it, _)| key(node, it)).collect()
    }
}

impl Catalogue {
    /// Say which patterns this node pushes. Return the notes to broadcast.
    pub(crate) fn announce_pushes(&mut self, now: Now, own: BTreeSet<PushPattern>) -> Vec<(NewsKey, Bytes)> {
        self.pushes.own = Some(own);
        self.restate_pushes(now)
    }

    /// Have this node's notes agree with its settings. Those of an earlier life can turn up at any time.
    pub(crate) fn restate_pushes(&mut self, now: Now) -> Vec<(NewsKey, Bytes)> {
        let Some((own, fact)) = self.pushes.own.as_ref().zip(self.facts.get(&self.me)) else {
            return Vec::new();
        };
        let mut values =
            BTreeMap::from_iter(self.pushes.keys_of(self.me).into_iter().map(|key| (key, Vec::new())));
        let keys = own.iter().map(|it| key(self.me, it)).filter(|key| u8::try_from(key.len()).is_ok());
        values.extend(keys.map(|key| (key, fact.generation.to_le_bytes().to_vec())));

        let mut written = Vec::new();
        for (key, value) in &values {
            if self.notes.get(key).as_deref().and_then(Note::parse).is_none_or(|it| it.value != value) {
                let bytes = Note { stamp: self.stamp_for_status(now, key), key, value }.to_bytes();
                written.extend(self.keep_note(&bytes).map(|()| (NewsKey::of_note(key), bytes.into())));
            }
        }
        written
    }

    /// Take in a note, if it is about a pattern.
    pub(super) fn note_push(&mut self, note: &Note<'_>) {
        let Some((node, pattern)) = parse_key(note.key) else { return };
        let all = Arc::make_mut(&mut self.pushes.all);
        let nodes = all.entry(pattern.clone()).or_default();
        let has_changed = if note.value.is_empty() { nodes.remove(&node) } else { nodes.insert(node) };
        if nodes.is_empty() {
            all.remove(&pattern);
        }
        self.changed += u64::from(has_changed);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bruit_wire::WallMs;

    use super::*;
    use crate::About;

    const NOW: Now = Now { elapsed: Duration::from_secs(1), wall_ms: WallMs(1_800_000_000_000) };
    const PUSHER: NodeId = NodeId::new(1);

    fn audit() -> BTreeSet<PushPattern> {
        [("shop.*".to_owned(), ChannelName::new("audit").unwrap())].into()
    }

    fn known(catalogue: &Catalogue) -> BTreeSet<PushPattern> {
        catalogue.view(Vec::new()).push_patterns().cloned().collect()
    }

    fn tell(notes: &[(NewsKey, Bytes)], hearer: &mut Catalogue) {
        for (_, note) in notes {
            hearer.hear_note(NOW, note);
        }
    }

    #[test]
    fn a_pattern_is_passed_on_and_saved_until_its_setting_goes() {
        let [mut pusher, mut hearer, mut restarted] =
            [1, 2, 2].map(|id| Catalogue::new(NodeId::new(id), 1, About::default()));
        let notes = pusher.announce_pushes(NOW, audit());
        assert!(pusher.restate_pushes(NOW).is_empty());
        tell(&notes, &mut hearer);
        restarted.restore(&hearer.saved());
        assert_eq!(known(&restarted), audit());

        // Its disk was set back, so it learns of its own pattern from the others.
        let mut without = Catalogue::new(PUSHER, 2, About::default());
        assert!(without.announce_pushes(NOW, BTreeSet::new()).is_empty());
        tell(&notes, &mut without);
        tell(&without.restate_pushes(NOW), &mut restarted);
        assert!(known(&restarted).is_empty());
    }

    #[test]
    fn a_pattern_goes_with_the_last_node_that_pushes_it() {
        let [mut pusher, mut other] = [1, 2].map(|id| Catalogue::new(NodeId::new(id), 1, About::default()));
        tell(&pusher.announce_pushes(NOW, audit()), &mut other);
        other.announce_pushes(NOW, audit());
        other.forget_host(NOW, PUSHER, 1);
        assert_eq!(known(&other), audit());
        other.announce_pushes(NOW, BTreeSet::new());
        assert!(known(&other).is_empty());
    }
}
