//! The tasks of a simulated process, kept so that they can be ended in the order in which they began.

use std::{
    cell::Cell,
    collections::BTreeMap,
    fmt,
    future::poll_fn,
    sync::{Arc, Weak},
    task::{Poll, ready},
};

use bruit_env::{BoxFut, Spawn};
use parking_lot::Mutex;
use tokio::runtime::Handle;

thread_local! {
    /// How many tasks of a [`SimSpawn`] the runtime on this thread still holds.
    static HELD: Cell<usize> = const { Cell::new(0) };
}

/// How many of the current runtime's tasks were started by something other than a [`SimSpawn`].
pub fn foreign_tasks() -> usize {
    Handle::current().metrics().num_alive_tasks().saturating_sub(HELD.get())
}

/// A task, for as long as the runtime holds it. That may be longer than its process lives.
struct Held {
    slot: Arc<Slot>,
    tasks: Tasks,
}

impl Held {
    fn new(slot: Arc<Slot>, tasks: Tasks) -> Self {
        HELD.set(HELD.get() + 1);
        Self { slot, tasks }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        HELD.set(HELD.get().saturating_sub(1));

        // The runtime is shutting down, as it does when turmoil crashes a host. It would drop the tasks in an order that
        // depends on how many tasks this program has started before, so two runs of one seed would differ.
        if !std::thread::panicking() && self.slot.try_lock().is_some_and(|task| task.is_some()) {
            self.tasks.end();
        }
    }
}

/// A task, or `None` once the task or its process has ended.
type Slot = Mutex<Option<BoxFut<'static, ()>>>;

/// The tasks of a process, oldest first. The runtime owns them: each knows this list through its `Env`, so a list that
/// owned them would keep itself, and the whole node, after the end of a run.
#[derive(Clone, Default)]
pub struct Tasks(Arc<Mutex<BTreeMap<u64, Weak<Slot>>>>);

impl Tasks {
    /// End all tasks, oldest first.
    pub fn end(&self) {
        let tasks = std::mem::take(&mut *self.0.lock());
        for task in tasks.into_values().filter_map(|task| task.upgrade()) {
            drop(task.lock().take());
        }
    }
}

impl fmt::Debug for Tasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} tasks", self.0.lock().len())
    }
}

/// Starts tasks on the current runtime, and adds them to a list.
#[derive(Debug)]
pub struct SimSpawn(pub Tasks);

impl Spawn for SimSpawn {
    fn spawn(&self, task: BoxFut<'static, ()>) {
        let slot: Arc<Slot> = Arc::new(Mutex::new(Some(task)));
        let number = {
            let mut tasks = self.0.0.lock();
            let number = tasks.last_key_value().map_or(0, |(last, _)| last + 1);
            tasks.insert(number, Arc::downgrade(&slot));
            number
        };
        let whole = Held::new(slot, self.0.clone());
        let task = poll_fn(move |cx| {
            let Held { slot, tasks } = &whole;
            let mut held = slot.lock();
            let Some(task) = held.as_mut() else { return Poll::Ready(()) };
            ready!(task.as_mut().poll(cx));
            let ended = held.take();
            drop(held);
            drop(ended);
            tasks.0.lock().remove(&number);
            Poll::Ready(())
        });
        #[expect(clippy::disallowed_methods, reason = "this is the simulated Env, which ends the ban here")]
        tokio::spawn(task);
    }
}
