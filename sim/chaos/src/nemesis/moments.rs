//! Has faults meet the user's program at the moments at which they do harm.

use std::{mem, time::Duration};

use anyhow::Result;
use rand::RngExt;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Nemesis,
    strike::{Skipped, Strike},
};
use crate::{
    fault::{Fault, Kind, Target},
    observer::Observer,
    outside::{Outside, Phase, Redelivery, Via},
    plan::Intensity,
    program::Program,
};

/// How long beyond the end of `jobs` its kills wait for the program to start.
const START_WAIT: Duration = Duration::from_secs(30);
/// How long a kill waits for each ack or delivery.
const MOMENT_WAIT: Duration = Duration::from_secs(2);
/// The time between the last kill of the program and that of a node, as `jobs` schedules them.
const NODE_KILL_GAP_MS: u64 = 2500;
/// How long an ack takes to reach its node.
const ACK_TRANSIT: Duration = Duration::from_millis(15);
/// How long a node may take to notice that a connection has closed.
const HANG_UP: Duration = Duration::from_millis(100);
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
        // Over NSQ's protocol, the FIN is lost with its connection.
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

    /// Have the node's kill of `jobs` follow those of the program, and hit the node that the last process uses.
    pub(super) async fn aim_at_node(&self, strike: &mut Strike<'_>) -> Result<(), Skipped> {
        let (plan, fault) = (&self.board.plan, &strike.fault);
        let is_written = plan.faults.iter().any(|it| it.kind == fault.kind && it.at == fault.at);
        let kills_node = fault.kind == Kind::Kill && !fault.nodes().is_empty();
        if !self.is_of_jobs() || is_written || !kills_node || strike.stage.program.is_none() {
            return Ok(());
        }
        let _turn = self.aiming.lock().await;
        if let Some(pause) = self.pause_before_unaimed_kill() {
            let _ = timeout(pause, strike.stage.cut_short.told()).await;
            let note =
                "the node's kill may have missed the program: over SQS, only a run with --check aims it";
            self.notes.lock().push(note.to_owned());
            return self.begin_now(strike);
        }
        self.await_start(strike).await?;
        // One of its workers may be up while another still declares its channel.
        let acked = self.board.ledger.lock().outside.acked;
        self.await_program(strike, |outside| outside.acked > acked).await;
        self.begin_now(strike)?;

        let node = self.board.ledger.lock().outside.node;
        if let Some(node) = node {
            let name = self.name_of(node).to_owned();
            let aimed = Fault { name, target: Target::Nodes(vec![node]), ..strike.fault.clone() };
            if !plan.faults.iter().any(|written| aimed.clashes_with(written)) {
                strike.fault = aimed;
            }
        }
        Ok(())
    }

    /// Programs for SQS, such as Celery, expect an endpoint that stays up, and get one from a sidecar or a load balancer.
    /// Their runs from before `--check` have to keep passing, so there the kill stays at the first node and waits for no start.
    fn pause_before_unaimed_kill(&self) -> Option<Duration> {
        let now = self.board.clock();
        let outside = &self.board.ledger.lock().outside;
        let due = outside.stops.last().map_or(now, |stop| stop + NODE_KILL_GAP_MS);
        (outside.uses_sqs && !outside.has_check).then(|| Duration::from_millis(due.saturating_sub(now)))
    }

    /// Hold a kill of the program back until it does harm.
    pub(super) async fn aim_kill(&self, strike: &mut Strike<'_>) -> Result<(), Skipped> {
        let kills_program = strike.fault.kind == Kind::Kill && strike.fault.target == Target::Program;
        if !kills_program || strike.stage.program.is_none() {
            return Ok(());
        }
        let is_worker = || !self.board.ledger.lock().outside.consumed.is_empty();
        if !self.is_of_jobs() && !is_worker() {
            return Ok(());
        }
        let _turn = self.aiming.lock().await;
        if self.is_of_jobs() {
            self.await_start(strike).await?;
        }
        if is_worker() {
            self.await_moment(strike).await;
        }
        self.begin_now(strike)?;
        self.board.ledger.lock().outside.phase = Phase::Down;
        Ok(())
    }

    /// Wait until a worker has finished one job in vain and has got another. Kills take turns to strike during that job,
    /// and just after an ack.
    async fn await_moment(&self, strike: &Strike<'_>) {
        let (stops, lost) = {
            let outside = &mut self.board.ledger.lock().outside;
            let stops = outside.stops.len();
            // A worker takes no other job while it waits for its delete, so most kills leave those of FIFO queues alone.
            let queues =
                outside.consumed.iter().filter(|(_, via)| **via != Via::Fifo || stops.is_multiple_of(4));
            outside.acks_to_lose.extend(queues.map(|(queue, _)| (queue.clone(), Redelivery::AfterKill)));
            (stops, outside.lost_acks)
        };
        self.await_program(strike, |it| it.lost_acks > lost || it.acks_to_lose.is_empty()).await;

        let received = self.board.ledger.lock().outside.received;
        self.await_program(strike, |outside| outside.received > received).await;
        if stops.is_multiple_of(2) {
            let into_job_ms = self.dice(&strike.fault).random_range(20..=70);
            sleep(Duration::from_millis(into_job_ms)).await;
        } else {
            let acked = {
                let outside = &self.board.ledger.lock().outside;
                // A worker that acks first has done so already. One that works through a batch has had no delivery.
                if outside.received > received { outside.acked_at_delivery } else { outside.acked }
            };
            self.await_program(strike, |outside| outside.acked > acked).await;
            sleep(ACK_TRANSIT).await;
        }
        self.board.ledger.lock().outside.acks_to_lose.retain(|_, it| *it == Redelivery::AtOnce);
    }

    fn is_of_jobs(&self) -> bool {
        self.board.plan.random == Some(Intensity::Jobs)
    }

    /// `jobs` would test little of a program that is slow to start, so it may overrun. Other plans keep their length.
    fn latest(&self, strike: &Strike<'_>) -> Instant {
        if self.is_of_jobs() { strike.stage.end + START_WAIT } else { strike.stage.end }
    }

    fn begin_now(&self, strike: &mut Strike<'_>) -> Result<(), Skipped> {
        if strike.stage.cut_short.is_told() {
            return Err("the run has ended".to_owned());
        }
        strike.fault.at = Duration::from_millis(self.board.clock()).max(strike.fault.at);
        Ok(())
    }

    async fn await_start(&self, strike: &mut Strike<'_>) -> Result<(), Skipped> {
        let has_started = self.examiner().wait_for_start(self.latest(strike), strike.stage.cut_short).await;
        self.begin_now(strike)?;
        has_started.then_some(()).ok_or_else(|| "the program is not at work yet".to_owned())
    }

    async fn await_program(&self, strike: &Strike<'_>, holds: impl Fn(&Outside) -> bool) {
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
            self.examiner().terminate(program).await;
        }
        program.kill();
        let now = self.board.clock();
        self.board.ledger.lock().outside.stops.push(now);
        self.endure(strike).await;

        // A pull of the dead process could still take the messages, until its node has seen it hang up.
        sleep(HANG_UP).await;
        let leases = mem::take(&mut self.board.ledger.lock().outside.leases);
        self.board.ledger.lock().outside.phase = Phase::Starting;
        self.board.spawn(Observer::new(&self.board).end_leases(leases));
        program.start()
    }
}
