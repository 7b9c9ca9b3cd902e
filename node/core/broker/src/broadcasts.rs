//! The copies of topics that have `#ephemeral` channels.
//!
//! A replica does not know how far those channels have got, so it [keeps finished messages](crate::unheard) for them. If the
//! owner goes for good, their consumers catch up from the copy.

use bruit_wire::TopicKey;

use crate::{parts::Failovers, topic::Topic};

/// For how long a consumer may be out of sight, because its node restarts or is cut off.
const AWAY_MS: u64 = 180_000;

impl Failovers<'_> {
    /// Whether this is a copy of such a topic.
    pub(crate) fn is_copy_of_broadcast(&self, key: &TopicKey) -> bool {
        if !key.is_replica()
            || !self.broker.has_room_to_spare()
            || self.broker.is_reserved(key.name().as_str())
        {
            return false;
        }
        let has_channels =
            self.broker.beginnings.get().is_some_and(|mesh| mesh.has_ephemeral_channels(key.name()));
        let (now, mut seen) = (self.broker.clock().now(), self.broker.shared().broadcasts.lock());
        if has_channels && seen.insert(key.name().clone(), now).is_none() {
            seen.retain(|_, at| now < *at + AWAY_MS);
        }
        seen.get(key.name()).is_some_and(|at| now < at + AWAY_MS)
    }

    /// The absent owners whose copies such consumers should open links to, even if no durable channel has a backlog.
    pub fn owners_with_broadcasts(&self) -> impl Iterator<Item = u64> {
        let is_recent = |topic: &Topic| {
            topic.positions().noted_end(AWAY_MS).is_none() && self.is_copy_of_broadcast(topic.key())
        };
        let is_consumed =
            |topic: &Topic| topic.channels().iter().any(|it| it.name().is_ephemeral() && it.unfinished() > 0);
        let wanted =
            self.topics().filter(move |it| !it.positions().is_bare() && (is_recent(it) || is_consumed(it)));
        wanted.filter_map(|topic| topic.key().owner())
    }
}
