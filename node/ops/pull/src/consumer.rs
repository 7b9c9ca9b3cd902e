//! One channel's consumer without a socket: the requests that wait for messages, and the leases that they got.
//!
//! Requests stand in line, and the first one takes messages for itself. Nothing is taken ahead and nothing is passed from
//! task to task, so a request can be dropped at any await without losing a message or counting an attempt.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Poll,
    time::Duration,
};

use bruit_delivery::{
    client::Client,
    queue::{Output, delivery::Want, leases::Outcome},
};
use bruit_policy::LEASE_MAX;
use bruit_relay::{Bookmark, Confirmation, Prospect, Subscription};
use bruit_wire::{
    MessageId,
    nsq::{self, MessageView},
    relay::GiveBack,
};
use parking_lot::Mutex;
use tokio::{
    select,
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::{Fate, Issuer, Leased, Pull, receipt::Receipt};

/// Most messages in flight. Further pulls wait, as they do in Amazon SQS.
const LEASES_MAX: u64 = 120_000;
/// How long even a pull that does not wait gives other nodes to offer a message.
const ROUND_TRIP: Duration = Duration::from_millis(50);
/// The same while links are opening, or messages are known to be on their way.
const COMING: Duration = Duration::from_millis(500);
/// The round trips that a far node gets on top: to open a link, to take credit back from another, and to use it.
const COMING_TRIPS: u32 = 3;
/// How often such a pull looks whether that still holds.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// For how long after its start a pull under a `rate` goes on filling its batch.
const FILLING: Duration = Duration::from_millis(200);

pub(crate) struct PullConsumer {
    issuer: Issuer,
    client: Arc<Client>,
    subscription: Subscription,
    /// Held while messages are taken or answered: a lease that was checked is still the same when it is answered.
    state: Mutex<State>,
    /// The line of requests. Tokio's lock is fair, so the oldest is first.
    turn: tokio::sync::Mutex<()>,
    /// Tells the first request to look again.
    changed: Notify,
    /// Told when the last request or hold has gone.
    unwanted: Notify,
}

struct State {
    /// Messages that all requests together have room for.
    wanted: u64,
    /// The same for requests that still wait for their acks.
    expected: u64,
    /// How many [`Hold`]s there are.
    holds: usize,
    last_used: Instant,
    /// Whether the consumer has left its channel, and must take nothing more.
    has_left: bool,
}

/// A request's place in the line. Dropping it withdraws the request.
pub(crate) struct Request {
    consumer: Arc<PullConsumer>,
    /// What it still has room for.
    pull: Pull,
    taken: Vec<Leased>,
}

/// Room for a request that is about to join the line. Other nodes get credit for it.
pub(crate) struct Room {
    consumer: Arc<PullConsumer>,
    messages: u64,
}

/// Keeps a channel in use for a client that stays subscribed, also while that has no room for a request.
pub struct Hold(Arc<PullConsumer>);

impl PullConsumer {
    pub(crate) fn new(issuer: Issuer, client: Arc<Client>, subscription: Subscription) -> Arc<Self> {
        let state = Mutex::new(State {
            wanted: 0,
            expected: 0,
            holds: 0,
            last_used: Instant::now(),
            has_left: false,
        });
        Arc::new(Self {
            issuer,
            client,
            subscription,
            state,
            turn: Default::default(),
            changed: Notify::new(),
            unwanted: Notify::new(),
        })
    }

    /// Join the line. `None` if the consumer has left or is about to.
    pub(crate) fn request(self: &Arc<Self>, pull: Pull) -> Option<Request> {
        let mut state = self.state.lock();
        if state.has_left || self.client.is_closing() {
            return None;
        }
        if state.wanted > 0 {
            // The first request tells the channel and other nodes how many are wanted in all.
            self.changed.notify_one();
        }
        state.wanted += pull.messages;
        Some(Request { consumer: Arc::clone(self), pull, taken: Vec::new() })
    }

    /// Count as used, so that it stays for a request that is about to come. `None` if it has left or is about to.
    pub(crate) fn renewed(self: &Arc<Self>) -> Option<Arc<Self>> {
        let mut state = self.state.lock();
        state.last_used = Instant::now();
        (!state.has_left && !self.client.is_closing()).then(|| Arc::clone(self))
    }

    /// `None` if it has left or is about to.
    pub(crate) fn hold(self: &Arc<Self>) -> Option<Hold> {
        let mut state = Some(self.state.lock()).filter(|it| !it.has_left && !self.client.is_closing())?;
        state.holds += 1;
        Some(Hold(Arc::clone(self)))
    }

    /// Tells it from the consumers of other nodes and other starts.
    pub(crate) fn id(&self) -> u64 {
        self.issuer.node.bits() ^ (u64::from(self.issuer.start) << 32) ^ self.client.id
    }

    /// `None` once it has left: its channel may be gone, with messages that nobody has finished.
    pub(crate) fn bookmark(&self) -> Option<Bookmark> {
        let state = self.state.lock();
        if state.has_left { None } else { self.subscription.bookmark() }
    }

    pub(crate) fn missed(&self) -> u64 {
        self.subscription.missed()
    }

    pub(crate) fn make_room(self: &Arc<Self>, messages: u64) -> Room {
        let mut state = self.state.lock();
        state.expected += messages;
        self.look_again(&state);
        Room { consumer: Arc::clone(self), messages }
    }

    /// Follow the channel until it is deleted or nobody has used the consumer for `idle_max`, and then leave.
    pub(crate) async fn run(&self, idle_max: Duration) {
        let mut closed = pin!(poll_fn(|cx| {
            self.client.signal.register(cx);
            let state = self.state.lock();
            if state.has_left || self.client.is_closing() {
                return Poll::Ready(());
            }
            self.look_again(&state);
            Poll::Pending
        }));
        loop {
            select! {
                biased;
                () = &mut closed => return self.leave(&mut self.state.lock()),
                () = self.next_look(idle_max) => {}
            }
            let mut state = self.state.lock();
            if self.is_idle(&state) && state.last_used.elapsed() >= idle_max {
                return self.leave(&mut state);
            }
        }
    }

    /// Wait until it may have become idle. Thousands of consumers may each have a request that waits for hours.
    async fn next_look(&self, idle_max: Duration) {
        if self.state.lock().is_wanted() {
            self.unwanted.notified().await;
        }
        sleep(idle_max / 4).await;
    }

    /// Return whether it has left.
    pub(crate) fn leave_if_idle(&self) -> bool {
        let mut state = self.state.lock();
        if self.is_idle(&state) {
            self.leave(&mut state);
        }
        state.has_left
    }

    fn is_idle(&self, state: &State) -> bool {
        !state.is_wanted() && self.in_flight() == 0
    }

    /// Leave because the node stops. Workers keep their leases, and answer at another node or after the restart.
    pub(crate) fn stop(&self) {
        let mut state = self.state.lock();
        if !state.has_left {
            self.subscription.detach();
        }
        self.leave(&mut state);
    }

    pub(crate) fn detach(&self) {
        if !self.state.lock().has_left {
            self.subscription.detach();
        }
    }

    fn leave(&self, state: &mut State) {
        if !std::mem::replace(&mut state.has_left, true) {
            self.subscription.leave();
            self.issuer.broker.connections().disconnect(&self.client);
            self.client.signal.wake();
            self.changed.notify_one();
        }
    }

    /// Answer for the messages whose leases hold. Return the fates of all, as far as the consumer knows them.
    pub(crate) fn settle(&self, receipts: &[Receipt], outcome: Outcome) -> Vec<Fate> {
        let mut state = self.state.lock();
        if state.has_left {
            return vec![Fate::Unknown; receipts.len()];
        }
        let mut fates = Vec::from_iter(receipts.iter().map(|receipt| match self.holds(receipt) {
            true if receipt.id.node() == self.issuer.node.tag() => Fate::Done,
            true => Fate::Sent,
            // The owner cannot tell two deliveries over the same link apart if a crash has reset their attempts.
            false
                if self.subscription.is_relayed(receipt.owner, receipt.id)
                    && receipt.issuer == self.issuer.node =>
            {
                Fate::Over
            }
            false => Fate::Unknown,
        }));
        let held = receipts.iter().zip(&fates).filter(|(_, fate)| matches!(fate, Fate::Done | Fate::Sent));
        let ids = held.map(|(receipt, _)| receipt.id);

        // A lease may still time out in between, or be detached by a link that closes.
        let mut missed = Vec::new();
        match outcome {
            Outcome::Finish => self.subscription.finish(&Vec::from_iter(ids), |id, _| missed.push(id)),
            Outcome::Requeue { delay } => missed.extend(ids.filter(|id| !self.requeue(*id, delay))),
            Outcome::Reject { or_delay } => {
                missed
                    .extend(ids.filter(|id| !self.subscription.reject(*id) && !self.requeue(*id, or_delay)));
            }
            Outcome::Unseen => missed.extend(ids.filter(|id| !self.give_back(*id, GiveBack::Unseen))),
            Outcome::Postpone { delay } => {
                missed.extend(ids.filter(|id| !self.give_back(*id, GiveBack::Postponed(delay))))
            }
            Outcome::Extend { lease } => missed.extend(ids.filter(|id| !self.extend(*id, lease))),
        }
        for (_, fate) in receipts.iter().zip(&mut fates).filter(|(receipt, _)| missed.contains(&receipt.id)) {
            *fate = Fate::Unknown;
        }
        state.last_used = Instant::now();
        self.look_again(&state);
        fates
    }

    /// Ask the owner of a receipt's message to confirm the answers so far.
    pub(crate) fn confirm(&self, receipt: &Receipt) -> Confirmation {
        self.subscription.confirm(receipt.id)
    }

    pub(crate) fn holds(&self, receipt: &Receipt) -> bool {
        self.issuer.has_issued(receipt)
            && self.subscription.delivery(receipt.id) == Some((receipt.owner, receipt.delivered))
    }

    pub(crate) fn follows_unanswered(&self, receipt: &Receipt) -> bool {
        self.subscription.follows_unanswered(receipt.id, receipt.attempts)
    }

    /// This and the next two return whether the consumer still had the message.
    fn requeue(&self, id: MessageId, delay: u64) -> bool {
        // If too many messages are deferred already, this one is delivered again at once.
        self.subscription.requeue(id, delay).is_ok() || self.subscription.requeue(id, 0).is_ok()
    }

    fn give_back(&self, id: MessageId, how: GiveBack) -> bool {
        self.subscription.give_back(id, how).is_ok()
    }

    fn extend(&self, id: MessageId, lease: u32) -> bool {
        self.subscription.touch(id, lease, LEASE_MAX as u32).is_ok()
    }

    /// Have the first request look for messages. Without a request, take none: that passes a call of the channel on to
    /// other consumers, takes credit back from other nodes, and sends them the answers that wait.
    fn look_again(&self, state: &State) {
        if state.has_left {
            return;
        }
        if state.wanted > 0 {
            return self.changed.notify_one();
        }
        self.client.set_ready((self.in_flight() + state.expected).min(LEASES_MAX));
        let nothing = Want { client: self.client.id, ..Want::default() };
        self.subscription.take(nothing, &mut Output::new());
    }

    /// Take what is there for a request. `None` if it has to wait.
    fn take(&self, pull: &Pull) -> Option<Vec<Leased>> {
        let state = self.state.lock();
        if state.has_left {
            // The next request in line will find the same.
            return Some(Vec::new());
        }
        let in_flight = self.in_flight();
        self.client.set_ready((in_flight + state.wanted + state.expected).min(LEASES_MAX));
        let messages = pull.messages.min(LEASES_MAX.saturating_sub(in_flight));
        let want = Want {
            client: self.client.id,
            messages,
            bytes: pull.bytes,
            timeout: pull.lease,
            sample: None,
            whole_keys: pull.whole_keys,
        };
        let mut slices = Output::new();
        let count = self.subscription.take(want, &mut slices);

        let mut leased = Vec::with_capacity(count as usize);
        for slice in &slices {
            for frame in nsq::message_frames(slice) {
                let receipt = self.receipt(frame, pull.lease);
                leased.extend(receipt.map(|receipt| Leased { frame: slice.slice_ref(frame), receipt }));
            }
        }
        (!leased.is_empty()).then_some(leased)
    }

    /// The receipt for a message that was just taken. `None` if its lease is over already.
    fn receipt(&self, frame: &[u8], lease: u32) -> Option<Receipt> {
        let MessageView { id, attempts, .. } = MessageView::parse_frame(frame)?;
        let id = MessageId::from_hex(id)?;
        let (owner, delivered) = self.subscription.delivery(id)?;
        // Another node would end the delivery by the usual timeout, which is all that its link has told it.
        if owner != self.issuer.node && lease > self.client.msg_timeout.load(Relaxed) {
            self.extend(id, lease);
        }
        Some(Receipt { issuer: self.issuer.node, start: self.issuer.start, owner, id, attempts, delivered })
    }

    fn in_flight(&self) -> u64 {
        self.client.in_flight()
    }

    /// How long a request waits at least, so that an empty answer means that there is nothing.
    fn least_wait(&self) -> Duration {
        match self.subscription.prospect() {
            Prospect::Nothing => Duration::ZERO,
            // News travels one way.
            Prospect::Elsewhere => ROUND_TRIP + self.subscription.greatest_distance() / 2,
            Prospect::Coming => COMING + COMING_TRIPS * self.subscription.greatest_distance(),
        }
    }
}

impl Request {
    /// Wait for messages. Return as soon as there is one, and none if the time is up or the consumer has left.
    ///
    /// A `rate` is divided among the owners, so that each has only a part of a batch. Then wait for those that are on their way.
    pub(crate) async fn messages(mut self) -> Vec<Leased> {
        let consumer = Arc::clone(&self.consumer);
        let began = Instant::now();
        let Some((_turn, mut leased)) = self.first_messages(&consumer, began).await else {
            return Vec::new();
        };
        if leased.is_empty() || leased.len() as u64 >= self.pull.messages || !consumer.subscription.has_rate()
        {
            return leased;
        }

        let until = began + FILLING.min(Duration::from_millis(self.pull.lease.into()) / 10);
        while self.add(leased)
            && Instant::now() < until
            && consumer.subscription.prospect() == Prospect::Coming
        {
            let _ = timeout(LOOK_EVERY, consumer.changed.notified()).await;
            leased = consumer.take(&self.pull).unwrap_or_default();
        }
        std::mem::take(&mut self.taken)
    }

    /// Add messages to the batch, and return whether it has room for more.
    fn add(&mut self, leased: Vec<Leased>) -> bool {
        let count = self.pull.messages.min(leased.len() as u64);
        self.consumer.state.lock().wanted -= count;
        self.pull.messages -= count;
        self.pull.bytes = self.pull.bytes.saturating_sub(leased.iter().map(|it| it.frame.len()).sum());
        self.taken.extend(leased);
        self.pull.messages > 0 && self.pull.bytes > 0
    }

    /// Wait for the request's turn, and then for any message. `None` if the time is up.
    async fn first_messages<'a>(
        &self,
        consumer: &'a PullConsumer,
        began: Instant,
    ) -> Option<(tokio::sync::MutexGuard<'a, ()>, Vec<Leased>)> {
        let mut taking = pin!(async {
            let turn = consumer.turn.lock().await;
            loop {
                match consumer.take(&self.pull) {
                    Some(leased) => return (turn, leased),
                    None => consumer.changed.notified().await,
                }
            }
        });
        let mut until = began + self.pull.wait;
        loop {
            select! {
                biased;
                first = &mut taking => return Some(first),
                () = sleep_until(until) => {}
            }
            if began.elapsed() >= consumer.least_wait() {
                return None;
            }
            until = Instant::now() + LOOK_EVERY;
        }
    }
}

impl State {
    const fn is_wanted(&self) -> bool {
        self.wanted > 0 || self.holds > 0
    }
}

impl Hold {
    /// Whether the channel has been deleted since, or the node stops.
    pub fn has_ended(&self) -> bool {
        self.0.state.lock().has_left
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        (state.holds, state.last_used) = (state.holds - 1, Instant::now());
        if !state.is_wanted() {
            self.0.unwanted.notify_one();
        }
    }
}

impl Room {
    /// Give it up, without taking the credit back yet.
    pub(crate) fn vacate(&mut self) {
        self.consumer.state.lock().expected -= std::mem::take(&mut self.messages);
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.vacate();
        self.consumer.look_again(&self.consumer.state.lock());
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        if !self.taken.is_empty() {
            self.consumer.settle(&Vec::from_iter(self.taken.iter().map(|it| it.receipt)), Outcome::Unseen);
        }
        let mut state = self.consumer.state.lock();
        state.wanted -= self.pull.messages;
        if !state.is_wanted() {
            self.consumer.unwanted.notify_one();
        }
        state.last_used = Instant::now();
        self.consumer.look_again(&state);
    }
}
