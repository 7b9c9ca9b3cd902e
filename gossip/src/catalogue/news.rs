//! News: single changes, small enough to ride on a datagram.

use std::collections::{BTreeSet, VecDeque};

use bruit_wire::{ChannelName, TopicName, is_valid_name};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Catalogue;
use crate::{
    ADDRESSES_MAX, About, Churn, Name, NodeId, Now, REGISTRANTS_MAX, TEXT_MAX,
    fact::{Fact, VERSION_MAX},
    names::{Handle, Mark, bytes_hash, mix, text_hash},
    stamp::Stamp,
};

/// Maximum size of a piece of news, in bytes.
pub const NEWS_MAX: usize = 400;
/// Why a change is refused whose stamp is days ahead of this node's time.
pub(crate) const FROM_THE_FUTURE: &str = "a stamp is from the future";

/// How many of its own changes a node broadcasts one by one. If more are waiting, it only says how many it has
/// made, and other nodes fetch them.
const OWN_NEWS_MAX: usize = 64;

/// The subject of a piece of news: later news with the same key replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NewsKey(u8, u64, u64);

impl NewsKey {
    pub(super) fn of_note(key: &[u8]) -> Self {
        Self(4, bytes_hash(key.iter().copied()), 0)
    }
}

/// The result of hearing a piece of news.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// New: pass it on.
    News(NewsKey),
    /// New: pass it on. An earlier change is missing, which an exchange will bring.
    Gap(NewsKey),
    /// Nothing in it was new, or it could not be kept.
    Known,
    /// Invalid, for this reason; nothing was changed.
    Refused(&'static str),
}

/// A piece of news in its wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum News<'a> {
    /// With this change a node came to hold a name, or lost it.
    Held {
        owner: NodeId,
        generation: u64,
        version: u64,
        topic: &'a str,
        channel: Option<&'a str>,
        held: bool,
    },
    /// With this change a node changed what it says about itself.
    About { owner: NodeId, generation: u64, version: u64, about: About },
    /// A node has made `version` changes.
    Head { owner: NodeId, generation: u64, version: u64 },
    /// When a name was made and deleted.
    Mark { topic: &'a str, channel: Option<&'a str>, made: Stamp, gone: Stamp },
    /// A user hid a producer of a topic. `version` is the change with which the producer came to hold the topic; 0
    /// if unknown.
    Hide { topic: &'a str, node: NodeId, stamp: Stamp, version: u64 },
}

impl News<'_> {
    fn key(&self) -> NewsKey {
        match *self {
            // Each change has its own key, since replacing one would leave a gap.
            News::Held { owner, generation, version, .. }
            | News::About { owner, generation, version, .. } => {
                NewsKey(0, owner.bits(), mix(generation) ^ version)
            }
            News::Head { owner, .. } => NewsKey(1, owner.bits(), 0),
            News::Mark { topic, channel, .. } => NewsKey(2, text_hash(topic, channel), 0),
            News::Hide { topic, node, .. } => NewsKey(3, text_hash(topic, None), node.bits()),
        }
    }

    /// `None` if it is longer than `NEWS_MAX`.
    fn to_bytes(&self) -> Option<Bytes> {
        let mut bytes = [0; NEWS_MAX];
        postcard::to_slice(self, &mut bytes).ok().map(|bytes| Bytes::copy_from_slice(bytes))
    }
}

/// This node's own changes, and those of its registrants, that have not been broadcast yet.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    queue: VecDeque<(NewsKey, Bytes)>,
    /// There were too many changes: broadcast only their number.
    only_head: bool,
    /// Owners of the changes that wait here, or that were too many.
    owners: BTreeSet<NodeId>,
}

impl Outbox {
    pub(super) fn push_held(
        &mut self,
        owner: NodeId,
        generation: u64,
        version: u64,
        name: &Name,
        held: bool,
    ) {
        let (topic, channel) = texts(name);
        self.owners.insert(owner);
        self.push(&News::Held { owner, generation, version, topic, channel, held });
    }

    pub(super) fn push_about(&mut self, owner: NodeId, generation: u64, version: u64, about: About) {
        self.owners.insert(owner);
        self.push(&News::About { owner, generation, version, about });
    }

    pub(super) fn push_head(&mut self, owner: NodeId, generation: u64, version: u64) {
        self.owners.insert(owner);
        self.push(&News::Head { owner, generation, version });
    }

    pub(super) fn push_mark(&mut self, name: &Name, mark: Mark) {
        let (topic, channel) = texts(name);
        self.push(&News::Mark { topic, channel, made: mark.made, gone: mark.gone });
    }

    pub(super) fn push_hide(&mut self, topic: &TopicName, node: NodeId, stamp: Stamp, version: u64) {
        self.push(&News::Hide { topic: topic.as_str(), node, stamp, version });
    }

    /// Take the next piece of news. `head` returns a node's generation and the number of its changes.
    pub(super) fn take(&mut self, head: impl Fn(NodeId) -> Option<(u64, u64)>) -> Option<(NewsKey, Bytes)> {
        while self.only_head {
            let Some(owner) = self.owners.pop_first() else {
                self.only_head = false;
                break;
            };
            let Some((generation, version)) = head(owner) else { continue };
            let head = News::Head { owner, generation, version };
            return Some((head.key(), head.to_bytes()?));
        }
        let news = self.queue.pop_front();
        if self.queue.is_empty() {
            self.owners.clear();
        }
        news
    }

    fn push(&mut self, news: &News<'_>) {
        if self.only_head {
            return;
        }
        match news.to_bytes() {
            Some(bytes) if self.queue.len() < OWN_NEWS_MAX => self.queue.push_back((news.key(), bytes)),
            _ => {
                self.queue.clear();
                self.only_head = true;
            }
        }
    }

    /// Drop what is waiting. Broadcast only how many changes `me`, and each other owner in the queue, has made.
    pub(super) fn tell_only_head(&mut self, me: NodeId) {
        self.queue.clear();
        self.owners.insert(me);
        self.only_head = true;
    }
}

fn texts(name: &Name) -> (&str, Option<&str>) {
    (name.topic.as_str(), name.channel.as_ref().map(ChannelName::as_str))
}

impl Catalogue {
    /// The marks of a channel and its topic. For a topic, that of its latest channel, which a deletion has to come after.
    pub(crate) fn news_of_name(&self, name: &Name) -> Vec<Vec<u8>> {
        let (topic, channel) = texts(name);
        let latest =
            || self.names.channels(topic).max_by_key(|(.., mark)| mark.made).map(|(_, it, _)| it.as_str());
        let news = |channel| {
            let Mark { made, gone } =
                Some(self.names.mark_of(topic, channel)).filter(|it| *it != Mark::NONE)?;
            News::Mark { topic, channel, made, gone }.to_bytes().map(Vec::from)
        };
        [None].into_iter().chain(channel.or_else(latest).map(Some)).filter_map(news).collect()
    }

    /// Process one piece of news. `from` is the node that passed it on, not its subject.
    pub fn hear(&mut self, now: Now, from: NodeId, item: &[u8]) -> Heard {
        self.tick(now);
        // A node that sends news is not long gone.
        self.hosts.forgotten.remove(&from);
        // Bytes that a newer node has appended are ignored here, and passed on.
        let Ok(news) = postcard::from_bytes::<News<'_>>(item) else {
            return Heard::Refused("malformed news");
        };
        let key = news.key();
        match self.take_over(now, news) {
            Ok(Taken::New) => Heard::News(key),
            Ok(Taken::AboveGap) => Heard::Gap(key),
            Ok(Taken::Known) => Heard::Known,
            Err(why) => Heard::Refused(why),
        }
    }

    fn take_over(&mut self, now: Now, news: News<'_>) -> Result<Taken, &'static str> {
        match news {
            News::Held { owner, generation, version, topic, channel, held } => {
                check_name(topic, channel)?;
                self.hear_change(owner, generation, version, |fact, names| {
                    let handle = names.intern(topic, channel).ok_or(TOO_MANY_NAMES)?;
                    let result = fact.set(handle, version, held, names).map(|_| ());
                    names.release(handle);
                    result
                })
            }
            News::About { owner, generation, version, about } => {
                check_about(&about)?;
                self.hear_change(owner, generation, version, |fact, _| {
                    fact.set_about(version, about);
                    Ok(())
                })
            }
            News::Head { owner, generation, version } => {
                let Some(fact) = self.fact_mut(owner, generation, version)? else { return Ok(Taken::Known) };
                let is_news = version > fact.head;
                fact.head = fact.head.max(version);
                Ok(if is_news { Taken::AboveGap } else { Taken::Known })
            }
            News::Mark { topic, channel, made, gone } => {
                check_name(topic, channel)?;
                let mark = Mark { made, gone };
                self.check_mark(now, mark)?;
                let handle = self.names.intern(topic, channel).ok_or(TOO_MANY_NAMES)?;
                let is_news = self.accept_mark(now, handle, mark);
                self.names.release(handle);
                Ok(if is_news { Taken::New } else { Taken::Known })
            }
            News::Hide { topic, node, stamp, version } => {
                let topic = TopicName::new(topic).map_err(|_| INVALID_NAME)?;
                self.check_mark(now, Mark { made: stamp, gone: Stamp::NEVER })?;
                self.clock.observe(stamp);
                Ok(if self.hide(now, &topic, node, stamp, version) { Taken::New } else { Taken::Known })
            }
        }
    }

    fn hear_change(
        &mut self,
        owner: NodeId,
        generation: u64,
        version: u64,
        apply: impl FnOnce(&mut Fact, &mut crate::names::Names) -> Result<(), &'static str>,
    ) -> Result<Taken, &'static str> {
        if self.fact_mut(owner, generation, version)?.is_none_or(|fact| fact.has(version)) {
            return Ok(Taken::Known);
        }
        let Some(fact) = self.facts.get_mut(&owner) else { return Ok(Taken::Known) };
        if !fact.note(version) {
            return Ok(Taken::Known);
        }
        let has_gap = fact.head > fact.contiguous;
        let applied = apply(fact, &mut self.names);
        self.changed += 1;
        self.left_out += u64::from(applied.is_err());
        self.unhide_lost(owner);
        self.note_version(owner);
        Ok(if has_gap { Taken::AboveGap } else { Taken::New })
    }

    /// Return the fact that a change of this generation of a node belongs to, creating it if necessary. `None` if
    /// the change is out of date.
    pub(super) fn fact_mut(
        &mut self,
        owner: NodeId,
        generation: u64,
        version: u64,
    ) -> Result<Option<&mut Fact>, &'static str> {
        if version == 0 || version > VERSION_MAX {
            return Err("a change has an impossible number");
        }
        // A registrant never speaks for itself: being listed again is enough.
        let is_forgotten = self.hosts.forgotten.get(&owner).is_some_and(|&forgotten| generation <= forgotten);
        if is_forgotten && !self.is_listed(owner) {
            return Ok(None);
        }
        match self.facts.get(&owner) {
            Some(fact) if owner == self.me || self.registrants.is_own(owner) => {
                let claims = (generation, version) > (fact.generation, fact.contiguous);
                return if claims { Err("a peer speaks for this node") } else { Ok(None) };
            }
            Some(fact) if generation < fact.generation => return Ok(None),
            _ => {}
        }
        if !self.facts.contains_key(&owner) && !self.make_room_for(owner)? {
            return Ok(None);
        }
        self.hosts.forgotten.remove(&owner);
        let fact = self.facts.entry(owner).or_insert_with(|| Fact::new(generation));
        if generation > fact.generation {
            fact.clear(&mut self.names);
            *fact = Fact::new(generation);
            self.changed += 1;
        }
        Ok(Some(fact))
    }

    /// Refuse a mark that is days in the future.
    pub(super) fn check_mark(&mut self, now: Now, mark: Mark) -> Result<(), &'static str> {
        if mark.latest() > self.clock.limit(now) {
            return Err(FROM_THE_FUTURE);
        }
        self.clock.compare(now, mark.latest());
        Ok(())
    }

    /// Merge a checked mark, unless it would be forgotten at once. Return whether it was new.
    pub(super) fn accept_mark(&mut self, now: Now, handle: Handle, mark: Mark) -> bool {
        let Some(name) = self.names.name(handle).cloned() else { return false };
        if mark.made <= mark.gone {
            let churn = Churn::of(&name);
            let is_temporary = churn == Churn::Temporary;
            let is_too_old = mark.gone <= self.ago(now, super::TOMBSTONE_MS)
                || self.names.is_too_old(churn, mark.gone)
                || (is_temporary && Some(mark.gone) <= self.horizon(now));
            // The deletion of a temporary queue is soon that old, and still has to end one that lives here.
            if is_too_old && !(is_temporary && self.names.mark(handle).is_live()) {
                return false;
            }
        }
        self.mark(now, handle, &name, mark)
    }
}

enum Taken {
    New,
    AboveGap,
    Known,
}

pub(super) const TOO_MANY_NAMES: &str = "too many names";
const INVALID_NAME: &str = "an invalid name";

pub(super) fn check_name(topic: &str, channel: Option<&str>) -> Result<(), &'static str> {
    let is_valid =
        is_valid_name(topic.as_bytes()) && channel.is_none_or(|channel| is_valid_name(channel.as_bytes()));
    if is_valid { Ok(()) } else { Err(INVALID_NAME) }
}

/// Make what this node says acceptable to [`check_about`]. Receivers drop the whole of it for one wrong text.
pub(super) fn fit_about(mut about: About) -> About {
    about.broadcast_addresses.truncate(ADDRESSES_MAX);
    let texts =
        [&mut about.hostname, &mut about.version, &mut about.topology_zone, &mut about.topology_region];
    for text in about.broadcast_addresses.iter_mut().chain(texts) {
        text.retain(|c| !c.is_control());
        bruit_wire::human::cut(text, TEXT_MAX);
    }
    about
}

/// Refuse texts that are too long or contain control characters, and lists that are too long.
pub(super) fn check_about(about: &About) -> Result<(), &'static str> {
    let texts = [&about.hostname, &about.version, &about.topology_zone, &about.topology_region];
    let is_text = |text: &String| text.len() <= TEXT_MAX && !text.chars().any(char::is_control);
    let is_valid = about.broadcast_addresses.len() <= ADDRESSES_MAX
        && about.registrants.len() <= REGISTRANTS_MAX
        && about.broadcast_addresses.iter().chain(texts).all(is_text);
    if is_valid { Ok(()) } else { Err("an impossible description of a node") }
}
