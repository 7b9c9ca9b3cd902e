//! Looks at the consumers once the faults are over. It gives them the time to notice a dead host, and sees whether they
//! have come back and answer heartbeats.

use std::{collections::BTreeMap, pin::pin, process::ExitStatus, time::Duration};

use bruit_env::exit::Exiting;
use bruit_wire::{human::span, show_duration};
use tokio::{
    select,
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::{
    application,
    board::{Board, Client, Conditions},
    conduct::{Moment, Probe, time_to_notice},
    outside::{GRACE_PERIOD, Phase, Sigterm, UNTIL_KILLED, Via},
    plan::Intensity,
    program::Program,
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A wait that takes longer than this is explained.
const SHORT_WAIT: Duration = Duration::from_secs(3);
/// The longest wait of an SQS receive. A program that goes on polling begins one in any such time.
const LONG_POLL: Duration = Duration::from_secs(20);
/// A program that has listened for this long without a push has nothing to do. Nodes probe every 3 s.
const NO_PUSH: Duration = Duration::from_secs(6);
/// Short, so that a kill can still lose the first ack of a new process.
const START_INTERVAL: Duration = Duration::from_millis(5);

/// The end of a run, as its consumers see it.
#[derive(Clone, Copy)]
pub struct Examiner<'a> {
    board: &'a Board,
}

impl<'a> Examiner<'a> {
    pub(crate) const fn new(board: &'a Board) -> Self {
        Self { board }
    }

    /// Say which channels have consumers that are connected only to a host that has lost power, and are waited for.
    pub fn awaited(self) -> Vec<String> {
        let now = self.board.clock();
        let deadlines = self.deadlines(now).into_iter().filter(|(_, deadline)| *deadline > now + 1000);
        let explain = |(queue, deadline): (String, u64)| {
            let left = span(deadline - now);
            format!("{queue}: its consumer has up to {left} to notice that its node has lost power")
        };
        let held_ms = self.board.ledger.lock().outside.held_until.saturating_sub(now);
        let held = (held_ms > 0).then(|| format!("a late repeat comes in {}", span(held_ms)));
        deadlines.map(explain).chain(held).collect()
    }

    /// Wait for the channels whose consumers may be right not to have noticed a dead host yet. The time that this has
    /// cost them does not count against their time to reconnect and catch up.
    pub(crate) async fn wait_for_stranded(self, cut_short: &Exiting) {
        let ended = self.board.clock();
        loop {
            let now = self.board.clock();
            let is_over = self.deadlines(ended).values().all(|deadline| *deadline <= now);
            if is_over || timeout(POLL_INTERVAL, cut_short.told()).await.is_ok() {
                return;
            }
        }
    }

    /// Until when each channel without a working connection is waited for, if the faults have `ended` then.
    fn deadlines(self, ended: u64) -> BTreeMap<String, u64> {
        let mut deadlines = BTreeMap::new();
        for (queue, consumers) in &self.board.ledger.lock().conduct.channels {
            deadlines.insert(queue.clone(), ended + consumers.stranded_ms);
        }

        let now = self.board.now.lock();
        for (queue, client) in subscriptions(&now) {
            if let Some((since, patience)) = client.manner.stranded.zip(self.patience(client)) {
                let deadline = deadlines.entry(queue.clone()).or_default();
                *deadline = (since + patience.as_millis() as u64).max(*deadline);
            }
        }
        for (queue, _) in subscriptions(&now).filter(|(_, client)| client.manner.stranded.is_none()) {
            deadlines.remove(queue);
        }
        deadlines
    }

    /// A client that has asked for no heartbeats shows no sign of counting them, so a plan's `settle` is all it gets.
    fn patience(self, client: &Client) -> Option<Duration> {
        let plan = &self.board.plan;
        let by_default = (!plan.names_settle).then_some(plan.config.limits.client_timeout / 2);
        client.manner.heartbeat.or(by_default).map(time_to_notice)
    }

    /// Record how the consumers of other processes are connected now, and `tell` if that takes long.
    pub async fn examine(self, cut_short: &Exiting, tell: fn(&str)) {
        if !cut_short.is_told() {
            self.board.ledger.lock().outside.is_service = true;
            self.record_connections();
            select! {
                biased;
                () = cut_short.told() => {}
                () = self.probe(tell) => {}
            }
        }
    }

    /// Wait until a worker that a fault has stopped consumes again, and can have the messages that were kept for it.
    /// While it starts, it cannot be expected to handle SIGTERM.
    pub(crate) async fn wait_for_restart(self, cut_short: &Exiting) {
        let stop = {
            let outside = &self.board.ledger.lock().outside;
            outside.stops.last().copied().filter(|_| !outside.consumed.is_empty())
        };
        let Some(stop) = stop else { return };
        let latest = Instant::now() + self.board.plan.settle;
        self.wait_for_start(latest, cut_short).await;
        self.wait_for_subscriber(latest, cut_short).await;
        let since = Duration::from_millis(self.board.clock().saturating_sub(stop));
        let _ = timeout(UNTIL_KILLED.saturating_sub(since), cut_short.told()).await;
    }

    /// Wait until the messages that are held back are due. That does not count against the time to catch up.
    pub(crate) async fn wait_for_late_repeats(self, cut_short: &Exiting) {
        let due = self.board.ledger.lock().outside.held_until;
        if let Some(left_ms) = due.checked_sub(self.board.clock()).filter(|left| *left > 0) {
            let _ = timeout(Duration::from_millis(left_ms) + POLL_INTERVAL, cut_short.told()).await;
        }
    }

    /// `jobs` ends with a kill of the program's node. Some of NSQ's libraries reconnect only after a minute, which would
    /// leave them no time to catch up.
    async fn wait_for_subscriber(self, latest: Instant, cut_short: &Exiting) {
        let subscribes =
            self.board.ledger.lock().outside.consumed.values().any(|via| matches!(via, Via::Nsq | Via::Amqp));
        if !subscribes || self.board.plan.random != Some(Intensity::Jobs) {
            return;
        }
        let is_back = || subscriptions(&self.board.now.lock()).any(|(_, it)| it.manner.is_outside);
        while !is_back() && Instant::now() < latest {
            if timeout(POLL_INTERVAL, cut_short.told()).await.is_ok() {
                return;
            }
        }
    }

    /// Wait until the program is at work. Return whether it is.
    pub(crate) async fn wait_for_start(self, latest: Instant, cut_short: &Exiting) -> bool {
        // Its sidecar may connect long before a worker first asks for messages.
        let is_worker = self.board.plan.has_producers() && !self.board.plan.has_consumers();
        let is_at_work = || {
            let outside = &self.board.ledger.lock().outside;
            outside.phase == Phase::Running && !(is_worker && outside.consumed.is_empty())
        };
        let running = async {
            while !is_at_work() {
                sleep(START_INTERVAL).await;
            }
        };
        // An open port alone says little: a server may listen before it has loaded its application.
        let listening = async {
            loop {
                application::until_listening(self.board).await;
                let received = self.board.ledger.lock().outside.received;
                sleep(NO_PUSH).await;
                let outside = &mut self.board.ledger.lock().outside;
                if outside.received == received {
                    outside.note_start();
                }
            }
        };
        select! {
            biased;
            () = cut_short.told() => false,
            () = running => true,
            () = sleep_until(latest) => false,
            never = listening => never,
        }
    }

    /// Note, before the faults begin, that the program is to exit by itself.
    pub fn note_wait(self) {
        self.board.ledger.lock().outside.ends_itself = true;
    }

    /// [Terminate](Program::terminate) the program, and record how it takes that.
    pub async fn terminate(self, program: &Program) -> Option<ExitStatus> {
        self.stop(program, false).await
    }

    pub(crate) async fn stop(self, program: &Program, is_deploy: bool) -> Option<ExitStatus> {
        if !program.is_running() {
            return program.terminate().await;
        }
        let now = self.board.clock();
        self.board.ledger.lock().outside.sigterms.push(now);
        let too_late = now + GRACE_PERIOD.saturating_sub(LONG_POLL).as_millis() as u64;
        let mut ending = pin!(program.stop(is_deploy));
        // Its connections have to be looked at before it is killed.
        let (goes_on, status) = match timeout(GRACE_PERIOD.saturating_sub(POLL_INTERVAL), &mut ending).await {
            Ok(status) => (false, status),
            Err(_) => (self.is_idle_subscriber(), ending.await),
        };

        let outside = &mut self.board.ledger.lock().outside;
        outside.sigterm = outside.sigterm.max(match status {
            Some(_) => Sigterm::Exited,
            None if goes_on || outside.last_pull > Some(too_late) => Sigterm::Ignored,
            None => Sigterm::Slow,
        });
        status
    }

    /// Whether the program is ready for messages over NSQ's protocol or AMQP, and has none to finish.
    fn is_idle_subscriber(self) -> bool {
        let is_ready =
            self.board.now.lock().clients.values().any(|it| it.manner.is_outside && it.manner.is_ready);
        let ledger = self.board.ledger.lock();
        is_ready && ledger.channels.values().flat_map(BTreeMap::values).all(|it| it.finished.is_some())
    }

    /// Record that the program has opened its log of work for writing.
    pub fn note_opened_log(self) {
        self.board.ledger.lock().conduct.has_opened_log = true;
    }

    fn record_connections(self) {
        let mut connected = Vec::new();
        for (queue, client) in subscriptions(&self.board.now.lock()).filter(|(_, it)| it.manner.is_outside) {
            let node = self.board.plan.nodes[client.node].0.clone();
            connected.push((queue.clone(), client.manner.stranded.map(|at| Moment { node, at })));
        }

        let conduct = &mut self.board.ledger.lock().conduct;
        conduct.channels.values_mut().for_each(|consumers| consumers.gone = consumers.departure.clone());
        for (queue, stranded) in connected {
            let consumers = conduct.of(&queue);
            consumers.gone = None;
            consumers.stranded = consumers.stranded.take().or(stranded);
        }
    }

    /// Send a heartbeat to each idle consumer. A busy one never needs to answer, because any command will do, so one
    /// that ignores them survives a whole plan and fails on the first quiet night. The verdict is the node's: it closes
    /// the connection after two intervals of silence.
    async fn probe(self, tell: fn(&str)) {
        let backlogs = self.board.ledger.lock().backlogs.clone().unwrap_or_default();
        let mut interval = Duration::ZERO;
        self.board.change(|now| {
            for Client { consumes, manner, .. } in now.clients.values_mut() {
                let is_idle =
                    consumes.as_ref().and_then(|it| backlogs.get(it)).is_some_and(|it| !it.is_behind);
                // AMQP's heartbeats ask for no answer.
                let can_answer = manner.is_outside && !manner.speaks_amqp && manner.stranded.is_none();
                if is_idle && can_answer && manner.is_ready {
                    manner.probe = Probe::Due;
                    let by_default = self.board.plan.config.limits.client_timeout / 2;
                    interval = interval.max(manner.heartbeat.unwrap_or(by_default));
                }
            }
        });

        let answered =
            || self.board.until(|now| now.clients.values().all(|it| it.manner.probe == Probe::Idle));
        if timeout(SHORT_WAIT, answered()).await.is_err() {
            tell(&format!(
                "a consumer has not answered a heartbeat; it has up to {}",
                show_duration(interval * 2)
            ));
            let _ = timeout(interval * 2, answered()).await;
        }
    }
}

/// The connections that have subscribed, each with its `topic/channel`.
fn subscriptions(now: &Conditions) -> impl Iterator<Item = (&String, &Client)> {
    now.clients.values().flat_map(|client| client.queues().map(move |queue| (queue, client)))
}
