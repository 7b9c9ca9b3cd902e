//! What has gone stops counting.

use crate::doubts::story;

#[test]
fn an_ephemeral_topic_goes_only_if_it_is_idle_and_nothing_is_to_come_of_it() {
    story("idle", 1, &[], async |user| {
        for name in ["busy", "idle", "paused", "read"] {
            user.ask("n1", &format!("POST /pub?topic={name}%23ephemeral"), "x").await;
        }
        user.ask("n1", "POST /pub?topic=due%23ephemeral&defer=600000", "x").await;
        user.ask("n1", "POST /topic/pause?topic=paused%23ephemeral", "").await;
        user.ask("n1", "POST /channel/create?topic=read%23ephemeral&channel=c", "").await;
        user.at(40).await.ask("n1", "POST /pub?topic=busy%23ephemeral", "x").await;

        for (second, expected) in [(55, "busy due idle paused read"), (75, "busy due paused read")] {
            let stats = user.at(second).await.ask("n1", "GET /stats?format=json", "").await;
            let topics = stats["topics"].as_array().unwrap().iter();
            let names = topics.filter_map(|it| it["topic_name"].as_str()?.strip_suffix("#ephemeral"));
            assert_eq!(Vec::from_iter(names).join(" "), expected);
        }
    });
}
