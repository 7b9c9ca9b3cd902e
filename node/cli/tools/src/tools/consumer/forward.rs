//! Forwarding of messages, many at a time, until a signal arrives.

use std::{process::ExitCode, time::Duration};

use bruit_wire::TopicName;
use tokio::{select, task::JoinSet, time::Instant};

use super::{Consumer, Message};
use crate::system::StopSignals;

/// Pass the messages of `topics` to `serve`, which answers them, up to `at_once` at a time. Report the mean
/// duration after every `status_every` messages, unless that is 0. The first SIGTERM or SIGINT stops this once the
/// messages in flight are answered, the second one at once.
///
/// # Errors
/// Signals cannot be listened to.
pub(crate) async fn forward<F>(
    mut consumer: Consumer,
    topics: &[TopicName],
    at_once: usize,
    status_every: u64,
    serve: impl Fn(Message) -> F,
) -> anyhow::Result<ExitCode>
where
    F: Future<Output = ()> + Send + 'static,
{
    topics.iter().for_each(|topic| consumer.subscribe(topic.clone()));
    let mut stop = StopSignals::listen()?;
    let (mut in_flight, mut status) = (JoinSet::new(), Status::new(status_every));
    loop {
        let has_room = in_flight.len() < at_once;
        select! {
            biased;
            _ = stop.next() => break,
            Some(done) = in_flight.join_next(), if !in_flight.is_empty() => {
                if let Ok(took) = done {
                    status.note(took);
                }
            }
            message = consumer.next(), if has_room => {
                let Some(message) = message else { break };
                let (began, serving) = (Instant::now(), serve(message));
                in_flight.spawn(async move {
                    serving.await;
                    began.elapsed()
                });
            }
        }
    }
    while !in_flight.is_empty() {
        select! {
            biased;
            // A second signal means not to wait.
            _ = stop.next() => break,
            _ = in_flight.join_next() => {}
        }
    }
    consumer.close().await.map(|()| ExitCode::SUCCESS)
}

/// Reports progress.
struct Status {
    every: u64,
    count: u64,
    took: Duration,
}

impl Status {
    fn new(every: u64) -> Self {
        Self { every, count: 0, took: Duration::ZERO }
    }

    fn note(&mut self, took: Duration) {
        self.count += 1;
        self.took += took;
        if self.every > 0 && self.count == self.every {
            remark!("bruit: {} messages, {:?} each", self.count, self.took / self.count as u32);
            (self.count, self.took) = (0, Duration::ZERO);
        }
    }
}
