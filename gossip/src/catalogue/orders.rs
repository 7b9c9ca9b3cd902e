//! Orders: what users want of a topic or channel on every node that has it, also on nodes that are away.
//!
//! An order is a [note](super::notes). A node obeys an order when it first hears of it, and saves it with the names, so
//! that it obeys once. An order ends when its name is deleted.
//!
//! ```text
//! key   2 | kind: 1 pause, 2 empty, 3 backdate | topic | 0xff | channel, nothing for the topic itself
//! value 0 resume, 1 pause; to empty, the wall clock of the node that was asked, in milliseconds (u64 LE);
//!       to backdate, when the channel was first made, in the same form
//! ```
//!
//! The stamp of a note does not say until when messages are dropped: stamps run ahead with the fastest clock.

use bruit_wire::{ChannelName, MeshMs, TopicName};
use bytes::Bytes;

use super::{Catalogue, NewsKey, Removal, departures::GONE, notes::Note, policies::POLICY};
use crate::{Command, Name, Now, Order, stamp::Stamp};

pub(super) const NAME: u8 = 2;
const PAUSE: u8 = 1;
const EMPTY: u8 = 2;
const BACKDATE: u8 = 3;
const KINDS: [u8; 3] = [PAUSE, EMPTY, BACKDATE];
/// Two creations that are closer than this, in milliseconds, are within the time that gossip takes anyway.
const AT_ONCE_MS: u64 = 250;
/// Most topics and channels that are paused at once: as many as one node may announce.
pub const PAUSES_MAX: usize = 200_000;

impl Catalogue {
    /// Write an order. Return the note to broadcast. Ephemeral names are left out: they exist only while a node holds
    /// them.
    pub(crate) fn order(&mut self, now: Now, name: &Name, order: Order) -> Option<(NewsKey, Bytes)> {
        self.tick(now);
        if name.is_ephemeral() {
            return None;
        }
        let (kind, value) = match order {
            Order::Pause => (PAUSE, vec![1]),
            Order::Resume => (PAUSE, vec![0]),
            Order::Empty { until_ms } => (EMPTY, until_ms.to_le_bytes().to_vec()),
            Order::Backdate { since_ms } => (BACKDATE, since_ms.to_le_bytes().to_vec()),
        };
        let key = key(kind, name);
        let bytes = Note { stamp: self.clock.next(now), key: &key, value: &value }.to_bytes();
        self.keep_note(&bytes)?;
        self.note_order(now, name, order);
        Some((NewsKey::of_note(&key), bytes.into()))
    }

    /// Whether a user may pause this name without exceeding [`PAUSES_MAX`].
    pub(crate) fn has_room_to_pause(&self, name: &Name) -> bool {
        self.notes.pauses < PAUSES_MAX || name.is_ephemeral() || self.is_paused(name)
    }

    pub(crate) fn is_paused(&self, name: &Name) -> bool {
        self.order_of(PAUSE, name) == Some(Order::Pause)
    }

    fn note_order(&mut self, now: Now, name: &Name, order: Order) {
        if let Order::Empty { until_ms } = order {
            self.note_removal(now, Removal { name: name.clone(), until_ms, is_deletion: false });
        }
    }

    /// Obey an order that came from another node.
    pub(super) fn obey(&mut self, now: Now, note: &Note<'_>) {
        let Some((name, order)) = parse(note) else { return };
        self.note_order(now, &name, order);
        let channel = name.channel.as_ref().map(ChannelName::as_str);
        let held = self.names.find(name.topic.as_str(), channel);
        if held.is_some_and(|handle| self.local.contains_key(&handle)) {
            self.commands.push_back(Command::Obey { name, order });
        }
    }

    /// Whether the name of an order was deleted after the order was given.
    pub(super) fn is_void(&self, note: &Note<'_>) -> bool {
        parse(note).is_some_and(|(name, _)| note.stamp <= self.deleted_at(&name))
    }

    /// Have a name that has just come to this node paused or backdated, if the mesh has ordered that.
    pub(super) fn follow_orders(&mut self, name: &Name) {
        let orders = [PAUSE, BACKDATE].map(|kind| self.order_of(kind, name));
        for order in orders.into_iter().flatten().filter(|order| *order != Order::Resume) {
            self.commands.push_back(Command::Obey { name: name.clone(), order });
        }
    }

    fn order_of(&self, kind: u8, name: &Name) -> Option<Order> {
        let (_, order) = parse(&Note::parse(&self.notes.get(&key(kind, name))?)?)?;
        Some(order)
    }

    /// If a channel that has been here `since` some time was `made` again elsewhere, have the other nodes told of its age.
    pub(super) fn note_second_creation(&mut self, name: &Name, since: Stamp, made: Stamp) {
        let since_ms = since.ms();
        let is_older = since > Stamp::LOWEST && since_ms.plus(AT_ONCE_MS) < made.ms();
        let is_told = matches!(self.order_of(BACKDATE, name), Some(Order::Backdate { since_ms: told }) if told <= since_ms);
        // No user has asked for these notes, so they must not crowd out those of users.
        if name.channel.is_some() && is_older && !is_told && self.notes.are_few() {
            self.own_orders.push_back((name.clone(), Order::Backdate { since_ms }));
        }
    }

    /// Take the next order that this node has to [write](Self::order) of its own accord.
    pub(crate) fn take_own_order(&mut self) -> Option<(Name, Order)> {
        self.own_orders.pop_front()
    }

    /// Forget the orders for a name that was deleted.
    pub(super) fn forget_orders(&mut self, name: &Name, gone: Stamp) {
        for kind in KINDS {
            self.notes.forget(&key(kind, name), gone);
        }
    }
}

impl Note<'_> {
    pub(super) const fn is_pause(&self) -> bool {
        matches!((self.key, self.value), ([NAME, PAUSE, ..], [1]))
    }

    pub(super) const fn is_pause_or_resume(&self) -> bool {
        matches!(self.key, [NAME, PAUSE, ..])
    }

    pub(super) const fn is_order_to_empty(&self) -> bool {
        matches!(self.key, [NAME, EMPTY, ..])
    }

    /// Whether the note is an order that names a time of day.
    pub(super) const fn is_order_by_time(&self) -> bool {
        matches!(self.key, [NAME, EMPTY | BACKDATE, ..])
    }

    /// Whether the note is an order that leaves nothing to uphold once it is obeyed.
    pub(super) const fn is_past_order(&self) -> bool {
        matches!((self.key, self.value), ([NAME, PAUSE, ..], [0]) | ([NAME, EMPTY | BACKDATE, ..], _))
    }

    /// Whether the note is saved with the names.
    pub(super) const fn is_saved(&self) -> bool {
        self.is_delivery()
            || self.is_sign_out()
            || matches!(
                self.key,
                [
                    super::skipped::SKIPPED
                        | super::unlisted::UNLISTED
                        | super::pushes::PUSH
                        | super::left_behind::LEFT_BEHIND,
                    ..
                ]
            )
            || matches!(
                self.key,
                [NAME | GONE | POLICY | super::lags::LAG | super::homes::HOME | super::log_ends::LOG_END, ..]
            )
    }
}

pub(super) fn key(kind: u8, name: &Name) -> Vec<u8> {
    let channel = name.channel.as_ref().map_or("", ChannelName::as_str);
    [&[NAME, kind], name.topic.as_str().as_bytes(), &[0xff], channel.as_bytes()].concat()
}

/// `None` for a note of another kind, or one that only a newer version understands.
fn parse(note: &Note<'_>) -> Option<(Name, Order)> {
    let [NAME, kind, names @ ..] = note.key else { return None };
    let order = match (*kind, note.value) {
        (PAUSE, [0]) => Order::Resume,
        (PAUSE, [1]) => Order::Pause,
        (EMPTY, value) => Order::Empty { until_ms: MeshMs::from_le_bytes(value.try_into().ok()?) },
        (BACKDATE, value) => Order::Backdate { since_ms: MeshMs::from_le_bytes(value.try_into().ok()?) },
        _ => return None,
    };
    Some((parse_name(names)?, order))
}

/// Read what follows the kind in a [`key`].
pub(super) fn parse_name(names: &[u8]) -> Option<Name> {
    let end = names.iter().position(|byte| *byte == 0xff)?;
    let text = |bytes| str::from_utf8(bytes).ok();
    let topic = TopicName::new(text(names.get(..end)?)?).ok()?;
    Some(match text(names.get(end + 1..)?)? {
        "" => Name::topic(topic),
        channel => Name::channel(topic, ChannelName::new(channel).ok()?),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bruit_wire::WallMs;

    use super::super::tests::{Node, exchange, name, now};
    use super::*;

    const LIMIT: usize = 1 << 20;
    const NOW: Now = Now { elapsed: Duration::from_secs(1), wall_ms: WallMs(1_800_000_001_000) };

    fn pass(from: &mut Node, to: &mut Node) -> Vec<Command> {
        let notes = from.catalogue.answer_notes(&to.catalogue.notes_digest(), LIMIT);
        let mut merged = super::super::Merged::default();
        to.catalogue.merge_notes(NOW, crate::packet::Items::new(&notes), &mut merged);
        assert!(merged.refused.is_empty());
        std::iter::from_fn(|| to.catalogue.take_command()).collect()
    }

    #[test]
    fn a_node_that_was_away_obeys_once_even_after_a_restart() {
        let (mut a, mut b) = (Node::new(1), Node::new(2));
        let channel = name("t/c");
        for node in [&mut a, &mut b] {
            node.make(NOW, &name("t"));
            node.make(NOW, &channel);
        }
        exchange(NOW, &mut a, &mut b, LIMIT);
        assert!(a.catalogue.order(NOW, &channel, Order::Pause).is_some());
        assert!(a.catalogue.order(NOW, &name("other"), Order::Empty { until_ms: MeshMs(1) }).is_some());
        assert!(a.catalogue.take_command().is_none(), "the node that is asked acts by itself");
        let obeyed = pass(&mut a, &mut b);
        let [Command::Obey { name: paused, order: Order::Pause, .. }] = &obeyed[..] else {
            panic!("{obeyed:?}")
        };
        assert_eq!(*paused, channel);
        assert_eq!(pass(&mut a, &mut b), []);
        let mut again = Node::new(2);
        again.catalogue.restore(&b.catalogue.saved());
        again.make(NOW, &name("t"));
        assert_eq!(pass(&mut a, &mut again), []);
    }

    #[test]
    fn a_channel_that_gets_a_new_stamp_keeps_its_age() {
        let (mut node, channel) = (Node::new(1), name("t/c"));
        node.catalogue.create(now(0), &channel);
        node.catalogue.create_again(now(5000), &channel);
        let order = Order::Backdate { since_ms: now(0).wall_ms.as_mesh_assuming_no_skew() };
        assert_eq!([(); 2].map(|()| node.catalogue.take_own_order()), [Some((channel, order)), None]);
    }

    #[test]
    fn a_channel_that_was_made_on_two_sides_is_backdated_to_the_first_time_everywhere() {
        let (mut first, mut second, mut third) = (Node::new(1), Node::new(2), Node::new(3));
        let channel = name("t/c");
        first.make(now(0), &channel);
        second.make(now(5000), &channel);
        exchange(now(6000), &mut first, &mut second, LIMIT);
        assert_eq!(second.catalogue.take_own_order(), None);
        let (ordered, order) = first.catalogue.take_own_order().unwrap();
        assert_eq!(
            (&ordered, order),
            (&channel, Order::Backdate { since_ms: now(0).wall_ms.as_mesh_assuming_no_skew() })
        );
        first.catalogue.order(now(6000), &channel, order).unwrap();

        let obeyed = || Command::Obey { name: channel.clone(), order };
        assert_eq!(pass(&mut first, &mut second), [obeyed()]);
        assert_eq!(pass(&mut first, &mut third), []);
        third.make(now(7000), &name("t"));
        let change = crate::LocalChange { name: channel.clone(), number: 7, what: crate::LocalWhat::Created };
        third.catalogue.local(now(7000), &change);
        assert_eq!(third.catalogue.take_command(), Some(obeyed()), "the channel has come after the order");

        exchange(now(8000), &mut first, &mut third, LIMIT);
        assert_eq!(first.catalogue.take_own_order(), None, "it is told once");
    }

    #[test]
    fn a_name_that_comes_later_is_paused_and_a_deleted_one_is_not() {
        let (mut a, mut b) = (Node::new(1), Node::new(2));
        a.make(NOW, &name("t"));
        a.catalogue.order(NOW, &name("t"), Order::Pause).unwrap();
        exchange(NOW, &mut a, &mut b, LIMIT);
        assert_eq!(pass(&mut a, &mut b), []);
        let change = |number| crate::LocalChange { name: name("t"), number, what: crate::LocalWhat::Created };
        b.catalogue.local(NOW, &change(7));
        let obeyed = b.catalogue.take_command();
        assert!(matches!(&obeyed, Some(Command::Obey { order: Order::Pause, .. })), "{obeyed:?}");
        a.catalogue.delete(NOW, &name("t"));
        exchange(NOW, &mut a, &mut b, LIMIT);
        assert_eq!((a.catalogue.notes_hash(), b.catalogue.notes_hash()), (0, 0));
        b.catalogue.local(NOW, &change(8));
        assert_eq!(b.catalogue.take_command(), None);
    }

    #[test]
    fn pauses_up_to_their_limit_leave_the_policies_alone() {
        let catalogue = &mut Node::new(1).catalogue;
        catalogue.set_policy(NOW, ("orders", "keep"), Some("7d"), "").unwrap();
        for number in 0..PAUSES_MAX {
            let topic = name(&format!("t{number}"));
            assert!(catalogue.has_room_to_pause(&topic));
            catalogue.order(NOW, &topic, Order::Pause).unwrap();
        }
        assert!(!catalogue.has_room_to_pause(&name("more")) && catalogue.has_room_to_pause(&name("t0")));
        assert!(catalogue.notes.get(b"\x03orders\xffkeep").is_some());
        assert!(catalogue.order(NOW, &name("t1"), Order::Empty { until_ms: MeshMs(1) }).is_some());
        catalogue.order(NOW, &name("t0"), Order::Resume).unwrap();
        assert!(catalogue.has_room_to_pause(&name("more")));
    }
}
