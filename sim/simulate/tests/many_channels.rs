//! What `#ephemeral` channels cost the mesh while they have consumers, and that they leave nothing behind.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::doubts::{User, story, story_of_plan};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// What all nodes have together.
#[derive(Debug, Default, PartialEq, Eq)]
struct Counts {
    names: u64,
    fact_items: u64,
    links: u64,
    guests: u64,
    channels: u64,
}

impl Counts {
    async fn now(user: &User) -> Self {
        let mut counts = Self::default();
        for node in NODES {
            let stats = user.ask(node, "GET /mesh/stats", "").await;
            counts.names += stats["names"].as_u64().unwrap();
            counts.fact_items += stats["fact_items"].as_u64().unwrap();
            let links = stats["relay"]["links"].as_object().unwrap().values();
            counts.links += links.map(|it| it.as_u64().unwrap()).sum::<u64>();
            counts.guests += stats["relay"]["guests"].as_u64().unwrap();
            counts.channels += channels(user, node).await.len() as u64;
        }
        counts
    }
}

async fn channels(user: &User, node: &str) -> Vec<serde_json::Value> {
    let stats = user.ask(node, "GET /stats?format=json&topic=b", "").await;
    stats["topics"][0]["channels"].as_array().unwrap().clone()
}

async fn create_topic(user: &User) {
    for node in NODES {
        user.ask(node, "POST /topic/create?topic=b", "").await;
    }
}

/// The consumer takes no message, and stays until the result is dropped.
async fn subscribe(user: &User, node: &str, channel: &str) -> impl Sized + use<> {
    let mut conn = user.net.connect(node).await.unwrap();
    conn.write_all(format!("  V2SUB b {channel}#ephemeral\n").as_bytes()).await.unwrap();
    let mut response = [0; 10];
    conn.read_exact(&mut response).await.unwrap();
    assert!(response.ends_with(b"OK"));
    conn
}

#[test]
fn each_channel_is_one_item_of_gossip_and_leaves_nothing_behind() {
    let plan = "length = '150s'\nnodes.all = ['n1', 'n2', 'n3']\ntopics.other = {}\n\
                producers.other = { topic = 'other', rate = '1/s' }";
    story_of_plan(
        plan,
        |_| {},
        "many-channels",
        async |user| {
            const CHANNELS: u64 = 240;
            create_topic(user).await;
            let before = Counts::now(user.at(10).await).await;

            let mut consumers = Vec::new();
            for (number, node) in (0..CHANNELS / 2).zip(NODES.iter().cycle()) {
                consumers.push(subscribe(user, node, &format!("s{number}")).await);
                user.ask(node, &format!("POST /pull?topic=b&channel=p{number}%23ephemeral&wait=0s"), "")
                    .await;
            }
            let expected = Counts {
                names: before.names,
                fact_items: before.fact_items + 3 * CHANNELS,
                links: before.links + 2 * CHANNELS,
                guests: before.guests + 2 * CHANNELS,
                channels: 3 * CHANNELS,
            };
            assert_eq!(Counts::now(user.at(30).await).await, expected);

            user.ask("n1", "POST /pub?topic=b", "unread").await;
            drop(consumers);
            assert_eq!(Counts::now(user.at(140).await).await, before);
        },
    );
}

#[test]
fn commands_reach_the_nodes_that_do_not_list_a_channel() {
    story("unlisted-ephemeral", 3, &[], async |user| {
        let command = async |verb: &str| {
            user.ask("n3", &format!("POST /channel/{verb}?topic=b&channel=e%23ephemeral"), "").await
        };
        create_topic(user).await;
        let _consumer = subscribe(user.at(5).await, "n1", "e").await;
        let registrations = user.at(7).await.ask("n3", "GET /debug", "").await;
        assert_eq!(registrations["channel:b:e#ephemeral"].as_array().unwrap().len(), 3);

        user.ask("n2", "POST /pub?topic=b", "x").await;
        command("pause").await;
        let held = channels(user, "n2").await.remove(0);
        assert!(held["paused"] == true && held["depth"] == 1, "{held}");
        command("empty").await;
        assert_eq!(channels(user, "n2").await[0]["depth"], 0);
        command("delete").await;
        assert_eq!(Counts::now(user.at(10).await).await.channels, 0);
    });
}

#[test]
fn a_channel_stays_known_through_its_second_consumer() {
    story("second-consumer", 3, &["10s power-off n1 for 30s"], async |user| {
        create_topic(user).await;
        let _first = subscribe(user.at(5).await, "n1", "e").await;
        let second = subscribe(user.at(7).await, "n2", "e").await;

        let known =
            async |time| user.at(time).await.ask("n3", "GET /lookup?topic=b", "").await["channels"].clone();
        assert_eq!(known(25).await, serde_json::json!(["e#ephemeral"]));
        drop(second);
        assert_eq!(known(30).await, serde_json::json!([]));
    });
}
