//! Shows the topics of AMQP's queues and exchanges under the names that their users have given them.
//!
//! A *label* is such a [name with its kind](label). It may have any characters, so it is only ever shown: rows, links and events
//! go by the topic.

use std::{borrow::Cow, collections::BTreeMap};

use bruit_cluster::ask::NodeName;
use bruit_gossip::NodeId;
use bruit_policy::amqp::label;
use bruit_wire::amqp::{is_exclusive, node_of};

use super::{Watch, rows::TopicRow, snapshot::Snapshot};

/// Labels by topic, where the two differ.
pub type Labels = BTreeMap<String, String>;

impl TopicRow {
    /// What to call the topic in a table or a sentence.
    pub fn label(&self) -> Cow<'_, str> {
        self.amqp_name.as_ref().map_or(Cow::Borrowed(&self.topic), |name| label(&self.topic, name).into())
    }
}

impl Watch {
    /// The full name of the queue or exchange that a topic is. That of an exclusive queue is known only at its node.
    pub fn amqp_name(&self, topic: &str) -> Option<String> {
        if is_exclusive(topic) {
            self.callers.seats.name(topic)
        } else {
            self.broker.policies().amqp_name(topic)
        }
    }

    /// What to call a topic in a sentence.
    pub(super) fn label(&self, topic: &str) -> String {
        self.amqp_name(topic).map_or_else(|| topic.to_owned(), |name| label(topic, &name))
    }

    /// The labels of some topics, or targets of routes.
    pub fn labels<'a>(&self, topics: impl Iterator<Item = &'a str>) -> Labels {
        let view = self.mesh.view();
        let of_target = |node| {
            let at = view.member(node).map_or_else(|| node.to_string(), |it| NodeName::of(it).to_string());
            format!("exclusive queues at {at}")
        };
        let labelled = topics.filter_map(|topic| {
            let label = match node_of(topic).filter(|_| !is_exclusive(topic)) {
                Some(node) => of_target(NodeId::new(node)),
                None => label(topic, &self.amqp_name(topic)?),
            };
            (label != topic).then(|| (topic.to_owned(), label))
        });
        labelled.collect()
    }

    /// Give a snapshot the labels of its topics and of `further` ones, and have its findings use them.
    pub fn add_labels<'a>(&self, snapshot: &'a mut Snapshot, further: impl Iterator<Item = &'a str>) {
        let Snapshot { topics, letters, clients, activity, findings, pending, amqp_labels, .. } = snapshot;
        let of_findings = findings.iter().chain(&*pending).filter_map(|it| it.at.get(1));
        let named = (letters.iter().map(|it| &it.topic))
            .chain(clients.iter().map(|it| &it.topic))
            .chain(activity.iter().map(|it| &it.topic))
            .chain(of_findings);
        *amqp_labels = self.labels(named.map(String::as_str));
        amqp_labels.append(&mut self.labels(further));
        let of_rows =
            topics.iter().map(|row| (&row.topic, row.label())).filter(|(topic, label)| *topic != label);
        amqp_labels.extend(of_rows.map(|(topic, label)| (topic.clone(), label.into_owned())));

        for finding in findings.iter_mut().chain(pending) {
            let Some((topic, label)) = finding.at.get(1).and_then(|it| amqp_labels.get_key_value(it)) else {
                continue;
            };
            if let Some(rest) = finding.what.strip_prefix(topic) {
                finding.what = format!("{label}{rest}");
            }
        }
    }
}
