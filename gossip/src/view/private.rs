//! The exclusive queues of AMQP connections. The catalogue has nothing of them, but their names say which node to ask.

use bruit_wire::{amqp, auth::DEAD_SUFFIX};

use super::{Member, View};
use crate::NodeId;

impl View {
    /// The one node that may have a private topic, while it is live. `None` for other topics.
    pub(super) fn private_owner(&self, topic: &str) -> Option<&Member> {
        let owner = amqp::node_of(topic).filter(|_| amqp::is_exclusive(topic))?;
        self.member(NodeId::new(owner)).filter(|member| member.is_live())
    }

    /// The same for the channel of such a queue, and for its dead letters.
    pub(super) fn private_channel_owner(&self, topic: &str, channel: &str) -> Option<&Member> {
        self.private_owner(topic)
            .filter(|_| channel.strip_suffix(DEAD_SUFFIX).unwrap_or(channel) == amqp::CHANNEL)
    }
}

#[cfg(test)]
mod tests {
    use bruit_wire::{ChannelName, WallMs};

    use super::*;
    use crate::{About, Catalogue, MemberState, Name, Now, Peer, Verb};

    #[test]
    fn a_private_queue_is_at_the_node_in_its_name_while_that_is_live() {
        let (me, owner) = (NodeId::new(1), NodeId::new(2));
        let member = |id, state| {
            let peer =
                Peer { id, generation: 1, renewal: 0, gossip: ([10, 0, 0, 2], 1).into(), mesh_port: 2 };
            Member { peer, state, about: None, rtt: None, since_ms: WallMs(0) }
        };
        let mut catalogue = Catalogue::new(me, 1, About::default());
        let name = amqp::exclusive_topic(owner.bits(), "/", "q");
        let now = Now { elapsed: std::time::Duration::ZERO, wall_ms: WallMs(1_800_000_000_000) };
        for verb in [Verb::Create, Verb::Delete] {
            catalogue.decide(now, &Name::topic(name.clone()), verb);
        }
        assert_eq!(catalogue.stats().names, 0);

        for (state, is_live) in [(MemberState::Alive, true), (MemberState::Down, false)] {
            let view = catalogue.view(vec![member(me, MemberState::Alive), member(owner, state)]);
            let topic = name.as_str();
            let producers = Vec::from_iter(view.producers(topic).iter().map(|it| it.member.peer.id));
            assert_eq!((view.knows(topic), producers), (is_live, Vec::from_iter(is_live.then_some(owner))));
            assert_eq!(
                view.channels(topic),
                Vec::from_iter(ChannelName::new("amqp").ok().filter(|_| is_live))
            );
            for (channel, exists) in [("amqp", is_live), ("amqp.dead", is_live), ("other", false)] {
                assert_eq!(view.knows_channel(topic, channel), exists);
                assert_eq!([me, owner].map(|id| view.holds_channel(id, topic, channel)), [false, exists]);
            }
            assert!(!view.knows(amqp::bound_at(owner.bits(), &name).as_str()));
        }
    }
}
