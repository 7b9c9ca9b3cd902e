//! The channels in which dead letters wait, so that whoever moves them need not look at all others.

use std::{
    any::Any,
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Channels use this module, so it cannot name their type.
type AnyChannel = dyn Any + Send + Sync;

#[derive(Debug, Default)]
pub(crate) struct LetterList {
    /// By their numbers. No other lock is taken while this one is held.
    listed: Mutex<BTreeMap<u64, Weak<AnyChannel>>>,
    /// Counts the reasons to look at them.
    news: AtomicU64,
    has_news: Notify,
}

impl LetterList {
    pub(crate) fn add(&self, number: u64, channel: &Arc<impl Any + Send + Sync>) {
        self.listed.lock().insert(number, Arc::downgrade(channel) as Weak<AnyChannel>);
        self.announce();
    }

    pub(crate) fn remove(&self, number: u64) {
        self.listed.lock().remove(&number);
    }

    pub(crate) fn announce(&self) {
        self.news.fetch_add(1, SeqCst);
        self.has_news.notify_waiters();
    }

    pub(crate) fn channels<C: Any + Send + Sync>(&self) -> Vec<Arc<C>> {
        let mut listed = self.listed.lock();
        listed.retain(|_, channel| channel.strong_count() > 0);
        listed.values().filter_map(|channel| channel.upgrade()?.downcast().ok()).collect()
    }

    pub(crate) fn news(&self) -> u64 {
        self.news.load(SeqCst)
    }

    pub(crate) async fn news_after(&self, seen: u64) {
        // It hears of all that is announced from its creation on.
        let announced = self.has_news.notified();
        if self.news() == seen {
            announced.await;
        }
    }
}
