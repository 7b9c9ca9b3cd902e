//! A pause holds at every node.

use bruit_tests::{Mesh, Options, wait};

#[test]
fn the_first_publish_at_a_node_without_the_topic_waits_for_the_end_of_its_pause() {
    let mesh = Mesh::start(2);
    let topics = Vec::from_iter((0..20).map(|number| format!("t{number}")));
    for topic in &topics {
        mesh[0].http().post_ok(&format!("/topic/create?topic={topic}"), "");
        mesh[0].http().post_ok(&format!("/channel/create?topic={topic}&channel=c"), "");
        mesh[0].http().post_ok(&format!("/topic/pause?topic={topic}"), "");
    }
    // A node that joins gets the whole catalogue, and none of the topics.
    let late = Options::new().join(&mesh[0]).start();
    wait::until("it has the mesh's names", || late.http().get("/health/ready").status == 200);

    for topic in &topics {
        late.wait_for_channel_name(topic, "c");
        late.client().publish(topic, "waits");
        assert_eq!(late.channel_stats(topic, "c").unwrap()["depth"], 0, "{topic}");
    }
    mesh[1].http().post_ok("/topic/unpause?topic=t0", "");
    assert_eq!(late.consumer("t0", "c", 1).message().text(), "waits");
}
