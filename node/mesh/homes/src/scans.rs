//! Keeps what was read for one answer about [backlogs](crate::backlogs) until the next.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_broker::KeyScan;
use bruit_gossip::NodeId;
use bruit_wire::TopicName;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a scan is kept after the last question about it.
const KEPT_FOR: Duration = Duration::from_secs(10);

/// What was read for earlier answers, by topic, channel and owner.
#[derive(Default)]
pub(crate) struct Scans(Mutex<BTreeMap<(TopicName, String, NodeId), Kept>>);

struct Kept {
    scan: Arc<tokio::sync::Mutex<KeyScan>>,
    used: Instant,
}

impl Scans {
    pub(crate) fn of(
        &self,
        topic: &TopicName,
        channel: &str,
        owner: NodeId,
    ) -> Arc<tokio::sync::Mutex<KeyScan>> {
        let used = Instant::now();
        let mut scans = self.0.lock();
        let entry = scans.entry((topic.clone(), channel.to_owned(), owner));
        let kept =
            entry.and_modify(|kept| kept.used = used).or_insert_with(|| Kept { scan: Arc::default(), used });
        Arc::clone(&kept.scan)
    }

    pub(crate) fn free_unused(&self) {
        self.0.lock().retain(|_, kept| kept.used.elapsed() < KEPT_FOR);
    }
}
