//! Where the nodes of a plan push to, and what they find there.

use std::collections::BTreeSet;

use bruit_config::PushTarget;
use bruit_fetch::Url;

use super::{Consumer, Plan, Protocol};

/// What a node meets while a fault has stopped the consumers that it pushes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Down {
    #[default]
    Refuses,
    HangsUp,
    /// A proxy answers with this status.
    Answers(u16),
}

impl Down {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        match (text, text.parse()) {
            ("refuses", _) => Ok(Self::Refuses),
            ("hangs up", _) => Ok(Self::HangsUp),
            // With 422 it would reject each message.
            (_, Ok(status @ 400..600)) if status != 422 => Ok(Self::Answers(status)),
            _ => Err("write \"refuses\", \"hangs up\", or a status such as 502".to_owned()),
        }
    }
}

impl Plan {
    /// The consumers that are pushed to, each with its port. Nothing listens there: the ports only tell them apart.
    fn pushed(&self) -> impl Iterator<Item = (&Consumer, u16)> {
        self.consumers.iter().filter(|consumer| consumer.protocol == Protocol::Push).zip(1..)
    }

    pub fn pushed_at(&self, port: u16) -> Option<&Consumer> {
        self.pushed().find(|(_, own)| *own == port).map(|(consumer, _)| consumer)
    }

    /// What each node needs in its settings to push to those consumers.
    pub fn push_targets(&self) -> impl Iterator<Item = PushTarget> {
        self.pushed().filter_map(|(consumer, port)| {
            let (topic, channel) = consumer.queue.split_once('/')?;
            Some(PushTarget {
                topic: topic.to_owned(),
                channel: channel.parse().ok()?,
                url: Url::parse(&format!("http://127.0.0.1:{port}/"))?,
                concurrency: consumer.ready as usize,
                health: Url::parse(&format!("http://127.0.0.1:{port}/health"))
                    .filter(|_| consumer.has_health),
                content_type: None,
                declaration: Default::default(),
            })
        })
    }

    /// The ports at which the settings say that the user's program is pushed to. A simulation has no such program.
    pub fn program_ports(&self) -> BTreeSet<u16> {
        let targets = (0..self.nodes.len()).flat_map(|node| &self.config_of(node).push);
        targets.filter(|_| !self.is_simulated()).map(|target| target.url.server().endpoint.port()).collect()
    }
}
