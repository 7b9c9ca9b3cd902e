//! For how long each channel has been watched without a sign of use. Pure.
//!
//! A node's interest may cover channels that it does not use, so a live node is asked instead. One that has gone or restarted
//! cannot be asked, and then counts as having used all that its interest covered.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_gossip::{ChannelHash, Interest, Name, NodeId};
use bruit_wire::MeshMs;
use serde::{Deserialize, Serialize};

/// The most that counts of the time between two looks. For the rest, the process has stood still.
const STEP_MAX: Duration = Duration::from_secs(2);

/// One process of a member: its id and generation.
pub(crate) type Life = (NodeId, u64);

/// A channel under the policy.
#[derive(Clone, Copy)]
pub(crate) struct Watched {
    pub(crate) limit: Duration,
    /// Its last deletion, which tells it from earlier channels of that name.
    pub(crate) deleted_ms: MeshMs,
}

/// What one node hands on to another that has not watched for as long.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IdleTime {
    name: Name,
    deleted_ms: MeshMs,
    idle: Duration,
}

pub(crate) struct Idleness {
    /// By the monotonic clock.
    looked_at: Duration,
    /// How much time has been watched. All other times are readings of this.
    clock: Duration,
    channels: BTreeMap<Name, Channel>,
    live: BTreeMap<Life, Member>,
    /// The interests of the lives that have ended.
    gone: Coverage,
    has_inherited: bool,
}

struct Channel {
    watched: Watched,
    /// For how long it has been watched, here or by a peer.
    age: Age,
    /// The latest use that a node has told of.
    used: Option<Age>,
}

/// Something that was so `old` `at` some time. It may be older than the clock.
#[derive(Clone, Copy)]
struct Age {
    old: Duration,
    at: Duration,
}

impl Age {
    fn by(self, clock: Duration) -> Duration {
        self.old.saturating_add(clock - self.at)
    }
}

#[derive(Default)]
struct Member {
    interest: Interest,
    earlier: Coverage,
}

/// When each channel was last covered by an interest. `None` stands for all channels.
#[derive(Default, Clone)]
struct Coverage(BTreeMap<Option<ChannelHash>, Duration>);

impl Coverage {
    fn add(&mut self, interest: &Interest, clock: Duration) {
        match interest.hashes() {
            Some(hashes) => self.0.extend(hashes.iter().map(|hash| (Some(*hash), clock))),
            None => self.0.extend([(None, clock)]),
        }
    }

    fn add_member(&mut self, member: &Member, clock: Duration) {
        for (hash, at) in &member.earlier.0 {
            let latest = self.0.entry(*hash).or_default();
            *latest = (*latest).max(*at);
        }
        self.add(&member.interest, clock);
    }

    fn latest(&self, name: &Name) -> Option<Duration> {
        self.0.get(&Some(hash_of(name))).max(self.0.get(&None)).copied()
    }
}

pub(super) fn hash_of(name: &Name) -> ChannelHash {
    ChannelHash::of(name.topic.as_str(), name.channel.as_ref().map_or("", |it| it.as_str()))
}

impl Idleness {
    pub(crate) fn new(now: Duration) -> Self {
        let (clock, channels, live, gone) = Default::default();
        Self { looked_at: now, clock, channels, live, gone, has_inherited: false }
    }

    /// Count the time since the last look, and note who is `live`. `interest` is the last that a life has announced.
    pub(crate) fn look<'a>(
        &mut self,
        now: Duration,
        live: &BTreeSet<Life>,
        interest: impl Fn(Life) -> Option<&'a Interest>,
    ) {
        self.clock += now.saturating_sub(self.looked_at).min(STEP_MAX);
        self.looked_at = now;

        for life in live {
            self.live.entry(*life).or_default();
        }
        self.live.retain(|life, member| {
            if let Some(interest) = interest(*life).filter(|it| **it != member.interest) {
                member.earlier.add(&member.interest, self.clock);
                member.interest = interest.clone();
            }
            if !live.contains(life) {
                self.gone.add_member(member, self.clock);
            }
            live.contains(life)
        });
    }

    /// Watch these channels from now on. One that is left out begins anew when it comes back.
    pub(crate) fn watch(&mut self, channels: BTreeMap<Name, Watched>) {
        let hashes = BTreeSet::from_iter(channels.keys().map(hash_of));
        for coverage in self.live.values_mut().map(|it| &mut it.earlier).chain([&mut self.gone]) {
            coverage.0.retain(|hash, _| hash.is_none_or(|hash| hashes.contains(&hash)));
        }

        self.channels
            .retain(|name, old| channels.get(name).is_some_and(|it| it.deleted_ms == old.watched.deleted_ms));
        let age = Age { old: Duration::ZERO, at: self.clock };
        for (name, watched) in channels {
            self.channels.entry(name).or_insert(Channel { watched, age, used: None }).watched = watched;
        }
    }

    /// Note that a node has used a channel so long `ago`.
    pub(crate) fn note_use(&mut self, name: &Name, ago: Duration) {
        if let Some(channel) = self.channels.get_mut(name)
            && channel.used.is_none_or(|known| ago < known.by(self.clock))
        {
            channel.used = Some(Age { old: ago, at: self.clock });
        }
    }

    /// The channels that are to go, unless a live node knows of a use.
    pub(crate) fn due(&self) -> impl Iterator<Item = &Name> {
        self.channels.iter().filter(|(name, it)| self.is_due(name, it.watched)).map(|(name, _)| name)
    }

    /// The same for one channel, as it is `now`.
    pub(crate) fn is_due(&self, name: &Name, now: Watched) -> bool {
        let channel = self.channels.get(name).filter(|it| it.watched.deleted_ms == now.deleted_ms);
        channel.is_some_and(|channel| self.idle(name, channel, &self.gone) >= now.limit)
    }

    /// What a peer can rely on. It has not seen what the live nodes have announced, and they may go before it asks them.
    pub(crate) fn to_hand_on(&self) -> impl Iterator<Item = IdleTime> {
        let mut all = self.gone.clone();
        self.live.values().for_each(|member| all.add_member(member, self.clock));
        let times = self.channels.iter().map(move |(name, channel)| IdleTime {
            name: name.clone(),
            deleted_ms: channel.watched.deleted_ms,
            idle: self.idle(name, channel, &all),
        });
        times.filter(|it| !it.idle.is_zero())
    }

    /// Count what a peer has watched. It has to be asked after this node has begun, so that no time lies between the two.
    pub(crate) fn inherit(&mut self, times: Vec<IdleTime>) {
        self.has_inherited = true;
        for IdleTime { name, deleted_ms, idle } in times {
            if let Some(channel) =
                self.channels.get_mut(&name).filter(|it| it.watched.deleted_ms == deleted_ms)
            {
                channel.age = Age { old: idle.max(channel.age.by(self.clock)), at: self.clock };
            }
        }
    }

    /// Whether a peer may know more of its channels.
    pub(crate) fn wants_to_inherit(&self) -> bool {
        !self.has_inherited && !self.channels.is_empty()
    }

    /// For how long this node itself has watched.
    pub(crate) const fn watched_for(&self) -> Duration {
        self.clock
    }

    fn idle(&self, name: &Name, channel: &Channel, coverage: &Coverage) -> Duration {
        let uses =
            [coverage.latest(name).map(|at| self.clock - at), channel.used.map(|it| it.by(self.clock))];
        uses.into_iter().flatten().fold(channel.age.by(self.clock), Duration::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Watched = Watched { limit: Duration::from_secs(60), deleted_ms: MeshMs::ZERO };

    fn name() -> Name {
        Name::channel("t".parse().unwrap(), "c".parse().unwrap())
    }

    fn consuming() -> Interest {
        Interest::new(0, [hash_of(&name())])
    }

    fn watching() -> Idleness {
        let mut idleness = Idleness::new(Duration::ZERO);
        idleness.watch([(name(), MINUTE)].into());
        idleness
    }

    /// Let `seconds` pass beside one peer in this `generation`.
    fn pass(idleness: &mut Idleness, seconds: u64, generation: u64, interest: &Interest) {
        let peer = (NodeId::new(7), generation);
        for _ in 0..seconds {
            let now = idleness.looked_at + Duration::from_secs(1);
            idleness.look(now, &[peer].into(), |life| (life == peer).then_some(interest));
        }
    }

    /// After how many more seconds the channel is due, if the peer is in this `generation` and consumes nothing.
    fn due_in(mut idleness: Idleness, generation: u64) -> u64 {
        let mut seconds = 0;
        while idleness.due().next().is_none() {
            pass(&mut idleness, 1, generation, &Interest::default());
            seconds += 1;
        }
        seconds
    }

    #[test]
    fn time_in_which_the_process_stood_still_does_not_count() {
        let mut idleness = watching();
        idleness.look(Duration::from_secs(3600), &BTreeSet::new(), |_| None);
        assert_eq!(due_in(idleness, 1), 58);
    }

    #[test]
    fn an_interest_counts_only_once_its_node_cannot_be_asked() {
        let all = Interest::new(0, (0..200).map(|it| ChannelHash::of("other", &it.to_string())));
        let other = Interest::new(0, [ChannelHash::of("t", "other")]);
        for (interest, generation, left) in
            [(consuming(), 1, 10), (consuming(), 2, 61), (all, 2, 61), (other, 2, 10)]
        {
            let mut idleness = watching();
            pass(&mut idleness, 50, 1, &interest);
            assert_eq!(due_in(idleness, generation), left);
        }
    }

    #[test]
    fn a_consumer_that_left_before_its_node_counts_until_it_left() {
        let mut idleness = watching();
        pass(&mut idleness, 30, 1, &consuming());
        pass(&mut idleness, 20, 1, &Interest::default());
        idleness.watch([(name(), MINUTE)].into());
        assert_eq!(due_in(idleness, 2), 41);
    }

    #[test]
    fn the_latest_use_of_all_nodes_counts() {
        let mut idleness = watching();
        pass(&mut idleness, 60, 1, &consuming());
        for ago in [40, 15, u64::MAX] {
            idleness.note_use(&name(), Duration::from_secs(ago));
        }
        assert_eq!(due_in(idleness, 1), 45);
    }

    #[test]
    fn another_limit_keeps_the_count_and_another_channel_of_the_name_does_not() {
        let longer = Watched { limit: Duration::from_secs(90), ..MINUTE };
        for (watched, left) in [(longer, 40), (Watched { deleted_ms: MeshMs(1), ..MINUTE }, 60)] {
            let mut idleness = watching();
            pass(&mut idleness, 50, 1, &Interest::default());
            idleness.watch([(name(), watched)].into());
            assert_eq!(due_in(idleness, 1), left);
        }
    }

    #[test]
    fn a_new_node_inherits_only_time_in_which_no_interest_covered_the_channel() {
        for (interest, left) in [(Interest::default(), 10), (consuming(), 60)] {
            let (mut old, mut new) = (watching(), watching());
            pass(&mut old, 50, 1, &interest);
            new.inherit(old.to_hand_on().collect());
            assert_eq!(due_in(new, 1), left);
        }
    }
}
