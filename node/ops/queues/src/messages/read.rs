//! Reads the messages of a topic from a position that the client keeps. The nodes remember nothing of a reader.
//!
//! In each [`round`] every node with the topic makes an [`offer`] of what the [`position`] calls unread. The node that was asked merges that,
//! and moves the position behind what it hands out. While there is nothing, it asks again.

mod offer;
mod position;
mod round;

use std::time::Duration;

use bruit_access::places::Holder;
use bruit_cluster::ask::NORMAL;
use bruit_wire::TopicName;
use jiff::tz::TimeZone;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::{offer::Search, position::Position};
pub use self::{
    offer::{Offer, Read},
    round::Reading,
};
use super::{reach::Reach, time};
use crate::{error::Error, queues::Queues};

/// The pause between two rounds doubles from the first of these to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(250));
/// How far `from` may lie ahead of this node's clock, in ms.
const AHEAD_MAX: u64 = 60_000;
/// How long even a request that does not wait gives other readers to make room.
const ROOM_WAIT: Duration = Duration::from_secs(10);

impl Queues {
    /// Wait for messages behind a position. They count against the memory of readers until they are `encode`d.
    ///
    /// # Errors
    /// The topic is unknown, or there are too many readers.
    pub async fn read<T>(
        &self,
        holder: &Holder,
        reach: Reach,
        mut read: Read,
        wait: Duration,
        encode: impl FnOnce(&Reading) -> T,
    ) -> Result<T, Error> {
        let place = self.pull_places.enter(holder);
        let deadline = Instant::now() + wait;
        let mut pause = PAUSES.0;
        loop {
            let room =
                timeout_at(deadline.max(Instant::now() + ROOM_WAIT), self.answers.room_to_read()).await;
            let room = room.map_err(|_| Error::AnswersUnread)?;
            let reading = round::round(self, reach, &mut read).await?;
            let has_news = !reading.messages.is_empty() || !reading.gone.is_empty();
            if has_news || Instant::now() >= deadline || self.node.broker.leases().is_handing_over() {
                return Ok(encode(&reading));
            }

            self.claim(&place, holder)?;
            if !place.is_held() {
                return Ok(encode(&reading));
            }
            drop(room);
            sleep(pause.min(deadline.saturating_duration_since(Instant::now()))).await;
            pause = PAUSES.1.min(2 * pause);
        }
    }

    /// This node's part of another one's round, which is thorough if that `wait`s.
    ///
    /// # Errors
    /// There are too many readers.
    pub async fn read_for_peer<T>(
        &self,
        read: &Read,
        wait: Duration,
        encode: impl FnOnce(&Offer) -> T,
    ) -> Result<T, Error> {
        let _room =
            timeout(NORMAL, self.answers.room_to_read_for_peer()).await.map_err(|_| Error::AnswersUnread)?;
        let search = if wait.is_zero() { Search::Quick } else { Search::Thorough };
        Ok(encode(&offer::offer(self, read, search).await))
    }
}

impl Read {
    /// # Errors
    /// `from` is neither a position in this topic nor a time that has come.
    pub fn new(topic: TopicName, from: &str, count: usize, now_ms: u64) -> Result<Self, String> {
        let at_time = || match time::parse(from, now_ms, &TimeZone::UTC) {
            Ok(time) if time.ms > now_ms + AHEAD_MAX => {
                Err(format!("from={from} lies in the future: write now, or an earlier time"))
            }
            Ok(time) => Ok(Position::at(&topic, time.ms)),
            Err(why) => Err(format!("from is no position, and {why}")),
        };
        let position = Position::parse(from, &topic).unwrap_or_else(at_time)?;
        Ok(Self { topic, position, count })
    }
}
