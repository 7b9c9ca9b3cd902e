//! Shows readers a new view, and waits until the broker follows it.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use bruit_gossip::Name;
use tokio::time::timeout;

use super::{Changes, late_policies::NextView};

/// How long a new channel waits for its topic to need a home.
const ORDER_WAIT: Duration = Duration::from_secs(1);

impl Changes {
    /// Show readers the current view and have the names saved, if anything has changed. Return whether it has.
    pub(crate) fn show(&self) -> bool {
        let core = &self.core;
        let now = core.now();
        let contact = self.membership.joining.lock().last_contact(core.now());
        // Under the lock, so that no older view follows a newer one.
        let mut state = core.state.lock();
        let Some(view) = state.mesh.view(now) else { return false };
        let (old, mesh_ms) = (core.view(), core.broker.clock().mesh_ms());
        let [mut routes, mut drops] = self.late_lists().map(|list| list.lock());
        self.list_changes(
            &NextView { mesh: &state.mesh, old: &old, new: &view, contact, now, mesh_ms },
            &mut routes,
            &mut drops,
        );
        core.hosts.keep_former(&old, &view);
        core.view.send_replace(view);
        drop((routes, drops));
        core.wake_readers();
        core.saves.ask();
        true
    }

    /// Wait until the catalogue and the broker have followed what the other one has now.
    pub(crate) async fn follow_news(&self) {
        self.show();
        let number = self.core.progress.news_heard.fetch_add(1, Relaxed) + 1;
        self.core.woken.notify_one();
        self.core.progress.news_followed.reaches(number).await;
    }

    /// After a channel was made: wait until its `order`, if it has one, sends publishes to a home.
    pub(crate) async fn follow_order(&self, name: &Name) {
        if self.core.broker.policies().orders_any(name.topic.as_str(), name.channel.as_slice()) {
            // A node that is starting follows no policies yet, and takes no publishes either.
            let _ = timeout(ORDER_WAIT, self.follow_policies()).await;
        }
    }

    /// Wait until the broker follows the policies that the catalogue has now.
    pub(crate) async fn follow_policies(&self) {
        self.show();
        self.core.progress.policies_followed.reaches(self.core.progress.views_shown.now()).await;
    }
}
