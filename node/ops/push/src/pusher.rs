//! The task that posts one channel's messages. It decides nothing: it tells the [`Breaker`] what happens, and does what that says.

use std::{
    collections::BTreeMap,
    future::pending,
    iter, mem,
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use bruit_broker::millis;
use bruit_delivery::queue::leases::Outcome;
use bruit_env::{BoxFut, Rising};
use bruit_fetch::{Bounds, RequestError};
use bruit_policy::Backoff;
use bruit_pull::{Leased, Queue, Receipt};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::{
    select,
    time::{Instant, sleep_until, timeout},
};

use crate::{
    Shared,
    application::{ANSWER_MAX, Application, CONNECT_TIMEOUT, Health},
    breaker::{Action, Answer, Breaker, Delivery, Facts},
    budget::Place,
    intake::{self, Taken},
    report::{PushStatus, TroubledPush},
    request,
    source::LEASE_MARGIN,
    subscription::Subscription,
    verdict::Verdict,
};

/// No retry comes sooner, whatever a policy or `Retry-After` says. In ms.
const DELAY_MIN: u64 = 100;
/// How often a node that has retired looks whether its drain was cancelled.
const RETIRED_LOOK: Duration = Duration::from_millis(500);

pub(crate) struct Pusher {
    shared: Arc<Shared>,
    pub(crate) queue: Queue,
    pub(crate) application: Arc<Application>,
    pub(crate) subscription: Subscription,
    pub(crate) standing: Mutex<PushStatus>,
    /// When it cuts off its open requests and ends. It takes no more messages once this is set.
    ends_at: Mutex<Option<Instant>>,
    /// The latest [news](Shared::news) after which it was withdrawn and had no message left. [`u64::MAX`] once it has ended.
    pub(crate) rested: Rising,
}

/// A message between its pull and its answer.
struct Message {
    receipt: Receipt,
    /// How long its request may take, in ms.
    time_limit: u32,
    /// Until it is posted.
    unposted: Option<(Bytes, Option<Place>)>,
    /// The first [step](Work::steps) that could post it. At any later one, it has waited.
    first_step: u64,
    /// Once it has failed.
    verdict: Option<Verdict>,
}

/// The state of a running pusher.
struct Work<'a> {
    pusher: &'a Pusher,
    breaker: Breaker,
    messages: BTreeMap<Delivery, Message>,
    /// With how many messages it is for. It is kept when further slots become free: a new one would make other nodes grant
    /// credit anew.
    pulling: Option<(usize, BoxFut<'a, Vec<Taken>>)>,
    /// The first pull makes the channel, which has to collect messages also while the application is not well.
    has_pulled: bool,
    /// How many steps are done.
    steps: u64,
    open: FuturesUnordered<BoxFut<'a, (Delivery, Verdict)>>,
    settling: FuturesUnordered<BoxFut<'a, ()>>,
}

impl Pusher {
    pub(crate) fn new(shared: &Arc<Shared>, queue: Queue, application: &Arc<Application>) -> Arc<Self> {
        Arc::new(Self {
            shared: Arc::clone(shared),
            queue,
            application: Arc::clone(application),
            subscription: Subscription::new(&application.target, shared.declarer.as_ref()),
            standing: Mutex::default(),
            ends_at: Mutex::default(),
            rested: Rising::default(),
        })
    }

    /// Take no more messages, and end once none is left, or `at` the latest. It hears of this with the next news.
    pub(crate) fn end(&self, at: Instant) {
        *self.ends_at.lock() = Some(at);
    }

    /// Keep as many requests open as the application can take, until told to [end](Self::end).
    pub(crate) async fn run(&self) {
        select! {
            biased;
            () = self.push() => {}
            never = self.shared.source.attend(&self.queue) => match never {},
        }
    }

    async fn push(&self) {
        let mut work = Work {
            pusher: self,
            breaker: Breaker::new(self.application.target.concurrency, self.shared.grace_period),
            messages: BTreeMap::new(),
            pulling: None,
            has_pulled: false,
            steps: 0,
            open: FuturesUnordered::new(),
            settling: FuturesUnordered::new(),
        };
        loop {
            // Read the news before what it is about, so that none is missed.
            let (news, now) = (self.shared.news.count.now(), Instant::now());
            let ends_at = *self.ends_at.lock();
            // A node keeps its hold until it has left, so these are read in this order.
            let is_held = ends_at.is_some() || self.shared.holds.load(SeqCst) > 0;
            let look_at = self.shared.source.has_retired().then(|| now + RETIRED_LOOK);
            let is_held = is_held || look_at.is_some();
            work.step(is_held, now);

            let is_at_rest = is_held && work.messages.is_empty() && work.settling.is_empty();
            if ends_at.is_some_and(|at| is_at_rest || at <= now) {
                break;
            }
            if is_at_rest {
                self.rested.raise(news);
            }
            work.wait(news, work.breaker.wake_at(now).into_iter().chain(ends_at).chain(look_at).min()).await;
        }
        work.cut_off().await;
        self.rested.raise(u64::MAX);
    }

    /// Its report, if it waits for its application.
    pub(crate) fn paused(&self, now: Instant) -> Option<TroubledPush> {
        if let Health::Fails { since, error } = &*self.application.health.lock() {
            return Some(self.troubled(now - *since, error));
        }
        let standing = self.standing.lock();
        let (since, _) = standing.outage.filter(|(_, stale)| now < *stale)?;
        Some(self.troubled(now - since, &standing.error))
    }

    /// Its report, if it goes on although its last request has failed.
    pub(crate) fn failing(&self, now: Instant) -> Option<TroubledPush> {
        if self.paused(now).is_some() {
            return None;
        }
        let standing = self.standing.lock();
        // One failure does not grow into a finding merely because no message follows it.
        let (first, last) = standing.failures(now)?;
        Some(self.troubled(last - first, &standing.error))
    }

    fn troubled(&self, lasted: Duration, error: &str) -> TroubledPush {
        TroubledPush {
            topic: self.queue.topic.to_string(),
            channel: self.queue.channel.to_string(),
            server: self.application.target.url.to_string(),
            for_ms: millis(lasted),
            error: error.to_owned(),
        }
    }

    async fn post(&self, leased: Leased, time_limit: Duration, is_suspect: bool) -> Verdict {
        let Application { target, connections, .. } = &*self.application;
        let request = request::of(&leased.frame, leased.receipt.attempts, &self.queue, target);
        // The message leaves the budget as soon as the connection has written it.
        drop(leased);
        // A connection that takes longer than the request may would look like a slow answer.
        let connect = CONNECT_TIMEOUT.min(time_limit / 2);
        let bounds = Bounds { connect, answer: time_limit, body_max: ANSWER_MAX };
        let answer = match request {
            // The answer has its own limit. This one keeps a slow connection and a slow answer together within the lease.
            Some(request) => {
                timeout(time_limit + connect, connections.ask(request, bounds, is_suspect)).await
            }
            None => Ok(Err(RequestError::Lost("the message is malformed".to_owned()))),
        };
        Verdict::of(
            answer.unwrap_or(Err(RequestError::AnswerTimeout(time_limit))),
            self.shared.env.wall.now(),
        )
    }

    /// Answer for messages. `error` is kept beside those that become dead letters.
    async fn settle(&self, mut receipts: Vec<Receipt>, outcome: Outcome, error: Option<String>) {
        let (source, began) = (&self.shared.source, Instant::now());
        loop {
            // The application cannot answer again, so this waits for an owner that is slow to return. A message whose lease
            // is over comes again anyway, and a renewal is followed by the next.
            receipts = source.answer(&self.queue, &receipts, outcome, error.as_deref()).await;
            let is_in_time = || {
                millis(began.elapsed()) < u64::from(source.terms(&self.queue).time_limit)
                    && self.ends_at.lock().is_none()
            };
            if receipts.is_empty() || matches!(outcome, Outcome::Extend { .. }) || !is_in_time() {
                return;
            }
        }
    }

    /// How long a failed message waits, in ms.
    fn delay(&self, receipt: &Receipt, verdict: &Verdict) -> u64 {
        let terms = self.shared.source.terms(&self.queue);
        let backoff = || {
            terms.backoff.unwrap_or(Backoff::DEFAULT).delay(receipt.owners_id().sequence(), receipt.attempts)
        };
        let asked = verdict.retry_after.map(|asked| millis(asked.min(terms.longest_delay)));
        asked.unwrap_or_else(backoff).max(DELAY_MIN)
    }

    /// Put an answer into the figures and the log.
    fn note(&self, verdict: &Verdict, now: Instant) {
        let Application { target, requests, failure_log, .. } = &*self.application;
        *requests.lock().entry(verdict.status).or_default() += 1;
        if verdict.summary.is_empty() {
            return self.standing.lock().succeeded();
        }
        self.standing.lock().failed(&verdict.summary, now);
        if let Some(count) = failure_log.due() {
            tracing::warn!(
                count,
                "a push of {} to {} has failed: {}",
                self.queue,
                target.url,
                verdict.summary
            );
        }
    }
}

impl<'a> Work<'a> {
    /// Make the world match the breaker.
    fn step(&mut self, is_held: bool, now: Instant) {
        let Pusher { shared, application, queue, .. } = self.pusher;
        let facts = {
            let health = application.health.lock();
            Facts { now, is_withdrawn: is_held || !health.admits(), healthy_at: health.passed_at() }
        };
        loop {
            let actions = self.breaker.step(facts);
            if actions.is_empty() {
                break;
            }
            self.carry_out(actions);
        }
        self.steps += 1;

        let wanted = self.breaker.wanted(now).max(usize::from(!self.has_pulled && !is_held));
        self.pulling.take_if(|(count, _)| *count > wanted);
        if self.pulling.is_none() && wanted > 0 {
            let taking = intake::take(shared, application, queue, &self.pusher.subscription, wanted);
            self.pulling = Some((wanted, Box::pin(taking)));
        }

        let mut standing = self.pusher.standing.lock();
        let has_paused = mem::replace(&mut standing.outage, self.breaker.outage()).is_none();
        (standing.limit, standing.open) = (self.breaker.limit(), self.open.len());
        if has_paused && standing.outage.is_some() && application.pause_log.due().is_some() {
            tracing::warn!(
                "{queue} waits for the application at {}: {}",
                application.target.url,
                standing.error
            );
        }
    }

    fn carry_out(&mut self, actions: Vec<Action>) {
        let (mut spared, mut renewed) = (Vec::new(), BTreeMap::<u32, Vec<Receipt>>::new());
        for action in actions {
            match action {
                Action::Post { delivery, is_suspect } => self.post(delivery, is_suspect),
                Action::Blame { delivery, waited } => self.blame(delivery, waited),
                Action::Spare(delivery) => {
                    spared.extend(self.messages.remove(&delivery).map(|it| it.receipt))
                }
                Action::Postpone(delivery, delay) => {
                    let receipts = Vec::from_iter(self.messages.remove(&delivery).map(|it| it.receipt));
                    self.settle(receipts, Outcome::Postpone { delay: millis(delay) as u32 }, None);
                }
                Action::Shelve(delivery) => {
                    self.messages.entry(delivery).and_modify(|message| message.unposted = None);
                }
                Action::Renew(delivery) => {
                    let Some(message) = self.messages.get(&delivery) else { continue };
                    renewed.entry(message.time_limit + LEASE_MARGIN).or_default().push(message.receipt);
                }
            }
        }
        self.settle(spared, Outcome::Unseen, None);
        for (lease, receipts) in renewed {
            self.settle(receipts, Outcome::Extend { lease }, None);
        }
    }

    fn post(&mut self, delivery: Delivery, is_suspect: bool) {
        let pusher = self.pusher;
        let Some(message) = self.messages.get_mut(&delivery) else { return };
        let Some((frame, place)) = message.unposted.take() else { return };
        // Meanwhile it may have been removed, or have gone to another consumer.
        if self.steps > message.first_step && !pusher.shared.source.holds(&pusher.queue, &message.receipt) {
            return self.breaker.withheld(delivery);
        }
        let leased = Leased { frame, receipt: message.receipt };
        let time_limit = Duration::from_millis(message.time_limit.into());
        self.open.push(Box::pin(async move {
            let verdict = pusher.post(leased, time_limit, is_suspect).await;
            drop(place);
            (delivery, verdict)
        }));
    }

    fn blame(&mut self, delivery: Delivery, waited: Duration) {
        let Some(Message { receipt, verdict: Some(verdict), .. }) = self.messages.remove(&delivery) else {
            return debug_assert!(false, "only a message that has failed is blamed");
        };
        // With 0, the channel would add its own backoff.
        let delay = self.pusher.delay(&receipt, &verdict).saturating_sub(millis(waited)).max(1);
        self.breaker.retries(receipt.owners_id(), Instant::now() + Duration::from_millis(delay));
        self.settle(vec![receipt], Outcome::Requeue { delay }, Some(verdict.error));
    }

    /// An answer may take a round trip, so it runs beside the requests.
    fn settle(&mut self, receipts: Vec<Receipt>, outcome: Outcome, error: Option<String>) {
        if !receipts.is_empty() {
            let mut settling: BoxFut<'a, ()> = Box::pin(self.pusher.settle(receipts, outcome, error));
            // Most are done at once, and so before the next pull says how many messages it has room for.
            if (&mut settling).now_or_never().is_none() {
                self.settling.push(settling);
            }
        }
    }

    /// Wait until something happens, and tell the breaker.
    async fn wait(&mut self, news: u64, until: Option<Instant>) {
        let Self { pusher, pulling, open, settling, .. } = self;
        let pulled = async {
            match pulling {
                Some((_, pull)) => pull.await,
                None => pending().await,
            }
        };
        let due = async {
            match until {
                Some(until) => sleep_until(until).await,
                None => pending().await,
            }
        };
        select! {
            biased;
            () = pusher.shared.news.count.reaches(news + 1) => {}
            Some(()) = settling.next() => {}
            Some(first) = open.next() => {
                let others = iter::from_fn(|| open.next().now_or_never().flatten());
                let answers = iter::once(first).chain(others).collect();
                self.answered(answers);
            }
            taken = pulled => self.took(taken),
            () = due => {}
        }
    }

    fn took(&mut self, taken: Vec<Taken>) {
        self.pulling = None;
        self.has_pulled |= !self.pusher.subscription.is_pending();
        let now = Instant::now();
        for Taken { leased: Leased { frame, receipt }, place, time_limit } in taken {
            let unposted = Some((frame, place));
            let message = Message { receipt, time_limit, unposted, first_step: self.steps, verdict: None };
            self.messages.insert(self.breaker.took(receipt.owners_id(), now), message);
        }
    }

    /// The messages that have succeeded are finished together.
    fn answered(&mut self, answers: Vec<(Delivery, Verdict)>) {
        let (now, mut finished) = (Instant::now(), Vec::new());
        if answers.iter().any(|(_, verdict)| verdict.answer != Answer::Handled) {
            let terms = self.pusher.shared.source.terms(&self.pusher.queue);
            self.breaker.is_ordered = terms.is_ordered;
            self.breaker.limits_flight = terms.has_concurrency;
        }
        for (delivery, verdict) in answers {
            let Some(mut message) = self.messages.remove(&delivery) else { continue };
            let time_limit = Duration::from_millis(message.time_limit.into());
            self.pusher.note(&verdict, now);
            self.breaker.answered(delivery, (verdict.answer, verdict.retry_after), time_limit, now);
            if verdict.rejects {
                let or_delay = self.pusher.delay(&message.receipt, &verdict);
                self.settle(vec![message.receipt], Outcome::Reject { or_delay }, Some(verdict.error));
            } else if verdict.answer == Answer::Handled {
                finished.push(message.receipt);
            } else {
                message.verdict = Some(verdict);
                self.messages.insert(delivery, message);
            }
        }
        self.settle(finished, Outcome::Finish, None);
    }

    /// Hang up on the requests that are still open, and give their messages back.
    async fn cut_off(mut self) {
        let answered = Vec::from_iter(iter::from_fn(|| self.open.next().now_or_never().flatten()));
        self.answered(answered);
        self.open.clear();
        let receipts = self.messages.values().map(|message| message.receipt).collect();
        self.settle(receipts, Outcome::Unseen, None);
        while self.settling.next().await.is_some() {}
    }
}
