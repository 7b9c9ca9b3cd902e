//! Notes where the young channels of a retiring node began, which its copies do not say.

use bruit_broker::is_dead_letter_channel;
use bruit_gossip::Name;

use crate::MeshHandle;

/// For how many channels a node does that. Earlier releases have little room for notes.
const CHANNELS_MAX: usize = 1024;

impl MeshHandle {
    /// Note which of the messages that are handed over for unheard-of channels came before a channel that this node has, and wait
    /// until the live nodes have heard of that.
    #[doc(hidden)]
    #[bruit_env::compiled_once]
    pub async fn note_skipped(&self) {
        let mut skipped = Vec::new();
        for topic in self.core.broker.topics() {
            let Some((first, _)) = self.core.broker.owed_to_unheard(&topic).await.iter().next() else {
                continue;
            };
            for channel in topic
                .channels()
                .iter()
                .filter(|it| !is_dead_letter_channel(it.name()) && !it.name().is_ephemeral())
            {
                if let Some(began) = channel.beginning().filter(|began| first < *began) {
                    skipped.push((Name::channel(topic.name().clone(), channel.name().clone()), first..began));
                }
            }
        }
        skipped.truncate(CHANNELS_MAX);

        if !skipped.is_empty()
            && let Some(news) = self.core.with_mesh(|mesh, now| mesh.set_skipped(now, &skipped))
        {
            self.spread(news).await;
        }
    }
}
