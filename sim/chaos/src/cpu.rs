//! The fault `slow-cpu`: a node's work takes time, and its tasks queue for their threads.
//!
//! Work is counted, not measured, so a seed still decides a run. A poll happens in an instant, and then keeps its thread busy for
//! what it has cost. So the more a node does, the later it does everything, and retries can feed an overload.

use std::{cell::Cell, future::poll_fn, sync::Arc, task::Poll, time::Duration};

use bruit_env::{BoxFut, Env, Spawn};
use quinn::rustls::{
    self, NamedGroup,
    crypto::{ActiveKeyExchange, CryptoProvider, SupportedKxGroup},
};
use tokio::{
    sync::{Mutex, MutexGuard},
    time::{Instant, timeout},
};

use crate::{board::Board, cpu_share::CpuShare};

/// What a whole core takes to poll a task, to send or receive a datagram, and for its side of a TLS or QUIC handshake.
const POLL: Duration = Duration::from_micros(20);
const DATAGRAM: Duration = Duration::from_micros(15);
const HANDSHAKE: Duration = Duration::from_micros(500);

thread_local! {
    /// What the current poll has cost so far.
    static SPENT: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

fn charge(work: Duration) {
    SPENT.set(SPENT.get().saturating_add(work));
}

/// Charge the task that is being polled.
pub(crate) fn charge_datagrams(count: usize) {
    charge(DATAGRAM * count as u32);
}

/// Give the node at position `node` the five threads of a real one, so that work delays only what it would delay there.
pub(crate) fn env(env: Env, node: usize, board: &Arc<Board>) -> Env {
    let thread = |inner: Arc<dyn Spawn>| -> Arc<dyn Spawn> {
        let queue = RunQueue { node, board: Arc::clone(board), busy_until: Mutex::new(Instant::now()) };
        Arc::new(Thread { inner, queue: Arc::new(queue) })
    };

    let (requests, gossip) = (Some(thread(env.requests())), Some(thread(env.gossip())));
    let queries = Arc::clone(env.queries.as_ref().unwrap_or(&env.background));
    Env {
        spawn: thread(env.spawn),
        background: thread(env.background),
        requests,
        gossip,
        queries: Some(thread(queries)),
        crypto: Arc::new(charging_handshakes(&env.crypto)),
        ..env
    }
}

#[derive(derive_more::Debug)]
#[debug("{inner:?}")]
struct Thread {
    inner: Arc<dyn Spawn>,
    queue: Arc<RunQueue>,
}

impl Spawn for Thread {
    fn spawn(&self, task: BoxFut<'static, ()>) {
        let queue = Arc::clone(&self.queue);
        self.inner.spawn(Box::pin(async move { queue.run(task).await }));
    }
}

/// The tasks of one thread that have been woken.
struct RunQueue {
    node: usize,
    board: Arc<Board>,
    /// This lock is fair, so those who wait for it are the queue.
    busy_until: Mutex<Instant>,
}

impl RunQueue {
    fn share(&self) -> Option<CpuShare> {
        self.board.now.lock().cpu_share(self.node)
    }

    /// Run a task. While the host is slow, it goes to the end of the queue each time that it is woken.
    async fn run(&self, mut task: BoxFut<'static, ()>) {
        let mut waiting = None;
        poll_fn(|cx| {
            let Some(share) = self.share() else {
                waiting = None;
                return task.as_mut().poll(cx);
            };
            let turn = waiting.get_or_insert_with(|| Box::pin(self.turn()));
            let Poll::Ready(mut busy_until) = turn.as_mut().poll(cx) else { return Poll::Pending };
            waiting = None;

            SPENT.set(POLL);
            let polled = task.as_mut().poll(cx);
            *busy_until = Instant::now().max(*busy_until) + share.time_for(SPENT.get());
            polled
        })
        .await;
    }

    /// Wait until the thread has done all earlier work, or the fault is over.
    async fn turn(&self) -> MutexGuard<'_, Instant> {
        let busy_until = self.busy_until.lock().await;
        // Timers round up to milliseconds, so a fraction of one is left for a later turn.
        let left_ms = busy_until.saturating_duration_since(Instant::now()).as_millis() as u64;
        if left_ms > 0 {
            let is_over = self.board.until(|now| now.cpu_share(self.node).is_none());
            let _ = timeout(Duration::from_millis(left_ms), is_over).await;
        }
        busy_until
    }
}

/// rustls wants `'static` groups, so each start of a node leaks a few bytes.
fn charging_handshakes(crypto: &CryptoProvider) -> CryptoProvider {
    let mut crypto = crypto.clone();
    for group in &mut crypto.kx_groups {
        let charging: &'static ChargingGroup = Box::leak(Box::new(ChargingGroup(*group)));
        *group = charging;
    }
    crypto
}

/// Each side of a handshake starts one key exchange.
#[derive(Debug)]
struct ChargingGroup(&'static dyn SupportedKxGroup);

impl SupportedKxGroup for ChargingGroup {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, rustls::Error> {
        charge(HANDSHAKE);
        self.0.start()
    }

    fn name(&self) -> NamedGroup {
        self.0.name()
    }
}
