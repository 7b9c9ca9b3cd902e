//! Draws producers with buffering sidecars, and the faults of those.

use bruit_machine::dice::Dice;

use crate::{
    draft::Draft,
    faults::{self, Size, Targets},
};

/// A plan of this length has room for an outage of ten minutes, ms.
const LONGEST: u64 = 660_000;

/// A topic, its clients and their faults.
struct Buffers {
    draft: Draft,
    dice: Dice,
    topic: &'static str,
    /// Whether a few keys take turns, under a `dedupe` that is shorter than an outage.
    reuses_keys: bool,
}

/// A plan in which all producers have buffers. Its nodes and its channel get the usual faults.
pub(crate) fn draw(seed: u64) -> Draft {
    let mut dice = Dice::new(seed);
    let length_ms = if dice.chance(80) { LONGEST } else { [30_000, 30_000, 60_000, 100_000][dice.index(4)] };
    let mut draft = Draft::wide(seed, length_ms);
    let buffers = Buffers::draw(draft.part());

    let servers = Vec::from_iter((1..=dice.between(2, 4)).map(|number| format!("n{number}")));
    let targets = Targets {
        servers,
        zones: vec!["a".to_owned()],
        channels: vec![buffers.queue()],
        ..Targets::default()
    };
    // Faults of nodes excuse much, so some plans have none.
    if length_ms < LONGEST && dice.chance(750) {
        let size = if length_ms < 60_000 { Size::Short } else { Size::Full };
        draft.faults = faults::draw(&targets, length_ms, size, false, dice.fork(2));
    }

    if length_ms == LONGEST {
        draft.set("audit", "clients");
    }
    draft.set("nodes.a", &targets.servers);
    draft.add(buffers.draft);
    draft
}

/// Add a topic with buffers to a plan.
pub(crate) fn add(draft: &mut Draft) {
    draft.add(Buffers::draw(draft.part()).draft);
}

impl Buffers {
    fn draw(draft: Draft) -> Self {
        let mut dice = Dice::new(draft.seed).fork(14);
        let topic = if dice.chance(120) { "sales.fifo" } else { "sales" };
        let reuses_keys = topic == "sales" && dice.chance(200);
        let mut buffers = Self { draft, dice, topic, reuses_keys };
        buffers.channel();
        for number in 1..=buffers.dice.one_of(&[1, 1, 2]) {
            buffers.producer(&format!("till{number}"));
            buffers.outages(&format!("till{number}.buffer"));
            buffers.stops(&format!("till{number}.buffer"));
            buffers.disk_faults(&format!("till{number}.buffer"));
        }
        if buffers.dice.chance(250) {
            buffers.full_channel();
        }
        buffers
    }

    fn is_fifo(&self) -> bool {
        self.topic == "sales.fifo"
    }

    fn queue(&self) -> String {
        format!("{}/sqs", self.topic)
    }

    fn channel(&mut self) {
        let (topic, queue) = (self.topic, self.queue());
        let protocol = if self.is_fifo() { "sqs" } else { self.dice.one_of(&["nsq", "http"]) };
        self.draft.set(&format!("topics.'{topic}'.channels"), ["sqs"]);
        self.draft.table(
            &format!("consumers.'{topic}-sqs-worker'"),
            &format!("channel = '{queue}', count = 2, protocol = '{protocol}'"),
        );
        if self.reuses_keys {
            self.draft.set(&format!("policies.{topic}.home"), "one");
            self.draft.set(&format!("policies.{topic}.dedupe"), "5s by json:/state");
        } else if !self.is_fifo() && self.dice.chance(750) {
            self.draft.set(&format!("policies.{topic}.home"), "one");
            self.draft.set(&format!("policies.{topic}.dedupe"), "24h by header:idempotency-key");
            self.draft.set(&format!("policies.'{queue}'.order"), "by json:/producer");
        }
    }

    fn producer(&mut self, name: &str) {
        let protocol =
            if self.is_fifo() { "sqs" } else { self.dice.one_of(&["http", "http", "nsq", "nsq", "sqs"]) };
        // The large messages fill the small buffer in an outage of 20 s.
        let (rate, size) = match self.draft.length_ms {
            ..=100_000 => self.dice.one_of(&[(2, 0), (5, 200), (5, 3000), (3, 18_000)]),
            _ => self.dice.one_of(&[(1, 2000), (2, 0)]),
        };
        let (topic, buffer, batch) =
            (self.topic, self.dice.one_of(&["1MiB", "1GiB"]), self.dice.one_of(&[1, 1, 4]));
        let defer = if !self.is_fifo() && self.dice.chance(150) { 5 } else { 0 };
        let keys = if self.reuses_keys { ", keys = { 'json:/state' = 7 }" } else { "" };
        self.draft.table(
            &format!("producers.{name}"),
            &format!(
                "topic = '{topic}', protocol = '{protocol}', buffer = '{buffer}', rate = '{rate}/s', \
             size = {size}, batch = {batch}, defer = '{defer}s'{keys}"
            ),
        );
    }

    /// A second topic, whose messages are too large to be uploaded again and again while its channel is full.
    fn full_channel(&mut self) {
        let (protocol, size) = (self.dice.one_of(&["http", "nsq", "sqs"]), self.dice.one_of(&[6000, 40_000]));
        let rate = if self.draft.length_ms > 100_000 { "6/m" } else { "1/s" };
        self.draft.set("topics.photos.channels", ["sqs"]);
        self.draft.set("policies.'photos/sqs'.max-depth", "5 refuse");
        self.draft.set("consumers.photos-sqs-worker.channel", "photos/sqs");
        self.draft.table(
            "producers.camera",
            &format!(
                "topic = 'photos', protocol = '{protocol}', buffer = '1MiB', rate = '{rate}', size = {size}"
            ),
        );
        if self.dice.chance(500) {
            self.draft.set("policies.photos.home", "one");
        }
        let lasts = self.dice.between(self.draft.length_ms / 2, self.draft.length_ms * 9 / 10);
        self.draft.fault_for(1000, "pause photos/sqs", lasts);
        if self.dice.chance(500) {
            self.stops("camera.buffer");
        }
    }

    /// Mostly one long partition, and brief faults that leave open whether a request has arrived.
    fn outages(&mut self, buffer: &str) {
        let length = self.draft.length_ms;
        if length == LONGEST || self.dice.chance(800) {
            let lasts =
                if length == LONGEST { 600_000 } else { self.dice.between(length / 5, length * 9 / 10) };
            let at = if self.dice.chance(150) { 0 } else { self.dice.below(length - lasts) };
            self.draft.fault(at, format!("partition {buffer} for {lasts}ms"));
        }
        for _ in 0..self.dice.below(5) {
            let (at, lasts) = (self.dice.below(length), self.dice.between(500, 8000));
            self.draft.fault(
                at,
                match self.dice.below(3) {
                    0 => format!("disconnect {buffer}"),
                    1 => format!("delay {buffer} by {}ms for {lasts}ms", lasts / 2),
                    _ => format!("partition {buffer} for {lasts}ms"),
                },
            );
        }
    }

    fn disk_faults(&mut self, buffer: &str) {
        for _ in 0..self.dice.below(4) {
            let (at, lasts) = (self.dice.below(self.draft.length_ms), self.dice.between(200, 6000));
            let fault = match self.dice.below(5) {
                0 => format!("fill-disk {buffer} for {lasts}ms"),
                1 => {
                    let (access, rate) =
                        (self.dice.one_of(&["reads", "writes", "syncs"]), self.dice.one_of(&[200, 1000]));
                    format!("fail-disk {buffer} for {lasts}ms with {access}={rate}/1000")
                }
                _ => {
                    let how = self.dice.one_of(&["flipped", "unreadable"]);
                    let part = self.dice.one_of(&[
                        "messages",
                        "messages",
                        "messages",
                        "finished",
                        "index",
                        "checkpoint",
                    ]);
                    format!("damage {buffer} with {how}={part}{}", self.dice.one_of(&["", " crash"]))
                }
            };
            self.draft.fault(at, fault);
        }
    }

    fn stops(&mut self, buffer: &str) {
        for _ in 0..self.dice.between(2, 5) {
            let verb = self.dice.one_of(&["power-off", "power-off", "power-off", "kill", "kill", "restart"]);
            let (at, lasts) = (self.dice.below(self.draft.length_ms), self.dice.between(1, 3000));
            let detail = match self.dice.below(4) {
                _ if verb == "restart" => String::new(),
                0 => String::new(),
                1 => format!(" with recoveries={}", self.dice.between(1, 30)),
                _ => format!(" with operation={}", self.dice.between(1, 12)),
            };
            self.draft.fault(at, format!("{verb} {buffer} for {lasts}ms{detail}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recipe::Recipe;

    #[test]
    fn every_seed_draws_a_valid_plan_and_some_draw_each_protocol_and_fault() {
        (0..100).for_each(|seed| drop(Recipe::of(Size::Buffers).plan(seed).unwrap()));
        let all = String::from_iter((0..100).map(|seed| draw(seed).to_string()));
        let words = "'nsq', buffer;'http', buffer;'sqs', buffer;.fifo;kill till;power-off till;for 600000ms";
        let more = "damage till;fill-disk till;fail-disk till;json:/state;pause photos";
        words.split(';').chain(more.split(';')).for_each(|word| assert!(all.contains(word), "{word}"));
    }
}
