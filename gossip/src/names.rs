//! All names that this node knows of, each kept once and referred to by a handle.
//!
//! Names lie in 256 buckets by a hash of their topic, so a topic and its channels are together. A bucket is shared
//! with the views made of it, so a view costs 256 pointers. A change copies the bucket's order and one page of its
//! slots, since a topic may have thousands of channels. A name takes 48 bytes for its slot, 8 for its place in the
//! order and its count of users, and the text (once per channel, once per topic): about 130 bytes with room to grow.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bruit_wire::{ChannelName, TopicName};

use crate::{Churn, Name, stamp::Stamp};

/// Number of buckets. The highest byte of a handle is its bucket.
pub(crate) const BUCKETS: usize = 256;

/// Most names of any kind. Beyond that, new ones are left out and counted.
const NAMES_MAX: usize = 1_000_000;

/// Most marks of each [`Churn`] that are kept only for a while. Beyond that the oldest go first. With one limit for all, a deletion
/// that has to give way would be dropped before it is carried out.
const PERISHABLE_MAX: usize = 100_000;

const SLOT_BITS: u32 = 24;

/// Number of slots that are shared and copied together.
const PAGE: usize = 64;

/// Refers to a name in one catalogue and in the views made of it, as long as the name has a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Handle(u32);

impl Handle {
    fn new(bucket: usize, slot: u32) -> Self {
        Self((bucket as u32) << SLOT_BITS | slot)
    }

    pub(crate) const fn bucket(self) -> usize {
        (self.0 >> SLOT_BITS) as usize
    }

    const fn slot(self) -> u32 {
        self.0 & ((1 << SLOT_BITS) - 1)
    }
}

/// When a name was last made and last deleted. Two marks merge to the later of each, in any order: the last writer
/// wins, and at a tie the delete. What a delete covers is `NEVER`, so equal marks are equal bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) made: Stamp,
    pub(crate) gone: Stamp,
}

impl Mark {
    pub(crate) const NONE: Self = Self { made: Stamp::NEVER, gone: Stamp::NEVER };

    /// Whether the name was made and not deleted since.
    pub(crate) fn is_live(self) -> bool {
        self.made > Stamp::NEVER
    }

    /// Whether the name was deleted and not made since.
    pub(crate) fn is_dead(self) -> bool {
        self.made == Stamp::NEVER && self.gone > Stamp::NEVER
    }

    pub(crate) fn latest(self) -> Stamp {
        self.made.max(self.gone)
    }

    /// Replace what a delete covers by `NEVER`, given when the topic above was last deleted.
    fn canonical(self, topic_gone: Stamp) -> Self {
        let gone = if self.gone > topic_gone { self.gone } else { Stamp::NEVER };
        let made = if self.made > self.gone.max(topic_gone) { self.made } else { Stamp::NEVER };
        Self { made, gone }
    }

    fn merge(self, other: Self) -> Self {
        Self { made: self.made.max(other.made), gone: self.gone.max(other.gone) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Slot {
    name: Option<Name>,
    mark: Mark,
}

/// The names of some topics, in slots without order, and their order by topic, then channel.
#[derive(Clone, Debug, Default)]
struct Bucket {
    /// All but the last have [`PAGE`] slots.
    pages: Vec<Arc<Vec<Slot>>>,
    order: Vec<u32>,
}

impl Bucket {
    fn slot(&self, slot: u32) -> Option<&Slot> {
        self.pages.get(slot as usize / PAGE)?.get(slot as usize % PAGE)
    }

    fn slot_mut(&mut self, slot: u32) -> Option<&mut Slot> {
        Arc::make_mut(self.pages.get_mut(slot as usize / PAGE)?).get_mut(slot as usize % PAGE)
    }

    fn push_empty_slot(&mut self) {
        let empty = Slot { name: None, mark: Mark::NONE };
        match self.pages.last_mut().filter(|page| page.len() < PAGE) {
            Some(page) => Arc::make_mut(page).push(empty),
            None => self.pages.push(Arc::new(vec![empty])),
        }
    }

    /// Return the names that an earlier or later state of the bucket lacks, or has with another mark.
    fn differing<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Name> {
        let pairs = self.pages.iter().enumerate().map(|(number, own)| (own, other.pages.get(number)));
        let unshared = pairs.filter(|(own, theirs)| theirs.is_none_or(|theirs| !Arc::ptr_eq(own, theirs)));
        unshared.flat_map(|(own, theirs)| {
            let slots = own.iter().enumerate();
            let differing = slots.filter(move |(at, slot)| theirs.and_then(|it| it.get(*at)) != Some(slot));
            differing.filter_map(|(_, slot)| slot.name.as_ref())
        })
    }

    fn compare(&self, slot: u32, topic: &str, channel: Option<&str>) -> Ordering {
        let Some(Slot { name: Some(name), .. }) = self.slot(slot) else { return Ordering::Less };
        let channel_of_slot = name.channel.as_ref().map(ChannelName::as_str);
        (name.topic.as_str(), channel_of_slot).cmp(&(topic, channel))
    }

    /// Return the name's place in the order, or where it would be.
    fn place(&self, topic: &str, channel: Option<&str>) -> Result<usize, usize> {
        self.order.binary_search_by(|&slot| self.compare(slot, topic, channel))
    }
}

/// All names. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Table(Vec<Arc<Bucket>>);

impl Default for Table {
    fn default() -> Self {
        Self(vec![Arc::default(); BUCKETS])
    }
}

impl Table {
    pub(crate) fn find(&self, topic: &str, channel: Option<&str>) -> Option<Handle> {
        let number = bucket_of(topic);
        let bucket = self.0.get(number)?;
        let place = bucket.place(topic, channel).ok()?;
        bucket.order.get(place).map(|&slot| Handle::new(number, slot))
    }

    pub(crate) fn name(&self, handle: Handle) -> Option<&Name> {
        self.slot(handle)?.name.as_ref()
    }

    pub(crate) fn mark(&self, handle: Handle) -> Mark {
        self.slot(handle).map_or(Mark::NONE, |slot| slot.mark)
    }

    pub(crate) fn mark_of(&self, topic: &str, channel: Option<&str>) -> Mark {
        self.find(topic, channel).map_or(Mark::NONE, |handle| self.mark(handle))
    }

    /// When the name, or its topic, was last deleted.
    pub(crate) fn deleted_at(&self, name: &Name) -> Stamp {
        let topic = name.topic.as_str();
        let channel = name.channel.as_ref().map(ChannelName::as_str);
        self.mark_of(topic, None).gone.max(self.mark_of(topic, channel).gone)
    }

    /// Return all names of a bucket, by topic, then channel, a topic before its channels.
    pub(crate) fn bucket(&self, number: usize) -> impl Iterator<Item = (Handle, &Name, Mark)> {
        let bucket = self.0.get(number);
        bucket.into_iter().flat_map(move |bucket| {
            bucket.order.iter().filter_map(move |&slot| {
                let entry = bucket.slot(slot)?;
                Some((Handle::new(number, slot), entry.name.as_ref()?, entry.mark))
            })
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Handle, &Name, Mark)> {
        (0..BUCKETS).flat_map(|number| self.bucket(number))
    }

    /// Return the names that another snapshot lacks, or has with another mark or handle.
    pub(crate) fn differing<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Name> {
        let unshared = self.0.iter().zip(&other.0).filter(|(own, theirs)| !Arc::ptr_eq(own, theirs));
        unshared.flat_map(|(own, theirs)| own.differing(theirs))
    }

    /// Return the channels of a topic by name.
    pub(crate) fn channels(&self, topic: &str) -> impl Iterator<Item = (Handle, &ChannelName, Mark)> {
        let number = bucket_of(topic);
        let bucket = self.0.get(number);
        let start = bucket.map_or(0, |bucket| match bucket.place(topic, None) {
            Ok(place) => place + 1,
            Err(place) => place,
        });
        let slots = bucket.and_then(|bucket| bucket.order.get(start..)).unwrap_or_default();
        slots.iter().map_while(move |&slot| {
            let entry = bucket?.slot(slot)?;
            let name = entry.name.as_ref()?;
            let is_of_topic = name.topic.as_str() == topic;
            name.channel
                .as_ref()
                .filter(|_| is_of_topic)
                .map(|channel| (Handle::new(number, slot), channel, entry.mark))
        })
    }

    /// Whether a name is a channel that every node with its topic creates.
    pub(crate) fn is_durable_channel(&self, handle: Handle) -> bool {
        self.mark(handle).is_live()
            && self.name(handle).is_some_and(|name| name.channel.is_some() && !name.is_ephemeral())
    }

    /// Return those channels of a topic. A name that is no topic has none.
    pub(crate) fn durable_channels(&self, topic: Handle) -> impl Iterator<Item = Handle> {
        let topic = self.name(topic).filter(|name| name.channel.is_none());
        let channels = topic.into_iter().flat_map(|name| self.channels(name.topic.as_str()));
        channels.map(|(handle, ..)| handle).filter(|handle| self.is_durable_channel(*handle))
    }

    fn slot(&self, handle: Handle) -> Option<&Slot> {
        self.0.get(handle.bucket())?.slot(handle.slot())
    }
}

/// Data of a bucket that its readers do not need.
#[derive(Debug, Default)]
struct Upkeep {
    users: Vec<u32>,
    free: Vec<u32>,
    hash: u64,
}

/// The table, and what it takes to change it. A name stays as long as it has a user or a mark.
#[derive(Debug, derive_more::Deref)]
pub(crate) struct Names {
    #[deref]
    table: Table,
    upkeep: Vec<Upkeep>,
    /// Marks that are kept only for a while: those of deleted names, and of ephemeral ones.
    perishable: BTreeMap<Churn, BTreeSet<(Stamp, Handle)>>,
    perishable_limit: usize,
    count: usize,
    marked: usize,
    limit: usize,
}

impl Default for Names {
    fn default() -> Self {
        let upkeep = (0..BUCKETS).map(|_| Upkeep::default()).collect();
        let table = Table::default();
        Self {
            table,
            upkeep,
            perishable: BTreeMap::new(),
            perishable_limit: PERISHABLE_MAX,
            count: 0,
            marked: 0,
            limit: NAMES_MAX,
        }
    }
}

impl Names {
    /// Return how many names have a mark, and how many of those marks are kept only for a while.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.marked, self.perishable.values().map(BTreeSet::len).sum())
    }

    /// Return a hash over the marks of a bucket: equal for equal marks, in whatever order they came. 0 if there
    /// are none.
    pub(crate) fn bucket_hash(&self, number: usize) -> u64 {
        self.upkeep.get(number).map_or(0, |upkeep| upkeep.hash)
    }

    pub(crate) fn snapshot(&self) -> Table {
        self.table.clone()
    }

    /// Find or add a valid name and count one more user of it. Return `None` if there are too many names.
    pub(crate) fn intern(&mut self, topic: &str, channel: Option<&str>) -> Option<Handle> {
        let handle = match self.table.find(topic, channel) {
            Some(handle) => handle,
            None => self.add(topic, channel)?,
        };
        self.retain(handle);
        Some(handle)
    }

    /// Count one more user.
    pub(crate) fn retain(&mut self, handle: Handle) {
        if let Some(users) = self.users(handle) {
            *users = users.saturating_add(1);
        }
    }

    /// Count one user less.
    pub(crate) fn release(&mut self, handle: Handle) {
        if let Some(users) = self.users(handle) {
            *users = users.saturating_sub(1);
            self.remove_if_idle(handle);
        }
    }

    /// Merge a mark into a name that has at least one user. Return whether that changed anything.
    pub(crate) fn apply(&mut self, handle: Handle, theirs: Mark) -> bool {
        let Some(name) = self.table.name(handle).cloned() else { return false };
        let old = self.table.mark(handle);
        let new = old.merge(theirs).canonical(self.topic_gone(&name));
        if new == old {
            return false;
        }
        self.write(handle, &name, new);
        if name.channel.is_none() && new.gone > old.gone {
            self.cover_channels(&name.topic, new.gone);
        }
        let churn = Churn::of(&name);
        while self.perishable.get(&churn).is_some_and(|all| all.len() > self.perishable_limit) {
            self.forget_oldest(churn);
        }
        true
    }

    /// Whether a mark would be dropped at once, being older than all that there is room for.
    pub(crate) fn is_too_old(&self, churn: Churn, stamp: Stamp) -> bool {
        let full = self.perishable.get(&churn).filter(|all| all.len() >= self.perishable_limit);
        full.and_then(BTreeSet::first).is_some_and(|&(oldest, _)| stamp < oldest)
    }

    /// Forget marks that are kept only for a while, up to this stamp. Return whether there were any.
    pub(crate) fn forget_until(&mut self, churn: Churn, limit: Stamp) -> bool {
        let mut any = false;
        while self.oldest(churn).is_some_and(|(stamp, _)| stamp <= limit) {
            self.forget_oldest(churn);
            any = true;
        }
        any
    }

    /// Replace the mark of a name that has at least one user or a mark.
    pub(crate) fn write(&mut self, handle: Handle, name: &Name, new: Mark) {
        let old = self.table.mark(handle);
        let perishes = |mark: Mark| mark.is_dead() || (mark != Mark::NONE && name.is_ephemeral());
        if perishes(old) {
            self.perishable.entry(Churn::of(name)).or_default().remove(&(old.latest(), handle));
        }
        if perishes(new) {
            self.perishable.entry(Churn::of(name)).or_default().insert((new.latest(), handle));
        }
        self.marked = self.marked + usize::from(new != Mark::NONE) - usize::from(old != Mark::NONE);
        if let Some(upkeep) = self.upkeep.get_mut(handle.bucket()) {
            upkeep.hash ^= mark_hash(name, old) ^ mark_hash(name, new);
        }
        if let Some(slot) = self.slot_mut(handle) {
            slot.mark = new;
        }
        self.remove_if_idle(handle);
    }

    /// Return an upper bound of the bytes that the names use, their text included.
    pub(crate) fn bytes(&self) -> usize {
        let mut bytes = self.counts().1 * 32;
        for (bucket, upkeep) in self.table.0.iter().zip(&self.upkeep) {
            // Each page has a pointer, two counts and a vector, which is about the size of a slot.
            bytes += bucket.pages.iter().map(|page| (page.capacity() + 1) * size_of::<Slot>()).sum::<usize>();
            bytes += (bucket.order.capacity() + upkeep.users.capacity() + upkeep.free.capacity()) * 4;
            for name in bucket.pages.iter().flat_map(|page| page.iter()).filter_map(|slot| slot.name.as_ref())
            {
                // A text's allocation begins with two counts. A topic's text is shared with its channels.
                let text = name.channel.as_ref().map_or(name.topic.as_str(), ChannelName::as_str);
                bytes += 16 + text.len().next_multiple_of(8);
            }
        }
        bytes
    }

    #[cfg(test)]
    pub(crate) fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    #[cfg(test)]
    pub(crate) fn set_perishable_limit(&mut self, limit: usize) {
        self.perishable_limit = limit;
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    fn topic_gone(&self, name: &Name) -> Stamp {
        match name.channel {
            Some(_) => self.table.mark_of(name.topic.as_str(), None).gone,
            None => Stamp::NEVER,
        }
    }

    fn cover_channels(&mut self, topic: &TopicName, gone: Stamp) {
        let marked: Vec<(Handle, Name, Mark)> = self
            .table
            .channels(topic.as_str())
            .filter(|(_, _, mark)| *mark != mark.canonical(gone))
            .map(|(handle, channel, mark)| (handle, Name::channel(topic.clone(), channel.clone()), mark))
            .collect();
        for (handle, name, mark) in marked {
            self.write(handle, &name, mark.canonical(gone));
        }
    }

    fn oldest(&self, churn: Churn) -> Option<(Stamp, Handle)> {
        self.perishable.get(&churn)?.first().copied()
    }

    fn forget_oldest(&mut self, churn: Churn) {
        let Some((_, handle)) = self.oldest(churn) else { return };
        match self.table.name(handle).cloned() {
            Some(name) => self.write(handle, &name, Mark::NONE),
            None => drop(self.perishable.entry(churn).or_default().pop_first()),
        }
    }

    fn add(&mut self, topic: &str, channel: Option<&str>) -> Option<Handle> {
        if self.count >= self.limit {
            return None;
        }
        let name = self.make_name(topic, channel)?;
        let number = bucket_of(topic);
        let upkeep = self.upkeep.get_mut(number)?;
        let bucket = Arc::make_mut(self.table.0.get_mut(number)?);
        let place = bucket.place(topic, channel).err()?;
        let slot = match upkeep.free.pop() {
            Some(slot) => slot,
            None => {
                let slot = u32::try_from(upkeep.users.len()).ok().filter(|slot| slot >> SLOT_BITS == 0)?;
                bucket.push_empty_slot();
                upkeep.users.push(0);
                slot
            }
        };
        if let Some(entry) = bucket.slot_mut(slot) {
            entry.name = Some(name);
        }
        bucket.order.insert(place, slot);
        self.count += 1;
        Some(Handle::new(number, slot))
    }

    /// Return the name, sharing its topic's text with the other names of that topic.
    fn make_name(&self, topic: &str, channel: Option<&str>) -> Option<Name> {
        let channel = channel.map(ChannelName::new).transpose().ok()?;
        let known = self.table.find(topic, None).and_then(|handle| self.table.name(handle));
        let topic = match known {
            Some(known) => known.topic.clone(),
            None => TopicName::new(topic).ok()?,
        };
        Some(Name { topic, channel })
    }

    fn remove_if_idle(&mut self, handle: Handle) {
        if self.table.mark(handle) != Mark::NONE || self.users(handle).is_none_or(|users| *users > 0) {
            return;
        }
        let Some(name) = self.table.name(handle).cloned() else { return };
        let Some(bucket) = self.table.0.get_mut(handle.bucket()) else { return };
        let bucket = Arc::make_mut(bucket);
        if let Ok(place) = bucket.place(name.topic.as_str(), name.channel.as_ref().map(ChannelName::as_str)) {
            bucket.order.remove(place);
        }
        if let Some(slot) = bucket.slot_mut(handle.slot()) {
            slot.name = None;
        }
        if let Some(upkeep) = self.upkeep.get_mut(handle.bucket()) {
            upkeep.free.push(handle.slot());
        }
        self.count -= 1;
    }

    fn users(&mut self, handle: Handle) -> Option<&mut u32> {
        self.upkeep.get_mut(handle.bucket())?.users.get_mut(handle.slot() as usize)
    }

    fn slot_mut(&mut self, handle: Handle) -> Option<&mut Slot> {
        Arc::make_mut(self.table.0.get_mut(handle.bucket())?).slot_mut(handle.slot())
    }
}

/// Spread every bit of `value` over all bits of the result (the finaliser of splitmix64). Nodes compare the
/// results, so this must not change.
pub(crate) const fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// Hash a name's text. The result is the same on every node.
pub(crate) fn text_hash(topic: &str, channel: Option<&str>) -> u64 {
    // 0xff occurs in no name, so no two names give the same bytes.
    let bytes = topic
        .bytes()
        .chain(channel.into_iter().flat_map(|channel| [0xff].into_iter().chain(channel.bytes())));
    bytes_hash(bytes)
}

/// Hash bytes. The result is the same on every node.
pub(crate) fn bytes_hash(bytes: impl Iterator<Item = u8>) -> u64 {
    mix(bytes
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)))
}

fn bucket_of(topic: &str) -> usize {
    (text_hash(topic, None) >> 56) as usize
}

fn mark_hash(name: &Name, mark: Mark) -> u64 {
    if mark == Mark::NONE {
        return 0;
    }
    let text = text_hash(name.topic.as_str(), name.channel.as_ref().map(ChannelName::as_str));
    mix(mix(text ^ mix(mark.made.bits())) ^ mark.gone.bits())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_one_channel_among_many_copies_one_page_and_shows_one_name() {
        let mut names = Names::default();
        let handles = Vec::from_iter((0..1000).filter_map(|it| names.intern("t", Some(&format!("c{it}")))));
        let mut changed = |change: &dyn Fn(&mut Names)| {
            let before = names.snapshot();
            change(&mut names);
            let [old, new] = [&before, &names.table].map(|table| &table.0[bucket_of("t")].pages);
            assert_eq!(old.iter().zip(new).filter(|(old, new)| !Arc::ptr_eq(old, new)).count(), 1);
            [names.differing(&before), before.differing(&names)]
                .map(|all| String::from_iter(all.filter_map(|name| Some(name.channel.as_ref()?.as_str()))))
        };
        let made = Mark { made: Stamp::LOWEST, gone: Stamp::NEVER };
        assert_eq!(changed(&|names| _ = names.intern("t", Some("new"))), ["new", ""]);
        assert_eq!(changed(&|names| _ = names.apply(handles[500], made)), ["c500", "c500"]);
        assert_eq!(changed(&|names| names.release(handles[7])), ["", "c7"]);
        assert_eq!(changed(&|names| _ = names.intern("t", Some("reused"))), ["reused", ""]);
        assert_eq!(names.channels("t").count(), 1001);
    }
}
