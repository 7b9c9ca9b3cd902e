//! Tells the mesh what the buffer holds, so that `bruit doctor` can name a host that is behind, refused or silent.
//!
//! Each start is a new [`Run`]. A file in the buffer names the earlier ones, so that the mesh ceases to wait for them.

use std::{sync::Arc, time::Duration};

use bruit_client::response::is_from_node;
use bruit_http::buffer_report::{Accepted, REFUSAL_MAX, REPLACED_MAX, Report, Run};
use bruit_watch::watch::buffers::{Contents, PATH};
use bruit_wire::human::cut;
use http::{Request, StatusCode, header::CONTENT_TYPE};
use tokio::{
    select,
    sync::oneshot,
    time::{sleep, timeout},
};

use super::{Buffer, Cause, Hold, Status, damage};

const FILE: &str = "runs";
const FILE_MAX: usize = 4096;
/// The time between reports until a node names one.
const USUAL_INTERVAL: Duration = Duration::from_secs(15);
/// How long a stop waits for the last report.
const LAST_REPORT: Duration = Duration::from_secs(5);
/// How many accepted reports name the earlier runs. A node may die before it has told the others.
const REPEATS: u64 = 3;

/// Reports until it is stopped or dropped.
pub(crate) struct Reporter {
    stop: oneshot::Sender<()>,
    done: oneshot::Receiver<()>,
}

struct Task {
    buffer: Arc<Buffer>,
    report: Report,
    interval: Duration,
    accepted: u64,
    is_unlisted: bool,
    /// Whether the last report has reached no node that takes the token.
    is_cut_off: bool,
}

impl Reporter {
    pub(crate) fn start(buffer: &Arc<Buffer>) -> Self {
        let env = &buffer.env;
        let run = Run { key: format!("{:032x}", u128::from_le_bytes(env.random())), sequence: 0 };
        let report = Report {
            run,
            replaces: Vec::new(),
            name: buffer.name.clone(),
            stopped: false,
            contents: Contents::default(),
        };
        let task = Task {
            buffer: Arc::clone(buffer),
            report,
            interval: USUAL_INTERVAL,
            accepted: 0,
            is_unlisted: false,
            is_cut_off: false,
        };

        let ((stop, stopping), (finish, done)) = (oneshot::channel(), oneshot::channel());
        env.background.spawn(Box::pin(async move {
            task.run(stopping).await;
            let _ = finish.send(());
        }));
        Self { stop, done }
    }

    /// Send the last report. The buffer must take no more messages.
    pub(crate) async fn stop(self) {
        let _ = self.stop.send(());
        let _ = timeout(LAST_REPORT, self.done).await;
    }
}

impl Task {
    async fn run(mut self, mut stopping: oneshot::Receiver<()>) {
        // Without the file, the worst is a finding about an earlier run, which can be dismissed.
        let saved = self.buffer.env.disk.read_small(self.buffer.dir(), FILE, FILE_MAX).await.ok().flatten();
        let mut earlier: Vec<Run> = saved.and_then(|it| serde_json::from_slice(&it).ok()).unwrap_or_default();
        // Of many starts without a network, the mesh knows only those before and perhaps the last.
        while earlier.len() > REPLACED_MAX {
            earlier.remove(REPLACED_MAX / 2);
        }
        self.report.replaces = earlier;

        let told = loop {
            self.prepare().await;
            let round = async {
                self.send().await;
                sleep(self.interval).await;
            };
            select! {
                biased;
                told = &mut stopping => break told,
                () = round => {}
            }
        };
        if told.is_ok() {
            self.report.stopped = true;
            self.prepare().await;
            let _ = timeout(LAST_REPORT, self.send()).await;
        }
    }

    /// Make the next report. Its number is saved before it is sent, so that the next run outdates it even after a crash.
    async fn prepare(&mut self) {
        self.report.contents = contents(&self.buffer.status());
        self.report.run.sequence += 1;

        let runs = Vec::from_iter(self.report.replaces.iter().chain([&self.report.run]));
        let content = serde_json::to_vec(&runs).unwrap_or_default();
        if let Err(error) = self.buffer.env.disk.replace_small(self.buffer.dir(), FILE, &content).await {
            tracing::debug!("cannot write the file {FILE}: {error}");
        }
    }

    /// Failures are left to others to log: the forwarder meets the same.
    async fn send(&mut self) {
        let body = serde_json::to_vec(&self.report).unwrap_or_default();
        let request = Request::post(PATH).header(CONTENT_TYPE, "application/json").body(body.into());
        let Ok(request) = request else { return };
        let answer = if self.report.stopped {
            self.buffer.nodes.ask(&request).await
        } else {
            self.buffer.nodes.ask_slowly(&request, Duration::ZERO).await
        };
        let answer =
            answer.ok().filter(|it| is_from_node(PATH, it) && it.status() != StatusCode::UNAUTHORIZED);
        let was_cut_off = std::mem::replace(&mut self.is_cut_off, answer.is_none());
        let Some(answer) = answer else { return };
        if was_cut_off {
            self.buffer.hasten();
        }

        if answer.status() == StatusCode::TOO_MANY_REQUESTS && !std::mem::replace(&mut self.is_unlisted, true)
        {
            tracing::warn!(
                "the mesh refuses this buffer's reports as too many: dismiss the sidecars that are gone"
            );
        }

        let Ok(Accepted { interval_ms, .. }) = serde_json::from_slice(answer.body()) else { return };
        self.interval = Duration::from_millis(interval_ms.clamp(1_000, 600_000));
        self.is_unlisted = false;
        self.accepted += 1;
        if self.accepted == REPEATS {
            self.report.replaces.clear();
        }
    }
}

fn contents(Status { all, limit_bytes, refusing, damaged, topics, .. }: &Status) -> Contents {
    // A report that arrives has found a node, with a token that works. If forwarding still fails, the host falls behind.
    let is_refusal = |hold: &&Hold| !matches!(hold.cause, Cause::Unreachable | Cause::Token);
    let mut held =
        topics.iter().filter_map(|(topic, it)| Some((topic, it.hold.as_ref().filter(is_refusal)?)));
    let of_mesh = held.next().map(|(topic, hold)| match held.count() {
        0 => format!("{topic}: {}", hold.message),
        more => format!("{topic} and {more} more: {}", hold.message),
    });
    // The worse one first, since the end may be cut off.
    let own = refusing.as_ref().map(|why| format!("it cannot store publishes: {why}"));
    let damage = damaged.then(|| damage::FINDING.to_owned());
    let mut refusal = Vec::from_iter(damage.into_iter().chain(own).chain(of_mesh)).join("; ");
    cut(&mut refusal, REFUSAL_MAX);
    Contents {
        waiting: all.messages,
        bytes: all.bytes,
        limit_bytes: *limit_bytes,
        oldest_ms: all.oldest_age_ms.unwrap_or(0),
        dead_letters: all.dead_letters,
        refusal,
        damaged: *damaged,
    }
}
