//! Creating topics and channels. Each operation returns the live nodes that do not follow yet.

use bruit_cluster::{Creation, MeshHandle, ask::Missing};
use bruit_env::BoxFut;
use bruit_gossip::Name;
use bruit_journal::admission::Refused;
use bruit_parts::NodeParts;
use bruit_pull::Pulls;

use crate::{audit::Author, error::Error, queues::Queues};

/// What a consumer waits for before it subscribes. `None`, without an allocation, if the channel exists. No answer to a consumer
/// has room for the nodes that do not follow.
pub fn subscribing(mesh: &MeshHandle, name: Name) -> Option<BoxFut<'static, Result<(), Refused>>> {
    mesh.names().note_subscription(&name);
    establishing(mesh, name)
}

fn establishing(mesh: &MeshHandle, name: Name) -> Option<BoxFut<'static, Result<(), Refused>>> {
    if mesh.names().admit_consumer(&name) {
        return None;
    }
    let mesh = mesh.clone();
    Some(Box::pin(async move {
        mesh.names().establish(&name, Creation::Subscription).await?;
        if !mesh.names().admit_consumer(&name) {
            // It was deleted while the barrier waited for a slow node.
            mesh.names().establish(&name, Creation::Subscription).await?;
        }
        Ok(())
    }))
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
    #[bruit_env::compiled_once]
    pub async fn create(&self, name: &Name, author: &Author) -> Result<Vec<Missing>, Error> {
        let NodeParts { broker, mesh, .. } = &self.node;
        let topic = name.topic.as_str();
        if name.channel.is_some() && broker.topic(topic).is_none() && !mesh.view().knows(topic) {
            return Err(Error::NoTopic);
        }
        let missing = mesh.names().establish(name, Creation::Queue).await?;
        self.audit.record_name(author, "create", name, None);
        Ok(missing)
    }

    /// Make a name known, and that of its topic, as nsqlookupd does. No node need hold it.
    pub async fn create_name(&self, name: &Name, author: &Author) -> Vec<Missing> {
        let missing = self.confirm(name).await;
        self.audit.record_name(author, "create", name, None);
        missing
    }

    /// A client has asked to create a name that this node may know. That wins over a deletion which has not arrived yet. It is
    /// not audited, since some clients do it at every start.
    #[bruit_env::compiled_once]
    pub async fn confirm(&self, name: &Name) -> Vec<Missing> {
        let lasting = if name.is_ephemeral() { Name::topic(name.topic.clone()) } else { name.clone() };
        // A disk that fails is reported elsewhere, and the other nodes have the name.
        self.node.mesh.names().establish(&lasting, Creation::NameOnly).await.unwrap_or_default()
    }
}
