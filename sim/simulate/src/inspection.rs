//! Reads the journals of running nodes from outside, for the audit. No time passes meanwhile, so all are read at one moment.
//!
//! The journal's own recovery says what a start would make of a disk. It trusts indexes, so the [`segments`] are read
//! as well: they say which number each message has, and whether its record is whole.

mod read_only;
mod segments;

use std::{collections::BTreeMap, path::Path, sync::Arc};

use bruit_env::Env;
use bruit_gossip::{Identity, NodeId};
use bruit_journal::{JournalConfig, Opened, checkpoint::ChannelState, ranges::RangeSet};
use bruit_machine::disk::SimDisk;
use bruit_plans::{
    audit::{Copy, DiskState, Disks},
    ledger::fingerprint,
};
use futures_util::future::LocalBoxFuture;
use tracing::{instrument::WithSubscriber, subscriber::NoSubscriber};

use self::{
    read_only::ReadOnly,
    segments::{Number, Segments},
};
use crate::host::DATA;

/// The file with a node's id.
const IDENTITY: &str = "node";

pub(crate) struct Inspection {
    /// Recovery needs one. Its disk is replaced.
    env: Env,
    nodes: Vec<Inspected>,
    /// The numbers under which each body was ever seen on a disk. A publish that was retried may have several.
    numbers: BTreeMap<u64, Vec<Number>>,
}

struct Inspected {
    disk: SimDisk,
    segments: Segments,
    /// By owner and topic.
    shares: BTreeMap<u64, BTreeMap<String, Share>>,
}

/// What a disk has of one owner's topic.
struct Share {
    present: RangeSet,
    /// What each channel has finished. A channel of dead letters has finished all that it does not hold.
    finished: BTreeMap<String, RangeSet>,
}

impl Inspection {
    pub(crate) fn new(env: Env, disks: &[SimDisk]) -> Self {
        let inspected = |disk: &SimDisk| Inspected {
            disk: disk.clone(),
            segments: Segments::default(),
            shares: BTreeMap::new(),
        };
        Self { env, nodes: disks.iter().map(inspected).collect(), numbers: BTreeMap::new() }
    }

    fn share(&self, node: usize, topic: &str, number: Number) -> Option<&Share> {
        self.nodes[node].shares.get(&number.owner)?.get(topic)
    }

    fn numbers(&self, body: u64) -> &[Number] {
        self.numbers.get(&body).map_or(&[], Vec::as_slice)
    }

    fn numbers_in(&self, topic: &str, body: u64) -> Vec<Number> {
        let topic = fingerprint(topic.as_bytes());
        self.numbers(body).iter().copied().filter(|number| number.topic == topic).collect()
    }
}

impl Disks for Inspection {
    fn read(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            for node in &mut self.nodes {
                let id = node.id();
                node.segments.read(&node.disk, id, usize::MAX, &mut self.numbers);
                node.shares = node.recover(id, &self.env).await;
            }
        })
    }

    fn copy(&self, node: usize, topic: &str, body: u64) -> Copy {
        let is_listed = |number: &&Number| {
            self.share(node, topic, **number).is_some_and(|share| share.present.contains(number.sequence))
        };
        let segments = &self.nodes[node].segments;
        if self.numbers_in(topic, body).iter().filter(is_listed).any(|number| segments.has(body, *number)) {
            Copy::Intact
        } else if segments.has_damaged(body) {
            Copy::Damaged
        } else {
            Copy::Absent
        }
    }

    fn standing(&self, node: usize, topic: &str, channel: &str, body: u64) -> DiskState {
        let standing = |number: &Number| {
            let Some(share) = self.share(node, topic, *number) else { return DiskState::Open };
            let has_finished = |channel: &str| Some(share.finished.get(channel)?.contains(number.sequence));
            match (has_finished(&format!("{channel}.dead")), has_finished(channel)) {
                (Some(false), _) => DiskState::DeadLetter,
                (_, Some(true)) => DiskState::Finished,
                _ => DiskState::Open,
            }
        };
        match &self.numbers_in(topic, body)[..] {
            [number] => standing(number),
            // Of several attempts at a publish, one that was never acknowledged may rightly be given up.
            several => match several.iter().filter(|it| standing(it) == DiskState::DeadLetter).count() {
                0 => DiskState::Open,
                dead if dead == several.len() => DiskState::DeadLetter,
                _ => DiskState::PartlyDead,
            },
        }
    }

    fn is_on_its_way_to(&self, topic: &str, body: u64) -> bool {
        let is_stored = |number: &Number| self.nodes.iter().any(|node| node.segments.has(body, *number));
        self.numbers_in(topic, body).is_empty() && self.numbers(body).iter().any(is_stored)
    }

    fn has_copies(&self, node: usize, owner: &str, topic: &str) -> bool {
        let shares = owner.parse().ok().and_then(|owner: NodeId| self.nodes[node].shares.get(&owner.bits()));
        shares.and_then(|shares| shares.get(topic)).is_some_and(|share| !share.present.is_empty())
    }

    fn numbers_of(&self, body: u64) -> String {
        Vec::from_iter(self.numbers(body).iter().map(|it| format!("{:016x}/{}", it.owner, it.sequence)))
            .join(", ")
    }

    fn has_just_written(&mut self, node: usize, body: u64, latest: usize) -> bool {
        let node = &mut self.nodes[node];
        node.segments.read(&node.disk, node.id(), latest, &mut self.numbers);
        self.numbers.get(&body).into_iter().flatten().any(|number| node.segments.has(body, *number))
    }
}

impl Inspected {
    /// The id of the node whose disk this is; 0 while the disk is empty.
    fn id(&self) -> u64 {
        let identity = self.disk.inspect(&Path::new(DATA).join(IDENTITY), Identity::from_bytes);
        identity.and_then(Result::ok).map_or(0, |identity| identity.id.bits())
    }

    async fn recover(&self, id: u64, env: &Env) -> BTreeMap<u64, BTreeMap<String, Share>> {
        let env = Env { disk: Arc::new(ReadOnly(self.disk.clone())), ..env.clone() };
        let config = JournalConfig::default();
        // What recovery logs is not the node's doing.
        let opened =
            bruit_journal::open(&config, DATA.into(), env).with_subscriber(NoSubscriber::new()).await;
        let Opened { recovered, replicas, .. } =
            opened.expect("a journal that this version wrote can be read");

        let mut shares: BTreeMap<u64, BTreeMap<String, Share>> = BTreeMap::new();
        for topic in recovered.topics {
            let share = Share::new(topic.runs.numbers(), &topic.state.channels, &topic.lost);
            shares.entry(id).or_default().insert(topic.state.name, share);
        }
        for key in replicas.keys_after("", usize::MAX) {
            let channels = replicas.state(&key).map(|state| state.channels).unwrap_or_default();
            let share = Share::new(replicas.present(&key), &channels, &RangeSet::default());
            shares.entry(key.owner().unwrap_or(id)).or_default().insert(key.name().to_string(), share);
        }
        shares
    }
}

impl Share {
    /// `lost` are the numbers that a cursor has passed, although the node knows that they are not finished.
    fn new(present: RangeSet, channels: &[ChannelState], lost: &RangeSet) -> Self {
        let finished = |channel: &ChannelState| {
            let mut finished: RangeSet =
                channel.finished.iter().copied().chain([(0, channel.next)]).collect();
            for held in &channel.held {
                finished.remove(held.first, held.first.saturating_add(held.count));
            }
            let follows_topic = channel.next < u64::MAX;
            (channel.name.clone(), if follows_topic { finished.difference(lost) } else { finished })
        };
        Self { present, finished: channels.iter().map(finished).collect() }
    }
}
