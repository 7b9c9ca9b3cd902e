//! A stop: the node works on what it [owes](crate::owed) until nothing is left, nobody can take it, or its time is up.
//!
//! ```text
//!  begin_stop        wind_down                               pass_on
//!  ----+-------------+---------------------------------------+---------------------------------+---> time
//!      running jobs  clients are refused, and all else runs: the node has exited, and only copies
//!                    terms, late routes and channels         move: messages, copies of homes
//! ```
//!
//! Copies move from the first moment on, so the first steps cost them no time.

use std::{sync::Arc, time::Duration};

use bruit_env::Backoff;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    Replication,
    owed::{Departure, Duty, Owed},
};

/// The longest pause between two looks. Each step of the control ends it sooner.
const LOOK: Backoff = Backoff::millis(1, 50);
/// How long the replicas get to respond, even if the steps before have used up the stop's time.
const LAST_WORD: Duration = Duration::from_secs(2);
/// After how long the log says what the node waits for.
const NOTICEABLE: Duration = Duration::from_millis(500);

/// A stop that is under way. Between two looks, its caller passes on the node's terms.
pub struct Stop {
    replication: Arc<Replication>,
    began: Instant,
    deadline: Instant,
    /// Whether it has exchanged catalogues with a node that stays, and followed the result.
    has_asked: bool,
    has_exchanged: bool,
    pause: Duration,
    /// What the log has last said that it waits for.
    said: Option<Duty>,
    /// What was left when it stopped working on it.
    left: Vec<Owed>,
}

impl Replication {
    /// Tell the other nodes that this one stops, and begin to pass on the messages of which it has the last copy in reach.
    pub fn begin_stop(self: &Arc<Self>, time: Duration) -> Stop {
        self.state.lock().control.begin_stop(self.clock.now() + time);
        self.stop.tell();
        self.woken.notify_one();

        let began = Instant::now();
        Stop {
            replication: Arc::clone(self),
            began,
            deadline: began + time,
            has_asked: false,
            has_exchanged: false,
            pause: LOOK.first,
            said: None,
            left: Vec::new(),
        }
    }
}

impl Stop {
    /// Work for a moment on the duties that need a running node. Return whether to call this again.
    #[bruit_env::compiled_once]
    pub async fn wind_down(&mut self) -> bool {
        let looked = Instant::now();
        let mut owed = self.replication.duties(self.departure()).await;
        owed.retain(|it| it.duty.needs_running_node());
        let Some(awaited) = owed.iter().find(|it| it.is_pending()).filter(|_| looked < self.deadline) else {
            self.left.extend(owed.into_iter().filter(|it| it.duty != Duty::Term));
            return false;
        };

        self.replication.broker.intake().refuse_clients();
        if owed.iter().any(|it| it.is_pending() && it.duty.is_for_late_channels()) {
            let _ = timeout_at(self.deadline, self.ask()).await;
            if self.has_asked {
                return true;
            }
        }
        self.wait_for(awaited.duty, looked).await;
        true
    }

    /// Hear of the channels and routes that a node which stays knows.
    async fn ask(&mut self) {
        let mesh = &self.replication.mesh;
        self.has_exchanged = self.has_exchanged
            || (mesh.members().has_settled() && mesh.members().exchange_catalogues().await);
        self.has_asked = self.has_exchanged && mesh.members().follow_catalogue().await;
    }

    /// Note that the node has exited, so that no more messages come.
    pub fn close(&mut self) {
        self.replication.state.lock().control.close();
        self.replication.woken.notify_one();
        self.deadline = self.deadline.max(Instant::now() + LAST_WORD);
        self.pause = LOOK.first;
    }

    /// After [`close`](Self::close): work for a moment on the rest. Return whether to call this again.
    #[bruit_env::compiled_once]
    pub async fn pass_on(&mut self) -> bool {
        let (replication, looked) = (Arc::clone(&self.replication), Instant::now());
        if replication.mesh.members().has_left() {
            return false;
        }
        let mut owed = replication.duties(Departure::Stop { has_asked: true }).await;
        // Routes and policies that come now are no longer followed, and the node has taken no publish since they were confirmed.
        owed.retain(|it| matches!(it.duty, Duty::Term | Duty::Changes));

        let awaited = {
            // One lock for the look and the decision: a replica that stops in between must not be relieved.
            let control = &mut replication.state.lock().control;
            owed.splice(..0, replication.copies_owed(control));
            let awaited = owed.iter().find(|it| it.is_pending()).filter(|_| looked < self.deadline);
            if awaited.is_none() {
                control.finish_stop();
            }
            awaited.map(|it| it.duty)
        };
        let Some(awaited) = awaited else {
            self.left.extend(owed.into_iter().chain(replication.unreplicated()));
            return false;
        };

        if owed.iter().any(|it| it.is_pending() && it.duty == Duty::Changes) {
            let _ = timeout_at(self.deadline, replication.mesh.members().exchange_catalogues()).await;
        }
        self.wait_for(awaited, looked).await;
        true
    }

    /// What the node leaves behind. One without a mesh is expected to keep its messages.
    pub fn left_behind(self) -> Vec<Owed> {
        let is_expected = self.replication.is_standalone() && !self.left.iter().any(Owed::is_pending);
        if is_expected { Vec::new() } else { self.left }
    }

    const fn departure(&self) -> Departure {
        Departure::Stop { has_asked: self.has_asked }
    }

    /// Pause after a look that began at `looked`.
    async fn wait_for(&mut self, duty: Duty, looked: Instant) {
        if self.began.elapsed() >= NOTICEABLE && self.said.replace(duty) != Some(duty) {
            let left = self.deadline.saturating_duration_since(looked).as_secs_f64().ceil();
            tracing::info!("stopping: waiting for up to {left} s for {}", duty.awaited());
        }
        // A look at many topics must leave the data plane time for its work.
        let took = looked.elapsed().min(LOOK.max);
        if took >= LOOK.first {
            sleep(took).await;
        }
        let _ = timeout(self.pause, self.replication.stepped.notified()).await;
        self.pause = LOOK.after(self.pause);
    }
}
