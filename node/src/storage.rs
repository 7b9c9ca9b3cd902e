//! Opens the broker on a data directory. One that comes unused from another host, as in a machine image, becomes a new node.

use std::sync::Arc;

use bruit_broker::{Broker, Opening, Tasks, Topic};
use bruit_cluster::Choice;
use bruit_config::{Config, Options};
use bruit_env::{
    Env,
    exit::{self, Exit},
};
use bruit_gossip::NodeId;
use bruit_journal::RecoveryReport;
use bruit_policy::EVENTS;
use bruit_wire::nsq::MessageView;
use serde_json::Value;

use crate::{
    data::{DataDirectory, DataError},
    error::RunError,
    place::Arrival,
};

/// How many events are read at a time, and how many bytes.
const PAGE: (usize, usize) = (1000, 1 << 20);

/// A broker that is committing.
pub(crate) struct Storage {
    pub(crate) broker: Arc<Broker>,
    pub(crate) tasks: Tasks,
    pub(crate) recovery: RecoveryReport,
    pub(crate) commit_exit: Exit,
}

impl Storage {
    /// Open the journal. That may change the identity in `data`.
    pub(crate) async fn open(
        config: &Config,
        address: Choice,
        options: &Options,
        env: &Env,
        data: &mut DataDirectory,
    ) -> Result<Self, RunError> {
        let arrival = Arrival::read(config, address, env, data.previous_generation.is_none()).await;
        let old = data.identity.id;
        if arrival.has_moved() && options.new_id_when_moved {
            data.fork(env, &config.data_path).await?;
            tracing::info!("this copy of node {old} runs with --new-id-when-moved, and so takes another id");
        }

        let mut storage = Self::open_as_is(config, env, data, &arrival).await?;
        if arrival.is_on_another_host()
            && bruit_cluster::has_had_no_peer(env, &config.data_path).await
            && storage.is_unused(old).await
            && storage.drop_events().await
        {
            storage.close().await?;
            data.become_new(env, &config.data_path).await?;
            tracing::info!(
                "{} comes from another host, where node {old} had no peer and no message: this is a new node",
                config.data_path.display()
            );
            storage = Self::open_as_is(config, env, data, &arrival).await?;
        }

        // Last, so that a start that crashes leaves the next one the same to do.
        arrival.save(config, env).await;
        Ok(storage)
    }

    async fn open_as_is(
        config: &Config,
        env: &Env,
        data: &DataDirectory,
        arrival: &Arrival,
    ) -> Result<Self, RunError> {
        let numbering = bruit_replication::numbering(config, env, data.identity).await;
        let numbering =
            numbering.map_err(|error| DataError::Unusable { path: config.data_path.clone(), error })?;
        let opening = Opening {
            env: env.clone(),
            dir: config.data_path.clone(),
            node: data.identity.id.tag(),
            limits: config.limits.clone(),
            journal: config.journal.clone(),
            latency: config.latency.clone(),
            copies: config.copies.clone(),
            numbering: arrival.shift(numbering),
        };
        let (commit_exit, commit_exiting) = exit::channel();
        let (broker, tasks, recovery) = Broker::open(opening, commit_exiting).await?;
        Ok(Self { broker, tasks, recovery, commit_exit })
    }

    /// Whether no topic has ever had a message, apart from the events of `node`.
    async fn is_unused(&self, node: NodeId) -> bool {
        let is_used = |topic: Arc<Topic>| topic.name().as_str() != EVENTS && topic.stats().message_count > 0;
        if self.recovery.damaged > 0
            || !self.broker.replicas().owners().is_empty()
            || self.broker.topics().any(is_used)
        {
            return false;
        }

        // With `--events=false`, clients can publish to that topic too.
        let Some(events) = self.broker.topic(EVENTS) else { return true };
        let mut next = 0;
        while let Ok(page) = events.messages().browse(next, PAGE.0, PAGE.1).await
            && page.messages.iter().all(|(_, frame)| is_event_of(node, frame))
        {
            let Some((last, _)) = page.messages.last() else { return true };
            next = last + 1;
        }
        false
    }

    /// Their ids name the old node, so no replica would take them from the new one. Return whether they are gone.
    async fn drop_events(&self) -> bool {
        match self.broker.topic(EVENTS).and_then(|events| self.broker.delete_topic(EVENTS, events.number())) {
            Some(ticket) => self.broker.settled(ticket).await.is_ok(),
            None => true,
        }
    }

    async fn close(self) -> Result<(), RunError> {
        self.commit_exit.tell();
        let ended = self.tasks.committed.await;
        for helper in self.tasks.helpers {
            // A helper that panicked has ended as well.
            let _ = helper.await;
        }
        ended.map_err(|_| RunError::CommitLoop)
    }
}

fn is_event_of(node: NodeId, frame: &[u8]) -> bool {
    let event = MessageView::parse_frame(frame).and_then(|it| serde_json::from_slice::<Value>(it.body).ok());
    event.is_some_and(|event| event["node"].as_str() == Some(&node.to_string()))
}
