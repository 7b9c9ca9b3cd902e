//! Routes publishes again that have missed a route, because this node was new or out of touch when it took them.
//!
//! Publishers do not wait for that, and nothing is noted for each message. Once the node hears of such [routes](LateRoutes), it
//! reads their sources back from the journal. Each message is copied to the topics that it reaches now, and did not reach then.
//! A restart in between begins anew, and repeats some. A binding of AMQP gets its copies even if it has been removed since.
//!
//! Two kinds of publishes would not be in this node's journal:
//!
//! - Those to a topic with `store=off`. In a mesh, it stores them all the same, marked as [`KEPT`]: a partition begins before
//!   anybody notices it. A moment later they are turned into history, which is retained like the finished messages of any other topic.
//! - Those that a home has stored. A home that was out of touch too makes up for them itself. But a publish can reach it just
//!   before its routes reach this node, so the latest ones stay in memory.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_broker::{Admit, Topic};
use bruit_cluster::LateRoutes;
use bruit_env::LogThrottle;
use bruit_gossip::Name;
use bruit_journal::{admission::Refused, ranges::RangeSet};
use bruit_policy::{Policies, Policy, Route, amqp::former::FormerBinding};
use bruit_wire::{
    MeshMs, TopicName, WallMs,
    amqp::{self, Kind},
    nsq::{Content, MessageView},
};
use parking_lot::Mutex;
use tokio::{
    select,
    sync::Notify,
    time::{Instant, sleep},
};

use super::{
    Message, Pending, PublishRouter,
    exclusive::Age,
    marks::{KEPT, Marks},
    owned::Owned,
    plan::{Plan, stores, take_for_nodes, unrouted},
    steps::InLine,
};

/// The pause between two rounds while there is work.
const INTERVAL: Duration = Duration::from_millis(250);
/// How many messages and bytes are read at a time.
const PAGE_MESSAGES: usize = 4096;
const PAGE_BYTES: usize = 1 << 20;
/// How long a publish to a home stays in memory, and what it takes there beyond its messages.
const RECENT_FOR: Duration = Duration::from_secs(8);
const RECENT_OVERHEAD: usize = 256;

/// What publishes leave for [`PublishRouter::route_late`].
#[derive(Default)]
pub(super) struct LateWork {
    /// Topics with kept messages that are not history yet.
    kept: Mutex<BTreeSet<TopicName>>,
    /// Whether messages are kept although this node has no peers.
    keeps_always: AtomicBool,
    /// The same for AMQP's exchanges, whose bindings have to hold from `bind-ok` on.
    keeps_exchanges: AtomicBool,
    recent: Mutex<Recents>,
    more: Notify,
    failures: LogThrottle,
}

#[derive(Default)]
struct Recents {
    /// The oldest first.
    publishes: VecDeque<Arc<Recent>>,
    bytes: usize,
}

/// A publish that has gone through a home while this node was unsure of its policies.
struct Recent {
    source: TopicName,
    policies: Arc<Policies>,
    messages: Owned,
    timestamp: i64,
    stored_at: Instant,
}

/// Late routes, and the messages of each source that have yet to be looked at.
struct CatchUp {
    routes: Arc<LateRoutes>,
    sources: Vec<Source>,
}

struct Source {
    topic: Arc<Topic>,
    numbers: Range<u64>,
    /// The first number from each of the routes' [beginnings](LateRoutes::beginnings_ms) on, with that time.
    beginnings: Vec<(u64, u64)>,
}

impl LateWork {
    pub(super) fn note_kept(&self, topic: &TopicName) {
        if self.kept.lock().insert(topic.clone()) {
            self.more.notify_one();
        }
    }

    fn note_failure(&self, source: &TopicName, why: &Refused) {
        if *why != Refused::Exiting && self.failures.due().is_some() {
            tracing::warn!("{}", why_stuck(source, why));
        }
    }
}

fn why_stuck(source: &TopicName, why: &Refused) -> String {
    format!("messages of {source} have missed a route, and cannot take it yet: {why}")
}

fn unrouted_in(sources: &[Source]) -> Vec<(TopicName, u64)> {
    let count = |it: &Source| it.topic.messages().published_between(it.numbers.start, it.numbers.end);
    sources.iter().map(|it| (it.topic.name().clone(), count(it))).collect()
}

impl Recents {
    fn pop(&mut self) {
        self.bytes -= self.publishes.pop_front().map_or(0, |it| it.messages.bytes() + RECENT_OVERHEAD);
    }
}

impl PublishRouter {
    /// Say whether topics with `store=off` keep messages at a node without peers too. Nobody misses a node that has never joined.
    /// Exchanges do so wherever the node `expects_peers`.
    pub fn keep_always(&self, keeps: bool, expects_peers: bool) {
        self.late.keeps_always.store(keeps, Relaxed);
        self.late.keeps_exchanges.store(keeps || expects_peers, Relaxed);
    }

    /// The topic of this name, which only routes, if it is to keep what passes now.
    pub(super) fn keeper(&self, name: &TopicName) -> Option<Arc<Topic>> {
        let is_exchange = Kind::of(name.as_str()) == Some(Kind::Exchange);
        let always = if is_exchange { &self.late.keeps_exchanges } else { &self.late.keeps_always };
        if name.is_ephemeral() || !(always.load(Relaxed) || self.mesh.policies().may_miss_routes()) {
            return None;
        }
        self.broker.topic_or_create(name).ok()
    }

    pub(super) fn remember(&self, Plan { source, policies, .. }: Plan, messages: Owned, timestamp: i64) {
        let mut recent = self.late.recent.lock();
        recent.bytes += messages.bytes() + RECENT_OVERHEAD;
        recent.publishes.push_back(Arc::new(Recent {
            source,
            policies,
            messages,
            timestamp,
            stored_at: Instant::now(),
        }));
        while recent.bytes > self.max_routed / 4 {
            recent.pop();
        }
        self.late.more.notify_one();
    }

    /// Make up for late routes for as long as this is polled. `configured` are the policies in this node's settings.
    #[bruit_env::compiled_once]
    pub async fn route_late(self: Arc<Self>, configured: Vec<Policy>) {
        // The node may have stopped before its kept messages became history.
        let with_backlog = self.broker.topics().filter(|it| it.is_routed() && it.awaits_first_channel());
        with_backlog.for_each(|topic| self.late.note_kept(topic.name()));

        let mut current = None;
        let mut latest = None;
        loop {
            let shown = self.mesh.views_shown();
            self.make_kept_history().await;
            // What a retired node stored would reach nobody.
            if !self.mesh.members().has_left() {
                if current.is_none()
                    && let Some(routes) = self.mesh.policies().late_routes(&configured)
                {
                    let routes = Arc::clone(latest.insert(Arc::new(routes)));
                    current = Some(self.begin_catch_up(routes).await);
                }
                if let Some(catch_up) = current.take() {
                    current = self.catch_up(catch_up).await;
                }
                self.route_recent(latest.as_deref()).await;
            }

            let is_idle =
                !self.mesh.policies().has_late_routes() && self.late.recent.lock().publishes.is_empty();
            if is_idle {
                select! {
                    biased;
                    () = self.late.more.notified() => {}
                    _ = self.mesh.view_after(shown) => {}
                }
            }
            sleep(INTERVAL).await;
        }
    }

    async fn begin_catch_up(&self, routes: Arc<LateRoutes>) -> CatchUp {
        self.flush().await;
        let (mut sources, times_ms) = (Vec::new(), routes.beginnings_ms());
        for topic in self.broker.topics() {
            if let Some(from_ms) = routes.owed_from_ms(topic.name().as_str()) {
                let numbers = topic.positions().first_since(from_ms).await..topic.messages().end();
                let mut beginnings = Vec::new();
                for time_ms in times_ms.iter().copied().filter(|it| *it > from_ms && !numbers.is_empty()) {
                    beginnings.push((topic.positions().first_since(time_ms).await, time_ms));
                }
                sources.push(Source { topic, numbers, beginnings });
            }
        }
        self.mesh.policies().set_unrouted(unrouted_in(&sources), None);
        CatchUp { routes, sources }
    }

    /// Go on as far as the targets allow. Return what is left. A source that is stuck holds up no other.
    async fn catch_up(self: &Arc<Self>, CatchUp { routes, mut sources }: CatchUp) -> Option<CatchUp> {
        let mut obstacle = None;
        for Source { topic, numbers, beginnings } in &mut sources {
            let mut copies = 0;
            while !numbers.is_empty() && !topic.is_closed() {
                match self.route_page(topic, numbers, beginnings, &routes).await {
                    Ok(count) => copies += count,
                    Err(why) => {
                        self.late.note_failure(topic.name(), &why);
                        obstacle = Some(why_stuck(topic.name(), &why));
                        break;
                    }
                }
            }
            if copies > 0 {
                tracing::info!(copies, "messages of {} have taken routes that came late", topic.name());
            }
        }

        sources.retain(|it| !it.numbers.is_empty() && !it.topic.is_closed());
        self.mesh.policies().set_unrouted(unrouted_in(&sources), obstacle);
        if sources.is_empty() {
            self.mesh.policies().finish_late_routes(&routes);
            return None;
        }
        Some(CatchUp { routes, sources })
    }

    /// Route the first few of the messages with these `numbers`, and take them off. Return how many copies that has made.
    async fn route_page(
        self: &Arc<Self>,
        topic: &Topic,
        numbers: &mut Range<u64>,
        beginnings: &[(u64, u64)],
        routes: &LateRoutes,
    ) -> Result<usize, Refused> {
        let page = topic.messages().browse(numbers.start, PAGE_MESSAGES, PAGE_BYTES).await;
        let page = page.map_err(|error| Refused::Failed(error.to_string().into()))?;
        let cancelled = topic.cancelled();
        let in_range = page
            .messages
            .iter()
            .filter(|(sequence, _)| *sequence < numbers.end && !cancelled.contains(*sequence));
        let stored = Vec::from_iter(
            in_range.filter_map(|(sequence, frame)| Some((*sequence, MessageView::parse_frame(frame)?))),
        );

        // A timestamp from before the clock was set back may be in the future, or only seem to be after the change.
        let clock = self.broker.clock();
        let now = clock.timestamp();
        let earliest = |(_, it): &(u64, MessageView<'_>)| {
            let is_early = it.timestamp > now
                || (!routes.has_missed_all(it.timestamp) && clock.was_shown_early(it.timestamp / 1_000_000));
            if is_early { 0 } else { it.timestamp }
        };
        let before_ms = |(sequence, _): &(u64, MessageView<'_>)| {
            beginnings.iter().find(|(first, _)| sequence < first).map_or(u64::MAX, |(_, time_ms)| *time_ms)
        };
        // An exclusive queue gets only what was published after it was bound, so each batch needs an age.
        let is_exchange = Kind::of(topic.name().as_str()) == Some(Kind::Exchange);
        let second = |(_, it): &(u64, MessageView<'_>)| is_exchange.then_some(it.timestamp / 1_000_000_000);
        let mut copies = 0;
        for alike in stored.chunk_by(|one, next| {
            routes.are_alike(earliest(one), earliest(next))
                && (earliest(one) == 0) == (earliest(next) == 0)
                && before_ms(one) == before_ms(next)
                && second(one) == second(next)
        }) {
            let timestamp = earliest(&alike[0]);
            let Some(before) = routes.applied_at(timestamp) else { continue };
            let mut due = self.policies_due(routes, timestamp);
            // Other routes of the source are owed from other times. Without a timestamp to go by, it takes them all.
            if timestamp > 0 {
                let withheld = routes.withheld(topic.name().as_str(), timestamp, before_ms(&alike[0]));
                due = due.with_routes(withheld.map(|(source, key)| (source, key, None)));
            }
            let messages = Vec::from_iter(alike.iter().map(|(sequence, it)| {
                (
                    Content { headers: it.headers, body: it.body },
                    Duration::from_millis(topic.messages().delay_left(*sequence)),
                )
            }));
            let marks =
                Marks::of_late_copies(topic.name(), &messages, alike.iter().map(|(_, it)| &it.id[..]));
            let messages = marks.on(&messages);

            let most = self.most_at_once(&due, topic.name(), &messages);
            for (messages, stored) in messages.chunks(most).zip(alike.chunks(most)) {
                let (count, routed) = self
                    .copy_missed(topic.name(), messages, [before, &due], stored[stored.len() - 1].1.timestamp)
                    .await?;
                copies += count;
                // A new node has stored them only because it did not know of `store=off` either.
                let is_front =
                    topic.messages().published_between(topic.unclaimed().waiting_from(), stored[0].0) == 0;
                if let Some((last, _)) = stored[..routed].last().filter(|_| is_front && !self.stores(topic)) {
                    topic.make_history_of(&RangeSet::from_iter([(0, last + 1)]));
                    self.late.note_kept(topic.name());
                }
                numbers.start = stored[stored.len() - 1].0 + 1;
            }
        }
        numbers.start = if page.messages.is_empty() { numbers.end } else { page.next };
        Ok(copies)
    }

    /// Today's policies, with the bindings that a publish with this timestamp has missed and that have been removed since.
    fn policies_due(&self, routes: &LateRoutes, timestamp: i64) -> Policies {
        let owed =
            routes.bindings_missed_at(timestamp).filter(|it| !self.has_lost_target(&it.route, it.bound_ms));
        let owed =
            owed.map(|FormerBinding { route, .. }| (&*route.pattern, &*route.key, Some(&*route.value)));
        self.broker.policies().with_routes(owed)
    }

    /// Whether the target of a binding has been deleted since that was made. Its successor is owed nothing.
    pub fn has_lost_target(&self, binding: &Policy, bound_ms: MeshMs) -> bool {
        let queue = |route: Route| Name::channel(route.target, amqp::channel());
        Route::of(binding).is_ok_and(|route| bound_ms <= self.mesh.view().last_deletion(&queue(route)).ms())
    }

    /// How many of these messages can be routed together without exceeding the limit on copies.
    fn most_at_once(&self, policies: &Policies, source: &TopicName, messages: &[Message<'_>]) -> usize {
        let mut most = messages.len().max(1);
        while most > 1 && messages.chunks(most).any(|chunk| self.reach(policies, source, chunk).is_err()) {
            most /= 2;
        }
        most
    }

    /// Store messages in the topics that they reach by the routes that are `due`, and did not by those `before`. Return the
    /// number of copies, and how many of the messages, from the first on, are in any target then. `latest` is the timestamp
    /// of the last one.
    async fn copy_missed(
        self: &Arc<Self>,
        source: &TopicName,
        messages: &[Message<'_>],
        [before, due]: [&Policies; 2],
        latest: i64,
    ) -> Result<(usize, usize), Refused> {
        let mut reached = self.reach(due, source, messages)?;
        let routed = unrouted(&reached).first().copied().unwrap_or(messages.len());
        let earlier =
            before.route_within(source, messages.iter().map(|(content, _)| *content), |_| false, usize::MAX);
        let earlier = BTreeMap::from_iter(earlier.into_iter().flatten().map(|it| (it.topic, it.messages)));

        for target in &mut reached[1..] {
            let had = earlier.get(target.topic).map_or(&[][..], Vec::as_slice);
            target.messages.retain(|it| had.binary_search(it).is_err());
        }
        reached.retain(|it| it.by.is_some() && it.stores && !it.messages.is_empty());
        let for_nodes = take_for_nodes(&mut reached);
        let parts = reached.into_iter().map(|it| self.copy_to(it.topic, it.messages, messages));
        let parts = parts.collect::<Result<Vec<_>, _>>()?;
        self.check_room(&parts, messages, Admit::Owed)?;
        self.take_steps(&parts, messages, Admit::Owed, InLine::default()).await?;
        // Waiting keeps a long backlog out of memory. An exclusive queue that is full just misses them.
        let mut handed = Pending::default();
        self.hand_over(for_nodes, (messages, self.age(latest)), None, &mut handed);
        let _ = handed.durable(&self.broker).await;

        Ok((parts.iter().map(|part| part.indexes.len()).sum(), routed))
    }

    /// How old the messages of a batch are whose `latest` has this timestamp, however the wall clock has been set since.
    fn age(&self, latest: i64) -> Age {
        let clock = self.broker.clock();
        clock.notice_steps();
        let by_wall = (clock.timestamp().saturating_sub(latest).max(0) / 1_000_000).unsigned_abs();
        let least = by_wall.saturating_sub(clock.set_forward_within(by_wall)).min(clock.now());
        // A batch has the messages of one second.
        let earliest = WallMs((latest.max(0) / 1_000_000_000).unsigned_abs() * 1000);
        let greatest = clock.highest_stamp_at(clock.mesh_ms()).since(earliest).max(least);
        Age { least: Duration::from_millis(least), greatest: Duration::from_millis(greatest) }
    }

    /// Route the publishes in memory that have missed the `latest` routes, and forget those that are old.
    async fn route_recent(self: &Arc<Self>, latest: Option<&LateRoutes>) {
        loop {
            let Some(oldest) = self.late.recent.lock().publishes.front().cloned() else { return };
            if let Some(routes) = latest.filter(|it| oldest.timestamp <= it.followed_at()) {
                if let Err(why) = self
                    .copy_missed(
                        &oldest.source,
                        &oldest.messages.messages(),
                        [&oldest.policies, &self.policies_due(routes, oldest.timestamp)],
                        oldest.timestamp,
                    )
                    .await
                {
                    return self.late.note_failure(&oldest.source, &why);
                }
            } else if oldest.stored_at.elapsed() < RECENT_FOR || self.mesh.policies().has_late_routes() {
                return;
            }

            let mut recent = self.late.recent.lock();
            if recent.publishes.front().is_some_and(|front| Arc::ptr_eq(front, &oldest)) {
                recent.pop();
            }
        }
    }

    /// Turn kept messages into history. An older backlog goes on waiting for a channel.
    async fn make_kept_history(&self) {
        let names = std::mem::take(&mut *self.late.kept.lock());
        if !names.is_empty() {
            self.flush().await;
        }
        for topic in names.iter().filter_map(|name| self.broker.topic(name.as_str())) {
            let end = topic.messages().end();
            let mut next = topic.messages().unseen_from();
            while next < end
                && !self.stores(&topic)
                && let Ok(page) = topic.messages().browse(next, PAGE_MESSAGES, PAGE_BYTES).await
            {
                let is_kept =
                    |frame| MessageView::parse_frame(frame).is_some_and(|it| it.headers.get(KEPT).is_some());
                let Some((last, _)) = page.messages.last() else { break };
                next = last + 1;
                let kept = page.messages.iter().filter(|(_, frame)| is_kept(frame));
                topic.make_history_of(&kept.map(|(sequence, _)| (*sequence, sequence + 1)).collect());
            }
        }
    }

    fn stores(&self, topic: &Topic) -> bool {
        stores(&self.broker, &self.mesh, &self.broker.policies(), topic.name())
    }

    /// Wait until what is staged can be read. What cannot be written was not acknowledged.
    async fn flush(&self) {
        drop(self.broker.settled(self.broker.barrier()).await);
    }
}
