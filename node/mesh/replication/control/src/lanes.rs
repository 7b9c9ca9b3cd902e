//! The server's side: which streams each lane needs, and when a replica may go.

use std::{collections::BTreeMap, time::Duration};

use bruit_gossip::{MemberState, NodeId};

use crate::{
    Action, Comparison, Control, Lane, Progress, ReleaseState, Round, Share, Stream, StreamId, Time,
    facts::Node,
    passed_over::{ANSWER, End, PassedOver, SHUNNED},
    placement::{self, Candidate, Outlook},
};

/// For how long publishers wait for the handshake, once a node has answered.
const HANDSHAKE: Duration = Duration::from_secs(2);
/// How long a node has to be a member before copies move to it for its rank.
const ESTABLISHED: Duration = Duration::from_secs(60);
/// How many further nodes a drain tries when its replicas will not take the history.
const HISTORY_TRIES: usize = 3;

/// By replica and owner: the share that a stream has to carry.
type Routes = BTreeMap<(NodeId, NodeId), Share>;

impl Control {
    /// Open, restart and release streams, so that every lane has the replicas of its plan.
    pub(crate) fn tend_lanes(&mut self) -> Vec<Action> {
        self.end_dead_streams();
        self.judge_pace();

        let (mut routes, mut actions) = (Routes::new(), Vec::new());
        for owner in self.lanes.keys().copied().collect::<Vec<_>>() {
            self.tend_search(owner);
            self.update_holders(owner);
            self.update_plan(owner);
            self.tend_places(owner);
            self.give_up_late(owner);
            routes.extend(self.shares(owner).into_iter().map(|(node, share)| ((node, owner), share)));
            if self.lane(owner).is_unloaded && !self.is_fetching(owner) {
                actions.push(Action::Reload(owner));
            }
        }

        self.follow(routes);
        for id in self.streams.keys().copied().collect::<Vec<_>>() {
            self.update_standing(id);
        }
        actions
    }

    /// End the streams whose replica is gone, and those that began before messages were fetched from another one.
    fn end_dead_streams(&mut self) {
        let is_alive = |stream: &Stream| {
            let node = self.facts.working(stream.peer.id);
            let fetched = self.lanes.get(&stream.owner).map(|lane| lane.fetched);
            let is_stale = stream.heard().zip(fetched).is_some_and(|(heard, fetched)| heard < fetched);
            node.is_some_and(|node| node.peer.generation == stream.peer.generation)
                && (!is_stale || self.is_fetching(stream.owner))
        };
        let dead: Vec<StreamId> =
            self.streams.iter().filter(|(_, it)| !is_alive(it)).map(|(id, _)| *id).collect();
        self.streams.retain(|id, _| !dead.contains(id));
    }

    fn is_fetching(&self, owner: NodeId) -> bool {
        self.streams_of(owner).any(|(_, stream)| stream.is_fetching())
    }

    fn update_holders(&mut self, owner: NodeId) {
        let Self { facts, lanes, .. } = self;
        let Some(Lane { holders, passed_over, search, .. }) = lanes.get_mut(&owner) else { return };
        passed_over
            .retain(|id, one| facts.nodes.get(id).is_some_and(|node| node.peer.generation == one.generation));
        // A drain goes on trying, since it cannot end before every holder is heard.
        let is_futile = facts.is_full(facts.me) && !facts.is_draining();
        passed_over.values_mut().for_each(|one| one.wait_for_room(is_futile, facts.now));

        let is_news = |node: &NodeId| passed_over.get(node).is_none_or(|one| one.may_be_contacted(facts.now));
        holders.extend(facts.announcers(owner).filter(is_news));
        facts.announcers(owner).for_each(|node| search.keep_holder(node));
    }

    /// How many full replicas an owner should have. A node that is being drained needs one more, as it will not count itself.
    pub(crate) fn wanted(&self, owner: NodeId) -> usize {
        let has_holders = self.lanes.get(&owner).is_some_and(|lane| !lane.holders.is_empty());
        let is_worth_it =
            self.owners.get(&owner).is_none_or(|it| it.needs_replicas(owner, has_holders, &self.facts));
        match self.wishes.others {
            0 => 0,
            _ if !is_worth_it => 0,
            others => others + usize::from(self.facts.is_draining()),
        }
    }

    /// How many full replicas to plan: those wanted, and the further nodes that a drain tries while no replica takes all history.
    fn width(&self, owner: NodeId) -> usize {
        let finals = self.streams_of(owner).filter(|(_, stream)| stream.share == Share::Full);
        let finals: Vec<Comparison> =
            finals.filter_map(|(_, it)| it.comparison).filter(|it| it.is_final).collect();
        let wanted = self.wanted(owner);
        let seeks_room = self.facts.is_draining() && wanted > 0 && finals.iter().all(|it| it.history > 0);
        if seeks_room { (finals.len() + 1).clamp(wanted, wanted + HISTORY_TRIES) } else { wanted }
    }

    fn update_plan(&mut self, owner: NodeId) {
        let width = self.width(owner);
        let count = width + if width > 0 { self.facts.extra_copies } else { 0 };
        let plan = match self.facts.nodes.get(&self.facts.me).filter(|_| count > 0) {
            Some(me) => {
                let nodes = self.facts.keepers().filter(|node| self.may_try(owner, node.peer.id));
                let candidates = nodes.filter_map(|node| self.candidate(owner, node));
                placement::plan(owner, me, candidates.collect(), count)
            }
            None => Vec::new(),
        };
        self.lanes.entry(owner).and_modify(|lane| lane.plan = plan);
    }

    pub(crate) fn candidate<'a>(&self, owner: NodeId, node: &'a Node) -> Option<Candidate<'a>> {
        let (id, now, lane) = (node.peer.id, self.facts.now, self.lane(owner));
        let passed_over = lane.passed_over.get(&id);
        if !self.could_keep(owner, node) || passed_over.is_some_and(|one| now < one.last_resort) {
            return None;
        }
        let is_holder = lane.holders.contains(&id);
        let is_avoided =
            (!is_holder && lane.search.avoids(id, now, self.overload)) || lane.trials.rules_out(id);
        // In a partition, the suspects are the nodes that would be tried in vain.
        let is_suspect = !is_holder && node.state == MemberState::Suspect;
        let is_member = self.arrivals.get(&id).is_some_and(|(_, since)| now >= *since + ESTABLISHED);
        let outlook = if self.stream_to(owner, id).is_some_and(|(_, it)| self.is_silent(it)) {
            Outlook::Silent
        } else if is_avoided || is_suspect || passed_over.is_some_and(|one| now < one.until) {
            Outlook::PassedOver
        } else {
            Outlook::Good
        };
        Some(Candidate {
            node,
            outlook,
            is_usable: outlook != Outlook::Silent
                && !is_avoided
                && passed_over.is_none_or(|one| one.is_usable(now)),
            latency: self.latencies.of(id, is_holder && !lane.places.is_stand_in(id)),
            is_established: is_member || (is_holder && !lane.places.is_stand_in(id)),
        })
    }

    /// Whether a node that takes copies would take this owner's from this node, sooner or later.
    pub(crate) fn could_keep(&self, owner: NodeId, node: &Node) -> bool {
        let id = node.peer.id;
        let has_refused = |one: &PassedOver| one.has_refused && self.facts.now < one.until;
        id != owner
            && self.may_copy(self.facts.me, node)
            && !self.lane(owner).passed_over.get(&id).is_some_and(has_refused)
            && !self.streams.values().any(|stream| stream.peer.id == id && stream.is_out_of_room)
            && !self.is_ruled_out_by_stop(owner, node)
    }

    /// The share that the plan gives a node, if any.
    pub(crate) fn planned(&self, owner: NodeId, node: NodeId) -> Option<Share> {
        let position = self.lane(owner).plan.iter().position(|planned| *planned == node)?;
        Some(position.checked_sub(self.width(owner)).map_or(Share::Full, |beyond| Share::Extra(beyond + 1)))
    }

    /// The nodes to which a lane needs a stream, and what each gets.
    fn shares(&self, owner: NodeId) -> BTreeMap<NodeId, Share> {
        let (lane, now) = (self.lane(owner), self.facts.now);
        // Others serve the messages of a node that has left or failed, once it sends them nothing more.
        if self.facts.has_left || self.facts.has_failed {
            return BTreeMap::new();
        }

        let is_reachable = |id: &&NodeId| {
            self.facts.working(**id).is_some()
                && lane.passed_over.get(id).is_none_or(|one| one.may_be_contacted(now))
        };
        let mut shares: BTreeMap<_, _> =
            lane.holders.iter().filter(is_reachable).map(|id| (*id, Share::Progress)).collect();

        // A stand-in that is no longer needed does not go on catching up. On a full line, its comparison may take long.
        for (_, stream) in self.streams_of(owner) {
            let is_catching_up = self.lacking(stream).map_or(self.is_line_full(), |lacking| lacking > 0);
            let is_spare = is_catching_up && self.is_spare(owner, stream.peer.id);
            shares.insert(stream.peer.id, if is_spare { Share::Progress } else { stream.share });
        }

        for node in &lane.plan {
            let Some(planned) = self.planned(owner, *node) else { continue };
            let share = shares.entry(*node).or_insert(planned);
            // A replica gets more at once, but less only when those in front of it have everything.
            if planned < *share || (planned > *share && self.keepers_lack_nothing(owner, planned)) {
                *share = planned;
            }
        }
        shares
    }

    /// End the streams that carry something else than their route says, and open the missing ones.
    fn follow(&mut self, mut routes: Routes) {
        self.streams.retain(|_, stream| {
            let key = (stream.peer.id, stream.owner);
            routes.get(&key) == Some(&stream.share) && routes.remove(&key).is_some()
        });

        for ((node, owner), share) in routes {
            let Some(peer) = self.facts.nodes.get(&node).map(|node| node.peer) else { continue };
            self.note_attempt(owner, node);
            let id = StreamId(self.next_number());
            self.streams.insert(id, Stream::open(peer, owner, share, self.facts.now));
        }
    }

    /// Take a replica that no plan names one step towards its release, or back.
    fn update_standing(&mut self, id: StreamId) {
        let stream = &self.streams[&id];
        let Stream { owner, share, standing, .. } = *stream;
        if standing == ReleaseState::Released {
            return;
        }
        // The plan leaves out a slow replica only for the moment. If it is slow because it catches up, a release would make it
        // begin again and again.
        let is_replaced = || {
            self.planned(owner, stream.peer.id).is_none()
                && !stream.is_slow
                && self.is_heard(stream)
                && self.keepers_lack_nothing(owner, share)
        };
        // A replica that stops with this node may come back with it, and would have to get everything again.
        if self.is_stopping() || !is_replaced() {
            return self.set_standing(id, ReleaseState::Stays);
        }

        if standing == ReleaseState::Stays {
            self.set_standing(id, ReleaseState::StandsDown);
            return self.review(owner);
        }
        if self.history_is_safe(owner, id) == Some(true) {
            self.set_standing(id, ReleaseState::Released);
        }
    }

    fn set_standing(&mut self, id: StreamId, standing: ReleaseState) {
        self.streams.entry(id).and_modify(|stream| stream.standing = standing);
    }

    /// The streams to the planned replicas that have to be complete before one with `share` may go: the full ones, and those
    /// with a larger extra share. `None` if the plan has too few, or one of them has no stream.
    pub(crate) fn keepers(&self, owner: NodeId, share: Share) -> Option<Vec<&Stream>> {
        let plan = &self.lane(owner).plan;
        let is_ahead =
            |planned: Share| planned == Share::Full || (planned < share && share != Share::Progress);
        let keepers = plan
            .iter()
            .filter_map(|node| Some((*node, self.planned(owner, *node).filter(|it| is_ahead(*it))?)));
        let streams = keepers.map(|(node, planned)| {
            let (_, stream) = self.stream_to(owner, node)?;
            (stream.share <= planned && stream.standing == ReleaseState::Stays).then_some(stream)
        });
        // A drain wants one replica more only if a node could be it. Otherwise two nodes that are drained at once would keep each
        // other for that.
        let wanted = self.wanted(owner);
        let needed = wanted.min(
            self.keepers_for(self.facts.me)
                .filter(|node| node.peer.id != owner)
                .count()
                .max(self.wishes.others),
        );
        streams.collect::<Option<Vec<_>>>().filter(|_| plan.len() >= needed)
    }

    fn keepers_lack_nothing(&self, owner: NodeId, share: Share) -> bool {
        self.keepers(owner, share).is_some_and(|keepers| keepers.iter().all(|it| self.lacking(it) == Some(0)))
    }

    /// Whether a replica that stands down has no history that the others lack. `None` until all have been compared anew.
    ///
    /// If it has, those that lack it make way for it.
    fn history_is_safe(&mut self, owner: NodeId, id: StreamId) -> Option<bool> {
        let stream = &self.streams[&id];
        let mut lacking = Vec::new();
        for keeper in self.keepers(owner, stream.share)? {
            if !self.has_history(keeper)? {
                lacking.push(keeper.peer);
            }
        }
        if lacking.is_empty() || !self.has_history(stream)? {
            return Some(true);
        }

        let could_stay = self.keepers_for(self.facts.me).any(|node| node.peer.id == stream.peer.id);
        let (last_resort, until) = (self.facts.now, self.facts.now + SHUNNED);
        for peer in lacking.into_iter().filter(|_| could_stay) {
            let shunned = PassedOver {
                generation: peer.generation,
                last_resort,
                until,
                is_doubted: false,
                has_refused: false,
                awaits_room: false,
            };
            self.lanes.entry(owner).or_default().passed_over.insert(peer.id, shunned);
        }
        Some(false)
    }

    /// The streams for whose confirmations publishers wait.
    pub fn counting(&self) -> Vec<StreamId> {
        let counts = |stream: &Stream| {
            // A publish that is refused after its wait is stored, so its retries would put the replica further behind.
            let is_worth_waiting =
                self.wishes.waits_alone || (stream.pace.is_advancing && !self.wishes.refuses_alone);
            stream.share == Share::Full
                && (!stream.pace.is_late || is_worth_waiting)
                && stream.is_described()
                && stream.standing == ReleaseState::Stays
        };
        self.streams_of(self.facts.me).filter(|(_, stream)| counts(stream)).map(|(id, _)| id).collect()
    }

    /// Whether publishers should wait if too few replicas count, because one is about to.
    pub fn expects_replica(&self) -> bool {
        let (me, now) = (self.facts.me, self.facts.now);
        // While there are enough, the answer is for the moment at which one fails, before the next step.
        let Some(short_since) = self.short_since else { return self.wishes.others_synced > 0 };
        let lane = self.lane(me);

        let is_about_to_count = |stream: &Stream| {
            let arrived = self.arrivals.get(&stream.peer.id).map_or(Time::ZERO, |(_, since)| *since);
            let deadline = stream.answered().map_or(short_since.max(arrived) + ANSWER, |at| at + HANDSHAKE);
            let is_doubted =
                lane.passed_over.get(&stream.peer.id).is_some_and(|one| one.doubts(stream.opened));
            stream.share == Share::Full
                && !stream.is_described()
                && !is_doubted
                && now < deadline + self.extra_time + self.allowance(stream)
        };
        // A release cannot be called off, but a new stream follows it at once.
        let is_needed_again = |stream: &Stream| {
            stream.standing == ReleaseState::Released
                && self.planned(me, stream.peer.id) == Some(Share::Full)
                && now < short_since + ANSWER + self.extra_time + self.allowance(stream)
        };
        let is_joining = now < ANSWER + self.extra_time && !self.facts.has_settled && !self.facts.has_left;
        // The publishes that wait for a failed disk are written before the next step can see that it works.
        let may_recover = self.facts.has_failed && !lane.plan.is_empty();
        is_joining
            || may_recover
            || self.streams_of(me).any(|(_, it)| is_about_to_count(it) || is_needed_again(it))
    }

    /// Note how far a stream has got.
    pub fn progressed(&mut self, now: Time, id: StreamId, progress: Progress) {
        if let Progress::Fetching(owner) = progress {
            self.note_fetch(owner, true);
        }
        let round = Round(self.last_number);
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.advance(progress, now, round);

        let Some(lane) = self.lanes.get_mut(&stream.owner) else { return };
        lane.search.note_answer(stream.peer.id);
        // A node that has got as far as a comparison works again, whatever has ended its last stream.
        if let Progress::Compared(_) = progress {
            lane.passed_over.entry(stream.peer.id).and_modify(|one| one.is_doubted = false);
        }
    }

    fn note_fetch(&mut self, owner: NodeId, is_unloaded: bool) {
        let round = Round(self.next_number());
        self.lanes.entry(owner).and_modify(|lane| (lane.fetched, lane.is_unloaded) = (round, is_unloaded));
        self.owners.entry(owner).and_modify(|owner| owner.has_grown());
    }

    /// Whether the served topics of an owner have to be made anew now. The caller does that at once.
    pub fn take_unloaded(&mut self, owner: NodeId) -> bool {
        let is_unloaded = self.is_unloaded(owner);
        if is_unloaded {
            self.note_fetch(owner, false);
        }
        is_unloaded
    }

    /// Whether messages were fetched that the served topics of an owner do not contain yet.
    pub fn is_unloaded(&self, owner: NodeId) -> bool {
        self.lanes.get(&owner).is_some_and(|lane| lane.is_unloaded)
    }

    /// Note that this node has stalled since it opened a stream.
    pub fn note_stall(&mut self, id: StreamId) {
        self.streams.entry(id).and_modify(|stream| stream.has_stalled = true);
    }

    /// Note that a stream has ended by itself. Return false if it had been given up before.
    pub fn ended(&mut self, now: Time, id: StreamId, end: End) -> bool {
        let Some(stream) = self.streams.remove(&id) else { return false };
        let Some(lane) = self.lanes.get_mut(&stream.owner) else { return true };
        let has_place = lane.places.outlasts(stream.peer.id, end);
        let passed_over = PassedOver::after(end, &stream, stream.owner == self.facts.me, has_place, now);
        lane.passed_over.insert(stream.peer.id, passed_over);
        if matches!(end, End::Released | End::Declined | End::Refused) {
            lane.holders.remove(&stream.peer.id);
        }
        if end != End::Lost {
            lane.search.keep_holder(stream.peer.id);
        }
        if matches!(end, End::Lost | End::Late) && passed_over.is_doubted {
            self.note_failure(stream.owner, stream.peer.id, now);
        }
        true
    }

    /// Forget those holders of this node's copies that will not come back.
    pub fn write_off_holders(&mut self, is_written_off: impl Fn(NodeId) -> bool) {
        // A replica that has retired has handed the copies on, and a returning node has yet to hear to whom.
        if self.returning_since.is_some() && !self.facts.has_settled {
            return;
        }
        let Self { facts, lanes, .. } = self;
        let is_gone = |node: &NodeId| !facts.nodes.contains_key(node) && is_written_off(*node);
        lanes.entry(facts.me).or_default().holders.retain(|node| !is_gone(node));
    }

    /// Have all streams of an owner begin again, in whichever direction they go, so that both ends say what they have.
    pub fn resync(&mut self, owner: NodeId) {
        self.streams.retain(|_, stream| stream.owner != owner);
        self.inbound.retain(|_, stream| !stream.owners.contains(&owner));
        self.owners.entry(owner).and_modify(|owner| owner.has_grown());
    }

    /// Note that the policies have changed, and with them what each replica has to have.
    pub fn follow_policies(&mut self) {
        self.streams.retain(|_, stream| !matches!(stream.share, Share::Extra(_)));
        self.review_all();
    }

    /// Have all replicas compared anew, and all owners looked at.
    pub fn review_all(&mut self) {
        let round = Round(self.next_number());
        self.lanes.values_mut().for_each(|lane| lane.reviewed = round);
        self.owners.values_mut().for_each(|owner| owner.surveyed = None);
    }

    fn review(&mut self, owner: NodeId) {
        let round = Round(self.next_number());
        self.lanes.entry(owner).and_modify(|lane| lane.reviewed = round);
    }

    /// Whether a decision waits for the next comparison on this stream.
    pub fn wants_comparison(&self, stream: &Stream) -> bool {
        stream.asked < stream.recovered
            || self.lanes.get(&stream.owner).is_some_and(|lane| stream.asked < lane.reviewed)
    }

    /// Note that a comparison begins. Return its round, and whether a decision waits for it.
    pub fn begin_comparison(&mut self, id: StreamId) -> (Round, bool) {
        let round = Round(self.last_number);
        let is_wanted = self.streams.get(&id).is_some_and(|stream| self.wants_comparison(stream));
        self.streams.entry(id).and_modify(|stream| stream.asked = round);
        (round, is_wanted)
    }

    /// The nodes that get all of an owner's messages from this one.
    pub fn full_replicas(&self, owner: NodeId) -> Vec<NodeId> {
        let gets_everything = |stream: &Stream| stream.share == Share::Full && stream.is_described();
        self.streams_of(owner)
            .filter(|(_, stream)| gets_everything(stream))
            .map(|(_, stream)| stream.peer.id)
            .collect()
    }
}
