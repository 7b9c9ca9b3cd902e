//! Whether a queue exists, for protocols in which using one does not create it.

use std::time::Duration;

use bruit_pull::Queue;
use tokio::{task::yield_now, time::Instant};

use crate::queues::Queues;

/// What this node can say about a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Existence {
    Known,
    Deleted,
    /// Another node may have made it a moment ago.
    UnheardOf,
    /// This node has not reached its mesh yet.
    CannotTell,
}

impl Queues {
    /// Whether the mesh knows a queue, as far as this node has heard.
    pub fn knows(&self, queue: &Queue) -> bool {
        self.node.mesh.view().knows_channel(queue.topic.as_str(), queue.channel.as_str())
    }

    /// The same, including all that this node has done so far. A node that still seeks its mesh waits for at most `patience`.
    pub async fn exists(&self, queue: &Queue, patience: Duration) -> Existence {
        let mesh = &self.node.mesh;
        let can_tell = self.until(patience, || mesh.members().has_settled() || self.knows(queue)).await;
        let view = mesh.current_view().await;
        if view.knows_channel(queue.topic.as_str(), queue.channel.as_str()) {
            Existence::Known
        } else if !can_tell {
            Existence::CannotTell
        } else if view.channel_was_deleted(queue.topic.as_str(), queue.channel.as_str()) {
            Existence::Deleted
        } else {
            Existence::UnheardOf
        }
    }

    /// Wait for at most `patience` until something `holds` that follows from the mesh's view. Return whether it does.
    pub async fn until(&self, patience: Duration, holds: impl Fn() -> bool) -> bool {
        let mesh = &self.node.mesh;
        let deadline = Instant::now() + patience;
        loop {
            let shown = mesh.views_shown();
            // The broker follows the policies of a view in a task of its own.
            yield_now().await;
            if holds() || Instant::now() >= deadline {
                return holds();
            }
            let _ = tokio::time::timeout(Duration::from_millis(10), mesh.view_after(shown)).await;
        }
    }
}
