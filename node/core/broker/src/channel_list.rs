//! A list of channels whose messages wait for help from outside the broker: for more consumers, or for a share of a limit.

use std::{
    any::Any,
    sync::{Arc, Weak},
    task::{Wake, Waker},
};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Channels use this module, so it cannot name their type.
type AnyChannel = dyn Any + Send + Sync;

#[derive(Debug, Default)]
pub(crate) struct ChannelList {
    listed: Mutex<Vec<Weak<AnyChannel>>>,
    pub(crate) has_grown: Notify,
}

/// Puts a channel on the list.
struct Bell {
    list: Arc<ChannelList>,
    channel: Weak<AnyChannel>,
}

impl ChannelList {
    /// A waker that lists a channel, and does not keep it alive.
    pub(crate) fn bell(self: &Arc<Self>, channel: &Arc<impl Any + Send + Sync>) -> Waker {
        Arc::new(Bell { list: Arc::clone(self), channel: Arc::downgrade(channel) as Weak<AnyChannel> }).into()
    }

    /// Empty the list.
    pub(crate) fn take<C: Any + Send + Sync>(&self) -> Vec<Arc<C>> {
        let listed = std::mem::take(&mut *self.listed.lock());
        listed.iter().filter_map(|channel| channel.upgrade()?.downcast().ok()).collect()
    }
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.list.listed.lock().push(self.channel.clone());
        self.list.has_grown.notify_one();
    }
}
