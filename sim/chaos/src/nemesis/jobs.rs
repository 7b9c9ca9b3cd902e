//! What the plan `jobs` does to the user's program, besides the [moments](super::moments) of its stops.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bruit_env::exit::Exiting;
use bruit_plans::fault::{Fault, Kind, Target};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Nemesis,
    moments::HANG_UP,
    strike::{Skipped, Stage, Strike},
};
use crate::{
    ledger::{Delivered, Ledger},
    outside::{Redelivery, Sigterm, Via},
    plan::Intensity,
    trap::Trap,
};

/// A plan that is shorter has only the beginning of `jobs`.
const WHOLE_ROUND: Duration = Duration::from_secs(30);
/// The time between the last kill of the program and that of a node, as `jobs` schedules them.
const NODE_KILL_GAP_MS: u64 = 2500;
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

    /// Hold back the repeat of each channel's first job, and fail entries of batches. The last kill comes after that, and ends
    /// the leases of the jobs that have failed, however long they are.
    pub(super) async fn harm_first_jobs(&self, stage: &Stage<'_>, over: &Exiting) {
        if !self.is_of_jobs() || stage.program.is_none() || self.board.plan.length < WHOLE_ROUND {
            return;
        }
        let mut seen = BTreeSet::new();
        while timeout(POLL_INTERVAL, over.told()).await.is_err() {
            let ledger = &mut *self.board.ledger.lock();
            ledger.outside.partial_batches.are_wanted = ledger.outside.kills.len() < 2;
            if !ledger.outside.stops.is_empty() {
                continue;
            }
            for (queue, via) in ledger.outside.consumed.clone() {
                if seen.insert(queue.clone()) && self.can_repeat_late(ledger, &queue, via) {
                    ledger.outside.acks_to_lose.entry(queue).or_insert(Redelivery::Late);
                }
            }
        }
    }

    /// In an ordered channel, the message would hold up the others. A test suite may be waiting for an empty one.
    fn can_repeat_late(&self, ledger: &Ledger, queue: &str, via: Via) -> bool {
        let is_ordered = via == Via::Fifo
            || self.board.plan.policy(queue, "order").is_some()
            || ledger.policies_of(queue).any(|it| it.policy.key == "order");
        !is_ordered && !queue.ends_with("#ephemeral") && !ledger.outside.ends_itself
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
        let is_first = self.board.ledger.lock().outside.stops.is_empty();
        if is_first || self.pause_before_unaimed_kill().is_some() {
            return self.begin_now(strike);
        }
        self.await_start(strike).await
    }

    /// Have the node's kill of `jobs` follow those of the program, and hit the node that the last process uses.
    async fn aim_at_node(&self, strike: &mut Strike<'_>) -> Result<(), Skipped> {
        let plan = &self.board.plan;
        let _turn = self.aiming.lock().await;
        if let Some(pause) = self.pause_before_unaimed_kill() {
            let _ = timeout(pause, strike.stage.cut_short.told()).await;
            let note =
                "the node's kill may have missed the program: over SQS, only a run with --check aims it";
            self.notes.lock().push(note.to_owned());
            return self.begin_now(strike);
        }
        self.await_start(strike).await?;
        self.await_retries(strike).await;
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
}
