//! Consumers. They finish most messages. With the rest they do everything that consumers do: finish late or twice,
//! requeue, touch, forget, fall silent, change RDY, and disconnect without a word.

use std::{collections::BTreeMap, io, time::Duration};

use bruit_machine::dice::Dice;
use bruit_wire::{
    MessageId,
    nsq::{self, FrameType},
};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Phase, Site};
use crate::{
    body,
    client::{Client, Identify, Message},
    history::{Conn, Event, Recorder},
    plan,
};

/// Consume as long as the run lasts, reconnecting whenever necessary.
pub(super) async fn run(site: Site, consumer: plan::Consumer, mut dice: Dice) {
    sleep(consumer.comes_at).await;
    loop {
        let phase = site.phase();
        match phase {
            Phase::Busy | Phase::Drain => {
                let active = site.enter();
                // After a lost or failed connection the loop connects again, as clients do.
                let _ = connection(&site, consumer, &mut dice, phase).await;
                drop(active);
                sleep(dice.millis(1, 100)).await;
            }
            Phase::Quiet => site.end_of(Phase::Quiet).await,
            Phase::Over => return,
        }
    }
}

#[derive(Debug)]
enum Later {
    Finish(MessageId),
    Ready(u64),
}

struct Consumer<'e> {
    client: Client,
    conn: Conn,
    recorder: &'e Recorder,
    dice: &'e mut Dice,
    trouble_per_mille: u64,
    later: BTreeMap<(Instant, u64), Later>,
    plans: u64,
    /// A message that was left unanswered, and when it times out.
    forgotten: Option<(Instant, MessageId)>,
    silent: bool,
    /// A node that is silent for this long is gone, even if the connection is still open.
    given_up_after: Duration,
    heard_at: Instant,
}

async fn connection(site: &Site, of: plan::Consumer, dice: &mut Dice, phase: Phase) -> io::Result<()> {
    let identify = Identify { msg_timeout: dice.millis(1_000, 3_000), heartbeat: dice.millis(1_000, 4_000) };
    let (topic, channel) = (&site.plan.topic(of.place.topic).name, &site.plan.channel(of.place).name);
    let time_limit = dice.millis(500, 3_000);
    site.look_up(topic, dice).await?;
    let mut client = Client::connect(site.host(), time_limit, identify).await?;
    client.ask(|out| nsq::put_subscribe(out, topic, channel)).await?;
    let recorder = &site.node.recorder;
    let (conn, msg_timeout) = (recorder.new_conn(), client.granted_msg_timeout());
    recorder.record(Event::Subscribed { conn, place: of.place, msg_timeout });
    let trouble_per_mille = if phase == Phase::Busy { site.plan.clients.trouble_per_mille } else { 0 };
    let consumer = Consumer {
        client,
        conn,
        recorder,
        dice,
        trouble_per_mille,
        later: BTreeMap::new(),
        plans: 0,
        forgotten: None,
        silent: false,
        given_up_after: identify.heartbeat * 3,
        heard_at: Instant::now(),
    };
    let result = consumer.consume(site, of.ready, phase).await;
    recorder.record(Event::Left(conn));
    result
}

impl Consumer<'_> {
    async fn consume(mut self, site: &Site, ready: Option<(Duration, u64)>, phase: Phase) -> io::Result<()> {
        match ready {
            Some((at, count)) => {
                self.plan(at.saturating_sub(self.recorder.now()), Later::Ready(count));
            }
            None => {
                let count = self.some_ready();
                self.ready(count).await?;
            }
        }
        while site.phase() == phase {
            let given_up_at = self.heard_at + self.given_up_after;
            let planned_at = self.later.keys().next().map_or(given_up_at, |(at, _)| *at);
            tokio::select! {
                biased;
                () = site.end_of(phase) => {}
                frame = self.client.frame() => {
                    let (kind, body) = frame?;
                    self.heard_at = Instant::now();
                    self.take(kind, &body).await?;
                }
                () = sleep_until(planned_at.min(given_up_at)) => {
                    if Instant::now() >= given_up_at {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    self.do_planned().await?;
                }
            }
        }
        Ok(())
    }

    async fn take(&mut self, kind: FrameType, body: &[u8]) -> io::Result<()> {
        match kind {
            FrameType::Message => self.message(body).await,
            FrameType::Response if body == b"_heartbeat_" && !self.silent => {
                self.client.tell(nsq::put_nop).await
            }
            FrameType::Response => Ok(()),
            FrameType::Error => {
                let text = String::from_utf8_lossy(body).into_owned();
                self.recorder.record(Event::Complaint(self.conn, text));
                Ok(())
            }
        }
    }

    async fn message(&mut self, payload: &[u8]) -> io::Result<()> {
        let Message { id, attempts, timestamp, body } = Message::read(payload)?;
        let key = body::read(&body);
        self.recorder.record(Event::Delivered { conn: self.conn, id, attempts, timestamp, key });
        if self.silent {
            return Ok(());
        }
        if !self.dice.chance(self.trouble_per_mille) {
            return self.finish(id).await;
        }
        self.trouble(id).await
    }

    async fn trouble(&mut self, id: MessageId) -> io::Result<()> {
        match self.dice.below(100) {
            0..30 => {
                let delay = self.dice.millis(5, 900);
                self.plan(delay, Later::Finish(id));
            }
            30..45 => self.requeue(id, Duration::ZERO).await?,
            45..65 => {
                let delay = self.dice.millis(1, 1_500);
                self.requeue(id, delay).await?;
            }
            65..75 => {
                self.recorder.record(Event::Touch(self.conn, id));
                self.client.tell(|out| nsq::put_touch(out, &id.to_hex())).await?;
                let delay = self.dice.millis(5, 900);
                self.plan(delay, Later::Finish(id));
            }
            75..82 => {
                self.finish(id).await?;
                self.finish(id).await?;
            }
            82..90 => {
                let (pause, ready) = (self.dice.millis(1, 300), self.some_ready());
                self.ready(0).await?;
                self.plan(pause, Later::Ready(ready));
                self.finish(id).await?;
            }
            90..93 => {
                // Perhaps after the message has timed out.
                let delay = self.dice.millis(900, 4_000);
                self.plan(delay, Later::Finish(id));
            }
            93..96 => self.forgotten = Some((Instant::now() + self.client.granted_msg_timeout(), id)),
            96..98 => self.silent = true,
            _ => return Err(io::ErrorKind::Interrupted.into()),
        }
        Ok(())
    }

    fn plan(&mut self, delay: Duration, what: Later) {
        self.plans += 1;
        self.later.insert((Instant::now() + delay, self.plans), what);
    }

    async fn do_planned(&mut self) -> io::Result<()> {
        match self.later.pop_first() {
            Some((_, Later::Finish(id))) if !self.silent => self.finish(id).await,
            Some((_, Later::Ready(count))) if !self.silent => self.ready(count).await,
            _ => Ok(()),
        }
    }

    fn some_ready(&mut self) -> u64 {
        match self.dice.below(4) {
            0 => 1,
            1 => self.dice.between(2, 10),
            _ => self.dice.between(10, 300),
        }
    }

    async fn finish(&mut self, id: MessageId) -> io::Result<()> {
        // Finishing another message makes room for the node to send the forgotten one again. A late FIN for that
        // one crosses with it.
        if let Some((_, forgotten)) = self.forgotten.take_if(|(time_out, _)| *time_out < Instant::now()) {
            self.plan(Duration::from_millis(1), Later::Finish(forgotten));
        }
        self.recorder.record(Event::Finish(self.conn, id));
        self.client.tell(|out| nsq::put_finish(out, &id.to_hex())).await
    }

    async fn requeue(&mut self, id: MessageId, delay: Duration) -> io::Result<()> {
        self.recorder.record(Event::Requeue(self.conn, id, delay));
        let millis = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        self.client.tell(|out| nsq::put_requeue(out, &id.to_hex(), millis)).await
    }

    async fn ready(&mut self, count: u64) -> io::Result<()> {
        self.recorder.record(Event::Ready(self.conn, count));
        self.client.tell(|out| nsq::put_ready(out, count)).await
    }
}
