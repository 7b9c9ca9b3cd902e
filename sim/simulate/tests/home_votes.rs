//! Only one side of a partition has a topic's home. Each story has many topics, so that every node is the home of some.

use std::{future::poll_fn, pin::Pin, task::Poll};

use crate::doubts::{User, story, story_with};

const TOPICS: usize = 20;
const TWO_OF_FIVE: &str = "20s partition n1,n2 from n3,n4,n5 for 45s";

async fn all_at_once<T>(jobs: impl Iterator<Item = impl Future<Output = T>>) -> Vec<T> {
    let mut jobs: Vec<(Pin<Box<_>>, Option<T>)> = jobs.map(|job| (Box::pin(job), None)).collect();
    poll_fn(|cx| {
        for (job, result) in jobs.iter_mut().filter(|(_, result)| result.is_none()) {
            if let Poll::Ready(ready) = job.as_mut().poll(cx) {
                *result = Some(ready);
            }
        }
        if jobs.iter().all(|(_, result)| result.is_some()) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    jobs.into_iter().filter_map(|(_, result)| result).collect()
}

/// Publish one body to each topic with a `prefix`, at all these nodes at once. Return how often each topic has stored it.
async fn stored(user: &User, nodes: &[&str], prefix: &str, body: &str) -> Vec<usize> {
    let to_topic = async |topic| {
        let request = format!("POST /publish?topic={prefix}{topic}");
        let responses = all_at_once(nodes.iter().map(|node| user.response_to(node, &request, body))).await;
        responses.iter().filter(|it| it.contains("{\"id\":")).count()
    };
    all_at_once((0..TOPICS).map(to_topic)).await
}

/// Give the topics `pay0` and so on `dedupe`, and with it a home.
async fn begin(user: &User) {
    user.at(3).await.ask("n1", "POST /policies/set?pattern=pay*&key=dedupe&value=1h+by+body", "").await;
    assert_eq!(stored(user, &["n1", "n2"], "pay", "first").await, [1; TOPICS]);
}

async fn homes(user: &User, node: &str) -> Vec<String> {
    let home = async |topic| {
        let policies = user.ask(node, &format!("GET /policies?topic=pay{topic}"), "").await;
        policies["home"]["host"].as_str().unwrap().to_owned()
    };
    all_at_once((0..TOPICS).map(home)).await
}

#[test]
fn one_side_stores_a_repeat_throughout_a_partition() {
    story("votes-sides", 5, &[TWO_OF_FIVE], async |user| {
        begin(user).await;
        let sides = ["n1", "n3"];
        let early = async |(second, prefix)| {
            stored(user.at(second).await, &sides, prefix, &format!("{second}")).await
        };
        let rounds = [(23, "pay"), (25, "pay"), (27, "pay"), (21, "pay-new")];
        let counts = all_at_once(rounds.into_iter().map(early)).await;
        assert!(counts.concat().iter().all(|count| *count <= 1), "{counts:?}");

        assert_eq!(stored(user.at(45).await, &sides, "pay", "middle").await, [1; TOPICS]);
        assert_eq!(stored(user, &sides, "plain", "middle").await, [2; TOPICS]);
        assert_eq!(stored(user.at(80).await, &["n1"], "pay", "after").await, [1; TOPICS]);
        assert_eq!(stored(user, &sides, "pay", "middle").await, [0; TOPICS]);
    });
}

#[test]
fn a_home_that_was_replaced_does_not_store_what_waits_for_it_when_the_partition_ends() {
    story("votes-healed", 5, &["20s partition n1,n2 from n3,n4,n5 for 11s"], async |user| {
        begin(user).await;
        assert_eq!(stored(user.at(29).await, &["n1", "n3"], "pay", "late").await, [1; TOPICS]);
    });
}

#[test]
fn a_tie_goes_to_the_home() {
    story("votes-tie", 4, &["20s partition n1,n2 from n3,n4 for 45s"], async |user| {
        begin(user).await;
        let before = homes(user, "n1").await;
        assert_eq!(stored(user.at(45).await, &["n1", "n3"], "pay", "middle").await, [1; TOPICS]);
        assert_eq!([homes(user, "n1").await, homes(user, "n3").await], [before.clone(), before]);
    });
}

#[test]
fn under_accept_each_side_has_a_home() {
    story_with("when_alone = 'accept'", "votes-accept", 2, &["20s partition n1 for 45s"], async |user| {
        begin(user).await;
        assert_eq!(stored(user.at(45).await, &["n1", "n2"], "pay", "middle").await, [2; TOPICS]);
    });
}

#[test]
fn a_home_keeps_its_topic_while_no_other_side_has_a_replica() {
    story_with("copies = 1", "votes-no-replica", 3, &["20s partition n1 for 45s"], async |user| {
        user.ask("n1", "POST /policies/set?pattern=pay*&key=home&value=one", "").await;
        begin(user).await;
        let at_n1 = Vec::from_iter(homes(user, "n1").await.iter().map(|it| usize::from(it == "n1")));
        assert!(at_n1.contains(&1));
        assert_eq!(stored(user.at(45).await, &["n1"], "pay", "middle").await, at_n1);
    });
}

#[test]
fn two_of_three_replace_a_home_and_one_of_two_waits_until_the_other_is_forgotten() {
    story("votes-forget", 3, &["10s power-off n3 for 75s", "30s power-off n2 for 55s"], async |user| {
        begin(user).await;
        assert_eq!(stored(user.at(15).await, &["n1", "n2"], "pay", "second").await, [1; TOPICS]);
        let before = homes(user, "n1").await;
        assert!(before.iter().any(|it| it == "n2"));
        assert_eq!(homes(user.at(55).await, "n1").await, before);

        for node in ["n2", "n3"] {
            user.ask("n1", &format!("POST /mesh/forget?node={node}"), "").await;
        }
        assert_eq!(stored(user, &["n1"], "pay", "third").await, [1; TOPICS]);
    });
}

#[test]
fn nodes_that_have_stopped_in_order_have_no_vote() {
    story("votes-scale-in", 4, &["20s restart n3,n4 for 60s"], async |user| {
        begin(user).await;
        for prefix in ["pay", "pay-new"] {
            assert_eq!(stored(user.at(25).await, &["n1", "n2"], prefix, "second").await, [1; TOPICS]);
        }
    });
}

#[test]
fn nodes_that_keep_no_copies_have_no_vote() {
    let settings = "n3.hold_copies = false, n4.hold_copies = false, n5.hold_copies = false";
    story_with(settings, "votes-fleet", 5, &["20s power-off n3,n4,n5 for 60s"], async |user| {
        begin(user).await;
        for (second, prefix) in [(21, "pay"), (35, "pay-new")] {
            assert_eq!(stored(user.at(second).await, &["n1", "n2"], prefix, "second").await, [1; TOPICS]);
        }
    });
}
