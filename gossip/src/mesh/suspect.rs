//! Failure detection: probes, looks, suspicions, and the doubt whether this node itself is the slow one.
//!
//! foca probes a random member each period, directly and then through others. This module decides what follows a
//! failed probe. The node accuses the member: it tells all nodes, and keeps asking the suspect, telling it that it
//! is suspected. A few nodes that hear an accusation look at the suspect themselves, and accuse it too if they get
//! no answer. Only an accuser may declare the suspect dead: the sooner the more others accuse it, and not if it
//! has answered in the meantime. A node whose timers are served late adds the lost time to those by which it
//! judges others: it must not count time in which it did not run.
//!
//! News of a refutation can miss a node, and nothing else compares suspicions. So a node also looks at those that have lasted.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use foca::{Incarnation, Member, Message, State, Timer, TimerToken};
use rand::RngExt as _;

use super::{Due, Mesh, RTT_SHOWN, join::is_renewal, spread::NewsId};
use crate::{
    NodeId, Now, Output, Peer,
    packet::{self, Item, Look},
    suspicion::CONFIRMATIONS,
};

/// How often a member is asked before it counts as silent.
const LOOKS: u32 = 2;
/// Maximum number of members that are asked at a time.
const LOOKS_MAX: usize = 256;
/// In a mesh of up to this many nodes, the first missing answer is reason enough to ask the suspect's host.
const CHECK_EARLY: usize = 16;
/// Many members have died at once if more than one in `MANY` is suspected, or if `MANY_IN_A_ROW` probes in a row
/// have failed. With each probe a node then looks at `MORE_LOOKS` members for each failure in a row, up to
/// `MORE_LOOKS_MAX`.
const MANY: usize = 8;
const MANY_IN_A_ROW: u32 = 2;
const MORE_LOOKS: u32 = 4;
const MORE_LOOKS_MAX: u32 = 16;
/// A suspicion has lasted once it is this many times as old as a confirmed one gets. With each probe, a node looks at up to
/// `LASTING_LOOKS` such suspects.
const LASTING: u32 = 2;
const LASTING_LOOKS: usize = 8;
/// After how many silent periods a node doubts itself.
const SILENCE: u32 = 4;
/// How many times the tolerance for late timers may double.
const LATE_MAX: u32 = 6;

/// foca's current probe.
#[derive(Debug, Default)]
pub(super) struct Probe {
    pub(super) token: Option<TimerToken>,
    pub(super) indirect: Option<Timer<Peer>>,
    target: Option<(Peer, u8)>,
    pub(super) began: Duration,
    /// When the ping was sent; `None` once it was answered, or if the time since then means nothing.
    sent: Option<Duration>,
    answered: bool,
    /// How many probes in a row have failed.
    failed: u32,
    /// The members whose last probe was answered only through others.
    relayed: BTreeSet<SocketAddr>,
    /// Those for which that has happened twice in a row, until the shell takes them.
    relayed_twice: BTreeSet<SocketAddr>,
}

impl Probe {
    pub(super) fn begin(&mut self, now: Duration, peer: Peer, number: u8) {
        self.target = Some((peer, number));
        (self.began, self.sent) = (now, Some(now));
        self.answered = false;
    }
}

/// A look that awaits its answer.
#[derive(Debug)]
pub(super) struct LookingAt {
    peer: Peer,
    nonce: u32,
    pub(super) sent: Duration,
    times: u32,
}

impl Mesh {
    /// How long to wait for a member's own answer.
    pub(super) fn answer_timeout(&self) -> Duration {
        self.pace.rtt(self.roster.nodes()) * self.health.factor()
    }

    /// How long a probe may take: a direct round trip, and one through another member.
    pub(super) fn probe_period(&self) -> Duration {
        self.pace.period(self.roster.nodes()) * self.health.factor()
    }

    pub(super) fn probe_next(&mut self, now: Now) {
        let Some(token) = self.probe.token.take() else { return };
        if let Err(error) = self.foca.handle_timer(Timer::ProbeRandomMember(token), &mut self.effects) {
            self.refuse_foca(&error);
        }
        self.settle(now);
        self.look_at_lasting_suspects(now);
        // If many members have died at once, one probe at a time would take minutes to find them all.
        if self.have_many_died() && self.health.score() <= 1 {
            // Ask a member that should answer, so that this node does not blame itself for the silence of the
            // others.
            if let Some(peer) = self.anybody() {
                self.look_at(now, &peer);
            }
            for _ in 0..(MORE_LOOKS * self.probe.failed.max(1)).min(MORE_LOOKS_MAX) {
                let unknown = self.choose(|entry| entry.rtt.is_none());
                if let Some(peer) = unknown.or_else(|| self.anybody()) {
                    self.look_at(now, &peer);
                }
            }
        }
    }

    /// Have each suspicion end that no verdict has: the suspect refutes it, or this node becomes its accuser.
    fn look_at_lasting_suspects(&mut self, now: Now) {
        if self.roster.suspects() == 0 {
            return;
        }
        let limit = self.pace.suspicion_min(self.roster.nodes()) * LASTING + self.slowness;
        let lasting = self.roster.active().filter(|entry| {
            entry.state == State::Suspect
                && entry.age(now) >= limit
                && !self.looks.contains_key(&entry.peer.gossip)
        });
        for peer in Vec::from_iter(lasting.map(|entry| entry.peer).take(LASTING_LOOKS)) {
            self.look_at(now, &peer);
        }
    }

    /// Whether so many members seem to be dead that one that has never answered probably is too.
    pub(super) fn have_many_died(&self) -> bool {
        self.roster.suspects() * MANY > self.roster.nodes() || self.probe.failed >= MANY_IN_A_ROW
    }

    pub(super) fn probe_indirectly(&mut self, now: Now) {
        let Some(timer) = self.probe.indirect.take() else { return };
        if let Err(error) = self.foca.handle_timer(timer, &mut self.effects) {
            self.refuse_foca(&error);
        }
        if let Some((peer, _)) = self.probe.target
            && !self.probe.answered
            && self.roster.nodes() <= CHECK_EARLY
            && self.roster.is_active(&peer)
        {
            self.outputs.push_back(Output::Check { peer });
        }
        self.settle(now);
    }

    /// Handle a missing answer. While this node hears others, it is not the one that is cut off.
    pub(super) fn probe_missed(&mut self, now: Now) {
        if now.elapsed > self.heard + self.pace.period(self.roster.nodes()) * SILENCE {
            self.health.worsen();
        }
    }

    /// Accuse a member that has not answered a probe, neither directly nor through others.
    pub(super) fn probe_failed(&mut self, now: Now, peer: &Peer) {
        self.probe.failed = self.probe.failed.saturating_add(1);
        if self.roster.nodes() > CHECK_EARLY {
            self.outputs.push_back(Output::Check { peer: *peer });
        }
        self.accuse(now, peer);
    }

    /// Check whether a packet answers a request of this node.
    pub(super) fn note_answer(&mut self, now: Now, header: &foca::Header<Peer>) {
        let (who, number, direct) = match &header.message {
            Message::Ack(number) => (header.src, *number, true),
            Message::ForwardedAck { origin, probe_number } => (*origin, *probe_number, false),
            Message::IndirectAck { .. } => return self.answered(now, header.src.gossip),
            _ => return,
        };
        if self.probe.target == Some((who, number)) && !self.probe.answered {
            self.probe.answered = true;
            self.probe.failed = 0;
            self.health.improve();
            self.note_path(who.gossip, direct);
            if let Some(sent) = self.probe.sent.take().filter(|_| direct) {
                self.note_rtt(now, who.gossip, now.elapsed.saturating_sub(sent));
            }
            // foca insists on this step, which now sends nothing. An idle node need not wake up for it.
            self.timers.cancel(&Due::Indirect);
            self.probe_indirectly(now);
        }
        self.answered(now, who.gossip);
        // foca's probe does not tell a member that it is suspected, and an ack does not refute a suspicion. A
        // suspicion that the member never heard of would not end.
        let entry = self.roster.at(who.gossip).copied();
        if let Some(suspect) = entry.filter(|entry| entry.state == State::Suspect) {
            self.look_at(now, &suspect.peer);
        }
    }

    fn note_path(&mut self, member: SocketAddr, is_direct: bool) {
        let Probe { relayed, relayed_twice, .. } = &mut self.probe;
        if is_direct {
            relayed.remove(&member);
        } else if !relayed.insert(member) {
            relayed_twice.insert(member);
        }
        relayed.retain(|address| self.roster.at(*address).is_some());
        relayed_twice.retain(|address| relayed.contains(address));
    }

    /// The members that have responded only through others since the last call, and did so at their probe before too. They are
    /// alive, but the network between them and this node may be broken.
    pub fn take_reached_indirectly(&mut self) -> Vec<Peer> {
        let addresses = std::mem::take(&mut self.probe.relayed_twice);
        addresses.into_iter().filter_map(|address| Some(self.roster.at(address)?.peer)).collect()
    }

    /// Ask a member outside foca's probes.
    pub(super) fn look_at(&mut self, now: Now, peer: &Peer) {
        if self.looks.contains_key(&peer.gossip) || self.looks.len() >= LOOKS_MAX {
            return;
        }
        let looking = LookingAt { peer: *peer, nonce: self.rng.random(), sent: now.elapsed, times: 1 };
        self.ask(now, &looking);
        self.looks.insert(peer.gossip, looking);
    }

    fn ask(&mut self, now: Now, looking: &LookingAt) {
        let peer = looking.peer;
        let entry = self.roster.exactly(&peer);
        let suspected = entry.filter(|entry| entry.state == State::Suspect).map(|entry| entry.incarnation);
        let look = Look { nonce: looking.nonce, subject: peer, suspected };
        self.send(peer.gossip, packet::look(&look));
        self.timers.set(Due::Look(peer.gossip), now.elapsed + self.answer_timeout());
    }

    /// Ask a member again that did not answer in time.
    pub(super) fn look_again(&mut self, now: Now, address: SocketAddr) {
        let Some(mut looking) = self.looks.remove(&address) else { return };
        if !self.roster.is_active(&looking.peer) {
            return;
        }
        if looking.times >= LOOKS {
            self.accuse(now, &looking.peer);
        }
        looking.times = looking.times.saturating_add(1);
        looking.sent = now.elapsed;
        self.ask(now, &looking);
        self.looks.insert(address, looking);
    }

    /// Answer a peer that asks whether this node is there.
    pub(super) fn looked_at(&mut self, now: Now, from: SocketAddr, look: &Look) {
        if look.subject == self.me
            && let Some(incarnation) = look.suspected
        {
            self.hear_about_me(now, incarnation, State::Suspect);
        }
        self.send(from, packet::looked(look.nonce, &self.me, self.incarnation));
    }

    pub(super) fn look_answered(&mut self, now: Now, nonce: u32, peer: &Peer, incarnation: Incarnation) {
        let Some(looking) = self.looks.get(&peer.gossip).filter(|looking| looking.nonce == nonce) else {
            return;
        };
        let (subject, rtt, times) = (looking.peer, now.elapsed.saturating_sub(looking.sent), looking.times);
        if times == 1 {
            self.note_rtt(now, peer.gossip, rtt);
        }
        self.answered(now, peer.gossip);
        let mut updates = vec![Member::new(*peer, incarnation, State::Alive)];
        if *peer != subject && !is_renewal(&subject, peer) {
            // Another node has the address now, or another life of the same one. Its answers must not keep the dead one alive.
            updates.insert(0, Member::down(subject));
        }
        self.apply_updates(now, updates, true);
    }

    /// Withdraw this node's accusation: the member has answered.
    fn answered(&mut self, _now: Now, address: SocketAddr) {
        self.looks.remove(&address);
        self.timers.cancel(&Due::Look(address));
        self.timers.cancel(&Due::Verdict(address));
        if self.cases.withdraw(address) {
            self.tally.refuted_suspicions += 1;
            self.health.worsen();
        }
    }

    fn note_rtt(&mut self, now: Now, address: SocketAddr, sample: Duration) {
        let Some(entry) = self.roster.at_mut(address) else { return };
        entry.rtt = Some(entry.rtt.map_or(sample, |rtt| (rtt * 7 + sample) / 8));
        if now.elapsed >= self.rtts_shown + RTT_SHOWN {
            self.rtts_shown = now.elapsed;
            self.members_version += 1;
        }
    }

    /// Record a suspicion against a member, and perhaps look at the member. Return whether the suspicion was news.
    pub(super) fn hear_suspicion(
        &mut self,
        now: Now,
        peer: &Peer,
        incarnation: Incarnation,
        accuser: Option<NodeId>,
    ) -> bool {
        let Some(entry) = self.roster.exactly(peer).filter(|entry| entry.is_active()) else { return false };
        if incarnation < entry.incarnation {
            return false;
        }
        let known = self.cases.of(peer.gossip).is_some_and(|case| case.peer == *peer);
        let news = self.cases.hear(*peer, incarnation, accuser);
        if self.cases.of(peer.gossip).is_some_and(|case| case.mine.is_some()) {
            self.set_verdict(now, peer.gossip);
        } else if news && !known {
            // Enough nodes look to confirm the suspicion, but not all at once.
            let others = self.roster.trusted().saturating_sub(1).max(1);
            if self.rng.random_range(0..others) < CONFIRMATIONS + 2 {
                self.look_at(now, peer);
            }
        }
        news
    }

    /// Accuse a member that this node could not reach.
    fn accuse(&mut self, now: Now, peer: &Peer) {
        let Some(entry) = self.roster.exactly(peer).copied().filter(|entry| entry.is_active()) else {
            return;
        };
        if self.cases.accuse(now.elapsed, *peer, entry.incarnation) {
            let item = Item::Accuse { accuser: self.me.id, subject: *peer, incarnation: entry.incarnation };
            self.tell(NewsId::Accuse(peer.id, self.me.id), item.to_bytes());
            if entry.state == State::Alive {
                self.apply_updates(now, vec![Member::new(*peer, entry.incarnation, State::Suspect)], true);
            }
            self.set_verdict(now, peer.gossip);
        }
        self.look_at(now, peer);
    }

    fn set_verdict(&mut self, now: Now, address: SocketAddr) {
        let nodes = self.roster.nodes();
        let (min, max) = (self.pace.suspicion_min(nodes), self.pace.suspicion_max(nodes));
        let Some(case) = self.cases.of(address) else { return };
        let Some(since) = case.mine else { return };
        // The trusted nodes include this node, but not the suspect.
        let others = self.roster.trusted().saturating_sub(1);
        // Slightly bad health does not count, since every failed probe causes it. If others confirm the suspicion,
        // the fault is not this node's own.
        let doubt = if case.is_confirmed(others) { 1 } else { 1 + self.health.score().saturating_sub(2) };
        // Confirmations may shorten the wait to less than has passed. The timer is not late then.
        let at = (since + case.lasts(others, min, max) * doubt).max(now.elapsed);
        self.timers.set(Due::Verdict(address), at);
    }

    pub(super) fn verdict(&mut self, now: Now, address: SocketAddr) {
        let Some(case) = self.cases.of(address).filter(|case| case.mine.is_some()) else { return };
        let (peer, incarnation) = (case.peer, case.incarnation);
        let guilty = self
            .roster
            .exactly(&peer)
            .is_some_and(|entry| entry.state == State::Suspect && entry.incarnation == incarnation);
        if guilty {
            self.apply_updates(now, vec![Member::new(peer, incarnation, State::Down)], true);
        }
    }

    /// Handle the answer to an [`Output::Check`].
    pub(super) fn checked(&mut self, now: Now, peer: &Peer, gone: bool) {
        let answered = self.probe.answered && self.probe.target.is_some_and(|(target, _)| target == *peer);
        let Some(entry) = self.roster.exactly(peer).copied().filter(|entry| entry.is_active()) else {
            return;
        };
        if gone && !answered && !self.left {
            self.apply_updates(now, vec![Member::new(*peer, entry.incarnation, State::Down)], true);
        }
    }

    /// Close a case. `refuted`: the suspect is alive.
    pub(super) fn close_case(&mut self, address: SocketAddr, refuted: bool) {
        let case = self.cases.close(address);
        self.looks.remove(&address);
        self.timers.cancel(&Due::Look(address));
        self.timers.cancel(&Due::Verdict(address));
        match (refuted, case.is_some_and(|case| case.mine.is_some())) {
            (true, true) => {
                self.tally.refuted_suspicions += 1;
                self.health.worsen();
            }
            // The suspect is dead: its silence says nothing about this node.
            (false, true) => self.health.improve(),
            _ => {}
        }
    }

    /// If timers are served late, this node was paused or is starved. Extend the timers by which it judges others
    /// by the lost time and a little more, so that it first reads what waits in its sockets.
    pub(super) fn notice_lateness(&mut self, now: Now) {
        let Some(due) = self.timers.next_of(Due::judges) else { return };
        let late = now.elapsed.saturating_sub(due);
        let tolerance = self.pace.tolerance(self.roster.nodes());
        if late <= tolerance * (1 << self.late.min(LATE_MAX)) {
            return;
        }
        self.late += 1;
        self.health.worsen();
        self.probe.sent = None;
        let lost = late + tolerance;
        self.timers.delay(lost, Due::judges);
        self.cases.delay(lost);
    }
}
