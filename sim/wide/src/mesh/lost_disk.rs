//! The mesh and the clients of a wide plan in which one disk is destroyed at any moment.

use bruit_machine::dice::Dice;

use super::{Draft, Hosts, Size};
use crate::faults::{self, Focus};

pub(super) fn draw(seed: u64, hosts: Hosts) -> String {
    let dice = Dice::new(seed);
    let mut draft = Draft::new(dice.fork(1), hosts, Size::LostDisk);
    // With this focus, all channels exist from the start and have dead letters, and no message expires.
    draft.targets.focus = Some(Focus::Empty);
    draft.nodes();
    draft.settings();
    let topic = if draft.dice.chance(100) { "orders.fifo" } else { "orders" };
    draft.topic(topic);
    draft.over_http();
    draft.over_sqs();
    draft.homes(&mut dice.fork(3));
    draft.routes_and_sorting(&mut dice.fork(4));
    draft.backlog(topic);
    draft.tell_of_lone_oks();

    let length_s = draft.length_s();
    let mut faults = faults::draw(&draft.targets, length_s * 1000, Size::LostDisk, false, dice.fork(2));
    if hosts == Hosts::Simulated {
        // A crash that waits for a disk operation could put the loss off until after a drain.
        let loss = faults.iter().position(|line| line.contains(" destroy ")).unwrap_or(0);
        faults::add_details(&mut faults[loss..], &mut dice.fork(5));
    }
    draft.text(seed, length_s, &faults)
}

impl Draft {
    /// Give each node more than the 32 KiB that a stand-in would get at once.
    fn backlog(&mut self, topic: &str) {
        self.set("producers.bulk.topic", topic);
        self.set("producers.bulk.rate", "3/s");
        self.set("producers.bulk.size", 10_000);
        if self.dice.chance(700) {
            self.set_unless_drawn(&format!("policies.'{topic}'.keep"), "1h");
        }
    }

    /// NSQ's protocol cannot say that an `OK` is on one disk, so producers speak it only where nodes give none.
    fn tell_of_lone_oks(&mut self) {
        if self.lines.iter().any(|line| line == "settings.when_alone = \"refuse\"") {
            return;
        }
        let producers = self.lines.iter().filter_map(|line| line.split_once(".topic = "));
        for key in Vec::from_iter(producers.map(|(producer, _)| format!("{producer}.protocol"))) {
            self.set_unless_drawn(&key, "http");
        }
    }
}
