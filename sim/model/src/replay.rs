//! A replay in progress: the one thing that makes a finished message unfinished again.
//!
//! The owner ignores what a replica calls finished unless that replica has heard of the replay. During a failover the
//! replayed messages carry a mark instead, which wins over "finished".

use crate::{
    config::{Bug, Config},
    journal::{NUMBERS, Part},
    world::{IDS, World},
};

impl Part {
    /// The messages at these numbers, as bits.
    fn messages(&self, numbers: u8) -> u8 {
        let present = (0..NUMBERS).filter(|n| numbers & self.present() & (1 << n) != 0);
        present.fold(0, |bits, n| bits | 1 << (self.bodies[n] - 1))
    }
}

impl World {
    pub fn may_replay(&self, config: &Config, i: usize, owner: usize) -> bool {
        config.replay && self.clock == 0 && self.serves(config, i, owner) && self.promised(i, owner) != 0
    }

    /// The messages that a replay would promise.
    fn promised(&self, i: usize, owner: usize) -> u8 {
        let part = &self.nodes[i].journal.parts[owner];
        part.messages(part.finished[0]) & self.acknowledged & !self.at_risk
    }

    pub fn replay(&mut self, config: &Config, i: usize, owner: usize) {
        self.replaying = self.promised(i, owner);
        let part = &self.nodes[i].journal.parts[owner];
        self.redeliver(config, i, owner, part.finished[0] & part.present());
    }

    /// Begins or resumes a replay, and syncs that.
    fn redeliver(&mut self, config: &Config, i: usize, owner: usize, numbers: u8) {
        self.clock = self.clock.saturating_add(1);
        let node = &mut self.nodes[i];
        let part = &mut node.journal.parts[owner];
        part.finished[0] &= !numbers;
        part.replay.left |= numbers;
        match usize::from(node.id) == owner {
            true => part.replay.change = self.clock,
            false => part.replay.marked |= numbers,
        }
        if config.bug != Bug::AnswerReplayEarly {
            node.disk = node.journal;
        }
    }

    /// A node that takes over marks what is left of the owner's replay.
    pub fn inherit_replay(&mut self, config: &Config, i: usize, owner: usize) {
        let node = &mut self.nodes[i];
        if usize::from(node.id) != owner && config.bug != Bug::CancelOwnersReplay {
            let replay = &mut node.journal.parts[owner].replay;
            replay.marked = replay.left;
        }
    }

    /// Decides what is left of a replay, once `i` has added what a replica calls finished.
    pub fn merge_replay(&mut self, config: &Config, i: usize, owner: usize, theirs: &Part) {
        let is_owner = usize::from(self.nodes[i].id) == owner;
        let mine = &mut self.nodes[i].journal.parts[owner];
        let is_stale = theirs.replay.change < mine.replay.change && config.bug != Bug::TrustStaleReplica;
        mine.finished[0] &= !if is_owner && is_stale { mine.replay.left } else { mine.replay.marked };
        mine.replay.left &= !mine.finished[0];
        mine.replay.change = mine.replay.change.max(theirs.replay.change);
        let resumed = match (is_owner, config.bug) {
            (true, Bug::DropFailoverReplay) => 0,
            (true, _) | (false, Bug::CancelOwnersReplay) => theirs.replay.marked,
            (false, _) => theirs.replay.left,
        };
        if resumed != 0 {
            self.redeliver(config, i, owner, resumed);
        }
    }

    /// Whether replica `j` has synced what is left of the replay at `i`.
    pub fn has_replay(&self, config: &Config, i: usize, j: usize, owner: usize) -> bool {
        let left = self.nodes[i].journal.parts[owner].replay.left;
        config.bug == Bug::LeaveWithReplay || left & !self.nodes[j].disk.parts[owner].replay.left == 0
    }

    /// A replay is answered once one disk has it. Gives up the part that only the disk of node `lost` has.
    pub fn excuse_replay(&mut self, lost: usize) {
        for owner in (0..IDS).filter(|_| self.clock > 0) {
            let others = self.nodes.iter().enumerate().filter(|(slot, _)| *slot != lost);
            // What was released stays on a disk only until the next sync.
            let others = others.filter(|(_, node)| !node.up || node.journal.parts[owner].held);
            let elsewhere = others.fold(0, |bits, (_, node)| bits | node.disk.parts[owner].replay.left);
            let only_there = self.nodes[lost].disk.parts[owner].replay.left & !elsewhere;
            for node in &self.nodes {
                self.replaying &= !node.disk.parts[owner].messages(only_there);
            }
        }
    }
}
