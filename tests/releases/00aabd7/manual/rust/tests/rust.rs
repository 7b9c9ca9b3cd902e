//! The examples of rust.md, and the methods that its text names.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use bruit_client::{Builder, Client, Failure, Job, Message};
use bruit_node::Embedded;
use tokio::sync::mpsc;

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// The bodies of the next messages of a channel, which are acknowledged.
async fn received(client: &Client, topic: &str, channel: &str, count: usize) -> Outcome<BTreeSet<String>> {
    let mut subscription = client.subscribe(topic, channel).await?;
    let mut bodies = BTreeSet::new();
    while bodies.len() < count {
        let delivery = subscription.next().await.ok_or("the stream has ended")??;
        bodies.insert(str::from_utf8(delivery.body())?.to_owned());
        delivery.ack();
    }
    subscription.drain().await?;
    Ok(bodies)
}

/// The first example, which also reports each job.
async fn first_example(address: &str, printed: mpsc::UnboundedSender<String>) -> Outcome {
    let client = bruit_client::Client::connect(address).await?;
    client.declare("orders/billing", &[("max-attempts", "3")]).await?;
    client.publish("orders", "order 4711").await?;

    let printed = &*Box::leak(Box::new(printed));
    client
        .worker("orders", "billing")
        .concurrency(4)
        .run(async |job| {
            printed.send(str::from_utf8(job.body())?.to_owned())?;
            Ok(())
        })
        .await?;
    Ok(())
}

#[tokio::test]
async fn a_worker_gets_what_was_published() -> Outcome {
    let node = Embedded::start().await?;
    let (printed, mut lines) = mpsc::unbounded_channel();
    tokio::select! {
        biased;
        ended = first_example(node.address(), printed) => panic!("{ended:?}"),
        line = lines.recv() => assert_eq!(line.as_deref(), Some("order 4711")),
    }
    Ok(())
}

#[tokio::test]
async fn messages_are_published_in_every_way() -> Outcome {
    let node = Embedded::start().await?;
    let client = Client::connect(node.address()).await?;
    let (next_year, lines) = (SystemTime::now() + Duration::from_secs(360 * 86_400), ["a", "b"]);

    client.publish("orders", Message::new("order 4711").header("tenant", "north")).await?;
    client.publish("reminders", Message::new("call back").delay(Duration::from_secs(90))).await?;
    client.publish("reminders", Message::new("renew").at(next_year)).await?;
    client.publish_all("clicks", lines).await?;
    let id = client.publish_with_id("orders", Message::new("order 4712").key("4712")).await?;

    assert_eq!(id.map(|id| id.len()), Some(16));
    assert!(received(&client, "orders", "billing", 2).await?.iter().eq(["order 4711", "order 4712"]));
    assert!(received(&client, "clicks", "count", 2).await?.iter().eq(lines));
    Ok(())
}

#[tokio::test]
async fn a_rejected_job_is_a_dead_letter() -> Outcome {
    let node = Embedded::start().await?;
    let client = Client::connect(node.address()).await?;
    client.declare("orders/billing", &[]).await?;
    client.publish("orders", "poison").await?;

    let (worked, mut jobs) = mpsc::unbounded_channel();
    let stop = async move { jobs.recv().await.unwrap() };
    let reject = move |_| {
        worked.send(()).unwrap();
        async { Err(Failure::reject("no total")) }
    };
    client.worker("orders", "billing").run_until(stop, reject).await?;
    assert!(received(&client, "orders", "billing.dead", 1).await?.contains("poison"));
    Ok(())
}

#[tokio::test]
async fn an_embedded_node_takes_options() -> Outcome {
    let mut options = bruit_node::Options::default();
    options.new_id_when_moved = true;
    let node = bruit_node::Embedded::start_with_options(Default::default(), options).await?;
    let client = Client::connect(node.address()).await?;
    client.publish("orders", "order 4711").await?;
    assert!(received(&client, "orders", "billing", 1).await?.contains("order 4711"));
    Ok(())
}

#[expect(dead_code, reason = "it only has to compile, since it names another host")]
async fn connect_with_tls_and_a_token() -> Outcome<Client> {
    let client = bruit_client::Builder::new("https://bruit.example:4152") // https:// encrypts everything
        .token(std::fs::read_to_string("token")?)
        .tls_ca_file("ca.pem")
        .connect()
        .await?;
    Ok(client)
}

#[expect(dead_code, reason = "it only has to compile")]
async fn methods_that_the_text_names(builder: Builder, job: Job, time: Duration) -> Outcome {
    let builder = builder.token_from(String::new).zone("a").name("shop").tcp_port(4150);
    let client = builder.spread(true).timeout(time).connect().await?;
    if let Err(error) = client.declare_with("orders/billing", &[("only", "")], true).await {
        let _ =
            (error.kind(), error.is_transient(), error.is_full(), error.code(), error.index(), error.limit());
    }

    let _ = (job.key(), job.was_unanswered());
    job.ack().await?;
    job.lost().await;
    let _ = (Failure::retry_after(time, "why"), Failure::postpone(time, "why"));
    let billing = client.worker("orders", "billing").timeout(time).isolate(false).run(async |job| {
        str::from_utf8(job.body()).map_err(bruit_client::with_causes)?;
        Ok(())
    });
    let prices = client.broadcast("prices").on_reset(async || Ok(())).run(async |_| Ok(()));
    tokio::try_join!(billing, prices)?;

    let mut subscription = client.subscribe_with("orders", "billing", 100).await?;
    while let Some(delivery) = subscription.next().await.transpose()? {
        if delivery.is_lost() || delivery.header("tenant").is_none() {
            delivery.nack();
        } else {
            delivery.nack_after(time);
        }
    }
    Ok(subscription.close().await?)
}
