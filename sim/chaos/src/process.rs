//! A node's tasks and its wall clock, with the faults that the board names: `stall`, `slow-cpu` and `clock`.

use std::{future::poll_fn, sync::Arc, task::ready, time::SystemTime};

use bruit_env::{BoxFut, Env, Spawn, WallClock};
use bruit_plans::fault::Kind;

use crate::{
    board::{Board, Conditions},
    cpu,
};

/// Wrap the environment of the node at position `node`. The wrappers are used very often, so a node gets only those
/// that its plan needs.
pub(crate) fn env(mut env: Env, node: usize, board: &Arc<Board>) -> Env {
    if board.plan.may_hit(node, Kind::Clock) {
        env.wall = Arc::new(Skewed { inner: env.wall, node, board: Arc::clone(board) });
    }
    if board.plan.may_hit(node, Kind::Stall) {
        let wrap = |inner| Arc::new(Stalling { inner, node, board: Arc::clone(board) });
        (env.spawn, env.background) = (wrap(env.spawn), wrap(env.background));
    }
    if board.plan.has_slow_cpus() {
        env = cpu::env(env, node, board);
    }
    env
}

/// Run a task of a node, but not while the node stalls.
pub(crate) fn stalling<'a, T: 'a>(mut task: BoxFut<'a, T>, node: usize, board: Arc<Board>) -> BoxFut<'a, T> {
    let runs = move |now: &Conditions| now.on_node(node, Kind::Stall).is_none();
    let mut stall: Option<BoxFut<'static, ()>> = None;
    Box::pin(poll_fn(move |cx| {
        if stall.is_none() && !runs(&board.now.lock()) {
            let board = Arc::clone(&board);
            stall = Some(Box::pin(async move { board.until(runs).await }));
        }
        if let Some(over) = &mut stall {
            ready!(over.as_mut().poll(cx));
            stall = None;
        }
        task.as_mut().poll(cx)
    }))
}

#[derive(derive_more::Debug)]
#[debug("{inner:?}")]
struct Stalling {
    inner: Arc<dyn Spawn>,
    node: usize,
    board: Arc<Board>,
}

impl Spawn for Stalling {
    fn spawn(&self, task: BoxFut<'static, ()>) {
        self.inner.spawn(stalling(task, self.node, Arc::clone(&self.board)));
    }
}

struct Skewed {
    inner: Arc<dyn WallClock>,
    node: usize,
    board: Arc<Board>,
}

impl WallClock for Skewed {
    fn now(&self) -> SystemTime {
        let now = self.board.now.lock();
        let jumps =
            now.faults.values().filter(|it| it.kind == Kind::Clock && it.nodes().contains(&self.node));
        jumps.fold(
            self.inner.now(),
            |time, jump| if jump.is_backwards { time - jump.by } else { time + jump.by },
        )
    }
}
