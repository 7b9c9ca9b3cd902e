//! One waker for a task that waits for several things.

use std::task::Context;

use atomic_waker::AtomicWaker;

/// Wakes a connection's task for acknowledgements, messages and closing alike. The woken task checks all its
/// sources.
#[derive(Debug, Default)]
pub struct Signal {
    waker: AtomicWaker,
}

impl Signal {
    /// Register the calling task. Call this before checking the sources, so that no wake-up is lost in between.
    pub fn register(&self, cx: &Context<'_>) {
        self.waker.register(cx.waker());
    }

    /// Wake the task that registered last.
    pub fn wake(&self) {
        self.waker.wake();
    }
}
