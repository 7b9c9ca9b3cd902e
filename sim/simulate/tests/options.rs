//! A plan's settings reach its nodes also if they are in `bruit_node::Options`.

use crate::doubts::story_with;

#[test]
fn a_clone_that_cannot_reach_its_original_takes_a_new_id_only_if_the_plan_says_so() {
    let faults = ["5s partition n1 for 30s", "8s add n3 from n1"];
    for (settings, is_new) in
        [("", false), ("new_id_when_moved = true", true), ("n3 = { new_id_when_moved = true }", true)]
    {
        story_with(settings, "new-id", 3, &faults, async move |user| {
            let original = user.ask("n1", "GET /mesh/members", "").await;
            let clone = user.at(25).await.ask("n3", "GET /mesh/members", "").await;
            assert_eq!(clone["node"] != original["node"], is_new, "{settings}");
        });
    }
}
