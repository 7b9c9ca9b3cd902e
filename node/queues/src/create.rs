//! Creating topics and channels. Each operation returns the live nodes that do not follow yet.

use bruit_broker::Refused;
use bruit_cluster::{MeshHandle, ask::Missing};
use bruit_env::BoxFut;
use bruit_gossip::Name;
use bruit_pull::Pulls;

use crate::{audit::Author, error::Error, queues::Queues};

/// Wait until the live nodes follow a name that this node has, and return those that do not.
///
/// The mesh has no barrier yet, so this waits for nobody, and gossip carries the name.
pub async fn establish(_mesh: &MeshHandle, _name: &Name) -> Vec<Missing> {
    Vec::new()
}

/// Whether [`establish`] has nothing to wait for.
const fn is_established(_mesh: &MeshHandle, _name: &Name) -> bool {
    true
}

/// What a consumer that has subscribed waits for before it is answered. `None`, without an allocation, if the channel is
/// established. No answer to a consumer has room for the nodes that do not follow.
pub fn establishing(mesh: &MeshHandle, name: Name) -> Option<BoxFut<'static, ()>> {
    if is_established(mesh, &name) {
        return None;
    }
    let mesh = mesh.clone();
    Some(Box::pin(async move { drop(establish(&mesh, &name).await) }))
}

/// Have every pull wait until its channel is established. That includes those of push, so call this before it starts.
pub fn establish_pulled(pulls: &Pulls, mesh: &MeshHandle) {
    let mesh = mesh.clone();
    pulls.wait_for(Box::new(move |queue| {
        establishing(&mesh, Name::channel(queue.topic.clone(), queue.channel.clone()))
    }));
}

impl Queues {
    /// Create a topic on this node, or a channel of a topic that exists. If only other nodes have that topic, they create the
    /// channel, and this node follows when it gets the topic.
    ///
    /// # Errors
    /// The channel's topic is unknown, or this node cannot store the change.
    pub async fn create(&self, name: &Name, author: &Author) -> Result<Vec<Missing>, Error> {
        let mesh = &self.node.mesh;
        if self.create_here(name)? {
            self.commit().await?;
            mesh.confirm(name.clone()).await;
        } else if mesh.view().knows(name.topic.as_str()) {
            mesh.create(name.clone()).await;
        } else {
            return Err(Error::NoTopic);
        }
        self.audit.record_name(author, "create", name, None);
        Ok(establish(mesh, name).await)
    }

    /// Return whether the broker has the name now. It has not if it lacks the topic of a channel.
    fn create_here(&self, name: &Name) -> Result<bool, Refused> {
        let broker = &self.node.broker;
        let Some(channel) = &name.channel else { return broker.topic_or_create(&name.topic).map(|_| true) };
        let Some(topic) = broker.topic(name.topic.as_str()) else { return Ok(false) };
        topic.channel_or_create(channel).map(|_| true)
    }

    /// Make a name known, and that of its topic, as nsqlookupd does. No node need hold it.
    pub async fn create_name(&self, name: &Name, author: &Author) -> Vec<Missing> {
        let mesh = &self.node.mesh;
        if name.channel.is_some() {
            mesh.create(Name::topic(name.topic.clone())).await;
        }
        mesh.create(name.clone()).await;
        self.audit.record_name(author, "create", name, None);
        establish(mesh, name).await
    }

    /// A client has asked to create a name that this node knows, with its topic. That wins over an earlier deletion which has
    /// not arrived yet. It is not audited, since some clients do it at every start.
    pub async fn confirm(&self, name: &Name) -> Vec<Missing> {
        let mesh = &self.node.mesh;
        if name.channel.is_some() {
            mesh.confirm(Name::topic(name.topic.clone())).await;
        }
        mesh.confirm(name.clone()).await;
        establish(mesh, name).await
    }
}
