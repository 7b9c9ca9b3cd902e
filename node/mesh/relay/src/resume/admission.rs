//! Finds where an `#ephemeral` channel begins for a link that opens.
//!
//! The caller tells an age, and not a time, so the two wall clocks need not agree. The owner counts it from its own question.
//! A slow line can then add a message that is a little older than the subscription, but never leaves one out.

use std::{io, sync::Arc, time::Duration};

use bruit_broker::{Consumed, Topic};
use bruit_cluster::{RecvHalf, SendHalf};
use bruit_wire::relay::{Ask, Tell};
use bytes::BytesMut;
use tokio::time::Instant;

/// The question is repeated while messages depend on the answer, unless that has come as quickly as this.
const QUICK: Duration = Duration::from_micros(500);
const QUESTIONS_MAX: usize = 3;

/// The first message that the caller wants.
///
/// # Errors
/// The link broke, or the peer sent something invalid.
pub(crate) async fn first_wanted(
    topic: &Arc<Topic>,
    consumed: &Consumed,
    send: &mut SendHalf,
    recv: &mut RecvHalf,
) -> io::Result<u64> {
    if let Some(first) = consumed.first_wanted() {
        return Ok(first);
    }

    let mut first = 0;
    for _ in 0..QUESTIONS_MAX {
        if !topic.broadcasts().has_messages_from(first) {
            break;
        }
        let asked = Instant::now();
        let age = ask_age(send, recv).await?;
        let doubt = asked.elapsed();
        first = first.max(topic.positions().first_younger_than(age.saturating_add(doubt)).await);
        if doubt < QUICK {
            break;
        }
    }
    Ok(first)
}

/// The first message that is known to have come while the caller was `listening`. Earlier ones may be the topic's backlog.
pub(crate) async fn first_heard(topic: &Topic, listening: Duration) -> u64 {
    let end = topic.messages().end();
    if topic.unclaimed().has_any() { topic.positions().first_younger_than(listening).await } else { end }
}

async fn ask_age(send: &mut SendHalf, recv: &mut RecvHalf) -> io::Result<Duration> {
    let mut question = Vec::new();
    Tell::WhatAge.put(&mut question);
    send.write(question).await?;
    let mut input = BytesMut::new();
    loop {
        recv.read_more(&mut input).await?;
        match Ask::decode(&input) {
            Ok(None) => {}
            Ok(Some((Ask::Age(micros), len))) if len == input.len() => {
                return Ok(Duration::from_micros(micros));
            }
            _ => return Err(io::ErrorKind::InvalidData.into()),
        }
    }
}
