//! The run of a worker that shares its channel with others.
//!
//! **Invariant:** it has no more leases than it has slots for jobs, so no message waits here while another worker is idle. A slot is
//! free once its job's answer is confirmed.

use std::{pin::pin, time::Duration};

use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::{join, select};

use super::{
    Worker,
    puller::{Puller, last_pulled},
    runner::{Runner, while_keeping},
};
use crate::{error::Result, isolation::Place, job::Job};

pub(super) struct SharedRun<'a> {
    worker: &'a Worker,
    puller: Puller<'a>,
    runner: Runner<'a>,
}

/// A job that may start.
struct Admitted<'a> {
    job: Job,
    /// A suspect's part of the room that [`isolation`](crate::isolation) has for them.
    place: Option<Place<'a>>,
}

enum Event<'a> {
    Stop,
    JobEnded,
    Pulled(Result<Vec<Admitted<'a>>>),
}

impl<'a> SharedRun<'a> {
    pub(super) const fn new(worker: &'a Worker, queue: &'a str, runner: Runner<'a>) -> Self {
        Self { worker, puller: Puller::new(worker, queue), runner }
    }

    pub(super) async fn until(&self, stop: impl Future<Output = ()>) -> Result<()> {
        let mut stop = pin!(stop);
        // Both live outside of the `select!`, so that an event cancels neither a job nor the one pull.
        let (mut running, mut open_pull) = (FuturesUnordered::new(), FuturesUnordered::new());

        let outcome = loop {
            let free_slots = self.worker.concurrency.saturating_sub(running.len());
            if free_slots > 0 && open_pull.is_empty() {
                open_pull.push(self.pull(free_slots));
            }

            // Jobs come before the pull, so that the next one asks for all slots that are free by then.
            let event = select! {
                biased;
                () = &mut stop => Event::Stop,
                Some(()) = running.next() => Event::JobEnded,
                Some(pulled) = open_pull.next() => Event::Pulled(pulled),
            };
            match event {
                Event::Stop => break Ok(()),
                Event::JobEnded => {}
                Event::Pulled(Ok(jobs)) => running.extend(jobs.into_iter().map(|job| self.work(job))),
                Event::Pulled(Err(why)) => break Err(why),
            }
        };

        // Side by side, since running jobs keep their leases only while they are polled.
        let give_back = async {
            let unstarted = Vec::from_iter(last_pulled(&mut open_pull).await.into_iter().map(|it| it.job));
            self.puller.give_back(&unstarted, Duration::ZERO).await;
        };
        join!(biased; give_back, running.collect::<()>());
        outcome
    }

    async fn pull(&self, count: usize) -> Result<Vec<Admitted<'a>>> {
        let Some(pulled) = self.puller.pull(count, None).await? else { return Ok(Vec::new()) };
        Ok(self.admit(pulled.jobs).await)
    }

    /// Give back the suspects that find no room. That comes before any job starts, since a crash would cost them an attempt.
    async fn admit(&self, jobs: Vec<Job>) -> Vec<Admitted<'a>> {
        let Worker { isolation, isolates, concurrency, .. } = self.worker;
        let (mut admitted, mut surplus) = (Vec::new(), Vec::new());
        for job in jobs {
            if !(*isolates && job.was_unanswered()) {
                admitted.push(Admitted { job, place: None });
            } else if let Some(place) = isolation.admit(job.attempts(), *concurrency) {
                admitted.push(Admitted { job, place: Some(place) });
            } else {
                surplus.push(job);
            }
        }

        if !surplus.is_empty() {
            let keeping = Vec::from_iter(admitted.iter().map(|it| it.job.keep()));
            while_keeping(join_all(keeping), self.puller.give_back(&surplus, isolation.delay())).await;
        }
        admitted
    }

    /// Run a job, and answer for it. A suspect keeps its place until then.
    async fn work(&self, Admitted { job, place }: Admitted<'a>) {
        let run = async {
            if place.is_some() {
                // If it kills the process, the jobs that have ended before it must not come again.
                self.worker.isolation.answers_confirmed().await;
            }
            self.runner.run(&job).await
        };
        let outcome = while_keeping(Box::pin(job.keep()), run).await;

        self.runner.answer(&job, &outcome).await;
    }
}
