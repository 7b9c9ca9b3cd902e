//! An errand about the mesh's own events: they outlive the node that recorded them.

use std::io;

use bruit_machine::dice::Dice;
use bruit_sweep::Finding;
use serde_json::Value;

use super::{errands::Errands, list};
use crate::client::get_json;

const TOPIC: &str = "bruit.events";
const PAGER: &str = "pager";

impl Errands {
    /// I38: make changes on `node` and throw it away. Every other node then lists the events once, and a pager gets them.
    pub(super) async fn events(
        &self,
        topic: &str,
        [node, elsewhere]: [usize; 2],
        mut dice: Dice,
    ) -> Result<(), Finding> {
        let (has_pager, drains) = (dice.chance(500), dice.chance(500));
        if has_pager {
            self.create(TOPIC, PAGER, node).await?;
        }
        let mut written = Vec::new();
        while written.len() < 3 {
            // A crash may take an event that is not written yet.
            self.post(&format!("/topic/create?topic={topic}"), node).await?;
            written = self.keep_trying("no peek", async || changes(self.host(node), topic).await).await?;
            ensure!(!self.is_late(), "I38", "node{node} records no changes");
        }
        // Nobody waits for events to be replicated, but they travel ahead of these messages.
        self.publish_some(topic, node).await;
        let is_replicated = |copies: &Value| list(&copies["holders"]).any(|one| one["complete"] == true);
        self.until(node, "/mesh/copies?nodes=here", is_replicated).await?;
        self.lose(node, drains).await?;
        for host in self.hosts() {
            let answer =
                self.keep_trying("no events", async || get_json(host, "/events?n=10000").await).await?;
            let listed: Vec<Value> = list(&answer["events"]).cloned().collect();
            let peeked = self.keep_trying("no peek", async || changes(host, topic).await).await?;
            let has_each_once =
                |all: &[Value]| written.iter().all(|one| all.iter().filter(|it| *it == one).count() == 1);
            let about_node = |kind: &str| {
                listed.iter().filter(|it| it["event"] == kind && it["subject"] == written[0]["node"]).count()
            };
            let ends = [about_node("node_retired"), about_node("node_down")];
            let tells_the_loss =
                ends == [usize::from(drains), usize::from(!drains)] && about_node("failover_began") > 0;
            if !has_each_once(&listed)
                || !has_each_once(&peeked)
                || listed.iter().any(|event| event["topic"] == TOPIC)
                || (self.is_calm() && !tells_the_loss)
            {
                let (written, peeked) = (Value::from(written), peeked.len());
                let text = format!("{written} were written; {host} peeks at {peeked} and lists {answer}");
                return Err(Finding::new("I38", text));
            }
        }
        if has_pager { self.page(&written, elsewhere).await } else { Ok(()) }
    }

    async fn page(&self, events: &[Value], node: usize) -> Result<(), Finding> {
        let id = |body: &[u8]| Some(serde_json::from_slice::<Value>(body).ok()?["id"].take());
        let paged = self.receive([TOPIC, PAGER], node, id).await?;
        let left: Vec<_> = events.iter().map(|event| &event["id"]).filter(|id| !paged.contains(id)).collect();
        ensure!(left.is_empty(), "I38", "{left:?} never reached the pager");
        Ok(())
    }
}

/// The events about changes of `topic` that are messages.
async fn changes(host: &str, topic: &str) -> io::Result<Vec<Value>> {
    let answer = get_json(host, &format!("/messages?topic={TOPIC}&n=1000&contains={topic}")).await?;
    let events =
        list(&answer["messages"]).filter_map(|message| serde_json::from_str(message["body"].as_str()?).ok());
    Ok(events.filter(|event: &Value| event["event"] == "change").collect())
}
