//! Whether a node's figures add up: what reached a channel is finished, gone, or still there.

use std::collections::BTreeMap;

use bruit_sweep::Finding;
use serde_json::Value;

use super::{errands::Errands, list};
use crate::client::get_json;

/// What each channel said first in a process of the node.
#[derive(Default)]
pub(super) struct Sums {
    life: u32,
    begun: BTreeMap<String, i64>,
}

impl Sums {
    /// I35: look at the channels of a topic. For each, what came less what went is the same as long as the process lives: all
    /// figures but the first count from its start.
    pub(super) async fn look(&mut self, errands: &Errands, topic: &str, node: usize) -> Result<(), Finding> {
        let life = errands.incarnation(node);
        let path = format!("/stats?format=json&include_clients=false&topic={topic}");
        let Ok(stats) = get_json(errands.host(node), &path).await else { return Ok(()) };
        if life != errands.incarnation(node) {
            return Ok(());
        }
        if life != self.life {
            *self = Self { life, ..Self::default() };
        }
        for channel in list(&stats["topics"][0]["channels"]) {
            let (name, sum) = (channel["channel_name"].to_string(), sum(channel));
            // Nothing can have happened to a channel that was not there before.
            let begun = *self.begun.entry(name.clone()).or_insert(sum);
            ensure!(sum == begun, "I35", "{topic}/{name} does not add up: {} in {channel}", sum - begun);
        }
        Ok(())
    }
}

fn sum(channel: &Value) -> i64 {
    let count = |keys: &[&str]| keys.iter().filter_map(|key| channel[key].as_i64()).sum::<i64>();
    let open = count(&["depth", "in_flight_count", "deferred_count"]);
    let gone = count(&["finish_count", "expired_count", "dropped_count", "dead_count"]);
    // A channel of dead letters is reached by nothing else.
    let is_apart = channel["channel_name"].as_str().is_some_and(|name| name.ends_with(".dead"));
    let came = if is_apart { count(&["message_count"]) } else { count(&["message_count", "given_count"]) };
    came - gone - open
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_message_is_counted_once() {
        let mut channel = json!({
            "channel_name": "c", "message_count": 100, "given_count": 5, "depth": 40, "in_flight_count": 3,
            "deferred_count": 2, "finish_count": 50, "expired_count": 1, "dropped_count": 2, "dead_count": 7,
        });
        assert_eq!(sum(&channel), 0);
        channel["finish_count"] = json!(49);
        assert_eq!(sum(&channel), 1);
        // Dead letters are given, and counted as messages for that.
        assert_eq!(
            sum(&json!({ "channel_name": "c.dead", "message_count": 7, "given_count": 7, "depth": 7 })),
            0
        );
    }
}
