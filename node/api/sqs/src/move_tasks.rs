//! Move tasks take the messages of a dead-letter queue back. One runs on the node that was asked, and ends with its process.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use bruit_cluster::ask::{INTERACTIVE, NORMAL};
use bruit_delivery::queue::leases::Outcome;
use bruit_http::reply::hinted;
use bruit_pull::Leased;
use bruit_queues::MOVED_MAX;
use bruit_wire::nsq::MessageView;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep_until};

use crate::{
    access::Right,
    api::Api,
    attributes,
    call::{Answer, Call},
    catalogue,
    content::{SOURCE, own},
    error::{Error, Kind, Result},
    mover,
    name::QueueName,
    peers::{self, Question, Reply},
    requests::{MoveRequest, required, within},
    settings::REDRIVE,
    task_list::{LISTED_MAX, Status, TASKS_MAX, Task},
};

const PER_SECOND_MAX: u64 = 500;
/// A queue that has no message for this long is empty.
const EMPTY_AFTER: Duration = Duration::from_secs(1);

/// StartMessageMoveTask
pub(crate) async fn start(mut call: Call) -> Answer {
    let request: MoveRequest = call.read()?;
    let api = &call.api;
    let source = allowed_source(&call, &request, |name| Right::Manage(name)).await?;
    let destination = match request.destination_arn.as_deref().filter(|arn| !arn.is_empty()) {
        Some(arn) => {
            let destination = of_arn(arn, "DestinationArn")?;
            call.require(Right::PassOn(&source, &destination))?;
            Some(found(api, destination, "DestinationArn").await?)
        }
        None => None,
    };
    let per_second = within(
        request.max_number_of_messages_per_second,
        "MaxNumberOfMessagesPerSecond",
        1..=PER_SECOND_MAX,
    )?;
    if catalogue::sources_of(api, &source).is_empty() {
        return Err(
            Kind::InvalidParameterValue.because("Source queue must be configured as a Dead Letter Queue.")
        );
    }
    if let Some(wrong) =
        destination.as_ref().filter(|it| it.is_fifo() != source.is_fifo() || it.topic() == source.topic())
    {
        return Err(Error::invalid("DestinationArn", wrong, "It has to be another queue of the same type"));
    }

    let to_move = attributes::count(&call, &source).await?.waiting;
    let (elsewhere, _) = tasks_elsewhere(api, &source).await;
    let task = Task {
        handle: format!("{}-{}:{source}", api.node().mesh.node_id(), &*api.next_request_id()),
        source: source.to_string(),
        destination: destination.as_ref().map(QueueName::to_string),
        per_second,
        started_ms: api.node().env.wall_ms(),
        to_move,
        moved: 0,
        status: Status::Running,
        failure: None,
    };
    {
        let mut tasks = api.tasks.lock();
        if tasks.of(&task.source).chain(&elsewhere).any(Task::is_active) {
            let why = "There is already a task running. Only one active task is allowed for a source queue arn at a given time.";
            return Err(Kind::InvalidParameterValue.because(why));
        }
        if !tasks.add(task.clone()) {
            return Err(
                Kind::OverLimit.because(format_args!("This node runs {TASKS_MAX} move tasks already."))
            );
        }
    }

    call.record(&source, "messages move", &format!("began to move the messages of the queue {source}"));
    let answer = call.reply(&json!({ "TaskHandle": task.handle }));
    api.node().env.spawn_until(&api.exit, Run { api: Arc::clone(api), task, source, destination }.run());
    answer
}

fn of_arn(arn: &str, parameter: &str) -> Result<QueueName> {
    QueueName::of_arn(arn).ok_or_else(|| Error::invalid(parameter, arn, "It is no ARN of a queue"))
}

/// The queue that `SourceArn` names, if the client has the `right` to it.
async fn allowed_source(
    call: &Call,
    request: &MoveRequest,
    right: fn(&QueueName) -> Right<'_>,
) -> Result<QueueName> {
    call.require(Right::Token)?;
    let source = of_arn(required(&request.source_arn, "SourceArn")?, "SourceArn")?;
    call.require(right(&source))?;
    found(&call.api, source, "SourceArn").await
}

async fn found(api: &Api, name: QueueName, parameter: &str) -> Result<QueueName> {
    let why = format!("The resource that you specified for the {parameter} parameter doesn't exist.");
    catalogue::exists(api, &name).await?.then_some(name).ok_or_else(|| Kind::ResourceNotFound.because(why))
}

/// A task at work.
struct Run {
    api: Arc<Api>,
    /// As it was started.
    task: Task,
    source: QueueName,
    destination: Option<QueueName>,
}

impl Run {
    async fn run(self) {
        let outcome = self.move_all().await;
        self.update(|task| {
            task.status = match &outcome {
                Err(_) => Status::Failed,
                Ok(()) if task.status == Status::Cancelling => Status::Cancelled,
                Ok(()) => Status::Completed,
            };
            task.failure = outcome.err().map(|error| error.message);
        });
    }

    /// Move no more than there were at the start, or messages that die again would go round for ever.
    async fn move_all(&self) -> Result<()> {
        let (began, mut left) = (Instant::now(), self.task.to_move);
        let most = self.task.per_second.map_or(MOVED_MAX, |rate| rate.div_ceil(10));
        while left > 0 && self.update(|task| task.status) == Some(Status::Running) {
            self.api.check_still_there(&self.source)?;
            let leased =
                self.api.queues().take_to_move(&self.source.queue, most.min(left), EMPTY_AFTER).await;
            let leased = leased.map_err(|why| Kind::ServiceUnavailable.because(why))?;
            if leased.is_empty() {
                break;
            }
            self.move_batch(&leased).await?;
            left = left.saturating_sub(leased.len() as u64);
            if let Some(rate) = self.task.per_second.filter(|_| left > 0) {
                sleep_until(began + Duration::from_millis((self.task.to_move - left) * 1000 / rate)).await;
            }
        }
        Ok(())
    }

    /// Move a batch in its order. After a failure, the rest goes back.
    async fn move_batch(&self, mut leased: &[Leased]) -> Result<()> {
        while let Some(first) = leased.first() {
            let target = self.target_of(first);
            let (same, rest) =
                leased.split_at(leased.iter().take_while(|it| self.target_of(it) == target).count());
            let moved = match &target {
                Some(target) => {
                    mover::carry(&self.api, &self.source.queue, same, target, |_, _| Vec::new()).await
                }
                None => Err(Kind::InvalidParameterValue.because("CouldNotDetermineMessageSource")),
            };
            if moved.is_err() {
                self.api.queues().answer_moved(&self.source.queue, leased, Outcome::Unseen).await;
                return moved;
            }
            self.update(|task| task.moved += same.len() as u64);
            leased = rest;
        }
        Ok(())
    }

    /// Without tokens any publisher can write the header that names a source, so only a real source of this queue counts.
    fn target_of(&self, leased: &Leased) -> Option<QueueName> {
        self.destination.clone().or_else(|| {
            let named = QueueName::parse(own(MessageView::parse_frame(&leased.frame)?.headers, SOURCE)?)?;
            let policies = self.api.node().broker.policies();
            (policies.text(named.topic(), named.channel(), REDRIVE) == Some(&self.task.source))
                .then_some(named)
        })
    }

    fn update<T>(&self, change: impl FnOnce(&mut Task) -> T) -> Option<T> {
        self.api.tasks.lock().by_handle(&self.task.handle).map(change)
    }
}

/// CancelMessageMoveTask
pub(crate) async fn cancel(mut call: Call) -> Answer {
    let request: MoveRequest = call.read()?;
    // A handle ends with its task's source, and only the whole of it finds the task.
    let source =
        request.task_handle.as_deref().and_then(|handle| QueueName::parse(handle.split_once(':')?.1));
    call.require(source.as_ref().map_or(Right::Admin, Right::Manage))?;
    let handle = required(&request.task_handle, "TaskHandle")?;
    let node = handle.split('-').next().and_then(|node| node.parse().ok());
    let node = node.ok_or_else(|| Error::invalid("TaskHandle", handle, "It is no handle of a task"))?;
    if call.api.node().mesh.view().member(node).is_none() {
        return Err(no_task());
    }
    let task =
        peers::ask(&call.api, node, &Cancel { handle: handle.to_owned() }, Kind::ServiceUnavailable).await?;
    if let Some(source) = QueueName::parse(&task.source) {
        call.record(&source, "messages move", &format!("stopped moving the messages of the queue {source}"));
    }
    call.reply(&json!({ "ApproximateNumberOfMessagesMoved": task.moved }))
}

fn no_task() -> Error {
    Kind::ResourceNotFound.because("Task does not exist, or is not running.")
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Cancel {
    handle: String,
}

impl Question for Cancel {
    type Answer = Task;
    const PATH: &str = "/sqs/cancel";
    const TIMEOUT: Duration = NORMAL;

    async fn answer(self, api: &Api) -> Result<Task> {
        let mut tasks = api.tasks.lock();
        let task = tasks.by_handle(&self.handle).filter(|task| task.is_active()).ok_or_else(no_task)?;
        task.status = Status::Cancelling;
        Ok(task.clone())
    }
}

/// ListMessageMoveTasks
pub(crate) async fn list(mut call: Call) -> Answer {
    let request: MoveRequest = call.read()?;
    let source = allowed_source(&call, &request, |name| Right::Inspect(name)).await?;
    let most = within(request.max_results, "MaxResults", 1..=LISTED_MAX as u64)?.unwrap_or(1);
    let (mut tasks, is_partial) = tasks_elsewhere(&call.api, &source).await;
    tasks.extend(call.api.tasks.lock().of(&source.to_string()).cloned());
    tasks.sort_by_key(|task| Reverse(task.started_ms));

    let region = call.region();
    let listed = tasks.into_iter().take(most as usize).map(|task| {
        let mut entry = json!({
            "TaskHandle": (task.status == Status::Running).then_some(task.handle),
            "Status": task.status,
            "SourceArn": source.arn(&region),
            "DestinationArn": task.destination.and_then(|name| QueueName::parse(&name)).map(|name| name.arn(&region)),
            "MaxNumberOfMessagesPerSecond": task.per_second,
            "ApproximateNumberOfMessagesMoved": task.moved,
            "ApproximateNumberOfMessagesToMove": task.to_move,
            "FailureReason": task.failure,
            "StartedTimestamp": task.started_ms,
        });
        entry.as_object_mut().into_iter().for_each(|members| members.retain(|_, value| !value.is_null()));
        entry
    });
    let hint = is_partial.then(|| "some nodes did not respond: their tasks are missing".to_owned());
    Ok(hinted(call.reply(&json!({ "Results": Vec::from_iter(listed) }))?, hint))
}

/// The tasks that other nodes have for a queue, and whether some did not say.
async fn tasks_elsewhere(api: &Api, source: &QueueName) -> (Vec<Task>, bool) {
    let (mut tasks, mut is_partial) = (Vec::new(), false);
    for reply in
        peers::ask_all(api, peers::others(api), &TasksOf { source: source.to_string() }).await.into_values()
    {
        match reply {
            Reply::Answered(Ok(theirs)) => tasks.extend(theirs),
            _ => is_partial = true,
        }
    }
    (tasks, is_partial)
}

#[derive(Serialize, Deserialize)]
pub(crate) struct TasksOf {
    source: String,
}

impl Question for TasksOf {
    type Answer = Vec<Task>;
    const PATH: &str = "/sqs/tasks";
    const TIMEOUT: Duration = INTERACTIVE;

    async fn answer(self, api: &Api) -> Result<Vec<Task>> {
        Ok(api.tasks.lock().of(&self.source).cloned().collect())
    }
}
