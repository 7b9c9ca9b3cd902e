//! Publishers: bursts of PUB, MPUB and DPUB, with several commands on their way at once.

use std::{io, time::Duration};

use bruit_machine::dice::Dice;
use bruit_wire::nsq::{self, FrameType};
use tokio::time::{Instant, sleep};

use super::{Phase, Site};
use crate::{
    body,
    client::{Client, Identify},
    history::{Event, Op},
    plan::Publisher,
};

/// A publisher needs few heartbeats, as it waits for answers anyway.
const IDENTIFY: Identify =
    Identify { msg_timeout: Duration::from_secs(60), heartbeat: Duration::from_secs(30) };

/// Publish as long as clients are busy, or publish one backlog. Reconnects whenever necessary.
pub(super) async fn run(site: Site, publisher: Publisher, mut dice: Dice) {
    sleep(publisher.comes_at).await;
    while site.phase() == Phase::Busy {
        let active = site.enter();
        let time_limit = dice.millis(300, 4_000);
        if let Ok(client) = Client::connect(site.host(), time_limit, IDENTIFY).await {
            match publisher.backlog {
                None => connection(&site, &publisher.topics, &mut dice, client).await,
                Some(count) if backlog(&site, publisher.topics[0], count, &mut dice, client).await => return,
                Some(_) => {}
            }
        }
        drop(active);
        sleep(dice.millis(5, 200)).await;
    }
}

/// Publish `count` messages at once. Return false when they are not acknowledged.
async fn backlog(site: &Site, topic: usize, count: u64, dice: &mut Dice, mut client: Client) -> bool {
    let mut out = Vec::new();
    let op = put_many(site, topic, dice, count, &mut out);
    client.send(&out).await.is_ok() && settle(site, &mut client, op).await
}

/// Publish single messages to `topic` until one is acknowledged.
pub(super) async fn probe(site: &Site, topic: usize, deadline: Instant) -> Result<(), String> {
    let mut last = "no answer".to_owned();
    while Instant::now() < deadline {
        let mut out = Vec::new();
        let op = put_one(site, topic, None, 100, &mut out);
        match Client::connect(site.host(), Duration::from_secs(5), IDENTIFY).await {
            Ok(mut client) => {
                if client.send(&out).await.is_ok() && settle(site, &mut client, op).await {
                    return Ok(());
                }
            }
            Err(error) => last = error.to_string(),
        }
        site.record(Event::Unanswered(op));
        sleep(Duration::from_millis(100)).await;
    }
    Err(format!("with the faults over, a publish to topic {topic} was not acknowledged: {last}"))
}

async fn connection(site: &Site, topics: &[usize], dice: &mut Dice, mut client: Client) {
    while site.phase() == Phase::Busy {
        let mut out = Vec::new();
        let burst = dice.between(1, site.plan.clients.window);
        let ops: Vec<Op> = (0..burst).map(|_| put_any(site, topics, dice, &mut out)).collect();
        let sent = client.send(&out).await.is_ok();
        // Now and then a publisher dies without waiting for its answers.
        let mut waits = sent && !dice.chance(5);
        for op in ops {
            if waits {
                waits = settle(site, &mut client, op).await;
            } else {
                site.record(Event::Unanswered(op));
            }
        }
        if !waits || dice.chance(20) {
            return;
        }
        sleep(dice.millis(0, site.plan.clients.pause_millis)).await;
    }
}

/// Wait for the answer to `op` and record it. Return false when the connection can no longer be used.
async fn settle(site: &Site, client: &mut Client, op: Op) -> bool {
    let (event, goes_on) = match client.answer().await {
        Ok((FrameType::Response, body)) if body == b"OK" => (Event::Published(op), true),
        Ok((_, body)) => (Event::Refused(op, String::from_utf8_lossy(&body).into_owned()), false),
        Err(error) => {
            if error.kind() == io::ErrorKind::TimedOut {
                site.record(Event::Silence(op, client.time_limit()));
            }
            (Event::Unanswered(op), false)
        }
    };
    site.record(event);
    goes_on
}

/// Write a random publishing command for one of `topics`.
fn put_any(site: &Site, topics: &[usize], dice: &mut Dice, out: &mut Vec<u8>) -> Op {
    let topic = topics[dice.index(topics.len())];
    match dice.below(10) {
        0 | 1 => {
            let count = dice.between(2, 20);
            put_many(site, topic, dice, count, out)
        }
        2 => {
            let delay = Some(dice.millis(0, 2_500));
            let len = body_len(site, dice);
            put_one(site, topic, delay, len, out)
        }
        _ => {
            let len = body_len(site, dice);
            put_one(site, topic, None, len, out)
        }
    }
}

fn put_one(site: &Site, topic: usize, delay: Option<Duration>, len: usize, out: &mut Vec<u8>) -> Op {
    let recorder = &site.node.recorder;
    let (op, key) = (recorder.new_op(), recorder.new_key());
    recorder.record(Event::Publish { op, topic, delay, keys: vec![key] });
    let (name, body) = (&site.plan.topic(topic).name, body::write(key, len));
    match delay {
        None => nsq::put_publish(out, name, &body),
        Some(delay) => {
            let millis = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
            nsq::put_deferred_publish(out, name, millis, &body);
        }
    }
    op
}

fn put_many(site: &Site, topic: usize, dice: &mut Dice, count: u64, out: &mut Vec<u8>) -> Op {
    let recorder = &site.node.recorder;
    let op = recorder.new_op();
    let keys: Vec<_> = (0..count).map(|_| recorder.new_key()).collect();
    let bodies: Vec<_> = keys.iter().map(|key| body::write(*key, body_len(site, dice))).collect();
    recorder.record(Event::Publish { op, topic, delay: None, keys });
    nsq::put_multi_publish(out, &site.plan.topic(topic).name, bodies.iter().map(Vec::as_slice));
    op
}

fn body_len(site: &Site, dice: &mut Dice) -> usize {
    let longest = site.plan.clients.body_len * if dice.chance(20) { 20 } else { 1 };
    usize::try_from(dice.below(longest)).unwrap_or(0)
}
