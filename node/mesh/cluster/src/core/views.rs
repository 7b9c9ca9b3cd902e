//! Shows readers a new view, and waits until the broker follows it.

use std::sync::atomic::Ordering::Relaxed;

use super::{Core, joining::Stage, late_policies::NextView};

impl Core {
    /// Show readers the current view and have the names saved, if anything has changed. Return whether it has.
    pub(crate) fn show(&self) -> bool {
        let now = self.now();
        let contact = self.joining.lock().last_contact(self.now());
        // Under the lock, so that no older view follows a newer one.
        let mut state = self.state.lock();
        let Some(view) = state.mesh.view(now) else { return false };
        let (old, mesh_ms) = (self.view(), self.broker.clock().mesh_wall());
        let [mut routes, mut drops] = self.late_lists().map(|list| list.lock());
        self.list_changes(
            &NextView { mesh: &state.mesh, old: &old, new: &view, contact, now, mesh_ms },
            &mut routes,
            &mut drops,
        );
        self.view.send_replace(view);
        drop((routes, drops));
        self.wake_readers();
        self.saves.ask();
        true
    }

    /// Go on to a stage of joining, unless the node is there or beyond. Return whether it has.
    pub(crate) fn reach(&self, stage: Stage) -> bool {
        let has_advanced = self.joining.lock().reach(stage);
        if has_advanced {
            // Readers look at the stage whenever there is a new view, and in a quiet mesh none may follow for seconds.
            self.wake_readers();
        }
        has_advanced
    }

    /// Wait until the catalogue and the broker have followed what the other one has now.
    pub(crate) async fn follow_news(&self) {
        self.show();
        let number = self.progress.news_heard.fetch_add(1, Relaxed) + 1;
        self.woken.notify_one();
        self.progress.news_followed.reaches(number).await;
    }

    /// Wait until the broker follows the policies that the catalogue has now.
    pub(crate) async fn follow_policies(&self) {
        self.show();
        self.progress.policies_followed.reaches(self.progress.views_shown.now()).await;
    }

    pub(crate) fn views_shown(&self) -> u64 {
        self.progress.views_shown.now()
    }

    /// Wait until more views have been shown than these.
    pub(crate) async fn view_after(&self, shown: u64) {
        self.progress.views_shown.reaches(shown + 1).await;
    }
}
