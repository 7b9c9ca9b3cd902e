//! Declares and deletes exchanges.

use bruit_cluster::policies::Setting;
use bruit_gossip::NodeId;
use bruit_policy::{Route, When, amqp::EXCHANGE};
use bruit_queues::{Action, Asker, Author, Error};
use bruit_wire::{TopicName, amqp};

use super::{
    Server,
    bindings::{binding_in, bindings_to, sources_of, unset},
    failure,
};
use crate::{
    arguments::{Declared, Settings},
    codec::{Code, Result},
    name::Name,
};

/// The route to an exchange's alternate.
fn alternate_route(name: &Name, settings: &Settings) -> Option<bruit_policy::Policy> {
    let alternate = Name::exchange(&name.vhost, settings.alternate()?);
    // An exchange that is its own alternate has none.
    Some(Route::new(name.topic.as_str(), alternate.topic.as_str(), When::Otherwise).ok()?.to_policy())
}

impl Server {
    /// Make an exchange that no node was found to have, or else compare.
    pub(crate) async fn create_exchange(&self, name: &Name, settings: &Settings, author: &Author) -> Result {
        self.check_members()?;
        let _turn = self.turn(&name.topic).await;
        if self.exchange_settings(name).is_none() {
            // Its deletion is what tells other nodes that the bindings of their exclusive queues have ended.
            self.queues.confirm(&bruit_gossip::Name::topic(name.topic.clone())).await;
            let policies =
                settings.exchange_policies(name).into_iter().chain(alternate_route(name, settings));
            let all = Vec::from_iter(policies.map(|it| Setting::of(&it)));
            self.change_policies(&name.topic, &all, &format!("declared the {name}"), author).await?;
        }
        // Another node may have been quicker.
        self.exchange_settings(name).map_or(Ok(()), |current| current.check_same(settings, name))
    }

    /// Whether anything may be bound to an exchange.
    pub(crate) async fn has_bindings(&self, exchange: &TopicName) -> bool {
        let mut nodes = Vec::new();
        for route in self.node().mesh.view().policies_naming(exchange.as_str()).filter_map(binding_in) {
            match amqp::node_of(route.target.as_str()) {
                Some(node) => nodes.push(NodeId::new(node)),
                None if self.queues.router.is_left_over(&route) => {}
                None => return true,
            }
        }
        self.is_linked_at(&nodes, exchange).await
    }

    pub(crate) async fn delete_exchange(&self, name: &Name, if_unused: bool, author: &Author) -> Result {
        if if_unused && self.has_bindings(&name.topic).await {
            return Err(Code::PreconditionFailed.because(format!("{name} in use: it has bindings")));
        }
        let sources = self.remove_exchange(name, author).await?;
        self.delete_unbound(sources, author).await;
        Ok(())
    }

    /// Return the exchanges that it was bound to.
    async fn remove_exchange(&self, name: &Name, author: &Author) -> Result<Vec<TopicName>> {
        let (topic, mesh) = (&name.topic, &self.node().mesh);
        let _turn = self.turn(topic).await;
        let Some(settings) = self.exchange_settings(name) else { return Ok(Vec::new()) };
        // Another protocol may consume the topic.
        if mesh.current_view().await.channels(topic.as_str()).is_empty() {
            let whole = bruit_gossip::Name::topic(topic.clone());
            match self.queues.change(&whole, Action::Delete, &Asker::client(author.clone())).await {
                Ok(_) | Err(Error::NoTopic) => {}
                Err(error) => return Err(failure(error)),
            }
        }

        let (view, alternate) = (mesh.view(), alternate_route(name, &settings).map(|it| it.key));
        let is_own = |it: &&bruit_gossip::Policy| {
            it.key.starts_with(EXCHANGE) || Some(&it.key) == alternate.as_ref() || binding_in(it).is_some()
        };
        let incoming = Vec::from_iter(bindings_to(&view, topic).map(unset));
        let all = Vec::from_iter(
            view.policies_naming(topic.as_str()).filter(is_own).map(unset).chain(incoming.clone()),
        );
        self.change_policies(topic, &all, &format!("deleted the {name}"), author).await?;
        Ok(sources_of(&incoming))
    }

    /// Delete those of these exchanges that are auto-delete and have lost their last binding. In doubt, one stays.
    pub(crate) async fn delete_unbound(&self, mut exchanges: Vec<TopicName>, author: &Author) {
        while let Some(topic) = exchanges.pop() {
            let declared = Declared::exchange(&self.node().broker.policies(), &topic);
            if let Some(declared) = declared.filter(|it| it.settings.is_auto_delete())
                && !self.has_bindings(&topic).await
            {
                let name = Name::exchange(&declared.vhost.into(), &declared.name);
                exchanges.extend(Box::pin(self.remove_exchange(&name, author)).await.unwrap_or_default());
            }
        }
    }
}
