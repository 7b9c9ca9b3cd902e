//! Asks for the share of one part of a channel, for as long as that has messages to deliver or in flight.

use std::{collections::VecDeque, future::poll_fn, io, sync::Arc, task::Poll, time::Duration};

use bruit_broker::{Channel, Limit, Need, Share};
use bruit_cluster::framed::{Framed, frame_of};
use bruit_delivery::Signal;
use bruit_gossip::NodeId;
use bruit_policy::Throttle;
use tokio::{
    select,
    time::{Instant, sleep, timeout},
};

use crate::{
    coordinator::{Coordinator, Queue},
    ledger::is_slow,
    messages::{Demand, Grant, HEARTBEAT, Hello, SILENCE},
    route::{Route, Situation, Tries},
};

/// How often a keeper looks at its channel unless it is called, and the pause before it opens another link.
const LOOK: Duration = Duration::from_millis(100);
/// A keeper asks for the tokens of this time, in ms, so that a consumer can take a batch.
const STOCK: u64 = 1_000;
/// Tokens go back after this time. Another keeper may have a use for them.
const TOKENS_LAST: Duration = Duration::from_millis(400);
/// How long a keeper stays after its channel has last needed anything.
const IDLE: Duration = Duration::from_secs(3);

struct Keeper {
    coordinator: Arc<Coordinator>,
    channel: Arc<Channel>,
    signal: Arc<Signal>,
    /// When the channel last had messages to deliver or in flight.
    needed: Instant,
    /// When the last grant came, or else the keeper began.
    granted: Instant,
    tries: Tries,
}

/// What has passed on one link.
struct Account {
    throttle: Throttle,
    /// The demand as it is, and as it was last sent.
    demand: Demand,
    sent: (Demand, Instant),
    heard: Instant,
    last: Grant,
    /// Whether the last grant has taken permits away, and the coordinator has not been told that this is known.
    owes_word: bool,
    /// All tokens that were granted, and the recent ones with when they came.
    tokens: u64,
    recent: VecDeque<(Instant, u64)>,
    /// When old tokens were last taken from the channel.
    swept: Instant,
    /// Until when the channel counts as having used all its permits.
    full_until: Instant,
}

pub(crate) async fn keep(coordinator: Arc<Coordinator>, channel: Arc<Channel>) {
    let (now, (signal, tries)) = (Instant::now(), Default::default());
    let mut keeper = Keeper { coordinator, channel, signal, needed: now, granted: now, tries };
    while let Some(need) = keeper.need() {
        if let Err(error) = keeper.use_link(need).await {
            tracing::debug!(
                "{}/{} has no share now: {error}",
                keeper.channel.topic_key(),
                keeper.channel.name()
            );
            keeper.give_up_share();
            sleep(LOOK).await;
        }
        keeper.give_up_share();
    }
    keeper.channel.dismiss_keeper(&keeper.signal);
}

impl Keeper {
    /// `None` once the keeper is to end.
    fn need(&mut self) -> Option<Need> {
        let need = self.channel.need(&self.signal)?;
        if need.delivered > 0 && is_slow(need.throttle) {
            self.coordinator.mesh.notes().note_delivery(self.channel.topic_key().name(), self.channel.name());
        }
        let counts = need.throttle.concurrency.is_some() && need.in_flight > 0;
        if need.waiting > 0 || need.delivered > 0 || counts {
            self.needed = Instant::now();
        }
        (self.needed.elapsed() < IDLE).then_some(need)
    }

    fn give_up_share(&self) {
        self.channel.cap_tokens(0);
        self.channel.grant(Share::default());
    }

    /// Return once the keeper is to end, or needs another link.
    async fn use_link(&mut self, need: Need) -> io::Result<()> {
        let queue = (self.channel.topic_key().name().clone(), self.channel.name().clone());
        let chosen = self
            .coordinator
            .of(&queue)
            .ok_or_else(|| io::Error::other("the node has not reached its mesh"))?;
        let me = self.coordinator.mesh.node_id();
        let mut others = self.coordinator.within_reach();
        others.retain(|node| ![chosen, me].contains(node));
        let route = self.tries.next_route(&Situation {
            coordinator: chosen,
            is_unreachable: !self.coordinator.reaches(chosen),
            others: &others,
            without_grant: self.granted.elapsed(),
        });

        let outcome = self.talk(&queue, (chosen, route), need).await;
        let has_timed_out = outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut);
        if has_timed_out && route == Route::Direct && chosen != me {
            self.tries.silent = Some(chosen);
        }
        outcome
    }

    async fn talk(&mut self, queue: &Queue, (chosen, route): (NodeId, Route), need: Need) -> io::Result<()> {
        let mesh = self.coordinator.mesh.clone();
        let (next, forward_to) = match route {
            Route::Direct => (chosen, None),
            Route::Via(other) => (other, Some(chosen)),
            Route::Substitute => (self.coordinator.substitute(queue), None),
        };
        let owner = self.channel.topic_key().owner().map_or(mesh.node_id(), NodeId::new);
        let throttle = Some(need.throttle.to_numbers());
        let hello = Hello { topic: queue.0.clone(), channel: queue.1.clone(), owner, forward_to, throttle };
        let (mut shown, changed_at) = (None, self.coordinator.changed_at());
        let mut link = self.coordinator.open(next).await?;

        let mut account = Account::new(need.throttle);
        account.update(&need);
        link.output.send(vec![frame_of(&hello), frame_of(&account.take_demand())]).await?;
        loop {
            self.wait(&mut link, &mut account).await?;
            if account.heard.elapsed() >= SILENCE {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let has_new_view = shown.replace(mesh.views_shown()) != shown;
            if has_new_view && self.coordinator.of(queue) != Some(chosen) {
                return Ok(());
            }
            // A node that has come may offer a detour.
            if route == Route::Substitute
                && (self.coordinator.reaches(chosen) || self.coordinator.changed_at() != changed_at)
            {
                return Ok(());
            }

            // Tokens that go back are of use to nobody until the coordinator has heard, so each time costs a message.
            if account.swept.elapsed() >= LOOK {
                account.swept = Instant::now();
                account.demand.returned += self.channel.cap_tokens(account.fresh_tokens());
            }
            let Some(need) = self.need().filter(|need| need.throttle == account.throttle) else {
                return Ok(());
            };
            account.update(&need);
            if !account.waits() {
                self.channel.listen_for_need();
            }
            if account.has_news() {
                timeout(HEARTBEAT, link.output.send(vec![frame_of(&account.take_demand())])).await??;
            }
        }
    }

    /// Wait for a grant and follow it, or for the channel's call, or until it is time to look.
    async fn wait(&mut self, link: &mut Framed, account: &mut Account) -> io::Result<()> {
        // Any wake of the task may be the channel's.
        let mut is_first = true;
        let woken = poll_fn(|cx| {
            self.signal.register(cx);
            if std::mem::take(&mut is_first) { Poll::Pending } else { Poll::Ready(()) }
        });
        let grant: Grant = select! {
            biased;
            grant = link.input.message() => grant?,
            _ = timeout(LOOK, woken) => return Ok(()),
        };

        // A grant that has lain unread, as in a process that was frozen, may have gone to others since.
        if account.heard.elapsed() < SILENCE {
            let by_rate = grant.is_held_by_rate.then_some(Limit::Rate);
            let held_by = by_rate.or(grant.is_held_by_concurrency.then_some(Limit::Concurrency));
            let Grant { tokens, permits, floor, .. } = grant;
            self.channel.grant(Share { tokens, places: permits, floor, held_by });
            account.follow(grant);
            (self.granted, self.tries) = (account.heard, Tries::default());
        }
        Ok(())
    }
}

impl Account {
    fn new(throttle: Throttle) -> Self {
        let (now, (demand, last, recent)) = (Instant::now(), Default::default());
        Self {
            throttle,
            demand,
            sent: (demand, now),
            heard: now,
            last,
            owes_word: false,
            tokens: 0,
            recent,
            swept: now,
            full_until: now,
        }
    }

    fn follow(&mut self, grant: Grant) {
        self.owes_word |= grant.permits < self.last.permits;
        (self.last, self.heard) = (grant, Instant::now());
        self.demand.seen += 1;
        if grant.tokens > 0 {
            self.tokens = self.tokens.saturating_add(grant.tokens);
            self.recent.push_back((self.heard, grant.tokens));
        }
    }

    /// How many tokens have come lately. The oldest are used first, so any beyond these are too old.
    fn fresh_tokens(&mut self) -> u64 {
        self.recent.retain(|(came, _)| came.elapsed() < TOKENS_LAST);
        self.recent.iter().fold(0, |sum, (_, tokens)| tokens.saturating_add(sum))
    }

    fn update(&mut self, need: &Need) {
        let demand = &mut self.demand;
        (demand.priority, demand.urgent) = (need.priority, need.urgent);
        if self.throttle.concurrency.is_some() {
            if need.peak >= self.last.permits.max(1) {
                self.full_until = Instant::now() + HEARTBEAT;
            }
            demand.in_flight = need.in_flight;
            demand.permits = need.peak.max(need.in_flight + need.waiting);
            demand.was_full = Instant::now() < self.full_until;
        }
        if let Some(rate) = self.throttle.rate {
            // Tokens are of no use without a permit. Where messages come one by one, the next ones should not have to ask.
            let has_permit = self.throttle.concurrency.is_none() || self.last.permits > need.in_flight;
            let wanted = if has_permit { (need.waiting + need.delivered).min(rate.within(STOCK)) } else { 0 };
            debug_assert!(need.tokens <= self.tokens, "the channel has tokens of an earlier link");
            demand.spent = Some(self.tokens.saturating_sub(need.tokens));
            demand.asked = self.tokens + wanted.saturating_sub(need.tokens);
        }
    }

    /// Whether the coordinator knows that the channel wants more than it has, and will send it when it can.
    fn waits(&self) -> bool {
        let lacks_permits = self.throttle.rate.is_none() && self.demand.permits > self.last.permits;
        self.demand.asked > self.tokens || lacks_permits
    }

    /// Whether the coordinator has to hear the demand now. Its figures change with every message, and most changes can wait.
    fn has_news(&self) -> bool {
        let (now, (before, sent)) = (self.demand, self.sent);
        let begins_to_want = (now.asked > self.tokens && before.asked <= self.tokens)
            || (now.permits > self.last.permits && before.permits <= self.last.permits);
        let has_freed = now.in_flight < before.in_flight && before.in_flight > self.last.permits;
        let has_changed = now != Demand { seen: now.seen, ..before };
        self.owes_word
            || begins_to_want
            || has_freed
            || now.returned > before.returned
            || (self.throttle.concurrency.is_some() && now.priority != before.priority)
            || sent.elapsed() >= if has_changed { LOOK } else { HEARTBEAT }
    }

    fn take_demand(&mut self) -> Demand {
        (self.sent, self.owes_word) = ((self.demand, Instant::now()), false);
        self.demand
    }
}
