//! Saves which stored messages were cancelled, and tells their replicas, so that no channel that goes back runs them.
//!
//! The file has a SHA-256 hash, and then a list of [`Cancelled`] in postcard. Losing it can only deliver more.

use bruit_gossip::NodeId;
use bruit_journal::ranges::RangeSet;
use bruit_wire::{TopicKey, TopicName};
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use serde::{Deserialize, Serialize};

use crate::core::Core;

const FILE: &str = "cancelled";
const FILE_MAX: usize = 256 << 20;

/// Messages of one owner's log.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cancelled {
    owner: NodeId,
    topic: TopicName,
    ranges: Vec<(u64, u64)>,
}

impl Cancelled {
    pub(crate) fn new(core: &Core, key: &TopicKey, numbers: &RangeSet) -> Self {
        Self { owner: core.owner_of(key), topic: key.name().clone(), ranges: numbers.iter().collect() }
    }

    /// Those that this node stores.
    pub(crate) fn all(core: &Core) -> Vec<Self> {
        core.broker.prune_cancelled().iter().map(|(key, numbers)| Self::new(core, key, numbers)).collect()
    }

    /// Tell the broker, if it has that log.
    pub(crate) fn note(&self, core: &Core) {
        let key = match self.owner == core.id() {
            true => core.broker.topic(self.topic.as_str()).map(|it| it.key().clone()),
            false => TopicKey::replica(self.owner.bits(), &self.topic)
                .filter(|it| core.broker.replicas().contains(it)),
        };
        if let Some(key) = key {
            let numbers = self.ranges.iter().copied().collect();
            core.broker.note_cancelled(&key, &numbers);
            core.saves.ask();
        }
    }
}

/// Read the file at the node's start.
pub(crate) async fn restore(core: &Core) {
    let Some(read) = core.env.disk.read_small(&core.dir, FILE, FILE_MAX).await.transpose() else { return };
    let Some(all) = read.ok().and_then(|bytes| decode(&bytes)) else {
        tracing::warn!("the file {FILE} is damaged: a channel that goes back may get cancelled messages");
        return;
    };
    all.iter().for_each(|it| it.note(core));
}

/// Write the file, unless it has what was `saved` last.
pub(crate) async fn save(core: &Core, saved: &mut Vec<Cancelled>) {
    let all = Cancelled::all(core);
    if all == *saved {
        return;
    }
    match core.env.disk.replace_small(&core.dir, FILE, &encode(&all)).await {
        Ok(()) => *saved = all,
        Err(error) => tracing::warn!("cannot save what was cancelled in {}: {error}", core.dir.display()),
    }
}

fn encode(all: &[Cancelled]) -> Vec<u8> {
    let list = postcard::to_vec(all).unwrap_or_default();
    [digest(&SHA256, &list).as_ref(), &list].concat()
}

fn decode(bytes: &[u8]) -> Option<Vec<Cancelled>> {
    let (hash, list) = bytes.split_at_checked(SHA256_OUTPUT_LEN)?;
    (digest(&SHA256, list).as_ref() == hash).then(|| postcard::from_bytes(list).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_cancels_no_other_message() {
        let all =
            vec![Cancelled { owner: NodeId::new(1), topic: "t".parse().unwrap(), ranges: vec![(3, 4)] }];
        let mut bytes = encode(&all);
        assert_eq!(decode(&bytes), Some(all));
        *bytes.last_mut().unwrap() += 1;
        assert_eq!(decode(&bytes), None);
    }
}
