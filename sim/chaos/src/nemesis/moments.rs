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
    outside::{Outside, Redelivery},
    plan::Intensity,
    program::Program,
};

/// How long beyond the end of `jobs` its kills wait for the program to start.
const START_WAIT: Duration = Duration::from_secs(30);
/// How long a kill waits for each ack or delivery.
const MOMENT_WAIT: Duration = Duration::from_secs(2);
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
        for queue in outside.pulled.iter().filter(|queue| fault.hits_consumers_of(queue)) {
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

    /// Hold the kill of a program that pulls back, until it has finished one job in vain and has got another.
    /// Kills take turns to strike during that job, and just after an ack.
    pub(super) async fn aim_kill(&self, strike: &mut Strike<'_>) -> Result<(), Skipped> {
        let pulled = self.board.ledger.lock().outside.pulled.clone();
        if strike.fault.kind != Kind::Kill || strike.fault.target != Target::Program || pulled.is_empty() {
            return Ok(());
        }
        let _turn = self.aiming.lock().await;
        let lost = {
            let outside = &mut self.board.ledger.lock().outside;
            outside.acks_to_lose.extend(pulled.into_iter().map(|queue| (queue, Redelivery::AfterKill)));
            outside.lost.len()
        };
        self.await_program(strike, |outside| outside.lost.len() > lost).await;

        let acked = self.board.ledger.lock().outside.acked;
        let received = self.board.ledger.lock().outside.received;
        self.await_program(strike, |outside| outside.received > received).await;
        let stops = self.board.ledger.lock().outside.stops.len();
        if stops.is_multiple_of(2) {
            let into_job_ms = self.dice(&strike.fault).random_range(20..=70);
            sleep(Duration::from_millis(into_job_ms)).await;
        } else {
            self.await_program(strike, |outside| outside.acked > acked).await;
            sleep(ACK_TRANSIT).await;
        }

        self.board.ledger.lock().outside.acks_to_lose.retain(|_, it| *it == Redelivery::AtOnce);
        if strike.stage.cut_short.is_told() {
            return Err("the run has ended".to_owned());
        }
        strike.fault.at = Duration::from_millis(self.board.clock()).max(strike.fault.at);
        Ok(())
    }

    async fn await_program(&self, strike: &Strike<'_>, holds: impl Fn(&Outside) -> bool) {
        // `jobs` would test little of a program that is slow to start, so it may overrun. Other plans keep their length.
        let may_overrun = self.board.plan.random == Some(Intensity::Jobs);
        let latest = if may_overrun { strike.stage.end + START_WAIT } else { strike.stage.end };
        let mut deadline = Instant::now() + MOMENT_WAIT;
        while Instant::now() < deadline.min(latest) && !holds(&self.board.ledger.lock().outside) {
            if may_overrun && self.board.ledger.lock().outside.last_pull.is_none() {
                deadline = Instant::now() + MOMENT_WAIT;
            }
            if timeout(POLL_INTERVAL, strike.stage.cut_short.told()).await.is_ok() {
                return;
            }
        }
    }

    /// Kill or restart the program. Its successor gets the messages that it has held.
    pub(super) async fn replace(&self, program: &Program, strike: &Strike<'_>) -> Result<()> {
        if strike.fault.kind == Kind::Restart {
            self.examiner().terminate(program).await;
        }
        program.kill();
        let now = self.board.clock();
        self.board.ledger.lock().outside.stops.push(now);
        self.endure(strike).await;

        // A pull of the dead process could still take the messages, until its node has seen it hang up.
        if !self.board.ledger.lock().outside.pulled.is_empty() {
            sleep(HANG_UP).await;
        }
        let leases = mem::take(&mut self.board.ledger.lock().outside.leases);
        self.board.ledger.lock().outside.last_pull = None;
        self.board.spawn(Observer::new(&self.board).end_leases(leases));
        program.start()
    }
}
