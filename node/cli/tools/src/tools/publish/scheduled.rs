//! `bruit pub --at` and `--delay`. NSQ's protocol has only short delays, so each message is a request to `/publish`.

use std::{process::ExitCode, time::Duration};

use anyhow::Context;
use bruit_fetch::{escaped, message_headers};
use bruit_queues::messages::selection::ahead;
use bruit_wire::{TopicName, nsq::HeaderBlock, refusal::Code};
use bytes::Bytes;
use http::Request;
use jiff::tz::TimeZone;
use tokio::{
    select,
    time::{Instant, sleep},
};

use super::{
    PublishArgs, WAITING, first_unacknowledged,
    input::Input,
    outage::{Outage, PAUSE},
};
use crate::{
    client::{headers::header_block, http::Http},
    system::{StopSignals, wall_ms},
    terminal::table::{local_time, printable},
};

/// A refusal that takes longer ends a wait for a replica.
const WAITED: Duration = Duration::from_secs(8);

/// The time that the flags ask for, if any.
pub(super) fn due_ms(args: &PublishArgs) -> anyhow::Result<Option<u64>> {
    let Some(at) = &args.at else {
        return Ok(args.delay.map(|delay| wall_ms().saturating_add(bruit_broker::millis(delay))));
    };
    ahead(at, wall_ms(), &TimeZone::system()).map(Some).map_err(anyhow::Error::msg).context("--at")
}

/// Publish all of `input` for that time, and print the id of each message.
pub(super) async fn publish(
    args: &PublishArgs,
    topic: &TopicName,
    due_ms: u64,
    input: Input,
) -> anyhow::Result<ExitCode> {
    let (http, headers) = (args.node.http(), header_block(&args.headers)?);
    let target = format!("/publish?topic={}&at={due_ms}", escaped(topic.as_str()));

    let mut signals = StopSignals::listen()?;
    let (mut chunks, mut through, mut count) = (input.read(args.format()), args.skip, 0_u64);
    let publish_all = async {
        while let Some(chunk) = chunks.recv().await {
            let mut chunk = chunk.with_context(|| format!("line {}", first_unacknowledged(through)))?;
            while !chunk.is_empty() {
                let body = Bytes::copy_from_slice(chunk.peek(1, usize::MAX).next().unwrap_or_default());
                let id = send(&http, &target, &headers, body, count > 0)
                    .await
                    .with_context(|| format!("message {}", first_unacknowledged(through)))?;
                say!("{id}");
                (through, count) = (chunk.remove(1), count + 1);
            }
        }
        anyhow::Ok(())
    };
    let interrupted = select! {
        biased;
        code = signals.next() => Some(code as u8),
        outcome = publish_all => outcome.map(|()| None)?,
    };
    if let Some(code) = interrupted {
        remark!("bruit: interrupted; message {}", first_unacknowledged(through));
        return Ok(ExitCode::from(code));
    }
    remark!("{count} acknowledged, due at {}", local_time(due_ms));
    Ok(ExitCode::SUCCESS)
}

/// Publish one message, and return its id. A node that `has_responded` before may be starting again, and is waited for.
async fn send(
    http: &Http,
    target: &str,
    headers: &HeaderBlock,
    body: Bytes,
    has_responded: bool,
) -> anyhow::Result<String> {
    let mut outage = Outage::default();
    let answer = loop {
        let mut request = Request::post(target).body(body.clone())?;
        message_headers::to_http(headers.headers(), request.headers_mut());
        let began = Instant::now();
        let outcome = http.send(request).await.and_then(|answer| match answer.code {
            Some(Code::Leaving) => Err(answer.refusal()),
            _ => Ok(answer),
        });
        let answer = match outcome {
            Err(error) if has_responded => {
                outage.note(error)?;
                sleep(PAUSE).await;
                continue;
            }
            outcome => outcome?,
        };
        // A node that refuses does so at once. One that waits for a replica has only run out of time for this request.
        if answer.code != Some(Code::TooFewNodes) || began.elapsed() < WAITED {
            break answer.json()?;
        }
        remark!("bruit: {WAITING}");
    };
    // A repeat has none, nor has a message that its topic only routes.
    Ok(printable(answer["id"].as_str().unwrap_or("-")))
}
