//! `bruit pub --at` and `--delay`. NSQ's protocol has only short delays, so these go over HTTP.

use std::{process::ExitCode, time::Duration};

use anyhow::Context;
use bruit_fetch::{
    escaped,
    message_headers::{
        self,
        batch::{MESSAGES_MAX, Outgoing},
    },
};
use bruit_queues::messages::selection::ahead;
use bruit_wire::{TopicName, nsq::HeaderBlock, refusal::Code};
use bytes::Bytes;
use http::Request;
use jiff::tz::TimeZone;
use serde_json::json;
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
    client::{
        headers::header_block,
        http::{Answer, Http},
    },
    system::{StopSignals, wall_ms},
    terminal::table::{local_time, printable},
};

/// A refusal that takes longer ends a wait for a replica.
const WAITED: Duration = Duration::from_secs(8);

/// Most bytes of bodies in one request, unless one has more.
const BATCH_BYTES: usize = 256 << 10;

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

    let mut signals = StopSignals::listen()?;
    let (mut chunks, mut through, mut count) = (input.read(args.format()), args.skip, 0_u64);
    let publish_all = async {
        let mut most = MESSAGES_MAX;
        while let Some(chunk) = chunks.recv().await {
            let mut chunk = chunk.with_context(|| format!("line {}", first_unacknowledged(through)))?;
            while !chunk.is_empty() {
                let bodies = Vec::from_iter(chunk.peek(most, BATCH_BYTES));
                let place = || format!("message {}", first_unacknowledged(through));
                let answer = send(&http, &request(topic, due_ms, &headers, &bodies)?, count > 0)
                    .await
                    .with_context(place)?;
                let sent = bodies.len();
                // A batch is refused as a whole. Smaller ones get past a limit, or else up to the line that is at fault.
                if sent > 1 && (400..500).contains(&answer.status) {
                    most = sent / 2;
                    continue;
                }

                let answer = answer.json().with_context(place)?;
                for message in
                    answer["messages"].as_array().map_or(std::slice::from_ref(&answer), Vec::as_slice)
                {
                    // A repeat has no id, nor has a message that its topic only routes.
                    say!("{}", printable(message["id"].as_str().unwrap_or("-")));
                }
                (through, count) = (chunk.remove(sent), count + sent as u64);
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

/// A single message goes as it is, since JSON could take it beyond the limit on bodies.
fn request(
    topic: &TopicName,
    due_ms: u64,
    headers: &HeaderBlock,
    bodies: &[&[u8]],
) -> anyhow::Result<Request<Bytes>> {
    let topic = escaped(topic.as_str());
    if let [body] = bodies {
        let mut request = Request::post(format!("/publish?topic={topic}&at={due_ms}"))
            .body(Bytes::copy_from_slice(body))?;
        message_headers::to_http(headers.headers(), request.headers_mut());
        return Ok(request);
    }
    let messages = Vec::from_iter(bodies.iter().map(|body| {
        let mut message = Outgoing::new(headers.headers().iter(), body);
        message.at = Some(due_ms.to_string());
        message
    }));
    let body = serde_json::to_vec(&json!({ "messages": messages }))?;
    Ok(Request::post(format!("/publish/batch?topic={topic}")).body(body.into())?)
}

/// A node that `has_responded` before may be starting again, and is waited for.
async fn send(http: &Http, request: &Request<Bytes>, has_responded: bool) -> anyhow::Result<Answer> {
    let mut outage = Outage::default();
    loop {
        let began = Instant::now();
        let outcome = http.send(request.clone()).await.and_then(|answer| match answer.code {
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
            return Ok(answer);
        }
        remark!("bruit: {WAITING}");
    }
}
