//! The shop uses `bruit-client`: with a node inside an ordinary test, and in its simulation.

use std::{
    collections::BTreeSet,
    time::{Duration, UNIX_EPOCH},
};

use bruit_client::{Builder, Client, Delivery, ErrorKind, Failure, Job, Message, Subscription};
use bruit_node::{Config, Embedded};
use bruit_turmoil::Mesh;
use tokio::time::{sleep, timeout};

use super::{NAMES, TWO_DISKS, simulation};

async fn next(subscription: &mut Subscription) -> Delivery {
    timeout(Duration::from_secs(60), subscription.next()).await.expect("a message comes").unwrap().unwrap()
}

#[tokio::test]
async fn messages_arrive_with_their_headers_and_come_again_until_they_are_acknowledged() {
    let node = Embedded::start().await.unwrap();
    let client = Client::connect(node.address()).await.unwrap();
    let mut orders = client.subscribe("orders", "billing").await.unwrap();
    client
        .publish("orders", Message::new("later").at(UNIX_EPOCH + Duration::from_secs(1 << 40)))
        .await
        .unwrap_err();
    client.publish("orders", Message::new("now").header("Tenant", "north")).await.unwrap();

    let order = next(&mut orders).await;
    assert_eq!((&order.body()[..], order.header("tenant")), (&b"now"[..], Some(&b"north"[..])));
    order.nack_after(Duration::from_millis(10));
    drop(next(&mut orders).await);
    let order = next(&mut orders).await;
    assert_eq!(order.attempts(), 3);
    order.ack();
    orders.close().await.unwrap();

    client.publish("orders", Message::new("past").header("k", [0xff]).at(UNIX_EPOCH)).await.unwrap();
    let order = next(&mut client.subscribe("orders", "billing").await.unwrap()).await;
    assert_eq!((&order.body()[..], order.header("k")), (&b"past"[..], Some(&[0xff][..])));
}

#[tokio::test]
async fn only_the_bad_message_of_a_batch_is_refused() {
    let mut config = Config::default();
    config.limits.max_msg_size = 100;
    let node = Embedded::start_with_options(config, Default::default()).await.unwrap();
    let client = Client::connect(node.address()).await.unwrap();
    let (before, large, after) = tokio::join!(
        client.publish("t", "a"),
        client.publish("t", vec![b'x'; 200]),
        client.publish("t", "b")
    );
    assert_eq!((before, large.unwrap_err().kind(), after), (Ok(()), ErrorKind::Refused, Ok(())));
    for wrong in [
        client.publish("t", "").await,
        client.publish("no topic", "x").await,
        client.publish("t", Message::new("x").header("a b", "")).await,
    ] {
        assert_eq!(wrong.unwrap_err().kind(), ErrorKind::Invalid);
    }
}

#[tokio::test]
async fn a_publish_without_a_node_fails_after_its_patience() {
    let node = Embedded::start().await.unwrap();
    let client = Builder::new(node.address()).patience(Duration::from_secs(2)).connect().await.unwrap();
    drop(node);
    let why = loop {
        let Err(why) = client.publish("t", "x").await else { continue };
        break why;
    };
    assert!(why.is_transient(), "{why}");
}

#[test]
fn a_long_job_keeps_its_lease_and_a_delay_holds() {
    let mut sim = simulation(1);
    let nodes = Mesh::new(["n1"]).settings("msg_timeout = \"3s\"").add_to(&mut sim).unwrap();
    sim.client("shop", async move {
        let client = nodes.client("n1").connect().await?;
        let mut jobs = client.subscribe("jobs", "work").await?;
        client.publish("jobs", Message::new("delayed").delay(Duration::from_secs(20))).await?;
        client.publish("jobs", "long").await?;
        let long = next(&mut jobs).await;
        assert!(timeout(Duration::from_secs(15), jobs.next()).await.is_err());
        long.ack();
        assert_eq!(next(&mut jobs).await.body(), "delayed");
        Ok(())
    });
    sim.run().unwrap();
}

#[test]
fn a_client_that_was_given_one_node_goes_on_without_it() {
    for (seed, is_cut_off) in [(1, false), (2, true)] {
        let mut sim = simulation(seed);
        let nodes = Mesh::new(NAMES).settings(TWO_DISKS).add_to(&mut sim).unwrap();
        sim.client("shop", async move {
            sleep(Duration::from_secs(5)).await;
            let client = nodes.client("n1").patience(Duration::from_secs(60)).connect().await?;
            let mut orders = client.subscribe("orders", "billing").await?;
            let mut missing = BTreeSet::new();
            for number in 0..30 {
                client.publish("orders", number.to_string()).await?;
                missing.insert(number.to_string().into_bytes());
                sleep(Duration::from_millis(300)).await;
            }
            while !missing.is_empty() {
                let order = next(&mut orders).await;
                missing.remove(&order.body()[..]);
                order.ack();
            }
            Ok(())
        });
        while sim.elapsed() < Duration::from_secs(10) {
            sim.step().unwrap();
        }
        match is_cut_off {
            true => sim.hold("shop", "n1"),
            false => sim.crash("n1"),
        }
        sim.run().unwrap();
    }
}

#[tokio::test]
async fn a_subscription_that_drains_counts_late_acks_and_uses_no_attempt_of_the_rest() {
    let node = Embedded::start().await.unwrap();
    let client = Client::connect(node.address()).await.unwrap();
    client.publish_all("t", [b"a", b"b", b"c"]).await.unwrap();
    let mut first = client.subscribe("t", "c").await.unwrap();
    let running = next(&mut first).await;
    let job = async {
        sleep(Duration::from_millis(100)).await;
        running.ack();
    };
    tokio::join!(first.drain(), job).0.unwrap();

    for body in ["b", "c"] {
        let mut again = client.subscribe("t", "c").await.unwrap();
        let delivery = next(&mut again).await;
        assert_eq!((&delivery.body()[..], delivery.attempts()), (body.as_bytes(), 1));
        delivery.ack();
        again.close().await.unwrap();
    }
}

#[tokio::test]
async fn a_declaration_that_goes_back_is_warned_and_can_be_forced() {
    let node = Embedded::start().await.unwrap();
    let client = Client::connect(node.address()).await.unwrap();
    client.declare("t/c", &[("expire", "1m"), ("lease", "1m")]).await.unwrap();
    client.declare("t/c", &[("expire", "1h")]).await.unwrap();

    let old = client.declare_with("t/c", &[("expire", "1m")], false).await.unwrap();
    assert_eq!((&*old.kept["expire"], &*old.inherited["lease"], old.warnings.len()), ("1h", "1m", 1));
    assert!(client.declare_with("t/c", &[("expire", "1m")], true).await.unwrap().changed);
}

#[tokio::test]
async fn a_handler_that_panics_hangs_or_fails_costs_an_attempt_and_stops_nothing() {
    let node = Embedded::start().await.unwrap();
    let client = Client::connect(node.address()).await.unwrap();
    client.declare("t/c", &[("backoff", "1ms")]).await.unwrap();
    let id = client.publish_with_id("t", Message::new("x").key("k")).await.unwrap();

    let (sender, mut acked) = tokio::sync::mpsc::unbounded_channel();
    let handler = move |job: Job| {
        let sender = sender.clone();
        async move {
            match job.attempts() {
                1 => std::panic::resume_unwind(Box::new(())),
                2 => std::future::pending().await,
                3 => Err(Failure::retry_after(Duration::ZERO, "busy")),
                _ => Ok(sender.send((job.ack().await, job))?),
            }
        }
    };
    let stop = async {
        let (confirmed, job) = acked.recv().await.unwrap();
        assert_eq!((confirmed, Some(job.id()), job.key(), job.attempts()), (Ok(()), id.as_deref(), "k", 4));
    };
    client.worker("t", "c").timeout(Duration::from_secs(5)).run_until(stop, handler).await.unwrap();
}

#[test]
fn a_delivery_is_lost_after_the_longest_timeout_and_a_publish_ends_although_others_follow() {
    let mut sim = simulation(1);
    let nodes = Mesh::new(["n1"])
        .settings("msg_timeout = \"3s\"\nmax_msg_timeout = \"9s\"")
        .add_to(&mut sim)
        .unwrap();
    sim.client("shop", async move {
        let client = nodes.client("n1").timeout(Duration::from_secs(2)).connect().await?;
        let mut jobs = client.subscribe("jobs", "work").await?;
        client.publish("jobs", "long").await?;
        let long = next(&mut jobs).await;
        for is_lost in [false, true] {
            sleep(Duration::from_secs(6)).await;
            assert_eq!(long.is_lost(), is_lost);
        }

        turmoil::hold("shop", "n1");
        let others = async {
            for _ in 0..5 {
                drop(timeout(Duration::from_secs(1), client.publish("jobs", "next")).await);
            }
        };
        let (first, ()) =
            tokio::join!(timeout(Duration::from_secs(3), client.publish("jobs", "first")), others);
        assert!(first?.unwrap_err().is_transient());
        Ok(())
    });
    sim.run().unwrap();
}
