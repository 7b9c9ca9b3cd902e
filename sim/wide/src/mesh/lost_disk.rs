//! The mesh and the clients of a wide plan in which one disk is destroyed at any moment.

use bruit_machine::dice::Dice;
use bruit_plans::fault::Kind;

use super::{Hosts, Mesh};
use crate::{
    draft::Draft,
    faults::{self, Focus, Size},
};

pub(crate) fn draw(seed: u64, hosts: Hosts) -> Draft {
    let dice = Dice::new(seed);
    let mut mesh = Mesh::new(seed, hosts, Size::LostDisk);
    // With this focus, all channels exist from the start and have dead letters, and no message expires.
    mesh.targets.focus = Some(Focus::Empty);
    mesh.nodes();
    mesh.settings();
    let topic = if mesh.dice.chance(100) { "orders.fifo" } else { "orders" };
    mesh.topic(topic);
    mesh.over_http();
    mesh.over_sqs();
    mesh.homes(&mut dice.fork(3));
    mesh.routes_and_sorting(&mut dice.fork(4));
    mesh.backlog(topic);
    mesh.tell_of_lone_oks();

    let length_ms = mesh.length_s() * 1000;
    let mut faults = faults::draw(&mesh.targets, length_ms, Size::LostDisk, false, dice.fork(2));
    if hosts == Hosts::Simulated {
        // A crash that waits for a disk operation could put the loss off until after a drain.
        let loss = faults.iter().position(|fault| fault.is(Kind::Destroy)).unwrap_or(0);
        faults::add_details(&mut faults[loss..], &mut dice.fork(5));
    }
    (mesh.draft.length_ms, mesh.draft.faults) = (length_ms, faults);
    mesh.draft
}

impl Mesh {
    /// Give each node more than the 32 KiB that a stand-in would get at once.
    fn backlog(&mut self, topic: &str) {
        self.draft.set("producers.bulk.topic", topic);
        self.draft.set("producers.bulk.rate", "3/s");
        self.draft.set("producers.bulk.size", 10_000);
        if self.dice.chance(700) {
            self.draft.set_unless_drawn(&format!("policies.'{topic}'.keep"), "1h");
        }
    }

    /// NSQ's protocol cannot say that an `OK` is on one disk, so producers speak it only where nodes give none.
    fn tell_of_lone_oks(&mut self) {
        if self.draft.get("settings.when_alone") == Some("refuse") {
            return;
        }
        let producers = self.draft.entries().filter_map(|(key, _)| key.strip_suffix(".topic"));
        for key in Vec::from_iter(producers.map(|producer| format!("{producer}.protocol"))) {
            self.draft.set_unless_drawn(&key, "http");
        }
    }
}
