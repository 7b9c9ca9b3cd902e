//! `bruit tail` and the live tail of the web UI follow `/mesh/messages`. Each test is a story with fixed times.

use std::ops::Range;

use tokio::join;

use crate::doubts::{User, accept_alone, story};

/// The parameter `last` of the command, and of the page after a quiet time.
const COMMAND: usize = 0;
const PAGE: usize = 200;

/// Look at n1 in each of these seconds. Return the numbers that are shown, and how many were said to be skipped.
async fn follow(user: &User, last: usize, seconds: impl IntoIterator<Item = u64>) -> (Vec<u32>, u64) {
    let (mut since, mut shown, mut skipped) = (String::new(), Vec::new(), 0);
    for second in seconds {
        let page = user.at(second).await.ask("n1", &format!("GET /mesh/messages?topic=t{since}"), "").await;
        since = format!("&last={last}&after={}", page["after"].as_str().unwrap());
        let messages = page["messages"].as_array().unwrap();
        shown.extend(messages.iter().map(|it| it["body"].as_str().unwrap().parse::<u32>().unwrap()));
        skipped += page["skipped"].as_u64().unwrap();
    }
    shown.sort_unstable();
    (shown, skipped)
}

async fn publish(user: &User, node: &str, numbers: Range<u32>) {
    user.ask(node, "POST /mpub?topic=t", &Vec::from_iter(numbers.map(|it| it.to_string())).join("\n")).await;
}

/// The run's report would have to list the backlog.
async fn clean_up(user: &User) {
    user.ask("n1", "POST /topic/delete?topic=t", "").await;
}

#[test]
fn a_tail_shows_the_batches_of_new_and_restarted_hosts_and_those_of_a_partition() {
    accept_alone();
    story("tail", 3, &["5s add n3", "10s restart n2 for 2s", "18s partition n2 for 55s"], async |user| {
        let publishing = async {
            publish(user.at(4).await, "n2", 0..20).await;
            publish(user.once_up("n3").await, "n3", 20..40).await;
            publish(user.at(12).await.once_up("n2").await, "n2", 40..60).await;
            publish(user.at(30).await, "n2", 60..160).await;
            // A consumer on its side of the partition.
            user.ask("n2", "POST /messages/finish?topic=t&channel=c&to=now&nodes=here", "").await;
        };
        let (command, page, ()) =
            join!(biased; follow(user, COMMAND, 2..88), follow(user, PAGE, 2..88), publishing);
        assert_eq!(command, (Vec::from_iter(0..160), 0));
        assert_eq!(page, command);
        clean_up(user).await;
    });
}

#[test]
fn a_replica_shows_the_first_batch_of_a_host_that_has_died_but_not_to_a_later_tail() {
    story("tail-replica", 3, &["11s kill n2 for 50s"], async |user| {
        let (earlier, later, ()) = join!(
            biased;
            follow(user, COMMAND, [5, 40, 80]),
            follow(user, COMMAND, [12, 40, 80]),
            async { publish(user.at(8).await, "n2", 0..20).await },
        );
        assert_eq!(earlier, (Vec::from_iter(0..20), 0));
        assert_eq!(later, (Vec::new(), 0));
    });
}

#[test]
fn the_command_catches_up_with_each_node_and_counts_what_is_too_far_back() {
    story("tail-behind", 2, &[], async |user| {
        let publishing = async {
            publish(user.at(6).await, "n2", 0..10_005).await;
            publish(user, "n1", 10_005..11_500).await;
        };
        let ((shown, skipped), ()) = join!(biased; follow(user, COMMAND, 5..30), publishing);
        assert_eq!((shown.len(), skipped), (11_495, 5));
        assert!(shown.into_iter().eq(5..11_500));
        clean_up(user).await;
    });
}
