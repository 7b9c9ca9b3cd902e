//! The one way into the buffer, for all protocols.

use std::{fmt, fmt::Write, ops::Range, sync::Arc, time::Duration};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use bruit_broker::Charge;
use bruit_env::BoxFut;
use bruit_http::local::{Due, MESSAGES_MAX};
use bruit_journal::admission::Refused;
use bruit_queues::SizeLimit;
use bruit_wire::{
    TopicName,
    nsq::{Content, HeaderBlock, Headers},
    refusal::{self, Code},
};

use super::{
    Buffer, State,
    batch::{KEY, TIME},
    stamp::{STAMP, Stamp},
    verdict::{Cause, Hold},
};

/// For how long a node's refusal stands for later publishes. A node that can tell is asked more often than that.
const REFUSAL_LASTS: Duration = Duration::from_secs(15);
/// As long as the value of [`TIME`].
const SOME_TIME: &[u8] = b"1800000000000";
/// More than the bytes of [`KEY`] and [`TIME`] with their values.
const ADDED_MAX: usize = 128;

/// Why a publish was not stored, with a sentence for the publisher.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// A node has just said that the token may not publish to the topic.
    Forbidden(String),
    /// No node would take one of the messages.
    TooLarge(String, refusal::Refusal),
    /// The buffer has reached its size.
    Full { has_dead_letters: bool },
    /// Too little is free on the buffer's disk.
    DiskFull,
    /// The disk has failed, or the sidecar is stopping.
    Unavailable(String),
}

impl Buffer {
    /// Wait until the disk has caught up. Call this before each [`store`](Self::store), to bound memory.
    pub async fn wait_for_room(&self) {
        self.broker.intake().wait_to_publish().await;
    }

    /// Store messages for a topic that the buffer [takes](Self::takes), all or none. They have their place in its order when
    /// this returns, and are synced when the result resolves. Dropping that does not take them back.
    ///
    /// # Errors
    /// They are refused.
    pub fn store(
        self: &Arc<Self>,
        name: &TopicName,
        messages: &[(Content<'_>, Due)],
    ) -> Result<BoxFut<'static, Result<(), Refusal>>, Refusal> {
        if !Self::takes(name) {
            return Err(Refusal::Unavailable(format!("{name} cannot be buffered")));
        }
        if messages.is_empty() {
            return Ok(Box::pin(std::future::ready(Ok(()))));
        }
        if messages.len() > MESSAGES_MAX {
            return Err(Refusal::TooLarge(
                format!("a buffer takes {MESSAGES_MAX} messages at a time: send fewer"),
                Code::BodyTooLarge.into(),
            ));
        }
        self.check_permission(name)?;
        let (blocks, ranges) = self.stored_headers(messages)?;
        let contents = Vec::from_iter(messages.iter().zip(ranges).map(|((content, _), range)| Content {
            headers: Headers::stored(&blocks.headers().as_bytes()[range]),
            body: content.body,
        }));
        self.stage(name, &contents, messages.iter().any(|(_, due)| *due != Due::NOW))
    }

    /// Hand messages to the broker that have all their headers.
    pub(super) fn stage(
        self: &Arc<Self>,
        name: &TopicName,
        contents: &[Content<'_>],
        may_be_scheduled: bool,
    ) -> Result<BoxFut<'static, Result<(), Refusal>>, Refusal> {
        let refusal = |why| self.refusal(&why);
        let charge = self.charge(name, contents);
        let topic = self.broker.topic_for_publish(name, charge).map_err(refusal)?;
        topic.channel_or_create(&self.channel).map_err(refusal)?;
        let mut stager = topic.stager(self.broker.clock().timestamp(), charge).map_err(refusal)?;
        // Scheduled messages wait in the mesh, where they come on time even if this host is cut off by then.
        stager.push_with_headers(0, contents);
        let ticket = stager.finish(None);
        self.wake(&topic, Some(ticket));
        if may_be_scheduled && let Some(lane) = self.state.lock().lanes.get_mut(name) {
            lane.may_have_scheduled = true;
        }

        let buffer = Arc::clone(self);
        Ok(Box::pin(async move { buffer.broker.settled(ticket).await.map_err(|why| buffer.refusal(&why)) }))
    }

    /// Take room for a publish in the reserve, if it needs that and may have it.
    fn charge(&self, name: &TopicName, contents: &[Content<'_>]) -> Charge {
        // This is cheap while the buffer has room.
        if self.broker.topic(name.as_str()).is_some_and(|topic| topic.check_quotas(Charge::Publish).is_ok()) {
            return Charge::Publish;
        }
        let Some(filler) = self.filler() else { return Charge::Publish };
        let mut state = self.state.lock();
        if filler == *name || state.is_held_back(name) || !state.can_bypass(&filler) {
            return Charge::Publish;
        }
        let bytes = contents.iter().map(|it| (it.headers.as_bytes().len() + it.body.len()) as u64).sum();
        if !state.reserve.admits(bytes, state.with_dead_letters.contains(name)) {
            return Charge::Publish;
        }
        state.reserve.take(name, bytes);
        Charge::Exempt
    }

    /// The topic that takes most of the buffer, if that is full.
    pub(super) fn filler(&self) -> Option<TopicName> {
        self.broker.quotas().into_iter().find(|quota| quota.refusing)?.largest
    }

    fn refusal(&self, refused: &Refused) -> Refusal {
        match refused {
            Refused::DiskFull(_) => Refusal::DiskFull,
            _ if refused.is_full() => self.full(),
            _ => Refusal::Unavailable(refused.to_string()),
        }
    }

    pub(super) fn full(&self) -> Refusal {
        Refusal::Full { has_dead_letters: !self.state.lock().with_dead_letters.is_empty() }
    }

    /// Why nothing can be stored now, if that is so.
    pub fn obstacle(&self) -> Option<Refusal> {
        if self.broker.intake().is_disk_full() {
            return Some(Refusal::DiskFull);
        }
        let is_full = self.filler().is_some_and(|filler| !self.state.lock().can_bypass(&filler));
        self.broker.intake().health().err().map(Refusal::Unavailable).or_else(|| is_full.then(|| self.full()))
    }

    /// An expired token and a full quota refuse nothing here: they pass, and the buffer is there to outlast them.
    pub(super) fn check_permission(&self, name: &TopicName) -> Result<(), Refusal> {
        match self.recent_hold(name) {
            Some(Hold { cause: Cause::Permission, message }) => Err(Refusal::Forbidden(message)),
            _ => Ok(()),
        }
    }

    /// Why a node has just refused this topic, unless all are held by now.
    pub(super) fn recent_hold(&self, name: &TopicName) -> Option<Hold> {
        let state = self.state.lock();
        let (hold, heard) = state.lanes.get(name)?.hold.as_ref()?;
        (state.hold.is_none() && heard.elapsed() < REFUSAL_LASTS).then(|| hold.clone())
    }

    /// The headers of all messages in one allocation, and where each has its own.
    fn stored_headers(
        &self,
        messages: &[(Content<'_>, Due)],
    ) -> Result<(HeaderBlock, Vec<Range<usize>>), Refusal> {
        let (now, state) = (self.now(), self.state.lock());
        let known =
            state.message_max.filter(|(_, heard)| state.hold.is_none() && heard.elapsed() < REFUSAL_LASTS);
        // The mesh's limit, which is not that of the node inside the buffer.
        let (limit, clock) = (SizeLimit::new(known.map_or(usize::MAX, |(bytes, _)| bytes)), state.clock);
        drop(state);

        // Drawn for each publish and stored with it. So a restart changes no key, and a clone inherits nothing that makes one.
        let mut key = BASE64_URL_SAFE_NO_PAD.encode(self.env.random::<12>());
        let prefix = key.len();
        let (mut blocks, mut ranges) = (HeaderBlock::default(), Vec::with_capacity(messages.len()));
        let usual_stamp = clock.stamp(now, Due::NOW).encode();
        for (index, (content, due)) in messages.iter().enumerate() {
            key.truncate(prefix);
            // Writing to a string cannot fail.
            let _ = write!(key, "{index:x}");
            let start = blocks.headers().as_bytes().len();
            // Most messages have nothing to check.
            if content.headers.as_bytes().is_empty()
                && *due == Due::NOW
                && limit.admits(content.body.len() + ADDED_MAX)
            {
                blocks.add_unchecked(KEY, key.as_bytes());
                blocks.add_unchecked(STAMP, &usual_stamp);
            } else {
                let block = stamped((index, *content), &key, clock.stamp(now, *due), limit)?;
                block.headers().iter().for_each(|(name, value)| blocks.add_unchecked(name, value));
            }
            ranges.push(start..blocks.headers().as_bytes().len());
        }
        Ok((blocks, ranges))
    }
}

impl State {
    fn is_held_back(&self, name: &TopicName) -> bool {
        self.lanes.get(name).is_some_and(|lane| lane.was_refused)
    }

    /// Whether the reserve is open to other topics. An outage alone does not open it, since that is the trouble of all.
    fn can_bypass(&self, filler: &TopicName) -> bool {
        (self.is_held_back(filler) || self.with_dead_letters.contains(filler)) && self.reserve.has_room()
    }
}

/// The headers to store. Those that will be sent have to be within a node's limits.
fn stamped(
    (index, content): (usize, Content<'_>),
    key: &str,
    stamp: Stamp,
    limit: SizeLimit,
) -> Result<HeaderBlock, Refusal> {
    let is_replaced = |name: &str| {
        [STAMP, TIME].iter().any(|it| name.eq_ignore_ascii_case(it))
            || (name.eq_ignore_ascii_case(KEY) && !has_key(content.headers))
    };
    let too_large = |why: String, limit| {
        let fields = refusal::Refusal { code: Code::MessageTooLarge, index: Some(index), limit };
        Refusal::TooLarge(format!("{why}; the buffer adds {KEY} and {TIME}"), fields)
    };
    let mut stored = content.headers.without(is_replaced);
    if !has_key(content.headers) {
        stored.add(KEY, key.as_bytes()).map_err(|why| too_large(why.to_string(), None))?;
    }

    let mut sent = stored.clone();
    sent.add(TIME, SOME_TIME).map_err(|why| too_large(why.to_string(), None))?;
    let size = sent.headers().as_bytes().len() + content.body.len();
    limit.check(size).map_err(|why| too_large(why.to_string(), why.refusal().limit))?;

    stored.add_unchecked(STAMP, &stamp.encode());
    Ok(stored)
}

fn has_key(headers: Headers<'_>) -> bool {
    headers.get(KEY).is_some_and(|key| !key.is_empty())
}

impl Refusal {
    pub(super) fn fields(&self) -> refusal::Refusal {
        match self {
            Self::Forbidden(_) => Code::Forbidden.into(),
            Self::TooLarge(_, fields) => *fields,
            Self::Full { .. } => Code::Full.into(),
            Self::DiskFull => Code::DiskFull.into(),
            Self::Unavailable(_) => Code::Unavailable.into(),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Forbidden(why) | Self::TooLarge(why, _) | Self::Unavailable(why) => why,
            // The broker's own sentence names flags that a sidecar lacks.
            Self::DiskFull => "the disk of this sidecar's buffer is full: free some space",
            // Clients of NSQ's protocol know a full queue by "quota" and "is full".
            Self::Full { has_dead_letters: true } => {
                "quota of this sidecar's buffer is full, and its dead letters count: see `bruit dead --buffer` on its host, or raise --buffer-size"
            }
            Self::Full { has_dead_letters: false } => {
                "quota of this sidecar's buffer is full: wait until it has forwarded, or raise --buffer-size"
            }
        })
    }
}
