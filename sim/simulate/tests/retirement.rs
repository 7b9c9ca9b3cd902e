//! What the others keep and record of a node that has gone for good. That node is n3.

use crate::doubts::{User, story, story_with};

/// The kinds of the events about other nodes that `reporter` has recorded.
async fn recorded_by(user: &User, reporter: &str) -> Vec<String> {
    let page = user.ask(reporter, "GET /events?n=1000", "").await;
    let own = page["events"].as_array().unwrap().iter().filter(|it| it["host"] == reporter);
    let about_n3 = own.filter(|it| it["text"].as_str().unwrap().starts_with("n3 "));
    about_n3.map(|it| it["event"].as_str().unwrap().to_owned()).filter(|it| it.starts_with("node_")).collect()
}

#[test]
fn a_retirement_is_recorded_also_if_the_node_was_taken_for_dead() {
    // With its events off, n2 is not relied on to record anything.
    let faults = ["5s partition n1 from n2,n3 for 40s"];
    story_with("n1.events = true", "retired-unseen", 3, &faults, async |user| {
        user.at(30).await.post("n3", "/mesh/drain").await;
        // Asking is what has the last replica read its copies back.
        user.at(35).await.ask("n3", "GET /mesh/drain", "").await;
        user.at(40).await.post("n3", "/mesh/leave?for_good=1&if_safe=1").await;
        assert_eq!(recorded_by(user.at(80).await, "n1").await, ["node_down", "node_retired"]);
        // A run ends with all nodes in the mesh.
        user.post("n3", "/mesh/drain?cancel=1").await;
    });
}

#[test]
fn a_dead_node_that_a_user_forgets_has_not_retired() {
    story_with("n1.events = true", "forgotten", 3, &["5s kill n3 for 60s"], async |user| {
        user.at(30).await.post("n1", "/mesh/forget?node=n3").await;
        assert_eq!(recorded_by(user.at(50).await, "n1").await, ["node_down"]);
    });
}

#[test]
fn its_last_policies_outlast_a_crash_of_all_others() {
    // Nodes with slow disks save what they have heard only every few seconds.
    let faults = ["1s slow-disk n1,n2 by 100ms for 40s", "33s power-off n1,n2 for 1s"];
    story("retired-policies", 3, &faults, async |user| {
        user.at(10).await.post("n3", "/mesh/drain").await;
        user.at(20).await.ask("n3", "GET /mesh/drain", "").await;
        // These two make their nodes save, so the next time is furthest off.
        user.at(29).await.set("n1", "max-attempts", "7").await;
        user.set("n2", "backoff", "1s").await;
        user.post("n3", "/policies/set?pattern=t&key=keep&value=77h").await;
        user.post("n3", "/mesh/leave?for_good=1&if_safe=1").await;

        let policies = user.at(60).await.ask("n1", "GET /policies", "").await.to_string();
        assert!(policies.contains("77h"), "{policies}");
        user.post("n3", "/mesh/drain?cancel=1").await;
    });
}
