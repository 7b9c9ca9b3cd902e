//! The life of one node: its processes, its disk and its clock, and which channels it knew at which time.

use std::{cmp::Ordering, collections::BTreeMap, time::Duration};

use crate::{
    history::{Counts, Down, Event, Op, Record},
    plan::{Place, Plan},
    record::Hit,
};

/// How long before its end a process that was asked to stop may already have been giving up its links.
const STOPPING: Duration = Duration::from_secs(2);

/// Others serve the messages of a node no sooner than this.
pub(super) const FAILOVER: Duration = Duration::from_millis(1500);

/// How long after the node's return others may still serve its messages.
pub(super) const RETURNING: Duration = Duration::from_secs(3);

/// How long a message may be on its way before it arrives.
const WAY: Duration = Duration::from_millis(10);

/// What the history says about one node.
#[derive(Debug, Default)]
pub struct Life {
    /// When its processes began.
    pub ups: Vec<Duration>,
    /// When one of its processes began or ended, in order, and whether it has run since.
    turns: Vec<(Duration, bool)>,
    /// When and how its processes ended, with their numbers.
    pub downs: Vec<(Duration, u32, Down)>,
    /// Number of its last process.
    pub process_at_end: u32,
    /// When the disk became full, or had room again, with the number of the node's process.
    pub disk_full: Vec<(Duration, u32, bool)>,
    /// When the disk became slow, or returned to its usual speed.
    pub disk_slow: Vec<(Duration, bool)>,
    /// When its publishers gave up waiting for an answer, to which command, and after how long.
    pub silences: Vec<(Duration, Op, Duration)>,
    /// When its wall clock jumped, and by how many milliseconds.
    pub jumps: Vec<(Duration, i64)>,
    /// When its disk was lost, with the number of the last process that used it.
    pub burnt: Vec<(Duration, u32)>,
    /// Whether any bit of its files was flipped.
    pub flipped: bool,
    /// Whether a flipped bit hit a record without messages, so that it is unclear what the node has forgotten.
    pub amnesia: bool,
    /// Each time the node was seen to hold a channel about which nothing is promised, with the node's process.
    pub seen: BTreeMap<Place, Vec<(Duration, u32)>>,
    /// When each channel was paused, and resumed.
    pub paused: BTreeMap<Place, Vec<(Duration, bool)>>,
    /// Its counts when no client was connected.
    pub quiet: BTreeMap<Place, Counts>,
    /// Its counts when everything had been taken.
    pub drained: BTreeMap<Place, Counts>,
    /// When each process was first seen to know a channel, and to hold it.
    known: BTreeMap<Place, BTreeMap<u32, Sighting>>,
    /// For each process, when the last publish was sent that it acknowledged as synced. Everything that it had
    /// answered before that publish was kept too.
    witnesses: BTreeMap<u32, Duration>,
}

#[derive(Debug, Default)]
struct Sighting {
    known_at: Option<Duration>,
    held_at: Option<Duration>,
}

impl Life {
    /// Whether messages that are sent to `process` at `time` belong to the channel: `process` was seen to know the
    /// channel, or an earlier process held it, and that was kept.
    pub fn knows(&self, place: Place, process: u32, time: Duration) -> bool {
        self.has(place, process, time, |sighting| sighting.known_at)
    }

    /// As [`knows`](Self::knows), but `process` must hold the channel, not only know it.
    pub fn holds(&self, place: Place, process: u32, time: Duration) -> bool {
        self.has(place, process, time, |sighting| sighting.held_at)
    }

    fn has(
        &self,
        place: Place,
        process: u32,
        time: Duration,
        since: fn(&Sighting) -> Option<Duration>,
    ) -> bool {
        let sightings = self.known.get(&place).into_iter().flatten();
        let burnt = self.burnt.iter().map(|(_, last)| *last).filter(|last| *last < process).max();
        let mut sightings =
            sightings.into_iter().filter(|(other, _)| burnt.is_none_or(|last| **other > last));
        sightings.any(|(other, sighting)| match other.cmp(&process) {
            Ordering::Less => sighting.held_at.is_some_and(|at| self.was_kept(*other, at)),
            Ordering::Equal => since(sighting).is_some_and(|at| at <= time),
            Ordering::Greater => false,
        })
    }

    /// Whether what `process` knew at `time` was kept for the next process.
    pub fn was_kept(&self, process: u32, time: Duration) -> bool {
        let stopped = |&(at, other, down): &(Duration, u32, Down)| {
            other == process && down == Down::Stopped && at >= time
        };
        self.witnesses.get(&process).is_some_and(|sent_at| *sent_at >= time) || self.downs.iter().any(stopped)
    }

    /// Whether a process of the node ran at `time`.
    pub fn ran(&self, time: Duration) -> bool {
        self.turns.iter().rfind(|(at, _)| *at <= time).is_none_or(|(_, runs)| *runs)
    }

    /// Whether the node has been gone for so long at `time` that others may serve its messages.
    pub fn was_away(&self, time: Duration) -> bool {
        let before = time.saturating_sub(FAILOVER);
        !self.ran(before) && !self.ups.iter().any(|up| (before..=time).contains(up))
    }

    /// Whether others may serve the node's messages at `time` because it has been away, even if it is back.
    pub fn may_be_failed_over(&self, time: Duration) -> bool {
        let just_before = |up: &Duration| up.saturating_sub(Duration::from_millis(1));
        let mut recent = self.ups.iter().filter(|up| **up <= time && time < **up + RETURNING);
        !self.ran(time) || recent.any(|up| self.was_away(just_before(up)))
    }

    /// How many milliseconds its wall clock was ahead at `time`.
    pub fn skew(&self, time: Duration) -> i64 {
        self.jumps.iter().filter(|(at, _)| *at <= time).map(|(_, millis)| millis).sum()
    }

    /// How many disks the node had lost when `process` began.
    pub fn disks_before(&self, process: u32) -> usize {
        self.burnt.iter().filter(|(_, last)| *last < process).count()
    }

    /// Whether power was lost at or after `time`, and with it anything that was only written.
    pub fn power_went_after(&self, time: Duration) -> bool {
        self.downs.iter().any(|(at, _, down)| *down == Down::Power && *at >= time)
    }

    /// Whether `process` lived until `time`.
    pub fn lasted(&self, process: u32, time: Duration) -> bool {
        !self.downs.iter().any(|(at, other, _)| *other == process && *at < time)
    }

    /// Whether one process, and its links, lived from `from` to `until`.
    pub fn lived(&self, from: Duration, until: Duration) -> bool {
        let from = from.saturating_sub(WAY);
        !self.downs.iter().any(|(at, _, down)| {
            let began = if *down == Down::Stopped { at.saturating_sub(STOPPING) } else { *at };
            began <= until && *at >= from
        })
    }

    /// Note that a process acknowledged as synced what it was sent at `sent_at`.
    pub(super) fn witness(&mut self, process: u32, sent_at: Duration) {
        let at = self.witnesses.entry(process).or_insert(sent_at);
        *at = (*at).max(sent_at);
    }

    /// Note that a process knows a channel, and whether it holds it.
    pub(super) fn sight(&mut self, plan: &Plan, record: &Record, place: Place, held: bool) {
        if plan.is_kept(place) {
            let sighting = self.known.entry(place).or_default().entry(record.incarnation).or_default();
            sighting.known_at.get_or_insert(record.at);
            if held {
                sighting.held_at.get_or_insert(record.at);
            }
        } else if held {
            self.seen.entry(place).or_default().push((record.at, record.incarnation));
        }
    }

    /// Take in an event about the node itself.
    pub(super) fn enter(&mut self, plan: &Plan, record: &Record) {
        let (at, process) = (record.at, record.incarnation);
        self.process_at_end = process;
        match &record.event {
            Event::Down(down) => {
                self.downs.push((at, process, *down));
                self.turns.push((at, false));
            }
            Event::Started => {
                self.ups.push(at);
                self.turns.push((at, true));
            }
            Event::Burnt => self.burnt.push((at, process)),
            Event::DiskFull(full) => self.disk_full.push((at, process, *full)),
            Event::DiskSlow(slow) => self.disk_slow.push((at, *slow)),
            Event::Silence(op, waited) => self.silences.push((at, *op, *waited)),
            Event::ClockJumped(millis) => self.jumps.push((at, *millis)),
            Event::Flipped(hit) => {
                self.flipped = true;
                self.amnesia |= *hit == Hit::Other;
            }
            Event::Subscribed { place, .. } => self.sight(plan, record, *place, true),
            Event::Known { place, held } => self.sight(plan, record, *place, *held),
            Event::Paused(place, paused) => self.paused.entry(*place).or_default().push((at, *paused)),
            Event::Quiet(place, counts) => drop(self.quiet.insert(*place, *counts)),
            Event::Drained(place, counts) => drop(self.drained.insert(*place, *counts)),
            _ => {}
        }
    }
}
