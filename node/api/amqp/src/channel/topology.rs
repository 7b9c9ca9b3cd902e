//! The methods of queues and exchanges: their rights and their responses.

use amq_protocol::{
    protocol::{AMQPClass, exchange, queue},
    types::FieldTable,
};
use bruit_queues::{bypassed_quota, refusing_behind, topics_behind};
use bruit_wire::{TopicName, amqp::CHANNEL};

use super::{Channel, not_from_client, source::Place};
use crate::{
    access::Right,
    arguments::Settings,
    codec::{Code, Exception, Result, frames::short, message::DIRECT_REPLY},
    name::{self, Name, queue_in},
    server::{
        bindings::{Wanted, route_in},
        census::{Among, Census},
        lookup::{Found, Purpose},
    },
};

/// How often a declaration begins anew because its queue is deleted meanwhile.
const ATTEMPTS: usize = 4;

fn clamped(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

fn of_default_exchange() -> Exception {
    Code::AccessRefused.because("operation not permitted on the default exchange")
}

impl Channel {
    /// The name that a client has given, or else that of the channel's last queue.
    fn queue_name(&self, text: &str) -> Result<Name> {
        let last = || {
            self.last_declared
                .as_deref()
                .ok_or_else(|| Code::NotFound.because("no previously declared queue"))
        };
        Ok(self.session.queue_name(if text.is_empty() { last()? } else { text }))
    }

    /// Fail unless the client has a right on a queue. An exclusive one with a generated name needs the least.
    fn require(&self, name: &Name, right: fn(TopicName) -> Right) -> Result {
        self.session.access.require(if name.node().is_some() {
            Right::Replies
        } else {
            right(name.topic.clone())
        })
    }

    /// A full queue that refuses stops the publishers of all topics that lead to it. So a team has to be one of them.
    fn require_publish_upstream(&self, topic: &TopicName) -> Result {
        let (node, access) = (self.session.server.node(), &self.session.access);
        let (view, policies) = (node.mesh.view(), node.broker.policies());
        let routes = view.policies().filter_map(route_in);
        routes.filter(|route| topics_behind(&policies, route).any(|it| it == topic)).try_for_each(|route| {
            access.require(TopicName::new(&route.source).map_or(Right::Admin, Right::Publish))
        })
    }

    /// Bind a name that the whole mesh has. As over HTTP, a team may neither get around a quota by that, nor stop other teams.
    async fn bind(&self, wanted: &Wanted, (target, name): (&TopicName, &Name)) -> Result {
        let (session, node, route) = (&self.session, self.session.server.node(), wanted.route(target)?);
        // Programs declare the same at each start.
        if session.access.is_team() && node.mesh.view().policy(&route.pattern, &route.key).is_none() {
            let policies = node.broker.policies();
            if let Some(quota) = bypassed_quota(&policies, &route) {
                let why = |it: Exception| {
                    Code::AccessRefused
                        .because(format!("this binding would lead around the quota {quota}, and {}", it.why))
                };
                session.access.require(Right::Admin).map_err(why)?;
            }
            if refusing_behind(&policies, &route).is_some() {
                session.access.require(Right::Publish(wanted.source.topic.clone()))?;
                self.require_publish_upstream(&wanted.source.topic)?;
            }
        }
        session.server.bind(wanted, (target, name), &session.author).await
    }

    /// `None` if there is no such queue.
    async fn look_up(&self, name: &Name, purpose: Purpose) -> Result<Option<Place>> {
        self.session.server.outlast_closing(&name.auto_delete_topic()).await;
        match self.session.server.find(name, purpose).await? {
            Found::Shared(topic) => Ok(Some(Place::Shared(topic))),
            Found::Exclusive(_) => self.session.own_queue(name).map(|queue| Some(Place::Own(queue))),
            Found::Missing { .. } => Ok(None),
        }
    }

    pub(super) async fn find_queue(
        &self,
        text: &str,
        right: fn(TopicName) -> Right,
    ) -> Result<(Name, Place)> {
        let name = self.queue_name(text)?;
        self.require(&name, right)?;
        let place = self.look_up(&name, Purpose::Use).await?.ok_or_else(|| name.not_found())?;
        Ok((name, place))
    }

    /// `None` if there is no such exchange.
    async fn find_exchange(&self, name: &Name, purpose: Purpose) -> Result<Option<Settings>> {
        self.session.server.find(name, purpose).await?;
        Ok(self.session.server.exchange_settings(name))
    }

    /// The binding from an exchange that a client describes. `None` if there is no such exchange.
    async fn wanted(&self, source: &str, key: &str, arguments: &FieldTable) -> Result<Option<Wanted>> {
        if source.is_empty() {
            return Err(of_default_exchange());
        }
        let source = self.session.exchange_name(source);
        self.session.access.require(Right::Read(source.topic.clone()))?;
        let settings = self.find_exchange(&source, Purpose::Use).await?;
        settings.map(|settings| Wanted::new(source, &settings, key, arguments)).transpose()
    }

    pub(super) async fn execute_queue(&mut self, method: queue::AMQPMethod) -> Result {
        use queue::AMQPMethod::{
            Bind, BindOk, Declare, DeclareOk, Delete, DeleteOk, Purge, PurgeOk, Unbind, UnbindOk,
        };

        self.catch_up().await?;
        let (nowait, response) = match method {
            Declare(declare) => {
                let (name, Census { waiting, consumers, .. }) = self.declare_queue(&declare).await?;
                let (queue, message_count, consumer_count) =
                    (short(&name), clamped(waiting), clamped(consumers));
                self.last_declared = Some(name);
                (declare.nowait, DeclareOk(queue::DeclareOk { queue, message_count, consumer_count }))
            }
            Bind(queue::Bind { queue, exchange, routing_key, nowait, arguments }) => {
                self.bind_queue(true, queue.as_str(), (exchange.as_str(), routing_key.as_str(), &arguments))
                    .await?;
                (nowait, BindOk(queue::BindOk {}))
            }
            Unbind(queue::Unbind { queue, exchange, routing_key, arguments }) => {
                self.bind_queue(false, queue.as_str(), (exchange.as_str(), routing_key.as_str(), &arguments))
                    .await?;
                (false, UnbindOk(queue::UnbindOk {}))
            }
            Purge(purge) => {
                let message_count = clamped(self.purge(purge.queue.as_str()).await?);
                (purge.nowait, PurgeOk(queue::PurgeOk { message_count }))
            }
            Delete(delete) => {
                let message_count = clamped(self.delete_queue(&delete).await?);
                (delete.nowait, DeleteOk(queue::DeleteOk { message_count }))
            }
            _ => return Err(not_from_client()),
        };
        self.reply(nowait, AMQPClass::Queue(response));
        Ok(())
    }

    /// Return the queue's name and counts.
    async fn declare_queue(&self, declare: &queue::Declare) -> Result<(String, Census)> {
        let (server, text) = (&self.session.server, declare.queue.as_str());
        if text.starts_with(DIRECT_REPLY) {
            // That is how a server asks whether its caller is still there.
            let name = self.session.queue_name(text);
            let is_there = text == DIRECT_REPLY
                || matches!(server.find(&name, Purpose::Use).await?, Found::Exclusive(_));
            return is_there
                .then(|| (name.text.clone(), Census { consumers: 1, ..Census::default() }))
                .ok_or_else(|| name.not_found());
        }
        if declare.passive {
            let (name, place) = self.find_queue(text, Right::Use).await?;
            self.note_use(&place);
            return Ok((name.text, server.census(place.topic(), Among::All).await));
        }

        let settings = Settings::of_queue(declare)?;
        let generated =
            || name::generated(declare.exclusive.then(|| server.node().mesh.node_id()), server.random());
        let name = if text.is_empty() {
            self.session.queue_name(&generated())
        } else {
            self.session.queue_name(text)
        };
        self.require(&name, Right::Use)?;
        let mut is_new = false;
        for _ in 0..ATTEMPTS {
            // A claim finds the exclusive queues of other nodes without asking all.
            let is_local = text.is_empty() || (declare.exclusive && server.known(&name).is_none());
            let place =
                if is_local && !is_new { None } else { self.look_up(&name, Purpose::Declare).await? };
            match &place {
                Some(Place::Own(queue)) if declare.exclusive => {
                    queue.settings.check_same(&settings, &name)?
                }
                Some(Place::Shared(topic)) if !declare.exclusive => {
                    if !server.compare(topic, &name, &settings).await? {
                        continue;
                    }
                    // This client could make it again in any case.
                    if !is_new {
                        server.renew_queue(topic, &name).await;
                    }
                }
                Some(_) => return Err(name.locked()),
                None => {
                    if !text.is_empty() {
                        name.check_new()?;
                    }
                    self.create_queue(&name, &settings, declare.exclusive).await?;
                    is_new = true;
                }
            }
            if let Some(place) = place {
                self.note_use(&place);
                return Ok((name.text, server.census(place.topic(), Among::Holders).await));
            }
        }
        Err(Code::PreconditionFailed
            .because(format!("{name} is deleted as often as it is declared: try again")))
    }

    async fn create_queue(&self, name: &Name, settings: &Settings, is_exclusive: bool) -> Result {
        let (session, server) = (&self.session, &self.session.server);
        if let Some(target) = settings.dead_letters() {
            self.require(name, Right::Consume)?;
            match (target.exchange.as_str(), &target.routing_key) {
                ("", Some(key)) => self.require(&session.queue_name(key), Right::Publish)?,
                ("", None) => session.access.require(Right::PublishAnywhere)?,
                (exchange, _) => {
                    session.access.require(Right::Publish(session.exchange_name(exchange).topic))?
                }
            }
        }
        if is_exclusive {
            server.check_members()?;
            return session.declare_exclusive(name.clone(), settings.clone()).await.map(drop);
        }

        if settings.needs_home() && session.access.is_team() && !settings.is_auto_delete() {
            self.require_publish_upstream(&name.topic)?;
        }
        let view = server.node().mesh.view();
        if !settings.is_auto_delete() && view.knows(name.topic.as_str()) {
            // The queue gets the messages that wait there for a first channel, and its arguments may drop them.
            if settings.has_limits() && !view.channel_was_deleted(name.topic.as_str(), CHANNEL) {
                self.require(name, Right::Consume)?;
            }
            if settings.needs_home() && !view.channels(name.topic.as_str()).is_empty() {
                session.access.require(Right::Admin)?;
            }
        }
        server.create_queue(name, settings, &session.author).await
    }

    async fn bind_queue(
        &self,
        binds: bool,
        queue: &str,
        (exchange, key, arguments): (&str, &str, &FieldTable),
    ) -> Result {
        let (server, author) = (&self.session.server, &self.session.author);
        let name = self.queue_name(queue)?;
        let key = if queue.is_empty() && key.is_empty() { &name.text } else { key };
        let wanted = self.wanted(exchange, key, arguments).await?;
        // Nobody but this client gets what is put into its own queue.
        if self.session.own_queue(&name).is_err() {
            self.require(&name, Right::Publish)?;
        }
        match (self.look_up(&name, Purpose::Use).await?, wanted) {
            (Some(Place::Own(queue)), Some(wanted)) if binds => {
                server.bind_exclusive(&queue, &wanted, author).await?
            }
            (Some(Place::Own(queue)), Some(wanted)) => server.unbind_exclusive(&queue, &wanted, author).await,
            (Some(Place::Shared(topic)), Some(wanted)) if binds => {
                self.bind(&wanted, (&topic, &name)).await?
            }
            (Some(Place::Shared(topic)), Some(wanted)) => {
                server.unbind(&wanted, (&topic, &name), author).await?
            }
            (_, None) if binds => return Err(self.session.exchange_name(exchange).not_found()),
            (None, _) if binds => return Err(name.not_found()),
            (None, _) | (_, None) => {}
        }
        Ok(())
    }

    async fn purge(&self, text: &str) -> Result<u64> {
        let (server, (name, place)) = (&self.session.server, self.find_queue(text, Right::Consume).await?);
        let Place::Shared(topic) = &place else { return server.purge(place.topic()).await };
        server.check_declared(topic, &name)?;
        let purged = server.purge(topic).await;
        server.queues.audit.record_other(
            &self.session.author,
            &queue_in(topic),
            "messages finish",
            &format!("purged the {name}"),
        );
        purged
    }

    /// Return how many messages have waited in it.
    async fn delete_queue(&self, delete: &queue::Delete) -> Result<u64> {
        let (server, name) = (&self.session.server, self.queue_name(delete.queue.as_str())?);
        self.require(&name, Right::Consume)?;
        let Some(place) = self.look_up(&name, Purpose::Use).await? else { return Ok(0) };
        if let Place::Shared(topic) = &place
            && !server.check_deletable(topic, &name).await?
        {
            return Ok(0);
        }

        let census = server.strict_census(place.topic()).await;
        let refusal = match &census.silent {
            _ if delete.if_unused && census.consumers > 0 => Some("in use".to_owned()),
            _ if delete.if_empty && census.waiting > 0 => Some("not empty".to_owned()),
            Some(host) if delete.if_unused || delete.if_empty => {
                Some(format!("may be in use at {host}, which does not respond"))
            }
            _ => None,
        };
        if let Some(why) = refusal {
            return Err(Code::PreconditionFailed.because(format!("{name} {why}")));
        }
        match &place {
            Place::Own(queue) => self.session.delete_exclusive(queue).await,
            Place::Shared(topic) => server.delete_queue(topic, &name, &self.session.author).await?,
        }
        Ok(census.waiting)
    }

    pub(super) async fn execute_exchange(&mut self, method: exchange::AMQPMethod) -> Result {
        use exchange::AMQPMethod::{Bind, BindOk, Declare, DeclareOk, Delete, DeleteOk, Unbind, UnbindOk};

        // Each publish is routed at once, but its return should come before this response.
        self.settle_publishes().await?;
        let (nowait, response) = match method {
            Declare(declare) => {
                self.declare_exchange(&declare).await?;
                (declare.nowait, DeclareOk(exchange::DeclareOk {}))
            }
            Delete(delete) => {
                self.delete_exchange(&delete).await?;
                (delete.nowait, DeleteOk(exchange::DeleteOk {}))
            }
            Bind(exchange::Bind { destination, source, routing_key, nowait, arguments }) => {
                self.bind_exchange(
                    true,
                    destination.as_str(),
                    (source.as_str(), routing_key.as_str(), &arguments),
                )
                .await?;
                (nowait, BindOk(exchange::BindOk {}))
            }
            Unbind(exchange::Unbind { destination, source, routing_key, nowait, arguments }) => {
                self.bind_exchange(
                    false,
                    destination.as_str(),
                    (source.as_str(), routing_key.as_str(), &arguments),
                )
                .await?;
                (nowait, UnbindOk(exchange::UnbindOk {}))
            }
            _ => return Err(not_from_client()),
        };
        self.reply(nowait, AMQPClass::Exchange(response));
        Ok(())
    }

    async fn declare_exchange(&self, declare: &exchange::Declare) -> Result {
        let (session, name) = (&self.session, self.session.exchange_name(declare.exchange.as_str()));
        if name.text.is_empty() {
            return if declare.passive { Ok(()) } else { Err(of_default_exchange()) };
        }
        session.access.require(Right::Use(name.topic.clone()))?;
        if declare.passive {
            return self.find_exchange(&name, Purpose::Use).await?.map(drop).ok_or_else(|| name.not_found());
        }
        let settings = Settings::of_exchange(declare)?;
        if let Some(current) = self.find_exchange(&name, Purpose::Declare).await? {
            current.check_same(&settings, &name)?;
            session.server.renew_exchange(&name, &settings).await;
            return Ok(());
        }

        name.check_new()?;
        if let Some(alternate) = settings.alternate() {
            session.access.require(Right::Read(name.topic.clone()))?;
            session.access.require(Right::Publish(session.exchange_name(alternate).topic))?;
        }
        session.server.create_exchange(&name, &settings, &session.author).await
    }

    async fn delete_exchange(&self, delete: &exchange::Delete) -> Result {
        let (session, name) = (&self.session, self.session.exchange_name(delete.exchange.as_str()));
        if name.text.is_empty() {
            return Err(of_default_exchange());
        }
        name.check_new()?;
        session.access.require(Right::Read(name.topic.clone()))?;
        session.access.require(Right::Publish(name.topic.clone()))?;
        match self.find_exchange(&name, Purpose::Use).await? {
            Some(_) => session.server.delete_exchange(&name, delete.if_unused, &session.author).await,
            None => Ok(()),
        }
    }

    async fn bind_exchange(
        &self,
        binds: bool,
        target: &str,
        (source, key, arguments): (&str, &str, &FieldTable),
    ) -> Result {
        if target.is_empty() {
            return Err(of_default_exchange());
        }
        let (session, name) = (&self.session, self.session.exchange_name(target));
        let wanted = self.wanted(source, key, arguments).await?;
        session.access.require(Right::Publish(name.topic.clone()))?;
        match (self.find_exchange(&name, Purpose::Use).await?, wanted) {
            (Some(_), Some(wanted)) if binds => self.bind(&wanted, (&name.topic, &name)).await,
            (_, Some(wanted)) if !binds => {
                session.server.unbind(&wanted, (&name.topic, &name), &session.author).await
            }
            (_, None) if binds => Err(session.exchange_name(source).not_found()),
            (None, _) if binds => Err(name.not_found()),
            _ => Ok(()),
        }
    }
}
