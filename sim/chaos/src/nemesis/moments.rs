//! Has faults meet the user's program at the moments at which they do harm.

use std::{mem, time::Duration};

use anyhow::Result;
use bruit_plans::fault::{Fault, Kind, Target};
use rand::RngExt;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Nemesis,
    strike::{Skipped, Strike},
};
use crate::{
    observer::Observer,
    outside::{Ending, Outside, Phase, Redelivery, Sigterm, Via},
    plan::topic_of,
    program::Program,
    trap::Trap,
};

/// How long beyond the end of `jobs`, or beyond a later stop, its faults wait for the program to start.
const START_WAIT: Duration = Duration::from_secs(30);
/// How long a fault waits for each ack, delivery or publish.
const MOMENT_WAIT: Duration = Duration::from_secs(2);
/// At how many moments kills strike in turn.
pub(super) const TURNS: usize = 4;
/// How many jobs may end before a fault has met one.
pub(super) const JOBS_TRIED: usize = 3;
/// No timer meets the middle of a shorter job.
const SHORTEST_JOB_MS: u64 = 5;
/// What is assumed until the program has finished one.
const USUAL_JOB_MS: u64 = 100;
/// How long an ack takes to reach its node.
const ACK_TRANSIT: Duration = Duration::from_millis(100);
/// How long a node may take to notice that a connection has closed.
pub(super) const HANG_UP: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Nemesis {
    /// Have a `disconnect` lose the next ack or `OK`, on whichever connection. Return what it waits for.
    pub(super) fn arm_disconnect(&self, fault: &Fault) -> Option<&'static str> {
        let plan = &self.board.plan;
        if fault.kind != Kind::Disconnect || !plan.tests_program() {
            return None;
        }
        let ledger = &mut *self.board.ledger.lock();
        let outside = &mut ledger.outside;
        let mut awaited = None;
        // Over NSQ's protocol and AMQP, the ack is lost with its connection.
        let over_http = outside.consumed.iter().filter(|(_, via)| **via == Via::Http);
        for (queue, _) in over_http.filter(|(queue, _)| fault.hits_consumers_of(queue)) {
            outside.acks_to_lose.entry(queue.clone()).or_insert(Redelivery::AtOnce);
            awaited = Some("the next ack");
        }
        let topics = ledger.attempts.keys().chain(plan.producers.iter().map(|it| &it.topic));
        for topic in topics.filter(|topic| fault.hits_producers_of(topic)) {
            outside.oks_to_lose.insert(topic.clone());
            awaited = Some("the next publish");
        }
        awaited
    }

    /// Hold a kill or a restart of the program back until it does harm.
    pub(super) async fn aim_stop(&self, strike: &mut Strike<'_>) -> Result<(), Skipped> {
        let Some(program) = strike.stage.program.filter(|_| strike.fault.target == Target::Program) else {
            return Ok(());
        };
        if !self.is_of_jobs() && !self.is_worker() {
            return Ok(());
        }
        let _turn = self.aiming.lock().await;
        let is_restart = strike.fault.kind == Kind::Restart;
        if is_restart && self.is_drawn_by_jobs(&strike.fault) {
            self.check_deploy()?;
        }
        if self.is_of_jobs() {
            self.check_kill(strike)?;
            self.await_start(strike).await?;
            self.await_retries(strike).await;
        }

        if is_restart {
            self.await_moment_of_restart(strike, program).await;
        } else {
            self.await_moment_of_kill(strike, program).await;
        }
        let begun = self.begin_now(strike);
        let outside = &mut self.board.ledger.lock().outside;
        match begun {
            Ok(()) => outside.phase = Phase::Down,
            Err(_) => outside.trap = Trap::Open,
        }
        begun
    }

    /// A new process begins with repeats, so let it finish one first.
    async fn await_moment_of_restart(&self, strike: &Strike<'_>, program: &Program) {
        if self.is_worker() {
            let acked = self.board.ledger.lock().outside.acked;
            self.await_program(strike, |outside| outside.acked > acked).await;
            program.prepare_deploy();
            self.await_job(strike).await;
        } else {
            program.prepare_deploy();
        }
    }

    /// Kills take turns to strike during a job, at an ack, at a publish, and at its `OK`.
    async fn await_moment_of_kill(&self, strike: &Strike<'_>, program: &Program) {
        let (kills, has_published) = {
            let outside = &self.board.ledger.lock().outside;
            (outside.kills.len(), outside.has_published)
        };
        let at_publish = match kills % TURNS {
            2 => Some(Trap::AwaitsPublish),
            3 => Some(Trap::AwaitsOk),
            _ => None,
        };
        if let Some(trap) = at_publish.filter(|_| has_published)
            && self.spring(strike, trap).await
        {
            return;
        }
        if !self.is_worker() {
            return;
        }

        self.lose_ack(strike, kills).await;
        // A worker that acks first seems to take no time.
        let is_instant = self.longest_job().is_some_and(|(_, ms)| ms < SHORTEST_JOB_MS);
        if kills % TURNS == 1 || is_instant {
            self.await_ack(strike, program).await;
        } else {
            self.await_job(strike).await;
        }
    }

    /// Wait until a worker has finished one job in vain.
    async fn lose_ack(&self, strike: &Strike<'_>, kills: usize) {
        let lost = {
            let outside = &mut self.board.ledger.lock().outside;
            // A worker takes no other job while it waits for its delete, so most kills leave those of FIFO queues alone.
            let queues =
                outside.consumed.iter().filter(|(_, via)| **via != Via::Fifo || kills.is_multiple_of(TURNS));
            outside.acks_to_lose.extend(queues.map(|(queue, _)| (queue.clone(), Redelivery::AfterKill)));
            outside.lost_acks
        };
        self.await_program(strike, |it| it.lost_acks > lost || it.acks_to_lose.is_empty()).await;
        self.board.ledger.lock().outside.acks_to_lose.retain(|_, it| *it == Redelivery::AtOnce);
    }

    /// Wait until a worker is about halfway through a new job.
    async fn await_job(&self, strike: &Strike<'_>) {
        let mut dice = self.dice(&strike.fault);
        for _ in 0..JOBS_TRIED {
            let Some((queue, job_ms)) = self.longest_job() else { return };
            self.spring(strike, Trap::AwaitsDelivery(queue.clone())).await;
            let Trap::HoldsDelivery(id) = mem::take(&mut self.board.ledger.lock().outside.trap) else {
                return;
            };
            if job_ms >= SHORTEST_JOB_MS {
                sleep(Duration::from_millis(job_ms * dice.random_range(35..=65) / 100).min(MOMENT_WAIT))
                    .await;
            }
            if self.board.ledger.lock().outside.workloads[&queue].open.contains_key(&id) {
                return;
            }
        }
    }

    /// Wait until a worker has acknowledged a new job, and let it do nothing more. It is one of the plan's, if there are any.
    async fn await_ack(&self, strike: &Strike<'_>, program: &Program) {
        let is_of_plan = |queue: &str| self.board.plan.producers.iter().any(|it| it.topic == topic_of(queue));
        let queue = {
            let workloads = &self.board.ledger.lock().outside.workloads;
            workloads
                .iter()
                .max_by_key(|(queue, it)| (is_of_plan(queue), it.messages))
                .map(|(queue, _)| queue.clone())
        };
        if let Some(queue) = queue
            && self.spring(strike, Trap::AwaitsAck(queue, program.freeze())).await
        {
            sleep(ACK_TRANSIT).await;
        }
    }

    /// The channel whose jobs take longest, among those that get many, and that time in milliseconds.
    fn longest_job(&self) -> Option<(String, u64)> {
        let workloads = &self.board.ledger.lock().outside.workloads;
        let most = workloads.values().map(|it| it.messages).max()?;
        let busy = workloads.iter().filter(|(_, it)| it.messages * 2 >= most);
        busy.map(|(queue, it)| (queue.clone(), it.job_ms().unwrap_or(USUAL_JOB_MS))).max_by_key(|(_, ms)| *ms)
    }

    /// Set a trap, and return whether it has sprung in time. If so, it is for the caller to open it.
    pub(super) async fn spring(&self, strike: &Strike<'_>, trap: Trap) -> bool {
        self.board.ledger.lock().outside.trap = trap;
        self.await_program(strike, |outside| outside.trap.has_sprung()).await;
        let trap = &mut self.board.ledger.lock().outside.trap;
        if !trap.has_sprung() {
            *trap = Trap::Open;
        }
        trap.has_sprung()
    }

    pub(super) fn is_worker(&self) -> bool {
        !self.board.ledger.lock().outside.consumed.is_empty()
    }

    /// `jobs` would test little of a program that is slow to start, so it may overrun. Other plans keep their length.
    fn latest(&self, strike: &Strike<'_>) -> Instant {
        if !self.is_of_jobs() {
            return strike.stage.end;
        }
        let stopped_ms = self.board.ledger.lock().outside.stops.last().copied().unwrap_or(0);
        strike.stage.end.max(strike.stage.began + Duration::from_millis(stopped_ms)) + START_WAIT
    }

    pub(super) fn begin_now(&self, strike: &mut Strike<'_>) -> Result<(), Skipped> {
        if strike.stage.cut_short.is_told() {
            return Err("the run has ended".to_owned());
        }
        strike.fault.at = Duration::from_millis(self.board.clock()).max(strike.fault.at);
        Ok(())
    }

    pub(super) async fn await_start(&self, strike: &mut Strike<'_>) -> Result<(), Skipped> {
        let has_started = self.examiner().wait_for_start(self.latest(strike), strike.stage.cut_short).await;
        self.begin_now(strike)?;
        has_started.then_some(()).ok_or_else(|| "the program is not at work yet".to_owned())
    }

    pub(super) async fn await_program(&self, strike: &Strike<'_>, holds: impl Fn(&Outside) -> bool) {
        let deadline = self.latest(strike).min(Instant::now() + MOMENT_WAIT);
        while Instant::now() < deadline && !holds(&self.board.ledger.lock().outside) {
            if timeout(POLL_INTERVAL, strike.stage.cut_short.told()).await.is_ok() {
                return;
            }
        }
    }

    /// Kill or restart the program. Its successor gets the messages that it has held.
    pub(super) async fn replace(&self, program: &Program, strike: &Strike<'_>) -> Result<()> {
        self.board.ledger.lock().outside.phase = Phase::Down;
        if strike.fault.kind == Kind::Restart {
            let before = self.board.ledger.lock().outside.sigterm;
            self.examiner().stop(program, self.is_of_jobs()).await;
            // It may be working until its channel is empty. Under `jobs`, the SIGTERM at the end shows whether it ignores them.
            if self.is_of_jobs() {
                let sigterm = &mut self.board.ledger.lock().outside.sigterm;
                *sigterm = before.max(Sigterm::Slow.min(*sigterm));
            }
        }
        program.kill();
        let now = self.board.clock();
        {
            let outside = &mut self.board.ledger.lock().outside;
            outside.stops.push(now);
            outside.kills.extend((strike.fault.kind == Kind::Kill).then_some(now));
            outside.timing.made.extend(mem::take(&mut outside.trap).moment_of_kill());
        }
        self.endure(strike).await;

        // A pull of the dead process could still take the messages, until its node has seen it hang up.
        sleep(HANG_UP).await;
        let leases = mem::take(&mut self.board.ledger.lock().outside.leases);
        self.board.ledger.lock().outside.phase = Phase::Starting;
        let endings =
            leases.into_iter().map(|(receipt, queue)| Ending { receipt, queue, delay: Duration::ZERO });
        self.board.spawn(Observer::new(&self.board).end_leases(endings.collect()));
        self.mention(strike.stage, "the program is started again");
        program.start()
    }
}
