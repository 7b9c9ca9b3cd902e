//! What clients ask for in a narrow plan. It is about the topic `t` and its channel `c`.

use super::Draft;

/// Filters, each of which passes more of the five kinds of messages.
const STRICT: &str = "json:/kind = 0";
const WIDER: &str = "json:/kind = 0,1,3";
const WIDEST: &str = "json:/kind = 0,1,2,3,4";

/// By then a request that waits for an absent node has been answered.
const ANSWERED_MS: u64 = 2200;

pub(super) const ALL: [fn(&mut Draft); 9] = [
    Draft::new_channel,
    Draft::new_channel,
    Draft::recreated_channel,
    Draft::recreated_channel,
    Draft::new_route,
    Draft::new_route,
    Draft::relaxed_filter,
    Draft::relaxed_filter,
    Draft::deploy,
];

impl Draft {
    /// Place the consumer of `c`. A SUB creates a channel too, and would hide what the request has failed to do. So in some
    /// of a thousand plans it comes only at the end.
    fn consumer(&mut self, absent_per_mille: u64) {
        let node = self.asked();
        self.line(format!("consumers.c.at = '{node}'"));
        if self.dice.chance(absent_per_mille) {
            self.fault(0, "kill t/c for 1h");
        }
    }

    fn new_channel(&mut self) {
        self.trouble();
        self.consumer(500);
        for _ in 0..self.one_of(&[1, 1, 1, 2]) {
            let request = self.one_of(&["create t/c", "create t/c over nsq", "declare t/c as new"]);
            let (at, node) = (self.meanwhile(), self.asked());
            self.fault(at, format!("{request} at {node} then publish t"));
        }
    }

    fn recreated_channel(&mut self) {
        self.trouble();
        self.consumer(700);
        let (deleted, creation) = self.one_of(&[
            ("t/c", "create t/c"),
            ("t/c", "create t/c over nsq"),
            ("t/c", "declare t/c"),
            ("t", "declare t/c"),
        ]);
        let (at, node) =
            if self.dice.chance(250) { (1200, "n1".to_owned()) } else { (self.meanwhile(), self.asked()) };
        // The default has to go with its queue.
        if at < self.from && self.dice.chance(500) {
            self.fault(100, format!("declare t/c at n1 with only={STRICT}"));
        }
        self.fault(at, format!("delete {deleted} at {node} for 1h"));

        let (at, node) = (self.meanwhile().max(at + ANSWERED_MS), self.asked());
        self.fault(at, format!("{creation} at {node} then publish t"));
    }

    fn new_route(&mut self) {
        self.trouble();
        self.consumer(0);
        self.line("producers.p.via = 'in'");
        if self.dice.chance(500) {
            self.line("policies.in = { store = 'off', 'route:elsewhere' = 'only json:/kind = 9' }");
        }
        if self.dice.chance(200) {
            self.fault(100, "set in at n1 with route:t=all then set in at n1 with route:t=");
        }
        let (at, node) = (self.meanwhile(), self.asked());
        self.fault(at, format!("set in at {node} with route:t=all"));
        self.end = self.end.max(at + ANSWERED_MS);
    }

    fn relaxed_filter(&mut self) {
        self.trouble();
        self.consumer(0);
        self.line("consumers.far.channel = 't/c'");
        self.line(format!("consumers.far.at = '{}'", self.far()));
        let (verb, key) = self.one_of(&[("set", "only"), ("declare", "default:only")]);
        self.line(format!("policies.'t/c'.'{key}' = '{STRICT}'"));

        let mut at = self.meanwhile();
        for value in self.one_of(&[&[WIDEST][..], &[WIDER], &[""], &[WIDER, WIDEST]]) {
            let node = self.asked();
            self.fault(at, format!("{verb} t/c at {node} with only={value}"));
            at += ANSWERED_MS;
        }
        self.end = self.end.max(at);
    }

    /// A new version of an application widens its filter, and then an old instance restarts, or the deploy is rolled back.
    fn deploy(&mut self) {
        self.trouble();
        self.consumer(300);
        self.fault(100, format!("declare t/c at n1 as new with only={STRICT}"));
        let (at, node) =
            if self.dice.chance(600) { (1200, "n1".to_owned()) } else { (self.meanwhile(), self.asked()) };
        self.fault(at, format!("declare t/c at {node} with only={WIDER}"));

        let (at, node) = (self.meanwhile().max(at + ANSWERED_MS), self.asked());
        let force = self.one_of(&["", "", "", " by force"]);
        self.fault(at, format!("declare t/c at {node}{force} with only={STRICT}"));
    }
}
