//! Forwards each topic that has messages, one batch at a time.
//!
//! Messages are read in place, and never taken from their channel. So a failure uses no attempt, and leaves nothing to put back
//! in order. Only a topic whose turn it is has messages in memory.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use bruit_broker::{Channel, Ticket, Topic, millis};
use bruit_client::response::is_from_node;
use bruit_http::front::{CLIENT_NAME, FORWARDED};
use bruit_journal::admission::Refused;
use bruit_pull::Queue;
use bruit_wire::{TopicName, nsq::MessageView};
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, Uri, header::DATE};
use tokio::time::{Instant, sleep};

use super::{
    Buffer, CHANNEL, REQUESTS_MAX, State,
    batch::{Batch, MESSAGES_MAX},
    line::Share,
    preflight::{Sizes, WORTH_ASKING},
    retry::Tries,
    sqs_batch::{self, ENTRIES_MAX, Entries},
    stamp::Now,
    verdict::{self, Cause, Hold, Verdict},
};

/// How long a node waits for a body. A proxy may give up later, and in other ways.
const UPLOAD_MAX: Duration = Duration::from_secs(60);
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
    /// Whether the mesh has refused it since it last caught up. A slow consumer ends a hold again and again.
    pub(super) was_refused: bool,
    /// False as long as all its messages are known to be due at once.
    pub(super) may_have_scheduled: bool,
}

/// Bounds on a topic's next batch, from what has become of its earlier ones.
struct Most {
    messages: usize,
    bytes: usize,
}

/// The oldest messages of a topic, ready to be sent.
struct Outgoing {
    batch: Batch,
    /// If they are sends of SQS.
    sends: Option<Entries>,
    /// The bytes of the first body, and of all headers and bodies as they are stored.
    first_body: usize,
    stored: usize,
}

impl Outgoing {
    fn bytes(&self) -> usize {
        self.batch.request.body().len()
    }

    /// What a node is sure to count, if this is one large message. Several together are never more than the line takes.
    fn sizes(&self) -> Option<Sizes> {
        // SQS has its own limit for requests.
        let request = if self.sends.is_some() { 0 } else { self.bytes() };
        let is_large = self.batch.sequences.len() == 1 && self.bytes() > WORTH_ASKING;
        is_large.then_some(Sizes { message: self.first_body, request })
    }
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
        state.lanes.insert(
            topic.name().clone(),
            Lane { staged, hold: None, was_refused: false, may_have_scheduled: staged.is_none() },
        );
        drop(state);
        self.env.spawn_until(&self.exiting, Arc::clone(self).forward(Arc::clone(topic)));
    }

    async fn forward(self: Arc<Self>, topic: Arc<Topic>) {
        let (mut most, mut tries) = (Most { messages: MESSAGES_MAX, bytes: usize::MAX }, Tries::default());
        loop {
            let staged = self.state.lock().lanes.get_mut(topic.name()).and_then(|lane| lane.staged.take());
            if let Some(ticket) = staged {
                // Its publisher hears of a failure.
                let _ = self.broker.settled(ticket).await;
            }

            let step = match self.step_in_turn(&topic, &mut most, &mut tries).await {
                Ok(step) => step,
                Err(cause) => {
                    // One message is enough to learn whether the hold has ended.
                    most = Most { messages: 1, bytes: usize::MAX };
                    self.back_off(topic.name(), cause, &mut tries).await;
                    continue;
                }
            };
            tries = Tries::default();
            if !matches!(step, Step::More)
                && let Some(lane) = self.state.lock().lanes.get_mut(topic.name())
            {
                lane.was_refused = false;
            }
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

    /// Fails if the topic is held.
    async fn step_in_turn(
        &self,
        topic: &Arc<Topic>,
        most: &mut Most,
        tries: &mut Tries,
    ) -> Result<Step, Cause> {
        let _slow_use = if tries.is_too_slow() { Some(self.slow_use.lock().await) } else { None };
        let _turn = self.turns.acquire().await;
        let scout = Some(self.scout.lock().await)
            .filter(|_| self.state.lock().hold.is_some() && !tries.is_too_slow());
        if scout.is_some() {
            sleep(SCOUT_PAUSE).await;
        }
        // In a box, so that the many topics which only wait stay small.
        Box::pin(self.step(topic, most, tries)).await.map_err(|hold| {
            let cause = hold.cause;
            self.note_hold(topic.name(), hold);
            cause
        })
    }

    /// Read the oldest messages, and send them once they have their part of the line.
    async fn step(&self, topic: &Arc<Topic>, most: &mut Most, tries: &mut Tries) -> Result<Step, Hold> {
        let channel = topic.channel_or_create(&self.channel).map_err(|why| Hold::new(Cause::Disk, &why))?;
        if channel.unfinished() == 0 {
            return Ok(Step::Empty);
        }
        self.reach_mesh().await?;
        let shared_use = Some(self.line_use.read().await).filter(|_| !tries.is_too_slow());
        let requests = REQUESTS_MAX - self.turns.available_permits();
        let share = self.state.lock().line.share(requests);
        let (waiting, room) = (channel.unfinished(), (most.messages, share.bytes.min(most.bytes)));
        let Some(mut outgoing) = self.read(topic, &channel, room).await? else { return Ok(Step::Empty) };

        let doubtful = outgoing.sizes().filter(|sizes| !self.is_known_to_fit(*sizes));
        if let Some(sizes) = doubtful
            && let Some(why) = self.why_too_large(topic.name(), sizes).await?
        {
            self.note_passage(topic.name(), 0);
            let moved = self.dead_letter(topic, &channel, outgoing.batch.sequences[0], &why).await;
            return moved.map(|()| Step::More).map_err(|why| Hold::new(Cause::Disk, &why));
        }

        let goes_alone = shared_use.is_some() && share.needs_whole_line(outgoing.bytes());
        let _sole_use;
        if goes_alone || doubtful.is_some() {
            // It is read again after any wait, which counts towards its delay.
            drop(outgoing);
            if goes_alone {
                drop(shared_use);
                _sole_use = self.line_use.write().await;
            }
            let Some(again) = self.read(topic, &channel, room).await? else { return Ok(Step::Empty) };
            outgoing = again;
        }
        let stored = self.upload((topic, &channel), outgoing, share, most, tries).await?;
        Ok(if stored >= waiting { Step::CaughtUp } else { Step::More })
    }

    /// Send a batch, act on the verdict, and set the bounds for the next one. Return its count if all were stored, or else 0.
    async fn upload(
        &self,
        (topic, channel): (&Arc<Topic>, &Arc<Channel>),
        outgoing: Outgoing,
        share: Share,
        most: &mut Most,
        tries: &mut Tries,
    ) -> Result<u64, Hold> {
        let (bytes, began) = (outgoing.bytes(), Instant::now());
        let Outgoing { batch: Batch { request, sequences }, sends, stored, .. } = outgoing;
        let answer = self.ask(request, share.sending_time(bytes)).await;
        let was_too_slow = began.elapsed() >= UPLOAD_MAX
            || answer.as_ref().is_ok_and(|it| it.status() == StatusCode::REQUEST_TIMEOUT);
        // The limit that SQS names may be that of one queue.
        if sends.is_none()
            && let Some(bytes) = answer.as_ref().ok().and_then(verdict::message_limit)
        {
            self.state.lock().message_max = Some((bytes, Instant::now()));
        }
        let verdict = answer.map_or_else(Verdict::Held, |answer| {
            let of_sqs = sends.as_ref().and_then(|sends| sends.verdict(&answer));
            of_sqs.unwrap_or_else(|| Verdict::of(&answer, sequences.len(), bytes))
        });
        match verdict {
            Verdict::Stored => {
                channel.finish_ranges(&sequences.iter().map(|&sequence| (sequence, sequence + 1)).collect());
                self.note_passage(topic.name(), sequences.len());
                self.state.lock().reserve.release(topic.name(), stored as u64);
                if bytes > share.bytes / 2 {
                    self.state.lock().line.note_time(share, began.elapsed());
                }
                most.messages =
                    (most.messages * 8).min(if sends.is_some() { ENTRIES_MAX } else { MESSAGES_MAX });
                return Ok(sequences.len() as u64);
            }
            Verdict::StoredExcept(rejected) => {
                let stored =
                    sequences.iter().filter(|it| rejected.iter().all(|(index, _)| sequences[*index] != **it));
                channel.finish_ranges(&stored.map(|&sequence| (sequence, sequence + 1)).collect());
                self.note_passage(topic.name(), sequences.len() - rejected.len());
                for (index, why) in rejected {
                    let moved = self.dead_letter(topic, channel, sequences[index], &why).await;
                    moved.map_err(|why| Hold::new(Cause::Disk, &why))?;
                }
            }
            Verdict::TooLarge => most.bytes = bytes / 2,
            Verdict::Rejected { index, why } => {
                self.note_passage(topic.name(), 0);
                let moved = self.dead_letter(topic, channel, sequences[index], &why).await;
                moved.map_err(|why| Hold::new(Cause::Disk, &why))?;
                // Its successors may be as bad, and should not cost a whole batch each.
                most.messages = index.max(1);
            }
            Verdict::Held(hold) => {
                if hold.cause == Cause::Unreachable || was_too_slow {
                    let mut state = self.state.lock();
                    state.line.note_failure(share);
                    // The next node may have others.
                    state.limits = None;
                }
                if sequences.len() == 1 {
                    tries.uploaded = bytes;
                    tries.timeouts += u32::from(was_too_slow);
                }
                return Err(hold);
            }
        }
        Ok(0)
    }

    async fn read(
        &self,
        topic: &Topic,
        channel: &Channel,
        (count, bytes): (usize, usize),
    ) -> Result<Option<Outgoing>, Hold> {
        let found = topic.history().read_waiting(channel, (count, bytes)).await;
        self.save_damage().await;
        let waiting = found.map_err(|why| Hold::new(Cause::Disk, &why))?;
        let times = self.times_of(&waiting).await;
        let (of_sqs, sends) = sqs_batch::batch(&waiting, bytes, &times).unzip();
        let Some(batch) = of_sqs.or_else(|| Batch::of(topic.name(), &waiting, bytes, &times)) else {
            return Ok(None);
        };

        let mut messages = waiting.iter().filter_map(|it| MessageView::parse_frame(&it.frame)).peekable();
        let first_body = messages.peek().map_or(0, |it| it.body.len());
        let stored =
            messages.take(batch.sequences.len()).map(|it| it.headers.as_bytes().len() + it.body.len()).sum();
        Ok(Some(Outgoing { batch, sends, first_body, stored }))
    }

    /// Wait for the mesh with an empty request. A batch needs the mesh's time, and its delays would go stale meanwhile.
    pub(super) async fn reach_mesh(&self) -> Result<(), Hold> {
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

    pub(super) async fn ask(
        &self,
        mut request: Request<Bytes>,
        sending: Duration,
    ) -> Result<Response<Bytes>, Hold> {
        request
            .headers_mut()
            .extend(HeaderValue::from_bytes(self.name.as_bytes()).ok().map(|name| (CLIENT_NAME, name)));
        request.headers_mut().insert(FORWARDED, HeaderValue::from_static("true"));
        let began = Instant::now();
        let answer = Box::pin(self.nodes.ask_slowly(&request, sending)).await;
        let answer = answer.map_err(|why| Hold::new(Cause::Unreachable, &why))?;

        let mut state = self.state.lock();
        state.is_in_touch = true;
        if let Some(date_ms) = nodes_time_ms(request.uri().path(), &answer) {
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
        let dead = topic.channel_or_create(&self.dead_channel)?;
        let name = topic.name();
        if dead.unfinished() == 0 {
            tracing::warn!(
                "a message is rejected, and `bruit dead --buffer {name}/{CHANNEL}` shows it: {why}"
            );
        }

        let queue = Queue { topic: name.clone(), channel: self.channel.clone() };
        self.local.queues.node().pulls.errors.record_rejection(&queue, sequence, why);
        self.broker.dead_letters().reject((channel, &dead), sequence).await?;
        self.state.lock().with_dead_letters.insert(name.clone());
        Ok(())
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
        lane.was_refused |= hold.cause != Cause::Disk;
        lane.hold = Some((hold, Instant::now()));
    }
}

/// A router's login page has a `Date` too, which may be anything.
fn nodes_time_ms(path: &str, answer: &Response<Bytes>) -> Option<u64> {
    let date = answer.headers().get(DATE).filter(|_| is_from_node(path, answer))?;
    let date = httpdate::parse_http_date(date.to_str().ok()?).ok()?;
    date.duration_since(UNIX_EPOCH).ok().map(millis)
}
