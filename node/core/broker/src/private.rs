//! Private topics: the exclusive queues of AMQP connections, which only this node knows.
//!
//! - **What is kept:** their messages are in the journal, so a backlog costs disk and dead letters work. Nothing of them is synced or
//!   copied, whatever the policies say, and a start deletes them.
//! - **Who hears of them:** nobody. They are not among the [changes](crate::Changes), and begin without asking the mesh. Other nodes
//!   tell their owner by [their name](bruit_wire::amqp::node_of).
//! - **Their policies** come with them and go with them. They take the place of the mesh's that name the topic, and cover those with
//!   a `*` like any others.

use std::sync::Arc;

use bruit_journal::admission::Refused;
use bruit_policy::{Policy, named_topic};
use bruit_wire::{ChannelName, TopicName, amqp};

use crate::{parts::PrivateTopics, topic::Topic};

impl PrivateTopics<'_> {
    /// Create a topic with the channel [`amqp::CHANNEL`]. It delivers at once, and follows `policies` for as long as it exists.
    ///
    /// # Errors
    /// The topic exists, the node is stopping, the journal cannot be written, or the limit on topics is reached. Or the name is not
    /// [that of an exclusive queue](amqp::is_exclusive), or a policy is invalid or about another topic.
    pub fn create(&self, name: &TopicName, policies: Vec<Policy>) -> Result<Arc<Topic>, Refused> {
        let failed = |why: String| Refused::Failed(why.into());
        if !amqp::is_exclusive(name.as_str()) {
            return Err(failed(format!("{name} is not the name of an exclusive queue")));
        }
        for policy in &policies {
            policy.check().map_err(failed)?;
            if named_topic(&policy.pattern) != Some(name.as_str()) {
                return Err(failed(format!("the pattern {} does not name {name}", policy.pattern)));
            }
        }
        let channel = ChannelName::new(amqp::CHANNEL).map_err(|why| failed(why.to_string()))?;
        self.broker.create_private(name, &channel, policies)
    }

    /// Delete a topic with its channels, messages and policies. Return whether it was there.
    pub fn delete(&self, name: &TopicName) -> bool {
        let topic = self.broker.topic(name.as_str()).filter(|topic| topic.is_private());
        topic.and_then(|topic| self.broker.delete_topic(name.as_str(), topic.number())).is_some()
    }
}
