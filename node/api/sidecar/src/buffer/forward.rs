//! Forwards each topic that has messages, one batch at a time.
//!
//! Messages are read in place, and never taken from their channel. So a failure uses no attempt, and leaves nothing to put back
//! in order. Only a topic whose turn it is has messages in memory.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use bruit_broker::{Channel, Refused, Ticket, Topic, millis};
use bruit_env::Backoff;
use bruit_http::front::CLIENT_NAME;
use bruit_pull::Queue;
use bruit_wire::TopicName;
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, Uri, header::DATE};
use tokio::time::{Instant, sleep};

use super::{
    Buffer, CHANNEL, REQUESTS_MAX, State,
    batch::{Batch, MESSAGES_MAX},
    sqs_batch::{self, ENTRIES_MAX, Entries},
    stamp::Now,
    verdict::{self, Cause, Hold, Verdict},
};

/// Marks a buffer's requests, so that no buffer takes them.
pub(super) const FORWARDED: &str = "bruit-forwarded";
/// The pause of a topic that is held.
const RETRY: Backoff = Backoff::millis(100, 5_000);
/// The least pause between any two tries while all topics are held.
const SCOUT_PAUSE: Duration = Duration::from_millis(500);
/// The pause of a topic that has caught up. Without it, a near mesh would get a request for each publish.
const LINGER: Duration = Duration::from_millis(10);
/// `Date` is rounded down to this.
const DATE_STEP: Duration = Duration::from_secs(1);

/// What others know of a topic's task.
pub(super) struct Lane {
    /// The commit of a publish that the task has yet to look for.
    staged: Option<Ticket>,
    /// What holds this topic alone, and when that was last heard.
    pub(super) hold: Option<(Hold, Instant)>,
    /// False as long as all its messages are known to be due at once.
    pub(super) may_have_scheduled: bool,
}

/// Bounds on a topic's next batch, from what has become of its earlier ones.
struct Most {
    messages: usize,
    bytes: usize,
}

enum Step {
    Empty,
    CaughtUp,
    More,
}

impl Buffer {
    /// Make sure that a topic has its task, and that this sees what is `staged`.
    pub(super) fn wake(self: &Arc<Self>, topic: &Arc<Topic>, staged: Option<Ticket>) {
        let mut state = self.state.lock();
        if let Some(lane) = state.lanes.get_mut(topic.name()) {
            lane.staged = staged.or(lane.staged);
            return;
        }
        state
            .lanes
            .insert(topic.name().clone(), Lane { staged, hold: None, may_have_scheduled: staged.is_none() });
        drop(state);
        self.env.spawn_until(&self.exiting, Arc::clone(self).forward(Arc::clone(topic)));
    }

    async fn forward(self: Arc<Self>, topic: Arc<Topic>) {
        let (mut most, mut pause) = (Most { messages: MESSAGES_MAX, bytes: usize::MAX }, RETRY.first);
        loop {
            let staged = self.state.lock().lanes.get_mut(topic.name()).and_then(|lane| lane.staged.take());
            if let Some(ticket) = staged {
                // Its publisher hears of a failure.
                let _ = self.broker.settled(ticket).await;
            }

            let Some(step) = self.step_in_turn(&topic, &mut most).await else {
                // One message is enough to learn whether the hold has ended.
                most = Most { messages: 1, bytes: usize::MAX };
                sleep(pause).await;
                pause = RETRY.after(pause);
                continue;
            };
            pause = RETRY.first;
            match step {
                Step::Empty if self.end_lane(topic.name()) => return,
                Step::CaughtUp => sleep(LINGER).await,
                Step::Empty | Step::More => {}
            }
        }
    }

    /// Return false if a publish has come meanwhile.
    fn end_lane(&self, name: &TopicName) -> bool {
        let mut state = self.state.lock();
        if state.lanes.get(name).is_some_and(|lane| lane.staged.is_some()) {
            return false;
        }
        state.lanes.remove(name);
        if state.lanes.is_empty() {
            // Nobody would find out that it has ended.
            state.hold = None;
        }
        true
    }

    /// `None` if the topic is held.
    async fn step_in_turn(&self, topic: &Arc<Topic>, most: &mut Most) -> Option<Step> {
        let _turn = self.turns.acquire().await;
        let scout = Some(self.scout.lock().await).filter(|_| self.state.lock().hold.is_some());
        if scout.is_some() {
            sleep(SCOUT_PAUSE).await;
        }
        // In a box, so that the many topics which only wait stay small.
        Box::pin(self.step(topic, most)).await.map_err(|hold| self.note_hold(topic.name(), hold)).ok()
    }

    /// Send the oldest messages, and set the bounds for the next ones.
    async fn step(&self, topic: &Arc<Topic>, most: &mut Most) -> Result<Step, Hold> {
        let channel = topic.channel_or_create(&self.channel).map_err(|why| Hold::new(Cause::Disk, &why))?;
        if channel.unfinished() == 0 {
            return Ok(Step::Empty);
        }
        self.reach_mesh().await?;
        let shared_use = self.line_use.read().await;
        let requests = REQUESTS_MAX - self.turns.available_permits();
        let share = self.state.lock().line.share(requests);
        let (waiting, room) = (channel.unfinished(), (most.messages, share.bytes.min(most.bytes)));
        let mut batch = self.read(topic, &channel, room).await?;
        let _sole_use =
            if batch.as_ref().is_some_and(|(it, _)| share.needs_whole_line(it.request.body().len())) {
                // It is read again after the wait, which counts towards its delay.
                drop((batch, shared_use));
                let sole_use = self.line_use.write().await;
                batch = self.read(topic, &channel, room).await?;
                Some(sole_use)
            } else {
                None
            };
        let Some((Batch { request, sequences }, sends)) = batch else {
            return Ok(Step::Empty);
        };

        let (bytes, began) = (request.body().len(), Instant::now());
        let answer = self.ask(request, share.sending_time(bytes)).await;
        let was_too_slow = answer.as_ref().is_ok_and(|it| it.status() == StatusCode::REQUEST_TIMEOUT);
        let verdict = answer.map_or_else(Verdict::Held, |answer| {
            let of_sqs = sends.as_ref().and_then(|sends| sends.verdict(&answer));
            of_sqs.unwrap_or_else(|| Verdict::of(&answer, sequences.len(), bytes))
        });
        match verdict {
            Verdict::Stored => {
                channel.finish_ranges(&sequences.iter().map(|&sequence| (sequence, sequence + 1)).collect());
                self.note_passage(topic.name(), sequences.len());
                if bytes > share.bytes / 2 {
                    self.state.lock().line.note_time(share, began.elapsed());
                }
                most.messages =
                    (most.messages * 8).min(if sends.is_some() { ENTRIES_MAX } else { MESSAGES_MAX });
                if sequences.len() as u64 >= waiting {
                    return Ok(Step::CaughtUp);
                }
            }
            Verdict::StoredExcept(rejected) => {
                let stored =
                    sequences.iter().filter(|it| rejected.iter().all(|(index, _)| sequences[*index] != **it));
                channel.finish_ranges(&stored.map(|&sequence| (sequence, sequence + 1)).collect());
                self.note_passage(topic.name(), sequences.len() - rejected.len());
                for (index, why) in rejected {
                    let moved = self.dead_letter(topic, &channel, sequences[index], &why).await;
                    moved.map_err(|why| Hold::new(Cause::Disk, &why))?;
                }
            }
            Verdict::TooLarge => most.bytes = bytes / 2,
            Verdict::Rejected { index, why } => {
                self.note_passage(topic.name(), 0);
                let moved = self.dead_letter(topic, &channel, sequences[index], &why).await;
                moved.map_err(|why| Hold::new(Cause::Disk, &why))?;
                // Its successors may be as bad, and should not cost a whole batch each.
                most.messages = index.max(1);
            }
            Verdict::Held(hold) => {
                if hold.cause == Cause::Unreachable || was_too_slow {
                    self.state.lock().line.note_failure(share);
                }
                return Err(hold);
            }
        }
        Ok(Step::More)
    }

    async fn read(
        &self,
        topic: &Topic,
        channel: &Channel,
        (count, bytes): (usize, usize),
    ) -> Result<Option<(Batch, Option<Entries>)>, Hold> {
        let found = topic.read_waiting(channel, (count, bytes)).await;
        self.save_damage().await;
        let waiting = found.map_err(|why| Hold::new(Cause::Disk, &why))?;
        let times = self.times_of(topic, &waiting).await;
        if let Some((batch, sends)) = sqs_batch::batch(&waiting, bytes, &times) {
            return Ok(Some((batch, Some(sends))));
        }
        Ok(Batch::of(topic.name(), &waiting, bytes, &times).map(|batch| (batch, None)))
    }

    /// Wait for the mesh with an empty request. A batch needs the mesh's time, and its delays would go stale meanwhile.
    async fn reach_mesh(&self) -> Result<(), Hold> {
        // A proxy's page is a response too, but tells no time.
        let is_ready =
            |state: &State| state.is_in_touch && (state.clock.has_heard() || state.last_success.is_some());
        if is_ready(&self.state.lock()) {
            return Ok(());
        }
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = Uri::from_static("/info");
        self.ask(request, Duration::ZERO).await.map(drop)
    }

    async fn ask(&self, mut request: Request<Bytes>, sending: Duration) -> Result<Response<Bytes>, Hold> {
        request.headers_mut().extend(HeaderValue::try_from(&self.name).ok().map(|name| (CLIENT_NAME, name)));
        request.headers_mut().insert(FORWARDED, HeaderValue::from_static("true"));
        let began = Instant::now();
        let answer = Box::pin(self.nodes.ask_slowly(&request, sending)).await;
        let answer = answer.map_err(|why| Hold::new(Cause::Unreachable, &why))?;

        let mut state = self.state.lock();
        state.is_in_touch = true;
        if let Some(date_ms) = nodes_time_ms(&answer) {
            // A response that was slow to come must not overrule a clock that is right.
            let now = self.now();
            let may_be_right =
                (date_ms..=date_ms + millis(began.elapsed() + DATE_STEP)).contains(&now.wall_ms);
            state.clock.hear(if may_be_right { now } else { Now { wall_ms: date_ms, ..now } });
        }
        Ok(answer)
    }

    async fn dead_letter(
        &self,
        topic: &Arc<Topic>,
        channel: &Arc<Channel>,
        sequence: u64,
        why: &str,
    ) -> Result<(), Refused> {
        if let Some(bytes) = verdict::named_size(why) {
            self.state.lock().message_max = Some((bytes, Instant::now()));
        }
        let dead = topic.channel_or_create(&self.dead_channel)?;
        let name = topic.name();
        if dead.unfinished() == 0 {
            tracing::warn!(
                "a message is rejected, and `bruit dead --buffer {name}/{CHANNEL}` shows it: {why}"
            );
        }

        let queue = Queue { topic: name.clone(), channel: self.channel.clone() };
        self.local.queues.node().pulls.errors.record_rejection(&queue, sequence, why);
        self.broker.reject((channel, &dead), sequence).await
    }

    /// Nothing holds a topic, and the mesh has `stored` so many of its messages.
    fn note_passage(&self, name: &TopicName, stored: usize) {
        let mut state = self.state.lock();
        if stored > 0 {
            state.forwarded += stored as u64;
            state.last_success = Some(Instant::now());
        }
        if state.hold.take().is_some() {
            tracing::info!("the buffer forwards again");
        }
        if state.lanes.get_mut(name).and_then(|lane| lane.hold.take()).is_some() {
            tracing::info!("the buffer forwards {name} again");
        }
    }

    fn note_hold(&self, name: &TopicName, hold: Hold) {
        let mut state = self.state.lock();
        if hold.cause.holds_all() {
            if state.hold.as_ref().is_none_or(|before| before.cause != hold.cause) {
                tracing::warn!("the buffer holds all messages: {}", hold.message);
            }
            state.is_in_touch &= hold.cause != Cause::Unreachable;
            state.hold = Some(hold);
            return;
        }

        if hold.cause != Cause::Disk {
            state.hold = None;
        }
        let Some(lane) = state.lanes.get_mut(name) else { return };
        if lane.hold.as_ref().is_none_or(|(before, _)| before.cause != hold.cause) {
            tracing::warn!("the buffer holds the messages of {name}: {}", hold.message);
        }
        lane.hold = Some((hold, Instant::now()));
    }
}

/// A router's login page has a `Date` too, which may be anything.
fn nodes_time_ms(answer: &Response<Bytes>) -> Option<u64> {
    answer.headers().get("x-nsq-content-type")?;
    let date = httpdate::parse_http_date(answer.headers().get(DATE)?.to_str().ok()?).ok()?;
    date.duration_since(UNIX_EPOCH).ok().map(millis)
}
