//! Declares and deletes exchanges.

use bruit_cluster::policies::Setting;
use bruit_gossip::NodeId;
use bruit_policy::{
    Policy, Route, When,
    amqp::former::{DELETED, pattern_of},
};
use bruit_queues::{Action, Asker, Author, Error};
use bruit_wire::{TopicName, amqp};

use super::{
    Server,
    bindings::{binding_in, bindings_to, sources_of, unset},
    failure,
    unbinding::has_former_bindings,
};
use crate::{
    arguments::{Declared, Settings},
    codec::{Code, Result},
    name::Name,
};

/// The policies that an exchange consists of, with the route to its alternate.
fn declaration(name: &Name, settings: &Settings) -> Vec<Policy> {
    let alternate = settings.alternate().map(|it| Name::exchange(&name.vhost, it));
    // An exchange that is its own alternate has none.
    let route =
        alternate.and_then(|it| Route::new(name.topic.as_str(), it.topic.as_str(), When::Otherwise).ok());
    settings.exchange_policies(name).into_iter().chain(route.map(|it| it.to_policy())).collect()
}

impl Server {
    /// Make an exchange that no node was found to have, or else compare.
    pub(crate) async fn create_exchange(&self, name: &Name, settings: &Settings, author: &Author) -> Result {
        self.check_members()?;
        let _turn = self.turn(&name.topic).await;
        if self.exchange_settings(name).is_none() {
            // Its deletion is what tells other nodes that the bindings of their exclusive queues have ended.
            self.queues.confirm(&bruit_gossip::Name::topic(name.topic.clone())).await;
            let all = Vec::from_iter(declaration(name, settings).iter().map(Setting::of));
            self.change_policies(&name.topic, &all, &format!("declared the {name}"), author).await?;
        }
        // Another node may have been quicker.
        self.exchange_settings(name).map_or(Ok(()), |current| current.check_same(settings, name))
    }

    pub(crate) async fn renew_exchange(&self, name: &Name, settings: &Settings) {
        if self.may_be_behind() && Settings::of_built_in(&name.text).is_none() {
            self.renew(&bruit_gossip::Name::topic(name.topic.clone()), &declaration(name, settings)).await;
        }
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
        let (topic, turn) = (&name.topic, self.turn(&name.topic).await);
        let Some(settings) = self.exchange_settings(name) else { return Ok(()) };
        let (view, did) = (self.node().mesh.view(), format!("deleted the {name}"));
        let outgoing = view.policies_naming(topic.as_str()).filter(|it| binding_in(it).is_some());
        let incoming = Vec::from_iter(bindings_to(&view, topic));
        let sources = sources_of(&Vec::from_iter(incoming.iter().copied().map(unset)));
        let mut all = self.removal_of(&Vec::from_iter(outgoing.chain(incoming)), &did).await;

        // A node that is behind has the messages for these bindings in the topic.
        if all.iter().any(|it| it.value.is_some()) || has_former_bindings(&view, topic) {
            all.push(Setting::new(&pattern_of(topic.as_str()), DELETED, Some("yes")));
        } else {
            self.delete_topic(topic, author).await?;
            all.extend(view.policies_naming(topic.as_str()).filter(|it| it.key == DELETED).map(unset));
        }
        all.extend(declaration(name, &settings).iter().map(|it| Setting::new(&it.pattern, &it.key, None)));
        self.change_policies(topic, &all, &did, author).await?;
        drop(turn);
        self.delete_unbound(sources, author).await;
        Ok(())
    }

    /// Delete an exchange's topic, unless another protocol consumes it.
    pub(super) async fn delete_topic(&self, topic: &TopicName, author: &Author) -> Result {
        if !self.node().mesh.current_view().await.channels(topic.as_str()).is_empty() {
            return Ok(());
        }
        let whole = bruit_gossip::Name::topic(topic.clone());
        match self.queues.change(&whole, Action::Delete, &Asker::client(author.clone())).await {
            Ok(_) | Err(Error::NoTopic) => Ok(()),
            Err(error) => Err(failure(error)),
        }
    }

    /// Delete those of these exchanges that are auto-delete and have lost their last binding. In doubt, one stays.
    pub(crate) async fn delete_unbound(&self, mut exchanges: Vec<TopicName>, author: &Author) {
        while let Some(topic) = exchanges.pop() {
            let declared = Declared::exchange(&self.node().broker.policies(), &topic);
            if let Some(declared) = declared.filter(|it| it.settings.is_auto_delete())
                && !self.has_bindings(&topic).await
            {
                let name = Name::exchange(&declared.vhost.into(), &declared.name);
                exchanges.extend(Box::pin(self.remove_unbound(&name, author)).await.unwrap_or_default());
            }
        }
    }

    /// Take the declaration away, and only then look for bindings again. Whoever binds does the same
    /// [the other way round](Self::keeps_source), so one of the two notices. Return the exchanges that this one was bound to.
    async fn remove_unbound(&self, name: &Name, author: &Author) -> Result<Vec<TopicName>> {
        let (topic, did) = (&name.topic, format!("deleted the {name}"));
        let _turn = self.turn(topic).await;
        let Some(settings) = self.exchange_settings(name) else { return Ok(Vec::new()) };
        let policies = declaration(name, &settings);
        let unsets = Vec::from_iter(policies.iter().map(|it| Setting::new(&it.pattern, &it.key, None)));
        self.change_policies(topic, &unsets, &did, author).await?;
        if self.has_bindings(topic).await {
            let sets = Vec::from_iter(policies.iter().map(Setting::of));
            self.change_policies(
                topic,
                &sets,
                &format!("kept the {name}, which has a binding again"),
                author,
            )
            .await?;
        }
        if self.exchange_settings(name).is_some() {
            return Ok(Vec::new());
        }

        let view = self.node().mesh.view();
        let incoming = Vec::from_iter(bindings_to(&view, topic));
        if !incoming.is_empty() {
            self.change_policies(topic, &self.removal_of(&incoming, &did).await, &did, author).await?;
        }
        Ok(sources_of(&Vec::from_iter(incoming.into_iter().map(unset))))
    }
}
