//! The exceptions to the rule that a node lists its ephemeral channels, and has all durable ones of its topics.

use super::Mesh;
use crate::{LocalChange, Member, Name, Now, View};

impl Mesh {
    /// Say that this node could not create a channel, or has lost it while its topic stays. A deleted one is ignored.
    pub fn note_lack(&mut self, now: Now, channel: &Name) {
        self.catalogue.note_lack(channel);
        self.follow_catalogue(now);
        self.spur(now);
    }

    /// Say that this node has `created` an `#ephemeral` channel for the link of another node, which lists it.
    pub fn note_relayed(&mut self, now: Now, created: &LocalChange) {
        self.catalogue.note_relayed(now, created);
        self.follow_catalogue(now);
        self.spur(now);
    }

    /// Say that such a channel has got a consumer on this node. Any other channel is ignored.
    pub fn note_own_use(&mut self, now: Now, channel: &Name) {
        self.catalogue.note_own_use(channel);
        self.follow_catalogue(now);
        self.spur(now);
    }

    /// Like [`View::absent`], but a member does not follow the creations and deletions that it is known to have missed.
    #[must_use]
    pub fn absent<'a>(&self, view: &'a View, topic: &str, channel: Option<&str>) -> Vec<&'a Member> {
        view.absent_by(topic, channel, |name, member| self.catalogue.had_when_it_went(name, member)).collect()
    }
}
