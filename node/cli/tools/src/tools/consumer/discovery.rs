//! The nodes that a consumer connects to: given ones, or those that lookups name.
//!
//! A lookup may name nodes that are [`Unusable`] from here. They are tried again only at the usual interval. Meanwhile a lookup
//! on this host stands in for them, if it is a node: it relays their messages.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use anyhow::bail;
use bruit_env::Backoff;
use bruit_fetch::TokenRule;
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
use crate::{
    client::{TcpAddress, Unusable, http::Http},
    operate::lookup,
    system::random_fraction,
};

/// How long to wait before replacing a lost connection, at first and at most.
const BACKOFF: Backoff = Backoff::millis(1_000, 30_000);
/// How often turns change if not all connections can be served at once.
const TURN: Duration = Duration::from_secs(5);

/// Where to find nodes.
#[derive(Debug)]
pub(super) struct Discovery {
    pub(super) fixed: Vec<TcpAddress>,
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

/// What has become of a connection.
struct Ended {
    topic: TopicName,
    address: TcpAddress,
    began: Instant,
    outcome: anyhow::Result<()>,
}

/// Keep a connection for each wanted topic to each node that is known to hold it, until the consumer is closed.
///
/// # Errors
/// A connection was lost, and [`Discovery::gives_up`] is set, or a given node is also a target, or the first is [`Unusable`].
pub(super) async fn run(
    discovery: Discovery,
    shared: Shared,
    mut wanted: mpsc::UnboundedReceiver<TopicName>,
) -> anyhow::Result<()> {
    let discovery = Arc::new(discovery);
    let (mut topics, mut open, mut connections) = (BTreeSet::new(), BTreeSet::new(), JoinSet::new());
    let mut lost: BTreeMap<Source, Duration> = BTreeMap::new();
    let (mut look, mut turn) = (Instant::now(), Instant::now() + TURN);
    let mut unusable: BTreeMap<Source, Instant> = BTreeMap::new();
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
                let Ok(Ended { topic, address, began, outcome }) = ended else { continue };
                let source = (topic, address.endpoint.clone());
                open.remove(&source);
                let before = lost.get(&source).copied().filter(|_| began.elapsed() < BACKOFF.max);
                let next = before.map_or(BACKOFF.first, |before| BACKOFF.after(before));
                match outcome {
                    Ok(()) => {}
                    Err(error) if discovery.ends_with(&error, &address) => return Err(error),
                    Err(error) if error.is::<Unusable>() => {
                        if unusable.insert(source.clone(), Instant::now() + BACKOFF.max).is_some() {
                            continue;
                        }
                        remark!("bruit: {} at {}: {error:#}; going on without that node", source.0, source.1);
                    }
                    Err(error) => remark!("bruit: {} at {}: {error:#}; looking again in {next:?}", source.0, source.1),
                }
                lost.insert(source, next);
                look = look.min(Instant::now() + next);
            }
            Some(found) = looking.join_next(), if !looking.is_empty() => {
                let Ok(found) = found else { continue };
                let found: BTreeMap<Source, TokenRule> = found?;
                unusable.retain(|source, _| found.contains_key(source));
                for (source, token_rule) in found {
                    let is_due = unusable.get(&source).is_none_or(|due| *due <= Instant::now());
                    if is_due && open.insert(source.clone()) {
                        let address = TcpAddress { endpoint: source.1.clone(), token_rule };
                        let shared = shared.clone();
                        connections.spawn(async move {
                            let began = Instant::now();
                            let outcome = connection::run(&address, &source.0, &shared).await;
                            Ended { topic: source.0, address, began, outcome }
                        });
                    }
                }
            }
            () = sleep_until(look), if looking.is_empty() => {
                let (discovery, topics) = (Arc::clone(&discovery), topics.clone());
                // Consumers that start together should not keep asking together.
                look = Instant::now() + discovery.interval.mul_f64(0.7 + 0.3 * random_fraction());
                let unserved = BTreeSet::from_iter(unusable.keys().map(|(topic, _)| topic.clone()));
                looking.spawn(async move { discovery.find(&topics, &unserved).await });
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
        if let Ok(Ended { topic, address, outcome: Err(error), .. }) = ended {
            if discovery.gives_up {
                return Err(error);
            }
            remark!("bruit: {topic} at {address}: {error:#}");
        }
    }
    Ok(())
}

impl Discovery {
    /// Whether the consumer ends with this `error` of the node at `address`.
    fn ends_with(&self, error: &anyhow::Error, address: &TcpAddress) -> bool {
        let is_first = self.fixed.first() == Some(address);
        // Then it is the same at every member. A host that has only registered must not be able to end the consumer.
        let lacks_scheme =
            address.token_rule == TokenRule::Encrypted && !self.lookups.iter().any(Http::is_here);
        match error.downcast_ref() {
            Some(Unusable::Token(_)) if lacks_scheme => true,
            Some(_) if is_first => true,
            _ => self.gives_up,
        }
    }

    /// The sources of `topics`, with what it takes to send each the token. Some nodes of the `unserved` topics are unusable.
    async fn find(
        &self,
        topics: &BTreeSet<TopicName>,
        unserved: &BTreeSet<TopicName>,
    ) -> anyhow::Result<BTreeMap<Source, TokenRule>> {
        let mut sources: BTreeMap<Source, TokenRule> = BTreeMap::new();
        for topic in topics {
            for address in &self.fixed {
                if self.targets.include(topic, &address.endpoint).await {
                    bail!(
                        "{address} is both source and destination, so the messages of {topic} would go in circles: \
                         name another destination, or another topic with --destination-topic"
                    );
                }
            }
            let mut addresses = self.fixed.clone();
            for (place, http) in self.lookups.iter().enumerate() {
                match self.named_by(http, topic, unserved.contains(topic)).await {
                    Ok(named) => addresses.extend(named),
                    Err(error) if place == 0 && error.is::<Unusable>() => return Err(error),
                    Err(error) => remark!("bruit: {error:#}; asking again"),
                }
            }
            for TcpAddress { endpoint, token_rule } in addresses {
                // One lookup may know it as a member, and another only as registered.
                let known = sources.entry((topic.clone(), endpoint)).or_insert(token_rule);
                *known = token_rule.max(*known);
            }
        }
        Ok(sources)
    }

    async fn named_by(
        &self,
        http: &Http,
        topic: &TopicName,
        needs_relay: bool,
    ) -> anyhow::Result<Vec<TcpAddress>> {
        let found = match self.targets.is_empty() {
            true => lookup::lookup_with_relay(http, topic).await?,
            false => lookup::lookup(http, topic).await?,
        };
        let found = found.unwrap_or_default();
        let mut named = Vec::new();
        for address in lookup::producers(http, &found) {
            if !self.targets.leave_out(topic, &address.endpoint).await {
                named.push(address);
            }
        }
        if needs_relay && self.targets.is_empty() && http.is_here() {
            // An nsqlookupd has no port for clients.
            named.extend(http.tcp_address().await.ok());
        }
        Ok(named)
    }
}
