//! The run of a worker that has a channel of its own.
//!
//! Nobody else wants its messages, so it pulls a [batch](super::batch), which waits in line for the slots. None of them is a suspect:
//! a message that kills the process takes the channel along.
//!
//! **Invariant:** a pull is open only while the line is empty.

use std::{pin::pin, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{join, select, time::Instant};

use super::{
    Worker,
    batch::{Acks, Line, Upkeep},
    own_channel::OwnChannel,
    puller::{Pulled, Puller, last_pulled},
    runner::{Runner, while_keeping},
};
use crate::{error::Result, job::Job};

pub(super) struct BroadcastRun<'a> {
    worker: &'a Worker,
    channel: &'a OwnChannel,
    puller: Puller<'a>,
    runner: Runner<'a>,
}

enum Event {
    Stop,
    /// A request that nothing waits for has ended.
    RequestEnded,
    UpkeepDue,
    /// With the job, if it has yet to be acknowledged.
    JobEnded(Option<Job>),
    Pulled(Result<Vec<Job>>),
}

impl<'a> BroadcastRun<'a> {
    pub(super) fn new(worker: &'a Worker, channel: &'a OwnChannel, runner: Runner<'a>) -> Self {
        Self { worker, channel, puller: Puller::new(worker, &channel.queue), runner }
    }

    pub(super) async fn until(&self, stop: impl Future<Output = ()>) -> Result<()> {
        let Worker { concurrency, lease, .. } = *self.worker;
        let mut stop = pin!(stop);
        // All of these live outside of the `select!`, so that an event cancels no job and no request.
        let (mut running, mut open_pull) = (FuturesUnordered::new(), FuturesUnordered::new());
        let (mut line, mut acks, mut upkeep) = (Line::new(lease), Acks::default(), Upkeep::new(lease));

        let outcome = loop {
            running.extend(line.take(concurrency - running.len()).map(|job| self.work(job)));
            if line.is_empty() {
                // No job is left to start, so gathering more acks would only delay these.
                acks.send();
                if running.len() < concurrency && open_pull.is_empty() {
                    open_pull.push(self.pull());
                }
            }

            // The batch comes before the jobs. Quick ones are always ready, and would let its leases run out.
            let event = select! {
                biased;
                () = &mut stop => Event::Stop,
                Some(()) = acks.next_ended() => Event::RequestEnded,
                Some(()) = line.next_extended() => Event::RequestEnded,
                () = upkeep.due(), if !line.is_empty() => Event::UpkeepDue,
                Some(job) = running.next() => Event::JobEnded(job),
                Some(pulled) = open_pull.next() => Event::Pulled(pulled),
            };
            match event {
                Event::Stop => break Ok(()),
                Event::RequestEnded | Event::JobEnded(None) => {}
                Event::UpkeepDue => {
                    acks.send();
                    line.extend_leases();
                    upkeep.restart();
                }
                Event::JobEnded(Some(job)) => acks.add(job),
                Event::Pulled(Ok(jobs)) => {
                    line.add(jobs);
                    upkeep.restart();
                }
                Event::Pulled(Err(why)) => break Err(why),
            }
        };

        // Side by side, since running jobs keep their leases only while they are polled.
        let give_back = async {
            line.add(last_pulled(&mut open_pull).await);
            let unstarted = Vec::from_iter(line.take(usize::MAX));
            self.puller.give_back(&unstarted, Duration::ZERO).await;
        };
        let finish = running.for_each_concurrent(None, |job| Job::ack_all(Vec::from_iter(job)));
        join!(biased; give_back, acks.finish(), finish);

        self.channel.leave(&self.worker.api).await;
        outcome
    }

    async fn pull(&self) -> Result<Vec<Job>> {
        let (count, bookmark) = (self.channel.batch_size(self.worker.concurrency), self.channel.bookmark());
        let Some(Pulled { jobs, response }) = self.puller.pull(count, Some(bookmark)).await? else {
            return Ok(Vec::new());
        };

        // As a part of the pull, so that no job starts during a reset.
        self.channel.note(&response);
        self.channel.reset_if_needed().await;
        Ok(jobs)
    }

    /// Run a job, and return it if it only needs an ack, which it shares with others.
    async fn work(&self, job: Job) -> Option<Job> {
        let began = Instant::now();
        let outcome = while_keeping(Box::pin(job.keep()), self.runner.run(&job)).await;
        self.channel.note_job(began.elapsed());

        match &outcome {
            Ok(()) => Some(job),
            // Without dead letters, a nack would bring it back.
            Err(failure) if failure.is_rejection() => {
                tracing::warn!("message {} is rejected, and dropped: {}", job.id(), failure.text());
                Some(job)
            }
            Err(_) => {
                self.runner.answer(&job, &outcome).await;
                None
            }
        }
    }
}
