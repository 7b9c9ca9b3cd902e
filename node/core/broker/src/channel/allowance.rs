//! This node's share of a channel's `rate` and `concurrency`.
//!
//! The limits hold where messages leave their channel, so they cover every protocol and every consumer's node alike. A channel with
//! such a policy delivers nothing until it is granted a share. A *keeper* outside the broker asks for that, and is called when the
//! channel needs it.

use std::sync::Arc;

use bruit_delivery::Signal;
use bruit_policy::Throttle;

use super::{Channel, ChannelCore};

#[derive(Debug)]
pub(super) struct Allowance {
    throttle: Throttle,
    /// Deliveries that it may still make.
    tokens: u64,
    /// Messages that it may have in flight.
    places: u64,
    floor: Option<i64>,
    keeper: Keeper,
    /// The most messages that were in flight, and how many were delivered, since the keeper last looked.
    peak: u64,
    delivered: u64,
    pub(super) held_by: Option<Limit>,
    /// Whether a consumer has found no room, and has yet to be woken.
    has_turned_away: bool,
}

#[derive(Debug)]
enum Keeper {
    None,
    /// The channel is on the broker's list.
    Called,
    /// It is woken when the channel has given up places. If it `listens`, also when the channel wants more.
    At {
        signal: Arc<Signal>,
        listens: bool,
    },
}

/// One of the two policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    Rate,
    Concurrency,
}

/// What a keeper hands to its channel.
#[derive(Debug, Clone, Copy, Default)]
pub struct Share {
    /// Deliveries that it may make besides those that it has been granted before.
    pub tokens: u64,
    /// Messages that it may have in flight from now on.
    pub places: u64,
    /// The priority that waits for a place at another owner. Nothing lower is delivered.
    pub floor: Option<i64>,
    /// The policy that keeps the whole channel from going faster.
    pub held_by: Option<Limit>,
}

/// What a channel has and could use.
#[derive(Debug, Clone, Copy)]
pub struct Need {
    pub throttle: Throttle,
    /// Messages that it would deliver if nothing limited it and its consumers had room.
    pub waiting: u64,
    pub in_flight: u64,
    /// The most messages that were in flight, and how many were delivered, since the last look.
    pub peak: u64,
    pub delivered: u64,
    pub tokens: u64,
    /// See [`Channel::priority`].
    pub priority: i64,
    /// How many messages have it, if the channel has priorities.
    pub urgent: Option<u64>,
}

impl Allowance {
    /// How many more messages may be delivered now.
    fn room(&self, in_flight: u64) -> u64 {
        let tokens = self.throttle.rate.map_or(u64::MAX, |_| self.tokens);
        self.throttle.concurrency.map_or(u64::MAX, |_| self.places.saturating_sub(in_flight)).min(tokens)
    }
}

impl ChannelCore {
    /// Follow the policies. A share that was granted under other ones is void.
    pub(super) fn throttle(&mut self, throttle: Option<Throttle>) {
        if self.allowance.as_ref().map(|it| it.throttle) == throttle {
            return;
        }
        let keeper = self.allowance.take().map_or(Keeper::None, |it| it.keeper);
        if let Keeper::At { signal, .. } = &keeper {
            signal.wake();
        }
        let fresh = |throttle| Allowance {
            throttle,
            tokens: 0,
            places: 0,
            floor: None,
            keeper,
            peak: 0,
            delivered: 0,
            held_by: None,
            has_turned_away: false,
        };
        self.allowance = throttle.map(fresh).map(Box::new);
        self.waiters.wake_all();
    }

    /// Wake the keeper, if there is one and the channel's places depend on its highest priority.
    pub(super) fn report_priority(&self) {
        let allowance = self.allowance.as_deref().filter(|it| it.throttle.concurrency.is_some());
        if let Some(Keeper::At { signal, .. }) = allowance.map(|it| &it.keeper) {
            signal.wake();
        }
    }

    /// Note that messages were delivered.
    pub(super) fn spend(&mut self, messages: u64) {
        if let Some(allowance) = &mut self.allowance {
            debug_assert!(
                allowance.throttle.rate.is_none() || messages <= allowance.tokens,
                "delivered without a token"
            );
            if let Keeper::At { signal, .. } = &allowance.keeper
                && (1..=messages).contains(&allowance.tokens)
            {
                // No new tokens gather for these until the coordinator knows that they are spent.
                signal.wake();
            }
            allowance.tokens = allowance.tokens.saturating_sub(messages);
            allowance.delivered += messages;
            allowance.peak = allowance.peak.max(self.queue.flight.window.len());
        }
    }
}

impl Channel {
    /// How many messages the policies let the channel deliver now. If that is none although some wait, the keeper is told.
    pub(super) fn allowed(self: &Arc<Self>, state: &mut ChannelCore) -> u64 {
        let Some(allowance) = &mut state.allowance else { return u64::MAX };
        let room = allowance.room(state.queue.flight.window.len());
        allowance.has_turned_away |= room == 0;
        // Only the highest priority is known to reach the floor. Whom the floor turns away, the next grant wakes.
        let room = match allowance.floor {
            Some(floor) if state.queue.priority() < floor => 0,
            Some(_) => room.min(state.queue.urgent().unwrap_or(u64::MAX)),
            None => room,
        };
        if room == 0 && state.queue.has_more(&self.tail.lock()) {
            self.call_keeper(state, false);
        }
        room
    }

    /// After messages have ceased to be in flight: let others have their places, here or at other nodes.
    pub(super) fn free_places(self: &Arc<Self>, state: &mut ChannelCore) {
        let Some(allowance) = state.allowance.as_mut().filter(|it| it.throttle.concurrency.is_some()) else {
            return;
        };
        let in_flight = state.queue.flight.window.len();
        if allowance.room(in_flight) > 0 {
            // A consumer that has found no message comes here too, and must not wake itself.
            if std::mem::take(&mut allowance.has_turned_away) {
                state.waiters.wake_next();
            }
        } else if allowance.peak > allowance.places || in_flight > allowance.places {
            self.call_keeper(state, true);
        }
    }

    /// Have a keeper report messages in flight that no share has covered: those from before a restart, a failover or the policy.
    pub(super) fn report_places(self: &Arc<Self>, state: &mut ChannelCore) {
        let lacks_keeper =
            |it: &Allowance| it.throttle.concurrency.is_some() && matches!(it.keeper, Keeper::None);
        if state.allowance.as_deref().is_some_and(lacks_keeper) && !state.queue.flight.window.is_empty() {
            self.call_keeper(state, false);
        }
    }

    fn call_keeper(self: &Arc<Self>, state: &mut ChannelCore, is_urgent: bool) {
        let Some(allowance) = &mut state.allowance else { return };
        match &mut allowance.keeper {
            Keeper::None => {
                allowance.keeper = Keeper::Called;
                self.shared.throttled.bell(self).wake();
            }
            Keeper::Called => {}
            Keeper::At { signal, listens } => {
                if std::mem::take(listens) || is_urgent {
                    signal.wake();
                }
            }
        }
    }

    /// Whether it has the policy `rate`.
    pub fn has_rate(&self) -> bool {
        self.state.lock().allowance.as_ref().is_some_and(|it| it.throttle.rate.is_some())
    }

    /// For the keeper: what the channel needs now. `None` if it is gone, has no such policy any more, or has another keeper.
    pub fn need(self: &Arc<Self>, keeper: &Arc<Signal>) -> Option<Need> {
        let mut state = self.state.lock();
        // Without a share no consumer sorts what has come back.
        self.sort(&mut state, self.shared.clock.now());
        let waiting = if state.waiters.all().is_empty() { 0 } else { self.deliverable(&state) };
        let (in_flight, urgent, is_deleted) =
            (state.queue.flight.window.len(), state.queue.urgent(), state.deleted);
        let allowance = state.allowance.as_mut().filter(|_| !is_deleted)?;
        match &allowance.keeper {
            Keeper::At { signal, .. } if !Arc::ptr_eq(signal, keeper) => return None,
            Keeper::At { .. } => {}
            Keeper::None | Keeper::Called => {
                allowance.keeper = Keeper::At { signal: Arc::clone(keeper), listens: true }
            }
        }
        Some(Need {
            throttle: allowance.throttle,
            waiting,
            in_flight,
            peak: std::mem::replace(&mut allowance.peak, in_flight).max(in_flight),
            delivered: std::mem::take(&mut allowance.delivered),
            tokens: allowance.tokens,
            priority: self.priority(),
            urgent,
        })
    }

    /// Have the keeper woken once the channel wants more than it has.
    pub fn listen_for_need(&self) {
        if let Some(Keeper::At { listens, .. }) =
            self.state.lock().allowance.as_mut().map(|it| &mut it.keeper)
        {
            *listens = true;
        }
    }

    /// Deliver within this share from now on.
    pub fn grant(&self, Share { tokens, places, floor, held_by }: Share) {
        let mut state = self.change();
        let Some(allowance) = &mut state.allowance else { return };
        allowance.tokens = allowance.tokens.saturating_add(tokens);
        (allowance.places, allowance.floor, allowance.held_by) = (places, floor, held_by);
        state.waiters.wake_next();
    }

    /// Take away all but `most` tokens, and return how many that were.
    pub fn cap_tokens(&self, most: u64) -> u64 {
        let mut state = self.state.lock();
        let Some(allowance) = &mut state.allowance else { return 0 };
        let surplus = allowance.tokens.saturating_sub(most);
        allowance.tokens -= surplus;
        surplus
    }

    /// The keeper gives the share up and ends. Another one is called as soon as a consumer finds that it cannot have a message.
    pub fn dismiss_keeper(&self, keeper: &Arc<Signal>) {
        let mut state = self.change();
        let Some(allowance) = &mut state.allowance else { return };
        if matches!(&allowance.keeper, Keeper::At { signal, .. } if Arc::ptr_eq(signal, keeper)) {
            (allowance.tokens, allowance.places, allowance.floor, allowance.held_by) = (0, 0, None, None);
            allowance.keeper = Keeper::None;
            state.waiters.wake_all();
        }
    }
}
