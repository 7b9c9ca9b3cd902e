//! Decides where a channel begins in one owner's log.
//!
//! Each side of a partition may create the same channel. It begins at the earliest of those creations, so one that is heard of
//! late can extend a channel that exists.

use std::{collections::BTreeMap, sync::Arc};

use bruit_broker::{Channel, Topic};
use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_gossip::{Boundary, BoundaryId, Entry, Name, Verb};
use bruit_journal::{admission::Refused, ranges::RangeSet};
use bruit_wire::{ChannelName, MeshMs, WallMs};

use super::{cuts::removed, strangers::ANY_OTHER};
use crate::{
    changes::{
        Changes,
        channel_ages::{self, ToldAge},
    },
    core::Core,
    membership::{
        Membership,
        joining::LastContact,
        lateness::{CLOCKS_APART_MS, CUT_OFF_MS, NEW_FOR_MS},
    },
};

/// What is known of a log, apart from the catalogue.
struct Clues {
    /// Where the backlog begins, if it waits for its first channel. Nobody can tell which of several late ones that was.
    backlog: Option<u64>,
    /// The part of the backlog that ephemeral channels have passed, or a deletion has left.
    waiting: RangeSet,
    /// Where the messages since the last contact with the whole mesh begin, once that has been read from disk.
    last_contact: Option<u64>,
    /// The same for the request of each creation that [needs its age](needs_age).
    requests: BTreeMap<BoundaryId, u64>,
}

/// Have a channel begin with the message `first`, or earlier.
pub(crate) fn begin_at(membership: &Membership, log: &Arc<Topic>, name: &Name, first: u64) {
    let core = &membership.core;
    let Some(channel) = name.channel.as_ref().filter(|_| belongs_in(core, log, name)) else { return };
    // The seed that new nodes wait for may have had the channel all along.
    let first = if membership.joining.lock().lateness.is_waiting(core.now()) { 0 } else { first };
    let is_in_the_past = first < log.messages().unseen_from();
    if let Err(refused) =
        log.boundaries().begin_channel(channel, first, &removed(core, name, core.owner_of(log.key())))
    {
        note_refusal(core, log, channel, &refused);
    }
    if is_in_the_past {
        // Replication has to look at once whether the replicas have these messages.
        core.wake_readers();
    }
}

/// Give a new channel what was `waiting` for a first one when it was asked for. Another new one may have come before it here.
pub(crate) fn give_waiting(core: &Core, log: &Topic, name: &Name, waiting: &RangeSet) {
    if let Some(channel) = begun(log, name).filter(|_| !waiting.is_empty()) {
        log.unclaimed()
            .give_waiting(&channel, &waiting.difference(&removed(core, name, core.owner_of(log.key()))));
    }
}

/// Say that a log does not get a channel of the mesh. The other nodes would assume that it does.
pub(crate) fn note_refusal(core: &Core, log: &Topic, channel: &ChannelName, refused: &Refused) {
    tracing::warn!("cannot make channel {channel} of topic {}: {refused}", log.name());
    if !log.key().is_replica() && !matches!(refused, Refused::Exiting) {
        core.with_mesh(|mesh, now| mesh.note_lack(now, &Name::channel(log.name().clone(), channel.clone())));
    }
}

/// Have a channel of one of the node's own topics begin at a time, or earlier.
pub(crate) fn begin_since(changes: &Arc<Changes>, log: Arc<Topic>, name: Name, since_ms: WallMs) {
    changes.catch_up_in_background(move |changes| async move {
        let first = log.positions().first_since(since_ms.0).await;
        begin_at(&changes.membership, &log, &name, first);
    });
}

/// The same for the last contact with the whole mesh. For a new node, that is when it began to look for one.
pub(crate) fn begin_at_last_contact(changes: &Arc<Changes>, log: Arc<Topic>, name: Name) {
    let contact = changes.membership.joining.lock().last_contact(changes.core.now());
    changes.catch_up_in_background(move |changes| async move {
        let first = first_since(&changes.core, &log, contact).await;
        begin_at(&changes.membership, &log, &name, first);
    });
}

fn belongs_in(core: &Core, log: &Topic, name: &Name) -> bool {
    // A copy gets nothing new, so it has no use for a channel that has none of its past.
    let has_no_past = core.broker.is_reserved(name.topic.as_str())
        || name.channel.as_ref().is_some_and(is_dead_letter_channel);
    !(log.is_closed() || (log.key().is_replica() && has_no_past)) && core.exists(name)
}

/// Begin those of the channels whose creation a log has missed.
pub(super) fn catch_up(changes: &Arc<Changes>, log: &Arc<Topic>, names: &[Name]) {
    // Another node's clock has stamped the messages of a copy, so all of them are in doubt.
    let is_all_in_doubt = log.key().is_replica() || log.positions().is_bare();
    let clues = Clues {
        backlog: log.awaits_first_channel().then(|| log.messages().unseen_from()),
        waiting: log.unclaimed().numbers(),
        last_contact: is_all_in_doubt.then_some(0),
        requests: BTreeMap::new(),
    };
    let undecided =
        Vec::from_iter(names.iter().filter(|name| begin(changes, log, name, &clues).is_none()).cloned());
    if undecided.is_empty() {
        return;
    }

    let contact = changes.membership.joining.lock().last_contact(changes.core.now());
    let log = Arc::clone(log);
    changes.catch_up_in_background(move |changes| async move {
        let (core, membership) = (&changes.core, &changes.membership);
        let last_contact = if is_all_in_doubt { 0 } else { first_since(core, &log, contact).await };
        let undated = Vec::from_iter(undecided.iter().map(|name| {
            let missed = creations(core, &log, name).into_iter().filter(is_missed);
            Vec::from_iter(missed.filter(|it| needs_age(membership, &log, name, it)))
        }));
        let ages =
            channel_ages::ask(&changes, &Vec::from_iter(undated.iter().flatten().map(|it| it.id))).await;

        for (name, creations) in undecided.iter().zip(undated) {
            // A deletion without positions has left a time in place of numbers.
            let floor = match core.deleted_until_ms(name) {
                time_ms if time_ms == MeshMs::ZERO || is_all_in_doubt => 0,
                time_ms => log.positions().first_since(time_ms.as_wall_assuming_no_skew().0).await,
            };
            let mut requests = BTreeMap::new();
            for creation in creations {
                let first = match ages.get(&creation.id) {
                    Some(age) => first_since_request(core, &log, *age).await,
                    None if is_all_in_doubt || position(membership, &log, name, &creation).is_some() => 0,
                    None => first_by_estimate(core, &log, name, creation.id).await.min(last_contact),
                };
                requests.insert(creation.id, first.max(floor));
            }
            let last_contact = Some(last_contact.max(floor));
            let (backlog, waiting) = (clues.backlog, clues.waiting.clone());
            begin(&changes, &log, name, &Clues { backlog, waiting, last_contact, requests });
        }
    });
}

/// Begin or extend one channel, if that is called for. `None` if it takes more clues.
fn begin(changes: &Arc<Changes>, log: &Arc<Topic>, name: &Name, clues: &Clues) -> Option<()> {
    let core = &changes.core;
    let is_positioned = core.state.lock().mesh.was_made_at_positions(name);
    // A deletion by time does not say which creations it has ended.
    let is_due = (is_positioned || core.deleted_until_ms(name) == MeshMs::ZERO)
        && belongs_in(core, log, name)
        && !changes.agenda.lock().awaits_decision(name, Verb::Create);
    let Some(channel) = name.channel.as_ref().filter(|_| is_due) else { return Some(()) };
    let begun = begun(log, name);

    let owner = core.owner_of(log.key());
    let (missed, followed): (Vec<_>, Vec<_>) = creations(core, log, name).into_iter().partition(is_missed);
    // A node that makes the channel before it hears of it, as for a link, stamps the name with a time. That stamp may be the
    // latest, but the creation that this log has missed still counts.
    if !is_positioned && missed.is_empty() {
        return Some(());
    }
    let followed_from = followed.iter().filter_map(noted_position).min();

    let mut firsts: Vec<u64> = missed
        .iter()
        .map(|it| first_owed(&changes.membership, log, name, it, clues))
        .collect::<Option<_>>()?;
    // A copy does not say where a channel began, nor does a checkpoint that 0.3.0 has stored. Gossip can bring a name before its creation, so until
    // the catalogue says that a missed creation is done, that may be anywhere before this start or failover.
    let is_in_doubt = missed.iter().any(|it| it.missed.is_some());
    let at_the_latest = is_in_doubt.then(|| log.positions().position_at_start(None).end);
    let began = match &begun {
        Some(channel) => Some(channel.beginning().or(followed_from).or(at_the_latest).unwrap_or(0)),
        None if missed.is_empty() => {
            firsts.push(followed_from.or(clues.last_contact)?);
            None
        }
        None => None,
    };

    if !firsts.is_empty() {
        tracing::debug!(
            "channel {channel} of {} comes late: it began at {began:?}, and is owed from {firsts:?}",
            log.key()
        );
    }
    // An owner that retires says what its copy does not. The first stranger's creation gets all of that.
    let takes_skipped = log.key().is_replica()
        && began == Some(0)
        && missed.iter().any(is_by_stranger)
        && !followed.iter().any(|it| it.is_done && is_by_stranger(it));
    let skipped = takes_skipped.then(|| core.state.lock().mesh.skipped(name, owner)).flatten();
    let skipped = skipped.filter(|it| firsts.iter().any(|first| *first < it.end));
    if let Some((channel, began)) = begun.zip(began) {
        let first = firsts.iter().copied().fold(began, u64::min);
        let owed = skipped.clone().unwrap_or(first..began);
        if !owed.is_empty() {
            log.extend_channel(&channel, owed, &removed(core, name, owner));
            core.wake_readers();
        }
    } else {
        // The latest first: a replica may have begun there, and an extension wins over its FINs.
        let mut all = Vec::from_iter(firsts.iter().copied().chain(followed_from));
        all.sort_unstable_by(|a, b| b.cmp(a));
        all.into_iter().for_each(|first| {
            begin_at(&changes.membership, log, name, clues.backlog.map_or(first, |it| it.min(first)))
        });
        give_waiting(core, log, name, &clues.waiting);
    }

    // Every node that gets the topic later has "missed" the creation too, and need not say so.
    // But after a restart, nobody may be left to tell an age again.
    let has_asked = !clues.requests.is_empty() && owner == core.id();
    let is_worth_a_note =
        began.is_none() || followed_from.is_some() || is_in_doubt || skipped.is_some() || has_asked;
    for (creation, first) in
        missed.iter().zip(firsts).filter(|_| is_worth_a_note && !log.positions().is_bare())
    {
        // A replica takes this for the channel's beginning.
        let end = began.filter(|_| has_asked).map_or(first, |began| began.min(first));
        let position = (owner == core.id()).then_some(Entry::Before { owner, first: 0, end });
        let entries = Vec::from_iter(position.into_iter().chain([Entry::Done { owner, by: core.id() }]));
        changes.record_when_stored(name, creation.id, entries);
    }
    Some(())
}

/// The commands that may begin a channel in a log.
fn creations(core: &Core, log: &Topic, name: &Name) -> Vec<Boundary> {
    let mesh = &core.state.lock().mesh;
    let mut creations = mesh.boundaries(name, core.owner_of(log.key()));
    // A node that had missed a deletion has taken its user's creation for a repeated one.
    let was_deleted = mesh.was_deleted_at_positions(name);
    creations.retain(|it| it.id.verb == Verb::Create || (it.id.verb == Verb::Confirm && was_deleted));
    creations
}

const fn is_missed(creation: &Boundary) -> bool {
    !creation.is_done && (creation.missed.is_some() || creation.before.is_empty())
}

/// Where the messages begin that a missed creation is owed. `None` if that takes more clues.
fn first_owed(
    membership: &Membership,
    log: &Topic,
    name: &Name,
    creation: &Boundary,
    clues: &Clues,
) -> Option<u64> {
    let position = position(membership, log, name, creation);
    match clues.requests.get(&creation.id) {
        Some(first) => position.max(Some(*first)),
        None if needs_age(membership, log, name, creation) => None,
        None if is_by_stranger(creation) => Some(0),
        None => position.or(clues.last_contact),
    }
}

/// Whether a missed creation comes from a late host, and the log may have messages from before its request to hold back.
fn needs_age(membership: &Membership, log: &Topic, name: &Name, creation: &Boundary) -> bool {
    let of_all_others = membership.core.state.lock().mesh.boundaries(name, ANY_OTHER);
    let had_reached_nobody = of_all_others.iter().any(|it| it.id == creation.id && it.missed.is_some());
    if log.positions().is_bare() || !(is_by_stranger(creation) || had_reached_nobody) {
        return false;
    }
    if log.key().is_replica() {
        return log.positions().noted_end(0).is_some();
    }

    let Some(channel) = begun(log, name) else {
        // The channel may be older than this creation: one that all members have followed leaves no entry.
        return !membership.lateness(|it, now| it.new_since(now).is_some() || it.is_mending(now));
    };
    let followed = creations(&membership.core, log, name).into_iter().filter(|it| !is_missed(it));
    let began = channel.beginning().or_else(|| followed.filter_map(|it| noted_position(&it)).min());
    !is_by_stranger(creation) || began.is_some_and(|it| !log.positions().stored(it).is_empty())
}

/// The channel, if it has been decided where it begins in this log.
fn begun(log: &Topic, name: &Name) -> Option<Arc<Channel>> {
    log.channel(name.channel.as_ref()?.as_str()).filter(|it| it.has_beginning())
}

async fn first_since_request(core: &Core, log: &Topic, age: ToldAge) -> u64 {
    let age_ms = age.now_ms(core);
    if log.key().is_replica() {
        return log.positions().noted_end(age_ms).unwrap_or(0);
    }
    first_of_last(core, log, age_ms).await
}

/// Where a stranger's channel begins if nobody tells its age. A new node looks for its mesh for an hour.
async fn first_by_estimate(core: &Core, log: &Topic, name: &Name, creation: BoundaryId) -> u64 {
    // Applications create their channels at every start. One that exists must not get days of history for a slow clock.
    let by_stamp = match begun(log, name) {
        Some(_) => 0,
        None => core.broker.clock().mesh_ms().since(creation.stamped_ms()),
    };
    first_of_last(core, log, NEW_FOR_MS + by_stamp).await
}

/// Where the messages of the last `age_ms` begin in one of the node's own topics.
async fn first_of_last(core: &Core, log: &Topic, age_ms: u64) -> u64 {
    let since_ms = core.broker.late_news().moment_before(age_ms).wall.0;
    if age_ms < core.broker.clock().now() {
        return log.positions().first_since(since_ms).await;
    }
    // The clock may have been set a little between two starts.
    log.positions()
        .first_since(since_ms.saturating_sub(CLOCKS_APART_MS))
        .await
        .min(log.positions().position_at_start(None).end)
}

/// A node that knew nothing of this log may have been no member. Then nobody here has missed it, however long it was away.
fn is_by_stranger(creation: &Boundary) -> bool {
    creation.id.verb == Verb::Create && creation.missed.is_none()
}

fn noted_position(creation: &Boundary) -> Option<u64> {
    creation.before.iter().map(|(_, end)| *end).min()
}

/// A position that the log is known to have reached before a creation.
fn position(membership: &Membership, log: &Topic, name: &Name, creation: &Boundary) -> Option<u64> {
    let of_copies = noted_position(creation).map(|end| log.positions().first_after(end));
    let had_ended = !log.key().is_replica() && membership.previous_life.had_ended_at(creation);
    of_copies.or_else(|| had_ended.then(|| log.positions().position_at_start(name.channel.as_ref()).mark))
}

/// Where the messages since the last contact begin in one of the node's own topics. Only its own clock is involved.
async fn first_since(core: &Core, log: &Topic, contact: LastContact) -> u64 {
    match contact {
        LastContact::Ago(age_ms) => log.positions().first_within(age_ms).await,
        LastContact::Never { since_ms } => {
            log.positions().first_since(since_ms.0).await.min(log.positions().position_at_start(None).end)
        }
        LastContact::BeforeStart => {
            let end = log.positions().position_at_start(None).end;
            let last_ms = log.messages().published_ms(end.saturating_sub(1)).await.unwrap_or(0);
            let lowest_ms = core.broker.standing().lowest_stamp(None, last_ms.saturating_sub(CUT_OFF_MS));
            log.positions().first_since(lowest_ms).await.min(end)
        }
    }
}
