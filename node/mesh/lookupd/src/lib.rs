//! Registration between this node and the classic nsqd and nsqlookupd, in both directions, by protocol V1.
//!
//! [`registry`] is nsqlookupd's TCP side: classic nsqds register here, and every node of the mesh shows them.
//! [`registrar`] registers this node at classic nsqlookupds ([`lookups`]), as nsqd does, and [`ask`] learns from
//! them which channels a new topic begins with. Everything runs on the background runtime.
//!
//! **Invariant:** the broker knows nothing of this, except that a new topic may have to wait for an answer.

mod ask;
mod lookups;
mod registrar;
mod registry;

use std::sync::Arc;

use bruit_broker::{Beginnings, Broker, Topic};
use bruit_cluster::{MeshHandle, pushed_channels, unused::takes_dead_letters};
use bruit_config::{Config, NSQ_VERSION, Ports};
use bruit_env::{Env, exit::Exiting};
use bruit_gossip::{Name, View};
use bruit_policy::Policies;
use bruit_wire::{ChannelName, TopicName, registration::Description};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use self::registrar::Registrar;

pub use self::{
    ask::{FOR_A_NODE, known_channels},
    lookups::{LOOKUPDS_MAX, Lookups},
    registry::Registry,
};

/// Register this node at the nsqlookupds that `config` names, and at those that are set later.
pub fn start(
    config: &Config,
    env: &Env,
    broker: &Arc<Broker>,
    mesh: &MeshHandle,
    ports: Ports,
    exit: &Exiting,
) -> Arc<Lookups> {
    let lookups =
        Arc::new(Lookups { wanted: Mutex::new(config.classic.lookupds.clone()), ..Lookups::default() });
    let description = Description {
        broadcast_address: config.broadcast_address().to_owned(),
        hostname: config.hostname.clone(),
        http_port: config.broadcast_http_port.unwrap_or(ports.http),
        tcp_port: config.broadcast_tcp_port.unwrap_or(ports.tcp),
        version: NSQ_VERSION.to_owned(),
        topology_zone: config.topology_zone.clone(),
        topology_region: config.topology_region.clone(),
    };
    let (asking, asked) = mpsc::unbounded_channel();
    // Set only once per `Lookups`, so this cannot fail.
    let _ = lookups.asking.set(asking);
    broker.begin_topics_by(Box::new(KnownChannels {
        mesh: mesh.views(),
        is_paused: mesh.names().pause_test(),
        lookups: Arc::clone(&lookups),
    }));
    env.spawn_until(exit, ask::run(env.clone(), Arc::clone(&lookups), mesh.clone(), asked, exit.clone()));
    let registrar = Registrar {
        lookups: Arc::clone(&lookups),
        env: env.clone(),
        broker: Arc::clone(broker),
        mesh: mesh.clone(),
        description,
    };
    env.spawn_until(exit, Arc::new(registrar).supervise());
    lookups
}

/// Tells the broker which channels of a new topic are known elsewhere.
struct KnownChannels {
    mesh: watch::Receiver<Arc<View>>,
    is_paused: Box<dyn Fn(&Name) -> bool + Send + Sync>,
    lookups: Arc<Lookups>,
}

impl Beginnings for KnownChannels {
    fn channels(&self, topic: &TopicName) -> Vec<ChannelName> {
        self.mesh.borrow().lasting_channels(topic.as_str())
    }

    fn pushed(&self, topic: &TopicName) -> Vec<ChannelName> {
        pushed_channels(&self.mesh.borrow(), topic)
    }

    fn pauses(&self, topic: &TopicName) -> Vec<Option<ChannelName>> {
        // The test takes gossip's lock, which a topic that is new to the whole mesh can do without.
        if topic.is_ephemeral() || !self.mesh.borrow().knows(topic.as_str()) {
            return Vec::new();
        }
        let queues = self.channels(topic).into_iter().map(Some).chain([None]);
        queues
            .filter(|channel| (self.is_paused)(&Name { topic: topic.clone(), channel: channel.clone() }))
            .collect()
    }

    fn has_ephemeral_channels(&self, topic: &TopicName) -> bool {
        self.mesh.borrow().has_ephemeral_channels(topic.as_str())
    }

    fn takes_dead_letters(&self, topic: &TopicName, policies: &Policies) -> bool {
        takes_dead_letters(&self.mesh.borrow(), policies, topic.as_str())
    }

    fn must_ask(&self, topic: &Arc<Topic>) -> bool {
        self.lookups.queue_if_needed(topic)
    }
}
