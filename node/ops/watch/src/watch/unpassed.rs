//! Names the messages that a node could not pass on before it stopped.

use bruit_replication::Unpassed;
use bruit_wire::human::counted;

use super::Watch;
use crate::events::event::{Event, Level};

impl Watch {
    /// Log them, and write an event for each owner. The node's replicas still get those, if it has any.
    #[doc(hidden)]
    #[bruit_env::compiled_once]
    pub async fn record_unpassed(&self, all: &[Unpassed]) {
        for unpassed in all {
            let other = Some(unpassed.owner).filter(|owner| *owner != self.mesh.node_id());
            let whose = other.map_or_else(String::new, |_| format!(" of {}", self.events.name(other)));
            let text = format!(
                "{} stopped with {}{whose} that may be on no running node {unpassed}. Keep its disk",
                self.events.name(None),
                counted(unpassed.messages(), "unfinished message"),
            );
            tracing::warn!("{text}");
            self.events.record(Event {
                subject: other.map(|owner| owner.to_string()).unwrap_or_default(),
                messages: Some(unpassed.messages()),
                ..Event::new("messages_left_behind", Level::Warning, text)
            });
        }
        self.events.write_last().await;
    }
}
