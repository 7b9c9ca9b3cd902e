//! Topics and channels as names of the whole mesh: how they appear, how long they stay, and how they are deleted.

use std::{collections::BTreeSet, fs};

use bruit_tests::{Mesh, Node, Options, accept_alone, texts, wait};

/// Publish to a topic, and create a channel without consumers.
fn publish_with_channel(node: &Node, topic: &str, channel: &str) {
    node.client().publish(topic, "first");
    node.http().post_ok(&format!("/channel/create?topic={topic}&channel={channel}"), "");
}

fn holds(node: &Node, topic: &str) -> bool {
    node.topic_stats(topic).is_some()
}

fn wait_until_given_up(node: &Node, topic: &str) {
    wait::until(&format!("{topic} is deleted"), || !holds(node, topic));
}

/// Wait until the node lists exactly these channels of a topic. It may not have heard yet that another node has
/// given one up.
fn wait_for_channels(node: &Node, topic: &str, channels: &[&str]) {
    let expected: BTreeSet<String> = channels.iter().map(ToString::to_string).collect();
    wait::until(&format!("{topic} has the channels {channels:?}"), || node.channel_names(topic) == expected);
}

#[test]
fn a_topic_deleted_on_one_node_is_gone_on_all() {
    let mesh = Mesh::start(3);
    for node in mesh.iter() {
        publish_with_channel(node, "t", "c");
        publish_with_channel(node, "stays", "c");
    }
    mesh.wait_for_producers("t", &[0, 1, 2]);
    mesh[1].http().post_ok("/topic/delete?topic=t", "");
    for node in mesh.iter() {
        node.wait_until_unknown("t");
        wait_until_given_up(node, "t");
        assert_eq!(node.topic_names(), BTreeSet::from(["stays".to_owned()]));
        assert!(holds(node, "stays"));
    }
    // nsqadmin deletes on all nodes in turn, and finding the topic already deleted is not an error.
    for node in mesh.iter() {
        node.http().post_ok("/topic/delete?topic=t", "");
    }
    assert_eq!(mesh[0].http().post("/topic/delete?topic=never", "").status, 404);
}

#[test]
fn what_is_published_to_any_node_after_a_deletion_is_kept() {
    let mesh = Mesh::start(2);
    // So many that gossip, which limits its rate, falls behind the deletions.
    let topics: Vec<String> = (0..20).map(|number| format!("t{number}")).collect();
    topics.iter().for_each(|topic| publish_with_channel(&mesh[0], topic, "old"));
    topics.iter().for_each(|topic| mesh[1].wait_for_channel_name(topic, "old"));

    for (topic, kind) in topics.iter().zip(["topic", "channel"].iter().cycle()) {
        mesh[0].http().post_ok(&format!("/{kind}/delete?topic={topic}&channel=old"), "");
        mesh[1].client().publish(topic, "second");
    }

    for topic in &topics {
        wait_for_channels(&mesh[1], topic, &[]);
        let stats = mesh[1].topic_stats(topic).expect("the topic was made again");
        assert_eq!(stats["depth"], 1, "{topic} keeps the message for its next channel");
    }
}

#[test]
fn a_deleted_topic_can_be_made_again() {
    let mesh = Mesh::start(3);
    for round in 0..3 {
        for node in mesh.iter() {
            publish_with_channel(node, "t", &format!("c{round}"));
        }
        mesh.wait_for_producers("t", &[0, 1, 2]);
        let made = format!("c{round}");
        for node in mesh.iter() {
            wait_for_channels(node, "t", &[&made]);
        }
        mesh[round].http().post_ok("/topic/delete?topic=t", "");
        for node in mesh.iter() {
            node.wait_until_unknown("t");
            wait_until_given_up(node, "t");
        }
    }
}

#[test]
fn a_delete_reaches_a_node_that_was_down() {
    let mut mesh = Mesh::start(3);
    for node in [&mesh[1], &mesh[2]] {
        publish_with_channel(node, "t", "c");
        publish_with_channel(node, "stays", "c");
        publish_with_channel(node, "stays", "goes");
    }
    mesh.wait_for_producers("t", &[1, 2]);
    let id = mesh[2].id();
    mesh[2].kill();
    mesh[0].wait_for_state(&id, "down");
    mesh[0].http().post_ok("/topic/delete?topic=t", "");
    mesh[0].http().post_ok("/channel/delete?topic=stays&channel=goes", "");
    wait_until_given_up(&mesh[1], "t");

    mesh[2].start_again();
    mesh.wait_until_whole();
    wait_until_given_up(&mesh[2], "t");
    wait::until("the channel is deleted, too", || mesh[2].channel_stats("stays", "goes").is_none());
    assert!(mesh[2].channel_stats("stays", "c").is_some());
    for node in mesh.iter() {
        node.wait_until_unknown("t");
        wait_for_channels(node, "stays", &["c"]);
    }
    // The delete may not be on this node's disk yet. If it is not, the node hears of it again.
    mesh[2].crash();
    mesh.wait_until_whole();
    wait_until_given_up(&mesh[2], "t");
    wait::until("the channel is away", || mesh[2].channel_stats("stays", "goes").is_none());
    for node in mesh.iter() {
        node.wait_until_unknown("t");
    }
}

#[test]
fn a_delete_is_remembered_by_whoever_made_it() {
    let mut mesh = Mesh::without_failover(2);
    publish_with_channel(&mesh[1], "t", "c");
    mesh.wait_for_producers("t", &[1]);
    mesh[1].kill();
    mesh[0].wait_for_producers("t", &BTreeSet::new());
    mesh[0].http().post_ok("/topic/delete?topic=t", "");
    // The answer to the delete meant that it was on disk.
    mesh[0].crash();
    assert_eq!(mesh[0].producers("t"), None);
    let seed = mesh[0].gossip_address();
    mesh[1].start_again_with(format!("--join={seed}"));
    mesh.wait_until_whole();
    wait_until_given_up(&mesh[1], "t");
    mesh[0].wait_until_unknown("t");
}

#[test]
fn a_channel_made_on_one_node_exists_wherever_the_topic_is() {
    let mesh = Mesh::start(3);
    for node in [&mesh[0], &mesh[1]] {
        node.client().publish("t", "x");
    }
    mesh.wait_for_producers("t", &[0, 1]);
    drop(mesh[0].consumer("t", "by_consumer", 1));
    mesh[0].http().post_ok("/channel/create?topic=t&channel=by_http", "");
    for channel in ["by_consumer", "by_http"] {
        wait::until(&format!("{channel} is made"), || mesh[1].channel_stats("t", channel).is_some());
        for node in mesh.iter() {
            node.wait_for_channel_name("t", channel);
        }
    }
    assert!(!holds(&mesh[2], "t"), "a channel has made a topic");

    mesh[1].http().post_ok("/channel/delete?topic=t&channel=by_http", "");
    for node in [&mesh[0], &mesh[1]] {
        wait::until("the channel is gone", || node.channel_stats("t", "by_http").is_none());
        assert!(node.channel_stats("t", "by_consumer").is_some());
    }
    for node in mesh.iter() {
        wait::until("its name is gone", || {
            node.channel_names("t") == BTreeSet::from(["by_consumer".to_owned()])
        });
    }
}

#[test]
fn the_first_message_on_another_node_meets_every_known_channel() {
    let mesh = Mesh::start(3);
    for channel in ["a", "b", "c"] {
        publish_with_channel(&mesh[0], "t", channel);
    }
    for channel in ["a", "b", "c"] {
        mesh[2].wait_for_channel_name("t", channel);
    }
    mesh[2].client().publish("t", "only here");
    for channel in ["a", "b", "c"] {
        let stats = mesh[2].channel_stats("t", channel);
        let stats = stats.unwrap_or_else(|| panic!("{channel} was not there for the first message"));
        assert_eq!(stats["depth"], 1, "{channel}: {stats}");
    }
    let messages = mesh[2].consumer("t", "b", 1).finish_messages(1);
    assert_eq!(texts(&messages), ["only here"]);
}

#[test]
fn a_channel_made_for_a_topic_of_others_waits_for_its_first_message() {
    let mesh = Mesh::start(2);
    publish_with_channel(&mesh[0], "t", "a");
    mesh[1].wait_for_channel_name("t", "a");
    // This node does not hold the topic: the name is enough.
    mesh[1].http().post_ok("/channel/create?topic=t&channel=named", "");
    wait::until("the holder has made it", || mesh[0].channel_stats("t", "named").is_some());
    assert!(!holds(&mesh[1], "t"));
    mesh[1].client().publish("t", "x");
    for channel in ["a", "named"] {
        assert_eq!(mesh[1].channel_stats("t", channel).map(|stats| stats["depth"].clone()), Some(1.into()));
    }
}

#[test]
fn names_stay_after_their_producer_is_gone_until_they_are_deleted() {
    let mut mesh = Mesh::without_failover(3);
    publish_with_channel(&mesh[2], "t", "c");
    publish_with_channel(&mesh[2], "kept", "c");
    for node in mesh.iter() {
        node.wait_for_channel_name("t", "c");
        node.wait_for_channel_name("kept", "c");
    }
    mesh[2].kill();
    for node in [&mesh[0], &mesh[1]] {
        node.wait_for_producers("t", &BTreeSet::new());
        assert_eq!(node.channel_names("t"), BTreeSet::from(["c".to_owned()]));
    }
    // Names survive a restart, and a crash once they are written.
    mesh[0].restart();
    let saved = mesh[1].data_path().join("catalogue");
    wait::until("the names are on disk", || {
        fs::read(&saved).is_ok_and(|saved| String::from_utf8_lossy(&saved).contains("kept"))
    });
    mesh[1].crash();
    for node in [&mesh[0], &mesh[1]] {
        assert_eq!(node.producers("t"), Some(BTreeSet::new()));
        assert_eq!(node.channel_names("t"), BTreeSet::from(["c".to_owned()]));
    }
    // The seed has a new port, which its peer does not know yet.
    let seed = mesh[0].gossip_address();
    let joined = mesh[1].http().post(&format!("/mesh/join?peer={seed}"), "");
    assert_eq!(joined.status, 200, "{joined:?}");
    let both = BTreeSet::from([mesh[0].id(), mesh[1].id()]);
    wait::until("both are together again", || mesh[0].alive() == both && mesh[1].alive() == both);
    mesh[0].http().post_ok("/topic/delete?topic=t", "");
    for node in [&mesh[0], &mesh[1]] {
        node.wait_until_unknown("t");
        assert_eq!(node.producers("kept"), Some(BTreeSet::new()));
    }
}

#[test]
fn ephemeral_names_go_with_their_last_holder() {
    // A relay would be a consumer on the other node.
    let mesh = Mesh::start_with(2, &Options::new().arg("--relay=off"));
    mesh[0].client().publish("t", "x");
    let consumer = mesh[0].consumer("t", "passing#ephemeral", 1);
    mesh[1].wait_for_channel_name("t", "passing#ephemeral");
    // Other nodes must not create it, because it would have no consumer there.
    mesh[1].client().publish("t", "y");
    mesh.wait_for_producers("t", &[0, 1]);
    assert_eq!(mesh[1].channel_stats("t", "passing#ephemeral"), None);
    drop(consumer);
    for node in mesh.iter() {
        wait::until("it is gone", || node.channel_names("t").is_empty());
    }
    let consumer = mesh[0].consumer("brief#ephemeral", "c#ephemeral", 1);
    mesh.wait_for_producers("brief#ephemeral", &[0]);
    drop(consumer);
    mesh[1].wait_until_unknown("brief#ephemeral");
}

#[test]
fn what_a_node_missed_while_it_was_down_is_done_when_it_is_back() {
    let mut mesh = Mesh::start(3);
    for channel in ["paused", "emptied"] {
        publish_with_channel(&mesh[2], "t", channel);
    }
    mesh.wait_for_producers("t", &[2]);
    for node in mesh.iter() {
        wait_for_channels(node, "t", &["emptied", "paused"]);
    }
    let id = mesh[2].id();
    mesh[2].kill();
    mesh[0].wait_for_state(&id, "down");
    for (target, verb) in [("pause", "paused"), ("empty", "emptied")] {
        let reply = mesh[0].http().post(&format!("/channel/{target}?topic=t&channel={verb}"), "");
        let (status, text) = reply.outcome();
        assert!(status == 200 && text.contains("down for") && text.contains("when it is back"), "{text}");
    }
    mesh[2].start_again();
    wait::until("the orders are obeyed", || {
        let figure = |channel, key| mesh[2].channel_stats("t", channel).map(|stats| stats[key].clone());
        figure("paused", "paused") == Some(true.into()) && figure("emptied", "depth") == Some(0.into())
    });
    // What is published after that is not concerned.
    mesh[2].client().publish("t", "later");
    mesh[2].wait_for("t", "emptied", "depth", 1);
}

#[test]
fn a_node_that_has_started_while_its_peers_are_down_empties_their_channels_too() {
    accept_alone();
    let mut mesh = Mesh::start(2);
    publish_with_channel(&mesh[1], "t", "c");
    mesh[1].kill();
    mesh[0].crash();
    publish_with_channel(&mesh[0], "t", "c");
    assert_eq!(mesh[0].http().post("/channel/empty?topic=t&channel=c", "").outcome().0, 200);
    mesh[1].start_again();
    // Both have new ports.
    mesh[1].http().post_ok(&format!("/mesh/join?peer={}", mesh[0].gossip_address()), "");
    mesh[1].wait_for("t", "c", "depth", 0);
}

#[test]
fn a_pause_that_has_found_nothing_does_not_hold_for_what_is_created_later() {
    let node = Node::start();
    for target in ["/topic/pause?topic=t", "/channel/pause?topic=t&channel=c"] {
        assert_eq!(node.http().post(target, "").outcome().0, 404);
    }
    publish_with_channel(&node, "t", "c");
    // The answer to this comes after the mesh has carried out its orders for the earlier names.
    node.http().post_ok("/channel/create?topic=t&channel=later", "");
    let paused = |stats: Option<serde_json::Value>| stats.expect("it exists")["paused"] == true;
    assert_eq!([paused(node.topic_stats("t")), paused(node.channel_stats("t", "c"))], [false; 2]);
}
