//! The events of the policy `unused`. [The mesh](bruit_cluster::unused) decides and deletes.

use std::sync::Arc;

use bruit_cluster::unused::{AUTHOR, Hooks};
use bruit_gossip::Name;
use bruit_watch::events::event::{Event, Level};

use crate::{audit::Author, queues::Queues};

struct Reporter(Arc<Queues>);

impl Queues {
    /// Take this node's part in deleting unused channels, for as long as this is polled.
    pub async fn delete_unused_channels(self: Arc<Self>) {
        let mesh = self.node.mesh.clone();
        mesh.names().delete_unused_channels(Box::new(Reporter(self))).await;
    }
}

impl Hooks for Reporter {
    fn is_pushed(&self, name: &Name) -> bool {
        name.channel.as_ref().is_some_and(|channel| self.0.node.watch.pushes.has(&name.topic, channel))
    }

    fn deleted(&self, name: &Name, messages: u64) {
        let author = Author { name: AUTHOR.to_owned(), ..Author::default() };
        self.0.audit.record_name(&author, "delete", name, Some(messages));
    }

    fn returned(&self, name: &Name) {
        let topic = name.topic.to_string();
        let channel = name.channel.as_ref().map(ToString::to_string).unwrap_or_default();
        let text = format!(
            "channel {topic}/{channel} was deleted as unused, and has a consumer again. That gets a new channel, and may \
             have missed what was published while it was away"
        );
        tracing::warn!("{text}");
        self.0.node.watch.events.record(Event {
            topic,
            channel,
            ..Event::new("channel_gap", Level::Warning, text)
        });
    }

    fn suspended(&self, why: &str) {
        let text = format!("the policy unused is suspended: {why}");
        tracing::warn!("{text}");
        self.0.node.watch.events.record(Event::new("unused_suspended", Level::Warning, text));
    }

    fn resumed(&self) {
        let text = "the policy unused is no longer suspended".to_owned();
        tracing::info!("{text}");
        self.0.node.watch.events.record(Event::new("unused_resumed", Level::Info, text));
    }
}
