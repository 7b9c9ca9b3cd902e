//! Who consumes a queue, and where that runs.

use std::collections::BTreeSet;

use bruit_wire::human::grouped;
use serde_json::Value;

use super::{http::Http, queues::Queues};
use crate::terminal::table::printable;

/// Most consumers that a sentence names.
const NAMED_MAX: usize = 5;

/// The consumers of the channels in `queues`, as the end of a sentence: ` (mailer on web-1, 10.0.0.7)`. Empty if the node does
/// not say.
pub(crate) async fn named(http: &Http, queues: &Queues) -> String {
    if queues.consumers().is_none() {
        return String::new();
    }
    let document = http.json("/ui/data?clients=1&fresh=1&again=1").await.unwrap_or_default();
    let consumes = |client: &&Value| {
        queues
            .channels()
            .any(|(topic, row)| client["topic"] == topic.topic && client["channel"] == row.channel)
    };
    let clients = document["clients"].as_array().into_iter().flatten().filter(consumes);
    let all = BTreeSet::from_iter(clients.filter_map(label));

    let mut names = Vec::from_iter(all.iter().take(NAMED_MAX).cloned());
    names
        .extend((all.len() > NAMED_MAX).then(|| format!("{} more", grouped((all.len() - NAMED_MAX) as f64))));
    if names.is_empty() { String::new() } else { format!(" ({})", printable(&names.join(", "))) }
}

/// A client's name and its host. The name alone may be a tag that its library has made up. `None` for the node's own consumer,
/// through which workers pull.
fn label(client: &Value) -> Option<String> {
    let [id, host, address] =
        ["id", "host", "address"].map(|field| client[field].as_str().unwrap_or_default());
    let place = if host.is_empty() { address } else { host };
    (!address.starts_with("pull:")).then(|| match id {
        "" => place.to_owned(),
        id if id.contains(place) => id.to_owned(),
        id => format!("{id} on {place}"),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_consumer_is_named_with_its_host_or_address() {
        for (id, host, address, expected) in [
            ("ctag1.a74a", "10.0.0.7", "10.0.0.7", Some("ctag1.a74a on 10.0.0.7")),
            ("web-1", "web-1", "10.0.0.7:5000", Some("web-1")),
            ("", "", "10.0.0.7:5000", Some("10.0.0.7:5000")),
            ("workers", "", "pull:1", None),
        ] {
            assert_eq!(label(&json!({ "id": id, "host": host, "address": address })).as_deref(), expected);
        }
    }
}
