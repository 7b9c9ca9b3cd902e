//! The task at this end of a link to an owner. It sends the feed's requests to the owner, and hands the owner's
//! messages to the feed.

use std::{
    future::{pending, poll_fn},
    io,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
    time::Duration,
};

use bruit_broker::millis;
use bruit_cluster::{BulkStream, RecvHalf, SendHalf, patience::Patience};
use bruit_delivery::{Signal, queue::leases::Delivery};
use bruit_gossip::NodeId;
use bruit_wire::{
    peer::Purpose,
    relay::{Ask, Open, Tell},
};
use bytes::{Buf, BytesMut};
use tokio::{
    select,
    time::{Instant, sleep_until, timeout},
};

use super::{
    Origin, Relays,
    feed::{FarEnd, Feed, NEVER},
    resume::messages::{self, Report},
};

/// How long either end may take for its first message.
pub(super) const STEP: Duration = Duration::from_secs(5);
/// How long consumers may still answer for a broken trunk's messages, unless gossip reports the owner gone sooner. TCP
/// reports a killed owner at once, and every busy consumer would get `E_FIN_FAILED`, which some clients treat as fatal.
const LAST_ANSWERS: Duration = Duration::from_secs(1);
/// How long a link may take to end in good order.
pub(super) const CLOSING: Duration = Duration::from_secs(1);
/// How many times as long, while copies fill the line.
const CLOSING_ROUNDS: u32 = 5;

/// How a link ended.
#[derive(Debug)]
pub(super) enum Ended {
    /// One of its ends does not want the link any more.
    Unwanted,
    /// The owner does not have the channel.
    Absent,
    /// The link could not be opened, or was lost.
    Lost(io::Error),
}

/// Tells a link's task to stop.
#[derive(Debug, Default)]
pub(super) struct Stop {
    asked: AtomicBool,
    /// Whether the owner has asked for it, because it hands its messages over.
    by_owner: AtomicBool,
    /// Whether the owner has asked for it because nothing flows.
    is_idle: AtomicBool,
    /// Wakes the link's task, to stop or to send the feed's requests.
    signal: Arc<Signal>,
}

impl Stop {
    /// Stop the link after detaching its deliveries, and sending what is pending.
    pub(super) fn stop(&self) {
        self.asked.store(true, Ordering::Relaxed);
        self.signal.wake();
    }

    pub(super) fn is_idle(&self) -> bool {
        self.is_idle.load(Ordering::Relaxed)
    }

    pub(super) fn is_asked(&self) -> bool {
        self.asked.load(Ordering::Relaxed)
    }

    async fn asked(&self) {
        self.asked_or(|| false).await;
    }

    /// Also return if the link `is_done` when the feed has requests for it.
    async fn asked_or(&self, is_done: impl Fn() -> bool) {
        poll_fn(|cx| {
            self.signal.register(cx);
            if self.is_asked() || is_done() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

/// Open a link and keep it until it is lost or stopped. Call `stood` once it is open.
pub(super) async fn run(
    relays: &Relays,
    feed: &Feed,
    (link, origin): (NodeId, &Origin),
    stop: &Stop,
    stood: impl FnOnce(),
) -> Ended {
    // Stop at once if the owner has restarted, instead of waiting for its earlier generation to time out.
    let opened = select! {
        biased;
        () = stop.asked() => return Ended::Unwanted,
        opened = open(relays, feed, origin) => opened,
    };
    let (mut send, recv, tag, input) = match opened {
        Ok(Some(opened)) => opened,
        Ok(None) => return Ended::Absent,
        Err(error) => return Ended::Lost(error),
    };
    feed.open(link, FarEnd { owner: origin.owner, tag }, Arc::clone(&stop.signal));
    feed.set_distance(link, relays.mesh.transport().distance(origin.at.id));
    stood();
    // The next link has the same key only if it leads to the owner or its first replica. A node has none to itself as an owner,
    // and none to others if relaying is off.
    let has_successor = link == origin.owner && link != relays.mesh.node_id() && relays.opens_links;
    let overdue = async {
        stop.asked().await;
        Err(closing_timeout(relays, relays.mesh.transport().patience(origin.at.id, CLOSING)).await)
    };
    let outcome = select! {
        biased;
        outcome = hear(relays, feed, (link, origin), (recv, input), stop) => outcome,
        outcome = speak(relays, feed, (link, origin, has_successor), &mut send, stop) => outcome,
        outcome = overdue => outcome,
    };
    if outcome.is_err() && !stop.is_asked() {
        note_end(feed, origin);
    }
    if outcome.is_err() && !stop.by_owner.load(Ordering::Relaxed) {
        feed.drop_parked(link);
    }
    if outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionReset) {
        // The next link waits for this one, so it ends with the last answer.
        let is_answered = || feed.link_stats(link).is_none_or(|stats| stats.in_flight == 0);
        let _ = timeout(LAST_ANSWERS, stop.asked_or(is_answered)).await;
    }
    feed.close(link);
    match outcome {
        Ok(()) => Ended::Unwanted,
        Err(error) => Ended::Lost(error),
    }
}

/// Note what an ephemeral channel still expects of an owner whose link ends.
fn note_end(feed: &Feed, origin: &Origin) {
    let Some(history) = feed.history.as_ref().filter(|_| origin.owner == origin.at.id) else { return };
    let stats = feed.link_stats(origin.owner).unwrap_or_default();
    let owed = stats.waiting.saturating_add(stats.in_flight);
    history.lock().close(origin.owner, owed, Instant::now());
}

/// Wait until links have had their time to close. On a thin line, the leases that they hand over wait behind large copies.
pub(super) async fn closing_timeout(relays: &Relays, patience: Patience) -> io::Error {
    for _ in 0..CLOSING_ROUNDS {
        let _ = patience.wait_for(pending::<()>()).await;
        if !relays.broker.commits().outbox.is_line_busy() {
            break;
        }
        patience.renew();
    }
    io::ErrorKind::TimedOut.into()
}

type Opened = (SendHalf, RecvHalf, u16, BytesMut);

async fn open(relays: &Relays, feed: &Feed, origin: &Origin) -> io::Result<Option<Opened>> {
    let BulkStream { mut send, mut recv, .. } =
        relays.mesh.transport().open_bulk(&origin.at, Purpose::Relay).await?;
    let open = Open {
        generation: relays.generation(),
        topic: origin.name_of(&feed.topic),
        channel: feed.channel.as_str().to_owned(),
        host: relays.host.clone(),
        region: relays.place.region.clone(),
        zone: relays.place.zone.clone(),
    };
    let mut open = open.to_bytes();
    let history = feed.history.as_ref();
    if let Some(history) = history {
        open.extend(messages::end_of_open(&history.lock().resuming(origin.owner, Instant::now())));
    }
    let patience = relays.mesh.transport().patience(origin.at.id, STEP);
    patience.wait_for(send.write([&(open.len() as u32).to_le_bytes(), &open[..]].concat())).await??;
    let mut input = BytesMut::new();
    let answer = async {
        loop {
            if let Some((tell, len)) = Tell::decode(&input).map_err(io::Error::other)? {
                input.advance(len);
                let Some(history) = history.filter(|_| tell == Tell::WhatAge) else { return Ok(tell) };
                let age = history.lock().age(Instant::now());
                send.write(messages::age(age)).await?;
                patience.renew();
                continue;
            }
            recv.read_more(&mut input).await?;
        }
    };
    patience.renew();
    let answer: io::Result<Tell> = patience.wait_for(answer).await?;
    match answer? {
        Tell::Opened { tag } => Ok(Some((send, recv, tag, input))),
        Tell::Absent => Ok(None),
        _ => Err(io::Error::other("the owner does not answer what it was asked")),
    }
}

/// Receive what the owner sends, and hand it to the feed.
async fn hear(
    relays: &Relays,
    feed: &Feed,
    (link, origin): (NodeId, &Origin),
    (mut recv, mut input): (RecvHalf, BytesMut),
    stop: &Stop,
) -> io::Result<()> {
    let mut is_first_report = true;
    loop {
        feed.advance(relays.broker.clock().node_ms());
        while let Some((tell, head)) = Tell::decode(&input).map_err(io::Error::other)? {
            let Tell::Messages { count, len } = tell else {
                // A link that is stopped may be of an earlier consumer.
                if let Some(history) = feed.history.as_ref().filter(|_| !stop.is_asked())
                    && let Some(report) = Report::parse(&input[..head])
                {
                    let (mut history, is_first) = (history.lock(), std::mem::take(&mut is_first_report));
                    match origin.owner == origin.at.id {
                        true => history.take_report(origin.owner, report, is_first, Instant::now()),
                        false => history.missed = history.missed.saturating_add(report.missed),
                    }
                }
                input.advance(head);
                match tell {
                    Tell::Closing => {
                        stop.by_owner.store(true, Ordering::Relaxed);
                        stop.stop();
                    }
                    Tell::Idle => {
                        stop.is_idle.store(true, Ordering::Relaxed);
                        stop.stop();
                    }
                    Tell::Unanswered { sequence, attempts } => {
                        feed.note_suspect(link, Delivery { sequence, attempts })
                    }
                    Tell::FinishesMayWait(true) => feed.space_acks(link, millis(relays.finish_delay)),
                    Tell::FinishesMayWait(false) => feed.space_acks(link, 0),
                    _ => feed.told(link, tell).map_err(io::Error::other)?,
                }
                continue;
            };
            if input.len() < head + len as usize {
                break;
            }
            input.advance(head);
            let frames = input.split_to(len as usize).freeze();
            feed.arrive(link, frames, count).map_err(io::Error::other)?;
            relays.count_in(link, u64::from(count));
        }
        recv.read_more(&mut input).await?;
    }
}

/// Send the feed's requests and handle timeouts, until the link is stopped and nothing is left to send.
async fn speak(
    relays: &Relays,
    feed: &Feed,
    (link, origin, has_successor): (NodeId, &Origin, bool),
    send: &mut SendHalf,
    stop: &Stop,
) -> io::Result<()> {
    let clock = relays.broker.clock();
    let mut is_closing = false;
    loop {
        if stop.is_asked() && !std::mem::replace(&mut is_closing, true) {
            note_end(feed, origin);
            // NSQ's consumers go with a node that stops, and get no further link from one that leaves the mesh.
            feed.begin_closing(
                clock.node_ms(),
                link,
                has_successor && !relays.broker.leases().is_handing_over(),
            );
            if feed.history.is_some() && feed.is_idle() && !relays.broker.leases().is_handing_over() {
                send.write(messages::bytes_of(Ask::Goodbye)).await?;
            }
        }
        let (asks, next) = feed.take_asks(clock.node_ms(), link);
        if let Some(asks) = asks {
            send.write(asks).await?;
            continue;
        }
        if is_closing && feed.has_closed(link) {
            return Ok(());
        }
        let mut due = pin!(sleep_until(clock.instant(next.unwrap_or_default().0)));
        poll_fn(|cx| {
            stop.signal.register(cx);
            let (has_asks, now_next) = feed.pending(clock.node_ms(), link);
            let is_due = next.is_some() && due.as_mut().poll(cx).is_ready();
            let is_earlier = now_next < next.unwrap_or(NEVER);
            let goes_on_closing = if is_closing { feed.has_closed(link) } else { stop.is_asked() };
            let wakes = has_asks || is_due || is_earlier || goes_on_closing;
            if wakes { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}
