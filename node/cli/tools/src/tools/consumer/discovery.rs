//! The nodes that a consumer connects to: given ones, or those that lookups name.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use anyhow::bail;
use bruit_env::Backoff;
use bruit_wire::{Endpoint, TopicName};
use tokio::{
    select,
    sync::mpsc,
    task::JoinSet,
    time::{Instant, sleep_until},
};

use super::{
    connection::{self, Shared},
    targets::Targets,
};
use crate::{client::http::Http, operate::lookup, system::random_fraction};

/// How long to wait before replacing a lost connection, at first and at most.
const BACKOFF: Backoff = Backoff::millis(1_000, 30_000);
/// How often turns change if not all connections can be served at once.
const TURN: Duration = Duration::from_secs(5);

/// Where to find nodes.
#[derive(Debug)]
pub(super) struct Discovery {
    pub(super) fixed: Vec<Endpoint>,
    pub(super) lookups: Vec<Http>,
    /// How often to ask lookups, shortened at random by up to 30%.
    pub(super) interval: Duration,
    /// Whether the first lost connection ends the consumer.
    pub(super) gives_up: bool,
    /// Where the messages go.
    pub(super) targets: Arc<Targets>,
}

/// A topic at a node.
type Source = (TopicName, Endpoint);

/// Keep a connection for each wanted topic to each node that is known to hold it, until the consumer is closed.
///
/// # Errors
/// A connection was lost, and [`Discovery::gives_up`] is set, or a given node is also a target.
pub(super) async fn run(
    discovery: Discovery,
    shared: Shared,
    mut wanted: mpsc::UnboundedReceiver<TopicName>,
) -> anyhow::Result<()> {
    let discovery = Arc::new(discovery);
    let (mut topics, mut open, mut connections) = (BTreeSet::new(), BTreeSet::new(), JoinSet::new());
    let mut lost: BTreeMap<Source, Duration> = BTreeMap::new();
    let (mut look, mut turn) = (Instant::now(), Instant::now() + TURN);
    // One lookup at a time; a lookup that hangs delays nothing else.
    let mut looking = JoinSet::new();
    loop {
        let pause = shared.pace.tick(false);
        let seen = shared.pace.changes();
        select! {
            biased;
            () = shared.messages.closed() => break,
            topic = wanted.recv() => {
                let Some(topic) = topic else { break };
                topics.insert(topic);
                look = Instant::now();
            }
            Some(ended) = connections.join_next(), if !connections.is_empty() => {
                let Ok((source, began, outcome)) = ended else { continue };
                let (source, began, outcome): (Source, Instant, anyhow::Result<()>) = (source, began, outcome);
                open.remove(&source);
                let before = lost.get(&source).copied().filter(|_| began.elapsed() < BACKOFF.max);
                let next = before.map_or(BACKOFF.first, |before| BACKOFF.after(before));
                if let Err(error) = outcome {
                    if discovery.gives_up {
                        return Err(error);
                    }
                    remark!("bruit: {} at {}: {error:#}; looking again in {next:?}", source.0, source.1);
                }
                lost.insert(source, next);
                look = look.min(Instant::now() + next);
            }
            Some(found) = looking.join_next(), if !looking.is_empty() => {
                let Ok(found) = found else { continue };
                for source in found? {
                    if open.insert(Source::clone(&source)) {
                        let shared = shared.clone();
                        connections.spawn(async move {
                            let began = Instant::now();
                            let outcome = connection::run(&source.1, &source.0, &shared).await;
                            (source, began, outcome)
                        });
                    }
                }
            }
            () = sleep_until(look), if looking.is_empty() => {
                let (discovery, topics) = (Arc::clone(&discovery), topics.clone());
                // Consumers that start together should not keep asking together.
                look = Instant::now() + discovery.interval.mul_f64(0.7 + 0.3 * random_fraction());
                looking.spawn(async move { discovery.find(&topics).await });
            }
            () = sleep_until(pause.unwrap_or(turn)), if pause.is_some() => {}
            () = shared.pace.changed_after(seen) => {}
            () = sleep_until(turn) => {
                shared.pace.tick(true);
                turn = Instant::now() + TURN;
            }
        }
    }
    // Wait for all connections to end, including those still being opened.
    while let Some(ended) = connections.join_next().await {
        if let Ok((source, _, Err(error))) = ended {
            if discovery.gives_up {
                return Err(error);
            }
            remark!("bruit: {} at {}: {error:#}", source.0, source.1);
        }
    }
    Ok(())
}

impl Discovery {
    async fn find(&self, topics: &BTreeSet<TopicName>) -> anyhow::Result<BTreeSet<Source>> {
        let mut sources = BTreeSet::new();
        for topic in topics {
            for address in &self.fixed {
                if self.targets.include(topic, address).await {
                    bail!(
                        "{address} is both source and destination, so the messages of {topic} would go in circles: \
                         name another destination, or another topic with --destination-topic"
                    );
                }
                sources.insert((topic.clone(), address.clone()));
            }
            for http in &self.lookups {
                match lookup::lookup(http, topic).await {
                    Ok(found) => {
                        let found: Vec<Endpoint> = found.iter().flat_map(lookup::producers).collect();
                        for address in found {
                            if !self.targets.leave_out(topic, &address).await {
                                sources.insert((topic.clone(), address));
                            }
                        }
                    }
                    Err(error) => remark!("bruit: {error:#}; asking again"),
                }
            }
        }
        Ok(sources)
    }
}
