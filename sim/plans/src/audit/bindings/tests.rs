use super::*;
use crate::{exchanges::Exchange, scene::Scene};

const CUT: &str = "'30s partition n1 for 60s'";

fn request(node: usize, second: u64) -> Operation {
    Operation { node, sent: second * 1000, answered: Some(second * 1000 + 10), ..Operation::default() }
}

/// A queue that is bound at n2, at this second.
fn lasting(second: u64) -> BoundQueue {
    BoundQueue { binds: vec![request(1, second)], ..BoundQueue::default() }
}

fn exclusive(second: u64) -> BoundQueue {
    BoundQueue { owner: Some(1), ..lasting(second) }
}

/// The checks that fail if n1 confirms the body 7 with the key 0 at 1:00.
fn failures(faults: &str, queue: BoundQueue) -> Vec<Check> {
    let mut scene = Scene::audited(&format!("faults = [{faults}]"));
    let confirmed = vec![Confirmed { body: 7, key: 0, node: 0, sent: 60_000, answered: 60_020 }];
    let exchange = Exchange { confirmed, queues: [("q".to_owned(), queue)].into() };
    scene.evidence().exchanges.insert("events".to_owned(), exchange);
    scene.failures(judge)
}

fn passes(faults: &str, queue: BoundQueue) -> bool {
    failures(faults, queue).is_empty()
}

#[test]
fn a_publish_is_owed_from_the_bind_ok_on_also_beyond_a_partition() {
    for faults in ["", CUT] {
        assert_eq!(failures(faults, lasting(59)), [Check::Bindings]);
        assert_eq!(failures(faults, exclusive(59)), [Check::Exclusive]);
        assert!(passes(faults, BoundQueue { received: [7].into(), ..lasting(59) }));
        assert!(passes(faults, lasting(60)) && passes(faults, exclusive(60)));
    }
    let unanswered = Operation { answered: None, ..request(1, 10) };
    assert!(passes("", BoundQueue { binds: vec![unanswered], ..lasting(0) }));
}

#[test]
fn a_queue_gets_the_publishes_with_its_key_and_no_others() {
    let with = |key, received: &[u64]| BoundQueue {
        key: Some(key),
        received: received.iter().copied().collect(),
        ..lasting(10)
    };
    assert!(passes("", with(0, &[7])) && passes("", with(1, &[])));
    assert!(!passes("", with(0, &[])) && !passes("", with(1, &[7])));
}

#[test]
fn an_unbind_ends_the_debt_when_it_is_sent_and_a_later_bind_renews_it() {
    let unbound = |second| BoundQueue { unbinds: vec![request(0, second)], ..lasting(10) };
    assert!(passes("", unbound(60)) && !passes("", unbound(61)));

    let again = || BoundQueue { binds: vec![request(1, 10), request(1, 50)], ..unbound(40) };
    assert!(!passes("", again()) && !passes(CUT, again()));
    assert!(passes(&format!("{CUT}, '0s clock n2 by -1h'"), again()));
}

#[test]
fn an_unbind_excuses_earlier_publishes_only_at_a_node_that_had_yet_to_join() {
    let between = |bound, unbound| BoundQueue { unbinds: vec![request(1, unbound)], ..lasting(bound) };
    assert!(!passes(CUT, between(40, 70)));
    assert!(!passes(CUT, between(10, 70)) && !passes(CUT, between(40, 101)));
    assert!(!passes("'30s partition n3 for 60s'", between(40, 70)));

    let added_apart = format!("'50s add n1', {CUT}");
    assert!(passes(&added_apart, between(10, 70)) && !passes(&added_apart, between(10, 101)));
}

#[test]
fn a_consumer_that_ends_excuses_only_what_had_no_time_to_arrive() {
    for queue in [lasting, exclusive] {
        let ended = |second: u64| BoundQueue { ended: Some(second * 1000), ..queue(10) };
        assert!(passes("", ended(62)) && !passes("", ended(64)));
        assert!(passes(CUT, ended(105)) && !passes(CUT, ended(115)));
    }
    assert!(!passes("'30s partition n3 for 60s'", BoundQueue { ended: Some(70_000), ..exclusive(10) }));
    assert!(passes("'61s power-off n2 for 5s'", exclusive(10)));
    assert!(!passes("'70s power-off n2 for 5s'", exclusive(10)));
}

#[test]
fn a_lasting_queue_may_miss_only_what_a_node_takes_along_before_it_has_heard_of_the_binding() {
    let after = |fault: &str, bound| passes(&format!("{CUT}, '{fault}'"), lasting(bound));
    assert!(after("70s destroy n1 for 1s", 40) && after("70s destroy n2 for 1s", 40));
    assert!(!after("70s destroy n1 for 1s", 10) && !after("70s destroy n2 for 1s", 10));
    for fault in
        ["70s kill n1 for 1s", "70s drain n1 for 1s", "70s destroy n3 for 1s", "120s destroy n1 for 1s"]
    {
        assert!(!after(fault, 40), "{fault}");
    }

    let beside_a_replica = "'30s partition n2 for 60s', '70s drain n1 for 1s'";
    assert!(passes(beside_a_replica, lasting(40)) && !passes(beside_a_replica, lasting(10)));
}

#[test]
fn an_exclusive_queue_may_miss_only_what_a_node_had_that_stopped_while_it_was_cut_off() {
    let after = |faults: &str| passes(faults, exclusive(10));
    assert!(after(&format!("{CUT}, '70s restart n1 for 1s'")));
    for fault in ["'40s restart n1 for 1s'", "'120s kill n1 for 1s'", "'70s kill n3 for 1s'"] {
        assert!(!after(&format!("{CUT}, {fault}")), "{fault}");
    }
    assert!(!after("'61s kill n1 for 1s'") && !after("'30s partition n3 for 60s', '70s kill n1 for 1s'"));
}

#[test]
fn a_node_ends_the_connection_of_an_exclusive_queue_only_amid_faults() {
    let closed = || BoundQueue { ended: Some(40_000), error: Some("320".to_owned()), ..exclusive(10) };
    assert!(!passes("", closed()) && passes("'40s restart n2 for 1s'", closed()));
}
