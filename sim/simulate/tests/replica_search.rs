//! The search for a replica while many nodes do not respond. n1 is the owner, and prefers the nine nodes of zone b.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::doubts::{User, story_of_plan};

fn story(name: &str, fault: &str, tell: impl AsyncFn(&User) + Copy + 'static) {
    let plan = "length = '30s'\nnodes = { a = ['n1', 'n2'], b = 9 }\ntopics.other = {}\n\
                producers.other = { topic = 'other', rate = '5/s', at = 'n1' }";
    story_of_plan(&format!("{plan}\nfaults = ['{fault}']"), |_| {}, name, tell);
}

async fn copies(user: &User, second: u64) -> Value {
    user.at(second).await.ask("n1", "GET /mesh/copies?nodes=here", "").await
}

fn holders(copies: &Value) -> Vec<String> {
    copies["holders"].as_array().unwrap().iter().map(|it| it["host"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn an_owner_does_not_try_node_after_node_while_they_are_overloaded() {
    story("search-overload", "5s slow-cpu b to 0.03% for 10s", async |user| {
        let mut tried = BTreeSet::new();
        for second in 5..9 {
            tried.extend(holders(&copies(user, second).await));
        }
        assert!((2..=7).contains(&tried.len()), "{tried:?}");

        let after = copies(user, 28).await;
        assert!(holders(&after).len() == 1 && after["at_risk"] == 0, "{after}");
    });
}

#[test]
fn an_owner_finds_the_last_node_beside_a_lost_zone() {
    story("search-zone", "5s power-off b for 15s", async |user| {
        let (early, late) = (copies(user, 12).await, copies(user, 19).await);
        assert_eq!(holders(&late), ["n2"]);
        assert_eq!(early["lone_oks"], late["lone_oks"]);

        let after = copies(user, 29).await;
        assert!(holders(&after).iter().all(|host| host.starts_with('b')) && after["at_risk"] == 0, "{after}");
    });
}
