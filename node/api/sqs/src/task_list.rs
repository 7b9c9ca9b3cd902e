//! The move tasks that a node has run, as ListMessageMoveTasks shows them. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Most tasks that are remembered of a queue, and of all queues.
pub(crate) const LISTED_MAX: usize = 10;
pub(crate) const TASKS_MAX: usize = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum Status {
    Running,
    Completed,
    Cancelling,
    Cancelled,
    Failed,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Task {
    pub(crate) handle: String,
    /// The names of queues.
    pub(crate) source: String,
    pub(crate) destination: Option<String>,
    pub(crate) per_second: Option<u64>,
    pub(crate) started_ms: u64,
    pub(crate) to_move: u64,
    pub(crate) moved: u64,
    pub(crate) status: Status,
    pub(crate) failure: Option<String>,
}

/// Tasks by their handles.
#[derive(Default)]
pub(crate) struct TaskList(BTreeMap<String, Task>);

impl Task {
    pub(crate) const fn is_active(&self) -> bool {
        matches!(self.status, Status::Running | Status::Cancelling)
    }
}

impl TaskList {
    /// Add a task, in the place of the oldest one that is over if there are too many. Return false if none is over.
    pub(crate) fn add(&mut self, task: Task) -> bool {
        let is_queue_full = self.of(&task.source).count() >= LISTED_MAX;
        if is_queue_full || self.0.len() >= TASKS_MAX {
            let over =
                self.0.values().filter(|it| !it.is_active() && (it.source == task.source || !is_queue_full));
            let Some(oldest) = over.min_by_key(|it| it.started_ms).map(|it| it.handle.clone()) else {
                return false;
            };
            self.0.remove(&oldest);
        }
        self.0.insert(task.handle.clone(), task);
        true
    }

    pub(crate) fn of<'a>(&'a self, source: &'a str) -> impl Iterator<Item = &'a Task> {
        self.0.values().filter(move |task| task.source == source)
    }

    pub(crate) fn by_handle(&mut self, handle: &str) -> Option<&mut Task> {
        self.0.get_mut(handle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(number: usize, source: &str, status: Status) -> Task {
        let (handle, source, started_ms) = (number.to_string(), source.to_owned(), number as u64);
        Task {
            handle,
            source,
            destination: None,
            per_second: None,
            started_ms,
            to_move: 0,
            moved: 0,
            status,
            failure: None,
        }
    }

    #[test]
    fn only_tasks_that_are_over_make_room() {
        let mut list = TaskList::default();
        assert!((0..=LISTED_MAX).all(|number| list.add(task(number, "q", Status::Completed))));
        assert_eq!((list.of("q").count(), list.by_handle("0").is_none()), (LISTED_MAX, true));

        assert!((100..100 + TASKS_MAX).all(|number| list.add(task(
            number,
            &number.to_string(),
            Status::Running
        ))));
        assert!(!list.add(task(0, "q", Status::Running)));
        list.by_handle("100").unwrap().status = Status::Cancelled;
        assert!(list.add(task(0, "q", Status::Running)));
    }
}
