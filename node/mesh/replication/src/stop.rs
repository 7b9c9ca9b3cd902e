//! A stop: the node waits until others have its unfinished messages, or its time is up. The control [decides](Fate) that.

use std::{
    cmp::Reverse,
    fmt::{self, Display},
    sync::atomic::Ordering,
    time::Duration,
};

use bruit_control::{Control, Fate};
use bruit_env::Backoff;
use bruit_gossip::NodeId;
use bruit_wire::human::{counted, grouped};
use tokio::time::{Instant, sleep};

use super::Replication;

/// The pause between two looks. A single restart waits for one round trip.
const LOOK: Backoff = Backoff::millis(1, 50);
/// How long the replicas get to respond, even if running jobs have used up the stop's time.
const LAST_WORD: Duration = Duration::from_secs(2);
/// For how long nothing may advance. Gossip marks a node down sooner, and a takeover that has to wait is due sooner.
const STALLED: Duration = Duration::from_secs(10);
/// After how long the log says what the node waits for.
const NOTICEABLE: Duration = Duration::from_millis(500);
/// How many topics of one owner are named.
const NAMED_MAX: usize = 3;

/// Unfinished messages of one owner that a node has not passed on.
#[derive(Debug)]
pub struct Unpassed {
    pub owner: NodeId,
    /// With their numbers of messages, the fullest first.
    topics: Vec<(String, u64)>,
    why: Why,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Why {
    NoHeir,
    OutOfTime,
    Stalled,
    Unreplicated,
}

impl Unpassed {
    /// `None` if the topics have no messages.
    fn new(owner: NodeId, topics: impl Iterator<Item = (String, u64)>, why: Why) -> Option<Self> {
        let mut topics = Vec::from_iter(topics.filter(|(_, count)| *count > 0));
        topics.sort_by_key(|(_, count)| Reverse(*count));
        (!topics.is_empty()).then_some(Self { owner, topics, why })
    }

    pub fn messages(&self) -> u64 {
        self.topics.iter().map(|(_, count)| count).sum()
    }
}

impl Display for Unpassed {
    /// Writes `(5,000 in orders, 3 in mail): no other node could take them`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = self.topics.iter().take(NAMED_MAX);
        let mut parts =
            Vec::from_iter(named.map(|(topic, count)| format!("{} in {topic}", grouped(*count as f64))));
        if self.topics.len() > NAMED_MAX {
            parts.push(counted((self.topics.len() - NAMED_MAX) as u64, "more topic"));
        }
        let why = match self.why {
            Why::NoHeir => "no node that stays could take them",
            Why::OutOfTime => "--stop-timeout ran out before another node had them all",
            Why::Stalled => "the nodes that could take them made no progress",
            Why::Unreplicated => "they are not replicated",
        };
        write!(f, "({}): {why}", parts.join(", "))
    }
}

#[doc(hidden)]
impl Replication {
    /// Tell the other nodes that this one stops, and begin to pass on the messages of which it has the last copy in reach.
    pub fn begin_stop(&self) {
        self.state.lock().control.begin_stop();
        self.stop.tell();
        self.woken.notify_one();
    }

    /// Once publishes are refused: wait until nodes that stay have all unfinished messages, but not beyond the `deadline`.
    /// Return those that may be only here.
    #[bruit_env::compiled_once]
    pub async fn pass_on(&self, deadline: Instant) -> Vec<Unpassed> {
        if self.mesh.has_left() || self.is_standalone() {
            return Vec::new();
        }
        self.state.lock().control.close();
        self.woken.notify_one();

        let began = Instant::now();
        let deadline = deadline.max(began + LAST_WORD);
        let (mut pause, mut has_said) = (LOOK.first, false);
        let (mut progress, mut advanced) = ((0, 0), began);
        loop {
            let (now, patience) = (Instant::now(), STALLED + self.extra_time());
            let why = if now >= advanced + patience { Why::Stalled } else { Why::OutOfTime };
            {
                // One lock for the look and the decision: a replica that stops in between must not be relieved.
                let state = &mut *self.state.lock();
                let left = self.not_passed_on(&state.control, why);
                let pending = left.iter().filter(|it| it.why == why).map(Unpassed::messages).sum();
                if pending == 0 || why == Why::Stalled || now >= deadline {
                    state.control.finish_stop();
                    return left.into_iter().chain(self.unreplicated()).collect();
                }

                let bytes = state.outbound.values().map(|(task, _)| task.bytes_left.load(Ordering::Relaxed));
                if std::mem::replace(&mut progress, (pending, bytes.sum::<u64>())) != progress {
                    advanced = now;
                }
                if now >= began + NOTICEABLE && !std::mem::replace(&mut has_said, true) {
                    let messages = counted(pending, "unfinished message");
                    tracing::info!("stopping: waiting until a node that stays has {messages}");
                }
            }
            sleep(pause).await;
            pause = LOOK.after(pause);
        }
    }

    /// The replicated messages that are not safe yet. Those that still may become so get `why_pending`.
    fn not_passed_on(&self, control: &Control, why_pending: Why) -> Vec<Unpassed> {
        let (broker, me) = (&self.broker, self.mesh.node_id());
        let owners = [me].into_iter().chain(broker.replica_owners().into_iter().map(NodeId::new));
        let unpassed = owners.filter_map(|owner| {
            let why = match control.fate(owner) {
                Fate::Safe => return None,
                Fate::Pending => why_pending,
                Fate::Stranded => Why::NoHeir,
            };
            if owner == me {
                let topics = broker.topics().filter(|topic| topic.is_replicated());
                return Unpassed::new(me, topics.map(|it| (it.name().to_string(), it.backlog_count())), why);
            }
            let copies = broker.replicas_of(owner.bits());
            Unpassed::new(
                owner,
                copies.map(|it| (it.name().to_string(), broker.replica_unfinished(&it))),
                why,
            )
        });
        unpassed.collect()
    }

    /// The messages that are to have no copy. Passing them on would make every restart move them.
    fn unreplicated(&self) -> Option<Unpassed> {
        let topics = self.broker.topics().filter(|it| !it.is_replicated() && !it.name().is_ephemeral());
        let counts = topics.map(|topic| (topic.name().to_string(), topic.backlog_count()));
        Unpassed::new(self.mesh.node_id(), counts, Why::Unreplicated)
    }
}
