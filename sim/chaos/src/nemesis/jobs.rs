//! What the plan `jobs` does to the user's program, besides the [moments](super::moments) of its stops.

use std::{collections::BTreeSet, mem, sync::Arc, time::Duration};

use bruit_env::exit::Exiting;
use bruit_plans::fault::{Fault, Kind, Target};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Nemesis,
    moments::{HANG_UP, JOBS_TRIED, TURNS},
    strike::{Skipped, Stage, Strike},
};
use crate::{
    ledger::{Delivered, Ledger},
    outside::{Redelivery, Sigterm},
    plan::Intensity,
    timing::Moment,
    trap::Trap,
};

/// A plan that is shorter has only the beginning of `jobs`.
const WHOLE_ROUND: Duration = Duration::from_secs(30);
/// How many `OK`s are late at the beginning, and again after the stops.
const LATE_OKS: usize = 2;
/// A later one could keep a worker busy when the disks are to fill up.
const FIRST_LATE_OKS_MS: u64 = 1000;
/// For how long deliveries are held, so that they come together.
const GATHERING: Duration = Duration::from_secs(1);
/// The time that the program has for one thing before the next comes.
const PAUSE: Duration = Duration::from_millis(600);
/// How long a fault waits for the jobs that earlier stops have interrupted.
const RETRY_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Nodes look at their free space once a second.
const UNTIL_FULL: Duration = Duration::from_millis(1200);

impl Nemesis {
    pub(super) fn is_of_jobs(&self) -> bool {
        self.board.plan.random == Some(Intensity::Jobs)
    }

    /// Whether `jobs` has drawn a fault that is still at its time. One that the user has written is left as it is.
    pub(super) fn is_drawn_by_jobs(&self, fault: &Fault) -> bool {
        self.is_of_jobs()
            && !self.board.plan.faults.iter().any(|it| it.kind == fault.kind && it.at == fault.at)
    }

    /// Begin with a crowd of jobs and late `OK`s, hold back the repeat of each channel's first job, and fail entries of batches.
    /// The last kill comes after that, and ends the leases of the jobs that have failed, however long they are.
    pub(super) async fn harm_first_jobs(&self, stage: &Stage<'_>, over: &Exiting) {
        if !self.board.plan.aims_at_jobs() {
            return;
        }
        if !self.board.ledger.lock().outside.ends_itself {
            self.board.ledger.lock().outside.timing.crowds = 1;
        }
        if stage.program.is_none() || self.board.plan.length < WHOLE_ROUND {
            return;
        }
        self.board.ledger.lock().outside.timing.oks_to_delay = LATE_OKS;

        let mut seen = BTreeSet::new();
        while timeout(POLL_INTERVAL, over.told()).await.is_err() {
            let now = self.board.clock();
            let ledger = &mut *self.board.ledger.lock();
            ledger.outside.partial_batches.are_wanted = ledger.outside.kills.len() < 2;
            if !ledger.outside.stops.is_empty() {
                continue;
            }
            if now > FIRST_LATE_OKS_MS {
                ledger.outside.timing.oks_to_delay = 0;
            }
            for queue in ledger.outside.consumed.clone().into_keys() {
                if seen.insert(queue.clone()) && self.can_repeat(ledger, &queue) {
                    ledger.outside.acks_to_lose.entry(queue).or_insert(Redelivery::Late);
                }
            }
        }
    }

    /// In an ordered channel, the message would hold up the others. A test suite may be waiting for an empty one.
    fn can_repeat(&self, ledger: &Ledger, queue: &str) -> bool {
        !ledger.is_ordered(&self.board.plan, queue)
            && !queue.ends_with("#ephemeral")
            && !ledger.outside.ends_itself
    }

    /// Have jobs come together, outlast their leases, and run before their `OK`s. That follows the stops, since a second copy
    /// could make up for a job that one has cost, and a stop could do a job's work again in peace.
    async fn harm_last_jobs(&self, strike: &Strike<'_>) {
        if self.board.plan.length < WHOLE_ROUND {
            return;
        }
        // A crowd whose `OK` is lost would come again in another order.
        self.await_program(strike, |outside| outside.oks_to_lose.is_empty()).await;
        if self.is_worker() && !self.board.ledger.lock().outside.ends_itself {
            self.gather_jobs(strike).await;
            self.expire_leases(strike).await;
            self.delay_receives(strike).await;
        }
        if self.board.ledger.lock().outside.has_published {
            self.board.ledger.lock().outside.timing.oks_to_delay = LATE_OKS;
            self.await_program(strike, |outside| outside.timing.oks_to_delay == 0).await;
            pause(strike, PAUSE).await;
        }
    }

    async fn gather_jobs(&self, strike: &Strike<'_>) {
        let until = self.board.clock() + GATHERING.as_millis() as u64;
        {
            let timing = &mut self.board.ledger.lock().outside.timing;
            timing.closed_until = until;
            timing.crowds += 1;
        }
        pause(strike, GATHERING + PAUSE).await;
    }

    /// The channels whose leases may end early. A program may rely on the policy `concurrency` for as long as it keeps them.
    fn expirable(&self, ledger: &Ledger) -> BTreeSet<String> {
        let queues = ledger.outside.consumed.keys().filter(|queue| {
            self.can_repeat(ledger, queue) && !ledger.has_policy(&self.board.plan, queue, "concurrency")
        });
        queues.cloned().collect()
    }

    async fn expire_leases(&self, strike: &Strike<'_>) {
        {
            let ledger = &mut *self.board.ledger.lock();
            ledger.outside.timing.leases_to_end = self.expirable(ledger);
        }
        self.await_program(strike, |outside| outside.timing.leases_to_end.is_empty()).await;
        self.board.ledger.lock().outside.timing.leases_to_end.clear();
        pause(strike, PAUSE).await;
    }

    /// Have a receive outlast the leases of the jobs that the program holds. Those may be done before they come again.
    async fn delay_receives(&self, strike: &Strike<'_>) {
        let queues = {
            let ledger = self.board.ledger.lock();
            &self.expirable(&ledger) & &ledger.outside.timing.asked_ahead
        };
        for _ in 0..JOBS_TRIED {
            self.board.ledger.lock().outside.timing.receives_to_delay.clone_from(&queues);
            self.await_program(strike, |outside| outside.timing.receives_to_delay.is_empty()).await;
            if mem::take(&mut self.board.ledger.lock().outside.timing.receives_to_delay) == queues {
                return;
            }
            pause(strike, PAUSE).await;
            if self.board.ledger.lock().outside.timing.made.contains(&Moment::LateReceive) {
                return;
            }
        }
    }

    /// Have a fault of `jobs` wait for the program, or say why it is left out.
    pub(super) async fn aim_in_jobs(&self, strike: &mut Strike<'_>) -> Result<(), Skipped> {
        if strike.stage.program.is_none() || !self.is_drawn_by_jobs(&strike.fault) {
            return Ok(());
        }
        match (strike.fault.kind, &strike.fault.target) {
            (Kind::FillDisk, _) => self.aim_at_follow_up(strike).await,
            (Kind::Disconnect, Target::Producers(_)) => self.follow_stops(strike).await,
            (Kind::Kill, Target::Nodes(_)) => self.aim_at_node(strike).await,
            _ => Ok(()),
        }
    }

    /// Whether the program is to get a SIGTERM that it has not asked for.
    pub(super) fn check_deploy(&self) -> Result<(), Skipped> {
        let outside = &self.board.ledger.lock().outside;
        match outside.sigterm {
            _ if outside.ends_itself => Err("--wait sends no SIGTERM".to_owned()),
            Sigterm::Slow | Sigterm::Ignored => Err("the program did not exit at the last one".to_owned()),
            Sigterm::NotSent | Sigterm::Exited => Ok(()),
        }
    }

    /// Whether a kill has a moment that the program has not met. Only the last one of `jobs` may lack that.
    pub(super) fn check_kill(&self, strike: &Strike<'_>) -> Result<(), Skipped> {
        let faults = self.board.plan.schedule(self.seed);
        let last = faults.iter().rposition(|it| it.target == Target::Program && self.is_drawn_by_jobs(it));
        let outside = &self.board.ledger.lock().outside;
        let is_at_ok = last == Some(strike.position) && outside.kills.len() % TURNS == TURNS - 1;
        if is_at_ok && !outside.has_published {
            return Err("it aims at an OK, and the program does not publish".to_owned());
        }
        Ok(())
    }

    /// Let the program finish the jobs that its stops have interrupted. A stop costs every job in flight an attempt, not only
    /// the one that it is aimed at, and a right worker may have few attempts.
    pub(super) async fn await_retries(&self, strike: &Strike<'_>) {
        let Some(stop) = self.board.ledger.lock().outside.stops.last().copied() else { return };
        let is_interrupted = |job: &Delivered| {
            let Some((first, last)) = job.steps.first().zip(job.steps.last()) else { return false };
            let is_answered = job.finished.is_some() || job.setbacks.iter().any(|(at, _)| *at >= last.at);
            first.at <= stop + HANG_UP.as_millis() as u64 && !is_answered
        };
        let has_retries = || {
            let ledger = self.board.ledger.lock();
            let durable = ledger.outside.consumed.keys().filter(|queue| !queue.ends_with("#ephemeral"));
            durable.flat_map(|queue| ledger.messages(queue)).any(is_interrupted)
        };
        let deadline = Instant::now() + RETRY_WAIT;
        while has_retries() && Instant::now() < deadline {
            if timeout(POLL_INTERVAL, strike.stage.cut_short.told()).await.is_ok() {
                return;
            }
        }
    }

    /// No job arrives while the disks are full. So a worker that publishes has to be in the middle of one when they fill up.
    async fn aim_at_follow_up(&self, strike: &mut Strike<'_>) -> Result<(), Skipped> {
        if !self.is_worker() || !self.board.ledger.lock().outside.has_published {
            return Ok(());
        }
        let _turn = self.aiming.lock().await;
        if self.spring(strike, Trap::AwaitsPublish).await {
            let board = Arc::clone(&self.board);
            self.board.spawn(async move {
                sleep(UNTIL_FULL).await;
                board.ledger.lock().outside.trap = Trap::Open;
            });
        }
        self.begin_now(strike)
    }

    /// Lose the last `OK` only after the stops of the program. Its duplicate could make up for a job that they have cost it, and
    /// a process that is killed retries nothing.
    async fn follow_stops(&self, strike: &mut Strike<'_>) -> Result<(), Skipped> {
        let _turn = self.aiming.lock().await;
        if self.board.ledger.lock().outside.stops.is_empty() {
            return self.begin_now(strike);
        }
        self.await_start(strike).await
    }

    /// Have the node's kill of `jobs` follow those of the program, and hit the node that the last process uses.
    async fn aim_at_node(&self, strike: &mut Strike<'_>) -> Result<(), Skipped> {
        let plan = &self.board.plan;
        let _turn = self.aiming.lock().await;
        self.await_start(strike).await?;
        self.await_retries(strike).await;
        // One of its workers may be up while another still declares its channel.
        let acked = self.board.ledger.lock().outside.acked;
        self.await_program(strike, |outside| outside.acked > acked).await;
        self.harm_last_jobs(strike).await;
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
}

async fn pause(strike: &Strike<'_>, time: Duration) {
    let _ = timeout(time, strike.stage.cut_short.told()).await;
}
