//! `/read`: the messages of a topic from a position that the client keeps. The nodes remember nothing of a reader.
//!
//! In each round every node with the topic says what it has that the [`position`] calls unread. The node that was asked merges that,
//! and moves the position behind what it hands out. While there is nothing, it asks again.

mod position;

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use bruit_access::http_client::escaped;
use bruit_broker::{Gate, Stretch, Topic};
use bruit_cluster::ask::{Answers, At, Missing, NORMAL, NodeName, Who};
use bruit_gossip::NodeId;
use bruit_http::reply::{self, Answer, ApiError, TOPIC_NOT_FOUND};
use bruit_wire::{TopicName, nsq::MessageView};
use bytes::Bytes;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use self::position::{Part, Position, Turn};
use super::{
    message::{BYTES_MAX, MESSAGES_MAX, Message},
    pull::{JSON_OVERHEAD, WAIT, WAIT_MAX},
};
use crate::{http::call::Call, time};

/// How many messages an answer has at most, by default.
const COUNT: usize = 100;
/// The pause between two rounds doubles from the first of these to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(250));
/// How far `from` may lie ahead of this node's clock, in ms.
const AHEAD_MAX: u64 = 60_000;

#[derive(Default, Serialize, Deserialize)]
pub struct Reading {
    pub messages: Vec<Message>,
    pub position: String,
    /// The nodes whose messages come later.
    #[serde(default)]
    pub missing: Vec<Missing>,
    /// The owners of which messages have been passed that are not there any more.
    #[serde(default)]
    pub gone: Vec<Missing>,
}

/// One node's answer in a round.
#[derive(Default, Serialize, Deserialize)]
struct Offer {
    parts: Vec<Part<Message>>,
    /// Why it has left some out.
    trouble: Option<String>,
}

/// What a round asks for.
struct Wanted {
    topic: TopicName,
    position: Position,
    count: usize,
    /// Whether nodes first wait for what they have staged. After that, an earlier home has nothing more to add.
    flushes: bool,
}

/// `POST /read?topic=&from=&n=&wait=`
pub(crate) async fn read(mut call: Call) -> Answer {
    let wait = call.query.duration("wait", Duration::ZERO..=WAIT_MAX)?.unwrap_or(WAIT);
    let mut wanted = Wanted::parse(&call)?;
    if call.is_from_peer() {
        wanted.flushes = !wait.is_zero();
        return Ok(reply::json(&offer(&call, &wanted).await));
    }
    call.refuse_body().await?;
    let state = call.state.clone();
    let _place = match state.front.queues.place_to_wait() {
        Err(error) => return Ok(reply::turned_away(error.into())),
        Ok(place) => place,
    };

    let (deadline, mut pause) = (Instant::now() + wait, PAUSES.0);
    loop {
        let (reading, awaits_term) = round(&mut call, &mut wanted).await?;
        let has_news = !reading.messages.is_empty() || !reading.gone.is_empty();
        if awaits_term && !has_news && !wanted.flushes {
            wanted.flushes = true;
        } else if has_news || Instant::now() >= deadline || state.broker.is_handing_over() {
            let json = serde_json::to_vec(&reading).map_err(|_| ApiError::internal())?;
            return Ok(reply::json_bytes(state.front.output(json)));
        } else {
            wanted.flushes = false;
            sleep(pause.min(deadline.saturating_duration_since(Instant::now()))).await;
            pause = PAUSES.1.min(2 * pause);
        }
    }
}

impl Wanted {
    fn parse(Call { state, query, .. }: &Call) -> Result<Self, ApiError> {
        let topic: TopicName = query.name("topic")?;
        if topic.is_ephemeral() {
            return Err(ApiError::bad("an #ephemeral topic has no history: consume it with /pull"));
        }
        let count = query.number("n").unwrap_or(COUNT);
        if !(1..=MESSAGES_MAX).contains(&count) {
            return Err(ApiError::invalid(format!("n={count} is out of range: write 1 to {MESSAGES_MAX}")));
        }

        // There is no default: a position that a script has lost must not have it apply everything again.
        let from = query.text("from").ok_or(ApiError::bad(
            "from is missing: write first, a time such as -1h, or the position of the last answer",
        ))?;
        let now_ms = state.broker.clock().wall();
        let at_time = || match time::parse(&from, now_ms, &TimeZone::UTC) {
            Ok(time) if time.ms > now_ms + AHEAD_MAX => {
                Err(format!("from={from} lies in the future: write now, or an earlier time"))
            }
            Ok(time) => Ok(Position::at(&topic, time.ms)),
            Err(why) => Err(format!("from is no position, and {why}")),
        };
        let position = Position::parse(&from, &topic).unwrap_or_else(at_time).map_err(ApiError::invalid)?;
        Ok(Self { topic, position, count, flushes: false })
    }
}

/// Ask all nodes once, and move the position. Also return whether messages of a later term are waiting.
async fn round(call: &mut Call, wanted: &mut Wanted) -> Result<(Reading, bool), ApiError> {
    let (topic, wait) = (wanted.topic.as_str(), if wanted.flushes { "1s" } else { "0" });
    call.peer_query =
        format!("topic={}&n={}&wait={wait}&from={}", escaped(topic), wanted.count, wanted.position.to_text());
    let mine = offer(call, wanted).await;
    let Answers { nodes, mut missing } = call.ask(Who::Messages(topic, None), NORMAL, Some(mine)).await;

    let mut parts = BTreeMap::new();
    for At { at, value: offer } in nodes {
        for part in offer.parts {
            // An owner that is just back knows best.
            if part.owner == at.node || !parts.contains_key(&part.owner) {
                parts.insert(part.owner, part);
            }
        }
        missing.extend(offer.trouble.map(|why| Missing { at, why }));
    }
    let view = call.state.mesh.view();
    if parts.is_empty()
        && missing.is_empty()
        && call.state.mesh.has_settled()
        && !call.state.mesh.current_view().await.knows(topic)
    {
        return Err(TOPIC_NOT_FOUND);
    }
    let is_whole = missing.is_empty() && !call.is_local() && call.state.mesh.has_settled();
    let is_absent = |owner| is_whole && !parts.contains_key(&owner) && view.member(owner).is_none();
    wanted.position.forget(is_absent, call.state.env.wall_ms());
    wanted.position.expect_from(call.state.broker.clock().wall());

    let taken = wanted.position.take(parts.into_values().collect(), wanted.count, is_whole && wanted.flushes);
    let gone = |node: NodeId| {
        Missing {
        at: view.member(node).map_or(NodeName { node, host: String::new() }, NodeName::of),
        why: "had messages that went unread: they were emptied or deleted, are beyond the policy keep, or are not at its replica".to_owned(),
    }
    };
    let (position, gone) = (wanted.position.to_text(), taken.gone.into_iter().map(gone).collect());
    Ok((Reading { messages: taken.messages, position, missing, gone }, taken.awaits_term))
}

/// This node's unread messages: its own, and those of the absent owners that it answers for.
async fn offer(Call { state, .. }: &Call, wanted: &Wanted) -> Offer {
    let troubled = |why| Offer { parts: Vec::new(), trouble: Some(why) };
    let mut topics = state.broker.topics_named(wanted.topic.as_str());
    topics.retain(|topic| state.replication.answers_for(topic));
    if !topics.is_empty() && state.broker.holds_back() {
        return troubled("is catching up with its replicas".to_owned());
    }
    if wanted.flushes {
        // What cannot be written is no message.
        drop(state.front.queues.commit().await);
    }
    let reader = Reader {
        wanted,
        me: state.mesh.node_id(),
        has_home: state.broker.policies().has_home(wanted.topic.as_str()),
    };
    reader.parts(&topics).await.map_or_else(
        |error| troubled(format!("cannot read its messages: {error}")),
        |parts| Offer { parts, trouble: None },
    )
}

struct Reader<'a> {
    wanted: &'a Wanted,
    me: NodeId,
    has_home: bool,
}

impl Reader<'_> {
    /// Those with the oldest messages get the room in the answer. The others only say when their turn is.
    async fn parts(&self, topics: &[Arc<Topic>]) -> io::Result<Vec<Part<Message>>> {
        if let [only] = topics {
            return Ok(Vec::from_iter(
                self.part(only, (self.wanted.count, BYTES_MAX)).await?.map(|(part, _)| part),
            ));
        }
        let mut heads = Vec::new();
        for topic in topics {
            let Some((mut head, _)) = self.part(topic, (1, 1)).await? else { continue };
            if let Some((sequence, turn, _)) = head.messages.pop_front() {
                (head.end, head.more) = (sequence, Some(turn));
            }
            heads.push((head, topic));
        }
        heads.sort_by_key(|(head, _)| head.more);

        let (mut parts, mut room) = (Vec::new(), BYTES_MAX);
        for (head, topic) in heads {
            let whole = if head.more.is_some() && room > 0 {
                self.part(topic, (self.wanted.count, room)).await?
            } else {
                None
            };
            let (part, bytes) = whole.unwrap_or((head, 0));
            room = room.saturating_sub(bytes);
            parts.push(part);
        }
        Ok(parts)
    }

    /// One owner's part, with about how many bytes it has. `None` for one that the position need not list, since it has no message.
    async fn part(
        &self,
        topic: &Topic,
        (count, bytes): (usize, usize),
    ) -> io::Result<Option<(Part<Message>, usize)>> {
        let (position, owner) = (&self.wanted.position, topic.key().owner().map_or(self.me, NodeId::new));
        let listed = position.unread(owner);
        let first = if listed.is_some() { 0 } else { topic.first_from(position.from_ms).await };
        let unread = listed.clone().unwrap_or_else(|| vec![(first, u64::MAX)]);
        let Stretch { messages, end, has_more, open, mut gone_at } =
            topic.read_unread(&unread, count, bytes).await?;

        if listed.is_none() {
            // Only the time can tell whether what is gone was meant for this reader.
            let gone_before =
                if owner == self.me && position.expects_ms > 0 { topic.gone_before_ms().await } else { None };
            gone_at = gone_before.filter(|before| *before > position.expects_ms).map(|_| 0);
            if messages.is_empty() && topic.stats().message_count == 0 && owner == self.me {
                return Ok(None);
            }
        }
        let size = messages.iter().map(|(_, frame)| frame.len() + JSON_OVERHEAD).sum();
        let messages =
            Vec::from_iter(messages.iter().filter_map(|(sequence, frame)| self.message(*sequence, frame)));
        let more = messages.last().map(|(_, turn, _)| *turn).filter(|_| has_more);
        Ok(Some((Part { owner, first, messages: messages.into(), end, more, open, gone_at }, size)))
    }

    fn message(&self, sequence: u64, frame: &Bytes) -> Option<(u64, Turn, Message)> {
        let view = MessageView::parse_frame(frame)?;
        let turn = Turn {
            term: if self.has_home { Gate::term_of(view.headers) } else { 1 },
            timestamp: view.timestamp,
        };
        let mut message = Message::new(&view, usize::MAX);
        // As in a pull.
        message.headers.get_or_insert_default();
        Some((sequence, turn, message))
    }
}
