//! What clients ask for in a narrow plan. It is about the topic `t` and its channel `c`.

use super::{Story, VERY_LONG};

/// Filters, each of which passes more of the five kinds of messages.
const STRICT: &str = "json:/kind = 0";
const OTHER: &str = "json:/kind = 1,3";
const WIDER: &str = "json:/kind = 0,1,3";
const WIDEST: &str = "json:/kind = 0,1,2,3,4";

/// By then a request that waits for an absent node has been answered.
const ANSWERED_MS: u64 = 2200;

/// Those in which a node misses a change.
pub(super) const LATE_NEWS: [fn(&mut Story); 9] = [
    Story::new_channel,
    Story::new_channel,
    Story::recreated_channel,
    Story::recreated_channel,
    Story::new_route,
    Story::new_route,
    Story::relaxed_filter,
    Story::relaxed_filter,
    Story::deploy,
];

/// Those that need a mesh that is whole, or nearly so.
pub(super) const OTHERS: [fn(&mut Story); 6] = [
    Story::filter_after_a_backlog,
    Story::other_dedupe,
    Story::rival_declarations,
    Story::promotion,
    Story::schedule_by_a_slow_clock,
    Story::limit_beside_a_broken_link,
];

impl Story {
    /// Place the consumer of `c`. A SUB creates a channel too, and would hide what the request has failed to do. So in some
    /// of a thousand plans it comes only at the end.
    fn consumer(&mut self, absent_per_mille: u64) {
        let node = self.asked();
        self.draft.set("consumers.c.at", &node);
        if self.dice.chance(absent_per_mille) {
            self.draft.fault(0, "kill t/c for 1h");
        }
    }

    fn new_channel(&mut self) {
        self.trouble();
        self.consumer(500);
        for _ in 0..self.dice.one_of(&[1, 1, 1, 2]) {
            let request = self.dice.one_of(&["create t/c", "create t/c over nsq", "declare t/c as new"]);
            let (at, node) = (self.meanwhile(), self.asked());
            self.draft.fault(at, format!("{request} at {node} then publish t"));
        }
        self.maybe_drain();
    }

    fn recreated_channel(&mut self) {
        self.trouble();
        self.consumer(700);
        let subscription = if self.until < VERY_LONG { "create t/c over nsq" } else { "create t/c" };
        let (deleted, creation) = self.dice.one_of(&[
            ("t/c", "create t/c"),
            ("t/c", subscription),
            ("t/c", "declare t/c"),
            ("t", "declare t/c"),
        ]);
        let (at, node) =
            if self.dice.chance(250) { (1200, "n1".to_owned()) } else { (self.meanwhile(), self.asked()) };
        // The default has to go with its queue.
        if at < self.from && self.dice.chance(500) {
            self.draft.fault(100, format!("declare t/c at n1 with only={STRICT}"));
        }
        self.draft.fault(at, format!("delete {deleted} at {node} for 1h"));

        let (at, node) = (self.meanwhile().max(at + ANSWERED_MS), self.asked());
        self.draft.fault(at, format!("{creation} at {node} then publish t"));
        self.maybe_drain();
    }

    fn new_route(&mut self) {
        self.trouble();
        self.consumer(0);
        self.draft.set("producers.p.via", "in");
        let only_routes = self.dice.chance(500);
        if self.dice.chance(200) {
            self.draft.fault(100, "set in at n1 with route:t=all then set in at n1 with route:t=");
        }
        let (at, node) = (self.meanwhile(), self.asked());
        if only_routes {
            // By default, such a topic keeps nothing at a node without peers.
            if self.is_new(&node) && self.nodes == 2 {
                self.draft.set("settings.keep_routed", true);
            }
            self.draft.table("policies.in", "store = 'off', 'route:elsewhere' = 'only json:/kind = 9'");
        }
        self.draft.fault(at, format!("set in at {node} with route:t=all"));
        self.draft.end_ms = self.draft.end_ms.max(at + ANSWERED_MS);
    }

    fn relaxed_filter(&mut self) {
        self.trouble();
        self.consumer(0);
        self.draft.set("consumers.far.channel", "t/c");
        self.draft.set("consumers.far.at", self.far());
        let (verb, key) = self.dice.one_of(&[("set", "only"), ("declare", "default:only")]);
        self.draft.set(&format!("policies.'t/c'.'{key}'"), STRICT);

        let mut at = self.meanwhile();
        for value in self.dice.one_of(&[&[WIDEST][..], &[WIDER], &[""], &[WIDER, WIDEST]]) {
            let node = self.asked();
            self.draft.fault(at, format!("{verb} t/c at {node} with only={value}"));
            at += ANSWERED_MS;
        }
        self.draft.end_ms = self.draft.end_ms.max(at);
    }

    /// A new version of an application changes its filter, and then an old instance restarts, or the deploy is rolled back.
    fn deploy(&mut self) {
        self.trouble();
        self.consumer(300);
        self.draft.fault(100, format!("declare t/c at n1 as new with only={STRICT}"));
        let (at, node) =
            if self.dice.chance(600) { (1200, "n1".to_owned()) } else { (self.meanwhile(), self.asked()) };
        let newer = self.dice.one_of(&[WIDER, OTHER]);
        // A known weakness: a repeat in a mesh that seems whole leaves no trace, so a new node's value replaces it on joining.
        let newer = if self.is_new(&node) { WIDER } else { newer };
        self.draft.fault(at, format!("declare t/c at {node} with only={newer}"));

        let (at, node) = (self.meanwhile().max(at + ANSWERED_MS), self.asked());
        let force = self.dice.one_of(&["", "", "", " by force"]);
        self.draft.fault(at, format!("declare t/c at {node}{force} with only={STRICT}"));
    }

    /// The filter changes just after a worker has caught up, so drops and FINs alternate in the moment before.
    fn filter_after_a_backlog(&mut self) {
        (self.nodes, self.messages) = (2, 200);
        self.draft.set("policies.'t/c'.only", WIDER);
        self.draft.set("producers.p.at", "n2");
        self.draft.fault_for(0, "kill t/c", 4000);
        let (node, by) = (self.any_node(), self.dice.one_of(&["200ms", "1500ms", "-1500ms", "3s", "-3s"]));
        self.draft.fault(0, format!("clock {node} by {by}"));
        let (at, value) = (self.dice.between(4400, 5500), self.dice.one_of(&[WIDEST, STRICT, ""]));
        self.draft.fault(at, format!("set t/c at n1 with only={value}"));
    }

    /// A producer repeats its publishes while the window of `dedupe` changes, or a deploy changes its key and is rolled back.
    fn other_dedupe(&mut self) {
        let (verb, key) = self.dice.one_of(&[("set", "dedupe"), ("declare", "default:dedupe")]);
        // Many messages share a kind, so a node that went by that key alone would lose them.
        let keys = self.dice.one_of(&["", "both 1h by json:/kind && "]);
        self.draft.table("policies.t", &format!("home = 'one', '{key}' = '{keys}10m by body'"));
        self.draft.set("producers.p.repeats", "25%");
        let (node, window) = (self.any_node(), self.dice.one_of(&["5m", "20m"]));
        if verb == "declare" && keys.is_empty() && self.dice.chance(700) {
            self.draft.fault(100, format!("declare t at n1 with dedupe={window} by json:/number"));
            self.draft.fault(1000, format!("declare t at {node} with dedupe=10m by body"));
            self.draft.end_ms = self.from;
        } else {
            self.draft.fault(self.from, format!("{verb} t at {node} with dedupe={keys}{window} by body"));
        }
        if self.dice.chance(300) {
            self.until = self.from;
            self.interrupt();
        }
    }

    /// Two versions of an application start at the same moment.
    fn rival_declarations(&mut self) {
        if self.dice.chance(500) {
            self.trouble();
        }
        let at = self.meanwhile();
        // Each differs from the present defaults in another policy.
        if self.dice.chance(500) {
            self.draft.fault(100, "declare t/c at n1 with backoff=1s and lease=20s");
        }
        self.draft.fault(at, "declare t/c at n1 with backoff=1s and lease=10s");
        let later = at + self.dice.below(3);
        self.draft.fault(later, format!("declare t/c at {} with backoff=2s and lease=20s", self.far()));
    }

    fn promotion(&mut self) {
        if self.dice.chance(500) {
            self.keep_apart();
        }
        self.draft.set("producers.p.defer", "8s");
        let (at, queue, node) = (self.meanwhile(), self.dice.one_of(&["t", "t/c"]), self.asked());
        self.draft.fault(at, format!("promote {queue} at {node}"));
    }

    /// Messages are scheduled for a time of day, once the nodes have compared their clocks.
    fn schedule_by_a_slow_clock(&mut self) {
        self.nodes = 3;
        self.draft.set("producers.p.defer", "2s");
        self.draft.set("producers.p.protocol", "http");
        let (node, by) = (self.any_node(), self.dice.one_of(&["1h", "72h"]));
        self.draft.fault(0, format!("clock {node} by -{by}"));
        self.draft.fault_for(0, "kill p", 10_000);
    }

    /// Each channel has its consumer at one end of the link, and may have its coordinator at the other.
    fn limit_beside_a_broken_link(&mut self) {
        self.nodes = 3;
        if self.dice.index(2) == 0 {
            self.draft.set("policies.'t/*'.rate", "50/s");
        } else {
            self.draft.set("policies.'t/*'.concurrency", 5);
        }
        self.draft.set("consumers.old.at", "n1");
        self.draft.set("consumers.c.at", "n3");
        let way = self.dice.one_of(&["from", "from", "to"]);
        self.draft.fault_for(self.from, &format!("partition n3 {way} n1"), 30_000);
    }
}
