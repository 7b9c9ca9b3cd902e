//! The faults of a wide plan in which one disk is destroyed at any moment, mostly while another node is away.
//!
//! Queues and policies stay as they are. A removal would excuse all that came before it, and the manual says that a change
//! can be lost with the only node that knows it.

use bruit_machine::dice::Dice;

use super::{DISORDERLY, Draw, Schedule, Size, Targets};
use crate::{
    draft::Fault,
    stand_in::{ABSENCES, destroy},
};

/// By then there are dead letters and history.
const FIRST_MS: u64 = 8000;
/// The latest time at which the loss is prepared.
const LATEST_MS: u64 = 20_000;

const ORDERLY: [Draw; 3] = [|it| it.stop("restart"), |it| it.stop_consumers(), |it| it.bring_back()];

pub(super) fn draw(targets: &Targets, length: u64, mut dice: Dice) -> Vec<Fault> {
    let mut kinds: Vec<Draw> = vec![|it| it.bring_back()];
    kinds.extend(ORDERLY.into_iter().filter(|_| dice.chance(400)));
    kinds.extend(DISORDERLY.into_iter().filter(|_| dice.chance(120)));
    let begins = dice.between(FIRST_MS, LATEST_MS);

    // Only a running node can be destroyed, so faults are as brief as in a short plan.
    let mut schedule = Schedule { now: FIRST_MS, ..Schedule::new(targets, Size::Short, dice) };
    schedule.fill(&kinds, begins);
    schedule.now = begins;
    schedule.lose_disk();

    // An earlier drain might leave the last copy on the disk that is lost, which would be the second to go.
    let handovers: [Draw; 3] = [|it| it.drain(), |it| it.stop("restart"), |it| it.stop("kill")];
    kinds.push(handovers[schedule.dice.index(handovers.len())]);
    schedule.now += schedule.dice.between(3000, 10_000);
    schedule.fill(&kinds, length);
    schedule.add_standing_faults();
    schedule.faults
}

impl Schedule<'_> {
    /// Have a channel deliver its history, its dead letters, or what is not due yet.
    fn bring_back(&mut self) {
        let channel = self.dice.one_of(&self.targets.channels);
        let verb = ["replay", "replay", "redrive", "promote"][self.dice.index(4)];
        self.line(format!("{verb} {channel}"));
    }

    fn lose_disk(&mut self) {
        let victim = self.node();
        let others = Vec::from_iter(self.targets.servers.iter().filter(|it| **it != victim).cloned());
        if self.dice.chance(800) {
            let (verb, replica) = (ABSENCES[self.dice.index(ABSENCES.len())], self.dice.one_of(&others));
            let lasts = self.dice.between(5000, 30_000);
            self.stop_node(verb, replica, lasts);
        }

        self.now += self.dice.below(2000);
        self.bring_back();
        self.now = self.now.max(*self.down_until.get(&victim).unwrap_or(&0)) + self.dice.below(6000);
        let lasts = self.duration().min(8000);
        self.line(destroy(&victim, lasts));
        self.down_until.insert(victim, self.now + lasts);
    }
}
