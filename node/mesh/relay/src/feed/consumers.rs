//! A feed's consumers, and sums over them. A channel may have thousands at one node, so no delivery looks at all.
//!
//! The sums are as of the last [`Consumers::refresh`].

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bruit_delivery::{changes::Changes, client::Client, wait_queue::WaitState};

#[derive(Debug, Default)]
pub(super) struct Consumers {
    /// By their ids, each with what it counts for.
    all: BTreeMap<u64, (Arc<Client>, Sums)>,
    sums: Sums,
    /// The ids of those that have room, the one with the most first.
    by_room: BTreeSet<(Reverse<u64>, u64)>,
    /// Each one's message timeout and id. That is set before it subscribes.
    timeouts: BTreeSet<(u32, u64)>,
    changes: Arc<Changes>,
    /// Empty between refreshes, and kept for its memory.
    changed: Vec<u64>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sums {
    pub(super) ready: u64,
    /// How many more messages they are ready for.
    pub(super) free: u64,
    /// How many of them the node's own channel has called, or reads messages for.
    pub(super) called: u64,
    /// How many sleep in its line.
    pub(super) sleeping: u64,
}

impl Sums {
    fn of(client: &Client) -> Self {
        let state = client.wait_state();
        Self {
            ready: client.ready(),
            free: client.free(),
            called: matches!(state, WaitState::Woken | WaitState::Reading).into(),
            sleeping: (state == WaitState::Waiting).into(),
        }
    }

    const fn replace(&mut self, old: Self, new: Self) {
        self.ready = self.ready - old.ready + new.ready;
        self.free = self.free - old.free + new.free;
        self.called = self.called - old.called + new.called;
        self.sleeping = self.sleeping - old.sleeping + new.sleeping;
    }
}

impl Consumers {
    pub(super) fn join(&mut self, client: &Arc<Client>) {
        client.reporter().report_to(&self.changes, client.id);
        self.all.insert(client.id, (Arc::clone(client), Sums::default()));
        self.timeouts.insert((client.msg_timeout.load(Relaxed), client.id));
        self.recount(client.id, Self::read);
    }

    pub(super) fn leave(&mut self, client: &Client) {
        self.recount(client.id, |_| Sums::default());
        self.all.remove(&client.id);
        self.timeouts.remove(&(client.msg_timeout.load(Relaxed), client.id));
    }

    /// Count those anew that have changed.
    pub(super) fn refresh(&mut self) {
        self.changes.take(&mut self.changed);
        while let Some(id) = self.changed.pop() {
            self.recount(id, Self::read);
        }
    }

    fn read(client: &Client) -> Sums {
        client.reporter().acknowledge();
        Sums::of(client)
    }

    fn recount(&mut self, id: u64, read: fn(&Client) -> Sums) {
        let Some((client, counted)) = self.all.get_mut(&id) else { return };
        let new = read(client);
        let old = std::mem::replace(counted, new);
        self.sums.replace(old, new);
        if old.free != new.free {
            self.by_room.remove(&(Reverse(old.free), id));
            self.by_room.extend((new.free > 0).then_some((Reverse(new.free), id)));
        }
    }

    pub(super) const fn sums(&self) -> Sums {
        self.sums
    }

    pub(super) fn longest_timeout(&self) -> u32 {
        self.timeouts.last().map_or(0, |(timeout, _)| *timeout)
    }

    /// Those that have room, each with it. The one with the most comes first.
    pub(super) fn with_room(&self) -> impl Iterator<Item = (u64, &Arc<Client>)> {
        self.by_room.iter().filter_map(|(Reverse(room), id)| Some((*room, self.get(*id)?)))
    }

    pub(super) fn get(&self, id: u64) -> Option<&Arc<Client>> {
        self.all.get(&id).map(|(client, _)| client)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Client>> {
        self.all.values().map(|(client, _)| client)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use bruit_delivery::wait_queue::WaitQueue;
    use proptest::prelude::*;

    use super::*;

    fn joined(count: u64) -> (Consumers, Vec<Arc<Client>>) {
        let client = |id| Arc::new(Client::new(id, String::new(), String::new(), SystemTime::UNIX_EPOCH));
        let (mut consumers, clients) = (Consumers::default(), Vec::from_iter((1..=count).map(client)));
        clients.iter().for_each(|client| consumers.join(client));
        (consumers, clients)
    }

    #[test]
    fn only_those_that_have_changed_are_looked_at_and_each_once() {
        let (consumers, clients) = joined(1000);
        clients[6].set_ready(2);
        clients[6].add_in_flight(1);
        clients[8].set_ready(0);
        let mut changed = Vec::new();
        consumers.changes.take(&mut changed);
        assert_eq!(changed, [7]);
    }

    proptest! {
        #[test]
        fn the_sums_are_those_of_a_look_at_all(steps in prop::collection::vec((0..8_u8, 0..4_usize, 0..4_u64), 0..60)) {
            let ((mut consumers, clients), mut line) = (joined(4), WaitQueue::default());
            for (step, place, count) in steps {
                let client = &clients[place];
                match step {
                    0 | 1 => client.set_ready(count),
                    2 => client.add_in_flight(count),
                    3 => client.lost(count.min(client.in_flight())),
                    4 if client.wait_state() == WaitState::Free => line.wait(client, WaitState::Waiting),
                    5 => _ = line.wake_next(),
                    6 if count == 0 => consumers.leave(client),
                    _ => {
                        consumers.refresh();
                        let mut sums = Sums::default();
                        consumers.iter().for_each(|it| sums.replace(Sums::default(), Sums::of(it)));
                        prop_assert_eq!(consumers.sums(), sums);
                        let rooms = Vec::from_iter(consumers.with_room().map(|(room, _)| room));
                        prop_assert!(rooms.is_sorted_by_key(|it| Reverse(*it)) && rooms.iter().sum::<u64>() == sums.free);
                    }
                }
            }
        }
    }
}
