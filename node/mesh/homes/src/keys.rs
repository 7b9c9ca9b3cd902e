//! The keys by which a new home recognises repeats of what earlier homes have stored.
//!
//! It asks every node, and not only its own copies: replicas change, and the last home but one may have been any node. The
//! messages are still there, because a topic with a home retains them for as long as `dedupe` says.
//!
//! A node that is away or silent then is [asked later](catch_up), for as long as any key of an earlier term can count.
//!
//! A key's age comes from the clock of the node that answers. To one that is behind, keys seem young that have run out, and a new
//! message with such a key would be dropped. So the answers are [corrected](learn) by the clocks of the others. A timestamp from a clock
//! that was ahead would do the same, so such a home [says so](Gate::AHEAD) in its messages.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    num::NonZeroU64,
    sync::Arc,
    time::Duration,
};

use bruit_broker::{Broker, HeldKeys, KeyAges, Topic, millis};
use bruit_gossip::{NodeId, View};
use bruit_policy::{Dedupe, Gate};
use bruit_replication::drain;
use bruit_wire::{
    TopicName, WallMs,
    nsq::{Content, MessageView},
};
use parking_lot::RwLock;
use ring::digest::{SHA256, digest};
use tokio::time::{Instant, sleep};

use crate::{
    asking,
    batch::Message,
    messages::{Key, KeyHash, Keys, KeysOf, Place, Request},
    node::Node,
};

/// Publishes wait while keys are added.
const ADDED_AT_ONCE: usize = 1_000;
/// Most messages and bytes that are read for one answer.
const PAGE: (usize, usize) = (50_000, 8 * 1024 * 1024);
/// How long a node may take for one answer, and for how long one that fails is asked again.
const PATIENCE: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(50);

/// What earlier homes have stored lately.
#[derive(Default)]
pub(crate) struct Inherited {
    /// By hash and [time](Dedupe::TIME), each with when it stops counting.
    keys: BTreeMap<(KeyHash, Option<NonZeroU64>), (Place, Instant)>,
    /// When the last one does, including those that have yet to be told.
    until: Option<Instant>,
    /// The nodes that have told their keys, each with its [`Answer::ahead_ms`].
    heard: BTreeMap<NodeId, i64>,
    /// The keys that count towards the node's limit. Those of its own messages do not, since the broker has them too.
    held: Option<(NodeId, HeldKeys)>,
    /// How many of them stop counting by which time.
    ends: BTreeMap<Instant, usize>,
}

impl Inherited {
    /// How many count towards the node's limit.
    pub(crate) fn count(&self) -> usize {
        self.held.as_ref().map_or(0, |(_, held)| held.count())
    }

    /// For each message, the earlier one that it repeats. Empty if there are no earlier ones.
    pub(crate) fn find(
        &self,
        broker: &Broker,
        dedupe: Option<&Dedupe>,
        messages: &[Message<'_>],
    ) -> Vec<Option<Place>> {
        let Some(dedupe) = dedupe.filter(|_| !self.keys.is_empty()) else { return Vec::new() };
        let (now, wall_ms) = (Instant::now(), WallMs(broker.clock().wall()));
        let doubt = broker.dedupe().doubt(dedupe.within);
        let left_ms = |until: &Instant| millis(until.saturating_duration_since(now));
        let earlier = |(content, _): &Message<'_>| {
            let (hash, time) =
                (hash(dedupe, *content)?, Dedupe::time_of(content.headers).map(NonZeroU64::get));
            let direct = self.keys.get(&(hash, None)).filter(|(_, until)| {
                // Its key ends early by the tolerance.
                let arrived = wall_ms.plus(Dedupe::CLOCK_TOLERANCE).plus(left_ms(until)).minus(dedupe.within);
                time.is_none_or(|time| {
                    dedupe.spans(arrived.0, time, doubt.saturating_add(Dedupe::CLOCK_TOLERANCE))
                })
            });
            let buffered = self.keys.range(dedupe.around(hash, time.unwrap_or(wall_ms.0))).map(|(_, it)| it);
            direct
                .into_iter()
                .chain(buffered)
                .find(|(_, until)| left_ms(until) > doubt)
                .map(|(place, _)| *place)
        };
        messages.iter().map(earlier).collect()
    }

    /// Stop counting the keys that have run out, and free them once all have. Return whether there may still be some.
    pub(crate) fn expire(&mut self) -> bool {
        while let Some(ended) = self.ends.first_entry().filter(|it| *it.key() <= Instant::now()) {
            let count = ended.remove();
            self.held.iter_mut().for_each(|(_, held)| held.set(held.count() - count));
        }
        if self.until.is_some_and(|until| until <= Instant::now()) {
            *self = Self::default();
        }
        self.until.is_some()
    }

    /// The live nodes that may have keys which are missing here.
    pub(crate) fn unheard(&self, view: &View) -> BTreeSet<NodeId> {
        let nodes = self.until.map(|_| answering(view)).unwrap_or_default();
        nodes.into_iter().filter(|node| !self.heard.contains_key(node)).collect()
    }

    /// Note who has answered, and return the median of all clocks. Of two the later one counts: a key that is forgotten early
    /// repeats a message, whereas one that is kept for too long loses it.
    fn hear(&mut self, answers: &[(NodeId, Answer)]) -> i64 {
        self.heard.extend(answers.iter().map(|(node, answer)| (*node, answer.ahead_ms)));
        let mut clocks = Vec::from_iter(self.heard.values().copied());
        clocks.sort_unstable();
        clocks.get(clocks.len() / 2).copied().unwrap_or_default()
    }

    /// Add keys of which the first ends last. Return how many were new.
    fn add(&mut self, keys: &[Told]) -> usize {
        let (before, me) = (self.keys.len(), self.held.as_ref().map(|(me, _)| *me));
        let mut of_others = 0;
        for &Told { hash, time, place, until } in keys {
            let (known, known_until) = self.keys.entry((hash, time)).or_insert_with(|| {
                of_others += usize::from(Some(place.owner) != me);
                (place, until)
            });
            // Of several messages with one key, as two homes may have, the first counts.
            if (place.term, place.sequence) < (known.term, known.sequence) {
                (*known, *known_until) = (place, until);
            }
        }
        if let Some(((_, held), first)) = self.held.as_mut().zip(keys.first()) {
            held.set(held.count() + of_others);
            *self.ends.entry(first.until).or_default() += of_others;
        }
        self.keys.len() - before
    }
}

fn hash(dedupe: &Dedupe, content: Content<'_>) -> Option<KeyHash> {
    digest(&SHA256, &dedupe.key_of(content)?).as_ref().first_chunk().copied()
}

/// The nodes that answer for their own messages. For all others, their replicas do.
pub(crate) fn answering(view: &View) -> BTreeSet<NodeId> {
    // One whose disk has failed would go on reporting what its replica has finished since.
    let members = view.members().iter().map(|member| member.peer.id);
    members.filter(|node| view.serves_itself(*node)).chain([view.me()]).collect()
}

/// What a node stores of a topic, by owner, without the copies of nodes that were `asked` themselves.
pub(crate) fn parts(
    node: &Node,
    topic: &TopicName,
    asked: &BTreeSet<NodeId>,
) -> BTreeMap<NodeId, Arc<Topic>> {
    let broker: &Broker = &node.broker;
    let owned =
        broker.stored_parts(topic).into_iter().map(|part| (part.key().owner().map(NodeId::new), part));
    let wanted = owned.filter(|(owner, _)| owner.is_none_or(|owner| !asked.contains(&owner)));
    wanted.map(|(owner, part)| (owner.unwrap_or(node.mesh.node_id()), part)).collect()
}

/// Collect the keys of the messages from before a term.
///
/// For a live node that stays silent, its replicas answer in the end. They may lack its last messages, but a repeat that is stored
/// twice does less harm than a topic that takes nothing.
///
/// # Errors
/// This node's own disk cannot be read.
pub(crate) async fn inherit(
    node: &Arc<Node>,
    topic: TopicName,
    term: u64,
    dedupe: &Dedupe,
) -> Result<Inherited, String> {
    let collecting = Arc::clone(node);
    let began = Instant::now();
    let until = began.checked_add(Duration::from_millis(dedupe.within));
    let collect = async move {
        let (node, mut given_up) = (collecting, BTreeSet::new());
        loop {
            let asked = &answering(&node.mesh.view()) - &given_up;
            let question = KeysOf { asked, topic: topic.clone(), term, from: None };
            let ask_one = |node, other| ask_all_pages(node, other, question.clone());
            let answers = asking::for_each(&node, question.asked.iter().copied(), ask_one).await;
            if answers.iter().all(|(_, keys)| keys.is_ok()) {
                let held = Some((node.mesh.node_id(), node.broker.dedupe().hold()));
                let inherited = RwLock::new(Inherited { until, held, ..Inherited::default() });
                learn(&inherited, answers);
                return Ok(inherited.into_inner());
            }
            if began.elapsed() < PATIENCE {
                // It may be the last home, which is just stopping.
                sleep(RETRY).await;
                continue;
            }

            for (silent, why) in
                answers.iter().filter_map(|(other, keys)| Some((*other, keys.as_ref().err()?)))
            {
                if silent == node.mesh.node_id() {
                    return Err(format!("its home cannot read the latest messages: {why}"));
                }
                tracing::warn!(
                    "{} does not respond, so repeats in {topic} are recognised by its replicas' copies: {why}",
                    node.mesh.members().label(silent)
                );
                given_up.insert(silent);
            }
        }
    };
    let inherited = node.env.background.hand_over(Box::pin(collect)).await.map_err(|why| why.to_string())?;
    // Questions end with the node, and leave no word of it.
    if node.exit.is_told() { Err("its home is stopping".to_owned()) } else { inherited }
}

/// Ask the live nodes that have not told their keys. Publishes go on meanwhile.
pub(crate) async fn catch_up(node: &Arc<Node>, topic: &TopicName, term: u64, inherited: &RwLock<Inherited>) {
    let unheard = inherited.read().unheard(&node.mesh.view());
    let asked = inherited.read().heard.keys().copied().collect();
    let question = KeysOf { asked, topic: topic.clone(), term, from: None };
    let ask_one = |node, other| ask_all_pages(node, other, question.clone());
    learn(inherited, asking::for_each(node, unheard.into_iter(), ask_one).await);
}

/// All pages of one node's answer.
#[derive(Default)]
struct Answer {
    keys: Vec<Told>,
    /// By how much its clock is ahead of this node's. Negative if it is behind.
    ahead_ms: i64,
}

/// A key of an answer.
struct Told {
    hash: KeyHash,
    time: Option<NonZeroU64>,
    place: Place,
    until: Instant,
}

/// Add the answers that have come, and take from each key the time by which its node's clock may be behind.
///
/// Of more keys than the node has room for, the oldest are left out. No repeat of them gets through: the topic refuses publishes
/// until the oldest of the others has run out.
fn learn(inherited: &RwLock<Inherited>, answers: Vec<(NodeId, io::Result<Answer>)>) {
    let answers = Vec::from_iter(answers.into_iter().filter_map(|(node, answer)| Some((node, answer.ok()?))));
    let median = inherited.write().hear(&answers);

    let now = Instant::now();
    let corrected = |(_, Answer { keys, ahead_ms })| {
        let behind_ms = u64::try_from(median.saturating_sub(ahead_ms)).unwrap_or(0);
        let doubt = Duration::from_millis(behind_ms + Dedupe::CLOCK_TOLERANCE);
        keys.into_iter().filter_map(move |key| Some(Told { until: key.until.checked_sub(doubt)?, ..key }))
    };
    let mut keys = Vec::from_iter(answers.into_iter().flat_map(corrected).filter(|key| key.until > now));
    keys.sort_by_key(|key| std::cmp::Reverse(key.until));

    let mut room = inherited.read().held.as_ref().map_or(usize::MAX, |(_, held)| held.limit());
    for keys in keys.chunks(ADDED_AT_ONCE) {
        room = room.saturating_sub(inherited.write().add(keys));
        if room == 0 {
            break;
        }
    }
}

async fn ask_all_pages(node: Arc<Node>, other: NodeId, mut question: KeysOf) -> io::Result<Answer> {
    let (mut answer, limit) = (Answer::default(), node.broker.dedupe().hold().limit());
    loop {
        let Keys { keys, next, clock_ms, times } = match other == node.mesh.node_id() {
            true => read(&node, &question).await?,
            false => asking::ask(&node, other, &Request::Keys(question.clone()), PATIENCE).await?,
        };
        // The time until the other nodes have answered too must not make a key younger.
        let answered = Instant::now();
        let timed = keys.into_iter().zip(times);
        answer.keys.extend(timed.filter_map(|(Key { hash, place, left_ms }, time)| {
            Some(Told { hash, time, place, until: answered.checked_add(Duration::from_millis(left_ms))? })
        }));
        answer.ahead_ms = clock_ms.0.wrapping_sub(node.env.wall_ms()).cast_signed();
        if answer.keys.len() / 2 > limit {
            // No more are learnt.
            answer.keys.sort_by_key(|key| std::cmp::Reverse(key.until));
            answer.keys.truncate(limit);
        }
        if next <= question.from {
            return Ok(answer);
        }
        question.from = next;
    }
}

/// Read one page of the keys that this node stores.
pub(crate) async fn read(node: &Node, KeysOf { asked, topic, term, from }: &KeysOf) -> io::Result<Keys> {
    let none =
        || Keys { keys: Vec::new(), next: None, clock_ms: WallMs(node.env.wall_ms()), times: Vec::new() };
    let Some(dedupe) = node.broker.policies().dedupe(topic.as_str()) else { return Ok(none()) };
    if from.is_none() {
        // A repeat will be answered with `OK`. So what is staged has to be read too, and to be on two disks.
        drain::flush(&node.broker).await;
    }

    let (first_owner, first) = from.unwrap_or((NodeId::new(0), 0));
    for (&owner, part) in parts(node, topic, asked).range(first_owner..) {
        let first = if owner == first_owner && from.is_some() {
            first
        } else {
            part.first_recent(dedupe.within).await
        };
        let browsed = part.messages().browse(first, PAGE.0, PAGE.1).await?;
        if browsed.next == first {
            continue;
        }

        let deleted = node.mesh.names().deleted(topic, owner);
        let last_ahead_ms = part.last_ahead_ms().await?;
        let (now_ms, own_ahead_ms) = (WallMs(node.env.wall_ms()), node.clock_ahead_ms());
        let mut ages = KeyAges::at(now_ms.0);
        let key = |(sequence, frame): &(u64, bytes::Bytes)| {
            let message = MessageView::parse_frame(frame).filter(|_| !deleted.contains(*sequence))?;
            let place =
                Place { owner, term: Gate::term_of(message.headers), sequence: *sequence, is_repeat: true };
            let late_ms = Gate::ahead_ms(message.headers).max(last_ahead_ms).saturating_sub(own_ahead_ms);
            let stored_ms = WallMs(message.timestamp.unsigned_abs() / 1_000_000).minus(late_ms);
            let age_ms = ages.of_previous(stored_ms.0)?;
            let left_ms = dedupe.within.checked_sub(age_ms).filter(|_| place.term < *term)?;
            Some((
                Key { hash: hash(&dedupe, message.content())?, place, left_ms },
                Dedupe::time_of(message.headers),
            ))
        };
        let (keys, times) = browsed.messages.iter().rev().filter_map(key).unzip();
        return Ok(Keys { keys, next: Some((owner, browsed.next)), clock_ms: now_ms, times });
    }
    Ok(none())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a key is inherited that has a minute left by the first of these clocks.
    fn is_inherited(clocks: &[i64]) -> bool {
        let mut answers =
            Vec::from_iter(clocks.iter().map(|&ahead_ms| Answer { keys: Vec::new(), ahead_ms }));
        let place = Place { owner: NodeId::new(1), term: 1, sequence: 1, is_repeat: true };
        answers[0].keys.push(Told {
            hash: [0; 16],
            time: None,
            place,
            until: Instant::now() + Duration::from_secs(60),
        });
        let inherited = RwLock::default();
        learn(&inherited, (1..).map(NodeId::new).zip(answers.into_iter().map(Ok)).collect());
        !inherited.into_inner().keys.is_empty()
    }

    #[test]
    fn a_key_ends_early_by_as_much_as_clocks_can_differ_unnoticed() {
        assert!(!is_inherited(&[-58_000, 0]));
    }

    #[test]
    fn a_slow_clock_keeps_no_key_for_longer() {
        assert!(!is_inherited(&[-90_000, 0]));
        assert!(!is_inherited(&[0, 90_000, 90_000]));
        assert!(is_inherited(&[-3_000, 0]));
    }

    #[test]
    fn one_wrong_clock_of_three_takes_no_key_from_the_others() {
        assert!(is_inherited(&[0, 0, 3_600_000]));
        assert!(is_inherited(&[0, 0, -3_600_000]));
    }
}
