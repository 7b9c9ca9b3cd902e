//! The latest row of each sidecar, and which of them other nodes lack. Pure; times are ms since the node's start.

use std::collections::BTreeMap;

use crate::watch::buffer_row::{BufferRow, BufferState, Owner};

/// Most rows of one [`Share`], and of all.
const TEAM_BUFFERS_MAX: usize = 2_000;
const BUFFERS_MAX: usize = 10_000;
/// Most rows in one request to a peer.
const BATCH_ROWS: usize = 500;
/// How many reports in a row a silent sidecar has missed at least.
const MISSED: u64 = 4;
/// How often all nodes get new counts while a state stays the same: for a sidecar in trouble, and for others.
const TROUBLE_REFRESH_MS: u64 = 60_000;
const REFRESH_MS: u64 = 600_000;
/// How long a row that is gone outdates what absent nodes have saved.
const GONE_MS: u64 = 7 * 24 * 3_600_000;

/// An owner's rows that are gone, or its others. They count apart, so that restarts use up no room.
type Share = (Owner, bool);

fn share_of(row: &BufferRow) -> Share {
    (row.owner.clone(), row.state == BufferState::Gone)
}

struct Entry {
    row: BufferRow,
    /// When the row came. Its age is of that moment.
    taken_at: u64,
    /// The number of its last change.
    change: u64,
    /// The number and the time of its last change that is for all nodes.
    news: u64,
    news_at: u64,
}

impl Entry {
    fn row(&self, now: u64) -> BufferRow {
        self.row.older_by(now - self.taken_at)
    }

    const fn age(&self, now: u64) -> u64 {
        self.row.ago_ms.saturating_add(now - self.taken_at)
    }
}

#[derive(Default)]
pub(super) struct Table {
    entries: BTreeMap<String, Entry>,
    counts: BTreeMap<Share, usize>,
    pub(super) last_change: u64,
    pub(super) has_new_states: bool,
}

impl Table {
    /// Keep a row unless a later one is known. `false` if there is no room for it.
    pub(super) fn merge(&mut self, row: BufferRow, now: u64) -> bool {
        let change = self.last_change + 1;
        if let Some(known) = self.entries.get_mut(&row.id).filter(|it| it.row.version() >= row.version()) {
            // The sender has to be put right: it may have taken a sidecar for silent while it was cut off itself.
            if known.row.state != row.state {
                (known.change, known.news, self.last_change) = (change, change, change);
            }
            return true;
        }

        let (known, share) = (self.remove(&row.id), share_of(&row));
        if !self.make_room(&share, now) {
            return false;
        }
        let same = known.filter(|it| it.row.state == row.state && it.row.owner == row.owner);
        self.has_new_states |= same.is_none();
        let refresh = if row.state.is_trouble() { TROUBLE_REFRESH_MS } else { REFRESH_MS };
        // One that is away sends no further report, with which others would catch up.
        let is_reporting = !row.state.is_away() && row.state != BufferState::Gone;
        let told = same.filter(|it| is_reporting && now - it.news_at < refresh);
        let (news, news_at) = told.map_or((change, now), |it| (it.news, it.news_at));

        self.last_change = change;
        *self.counts.entry(share).or_default() += 1;
        self.entries.insert(row.id.clone(), Entry { row, taken_at: now, change, news, news_at });
        true
    }

    /// In a full table only the largest share gives way, so no owner gains room from one that has less.
    fn make_room(&mut self, share: &Share, now: u64) -> bool {
        let own = self.counts.get(share).copied().unwrap_or(0);
        if own < TEAM_BUFFERS_MAX && self.entries.len() < BUFFERS_MAX {
            return true;
        }
        let largest = self.counts.iter().max_by_key(|((_, is_gone), count)| (**count, *is_gone));
        let (owner, is_gone) = match (largest, share) {
            (Some((largest, count)), _) if *count > own + 1 => largest,
            (_, (_, true)) => share,
            _ => return false,
        };
        let is_of_it = |row: &BufferRow| row.owner == *owner && (row.state == BufferState::Gone) == *is_gone;
        let candidates = self.entries.values().filter(|it| is_of_it(&it.row));
        let least_needed = candidates.max_by_key(|it| (!it.row.state.is_trouble(), it.age(now)));
        least_needed.map(|it| it.row.id.clone()).is_some_and(|id| self.remove(&id).is_some())
    }

    fn remove(&mut self, id: &str) -> Option<Entry> {
        let entry = self.entries.remove(id)?;
        let share = share_of(&entry.row);
        if let Some(count @ 2..) = self.counts.remove(&share) {
            self.counts.insert(share, count - 1);
        }
        Some(entry)
    }

    pub(super) fn rows(&self, now: u64, is_wanted: impl Fn(&BufferRow) -> bool) -> Vec<BufferRow> {
        self.entries.values().filter(|it| is_wanted(&it.row)).map(|it| it.row(now)).collect()
    }

    /// The next rows for a peer that has all changes up to `after`, and the last change among them.
    pub(super) fn batch(
        &self,
        after: u64,
        is_for_collector: bool,
        now: u64,
    ) -> Option<(Vec<BufferRow>, u64)> {
        let number = |entry: &Entry| if is_for_collector { entry.change } else { entry.news };
        let mut due = Vec::from_iter(self.entries.values().filter(|it| number(it) > after));
        due.sort_by_key(|it| number(it));
        due.truncate(BATCH_ROWS);
        let last = number(due.last()?);
        Some((due.iter().map(|it| it.row(now)).collect(), last))
    }

    /// For a node that has been the collector `since` then. Before, it would not have heard of all reports.
    pub(super) fn mark_silent(&mut self, since: u64, patience_ms: u64, now: u64) {
        let is_overdue = |Entry { row, taken_at, .. }: &&Entry| {
            let limit = patience_ms.max(row.interval_ms.saturating_mul(MISSED));
            row.state > BufferState::Silent && now - since.max(*taken_at) > limit
        };
        for row in Vec::from_iter(self.entries.values().filter(is_overdue).map(|it| it.row(now))) {
            self.merge(BufferRow { state: BufferState::Silent, ..row }, now);
        }
    }

    pub(super) fn dismiss(&mut self, id: &str, owner: Option<&Owner>, now: u64) -> bool {
        let Some(Entry { row, .. }) = self.entries.get(id) else { return false };
        if !row.state.is_away() || owner.is_some_and(|it| *it != row.owner) {
            return false;
        }
        let gone = BufferRow { state: BufferState::Gone, ago_ms: 0, ..row.clone() };
        self.merge(gone, now);
        true
    }

    pub(super) fn expire(&mut self, now: u64) {
        let old =
            self.entries.values().filter(|it| it.row.state == BufferState::Gone && it.age(now) > GONE_MS);
        for id in Vec::from_iter(old.map(|it| it.row.id.clone())) {
            self.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(team: &str, host: usize, sequence: u64, state: BufferState) -> BufferRow {
        let (id, owner) = (format!("{team}{host}"), Owner(team.to_owned()));
        BufferRow { id, owner, sequence, state, ..BufferRow::default() }
    }

    fn states(table: &Table, now: u64) -> Vec<BufferState> {
        table.rows(now, |_| true).iter().map(|row| row.state).collect()
    }

    #[test]
    fn a_report_that_changes_no_state_goes_only_to_the_collector() {
        let mut table = Table::default();
        table.merge(row("a", 0, 1, BufferState::Ok), 0);
        let (_, sent) = table.batch(0, false, 0).unwrap();
        table.merge(row("a", 0, 2, BufferState::Ok), 15_000);
        assert!(table.batch(sent, false, 15_000).is_none() && table.batch(sent, true, 15_000).is_some());

        // A node that was cut off comes back with a wrong conclusion.
        table.merge(row("a", 0, 1, BufferState::Silent), 15_000);
        assert_eq!(table.batch(sent, false, 15_000).unwrap().0[0].state, BufferState::Ok);
    }

    #[test]
    fn silence_counts_from_when_a_node_collects_and_lasts_until_it_is_dismissed() {
        let mut table = Table::default();
        table.merge(row("a", 0, 1, BufferState::Ok), 0);
        table.mark_silent(100, 60, 150);
        assert!(!table.dismiss("a0", None, 150));
        table.mark_silent(100, 60, 161);
        table.expire(2 * GONE_MS);
        assert_eq!(states(&table, 2 * GONE_MS), [BufferState::Silent]);

        assert!(table.dismiss("a0", None, 2 * GONE_MS));
        table.merge(row("a", 0, 1, BufferState::Silent), 2 * GONE_MS);
        assert_eq!(states(&table, 2 * GONE_MS), [BufferState::Gone]);
        table.expire(4 * GONE_MS);
        assert!(table.entries.is_empty() && table.counts.is_empty());
    }

    #[test]
    fn teams_at_their_limits_leave_room_for_another() {
        let mut table = Table::default();
        table.merge(row("small", 0, 1, BufferState::Ok), 0);
        for team in ["a", "b", "c", "d", "e"] {
            for host in 0..TEAM_BUFFERS_MAX {
                table.merge(row(team, host, 1, BufferState::Ok), 1);
            }
            assert!(!table.merge(row(team, TEAM_BUFFERS_MAX, 1, BufferState::Ok), 1));
        }
        assert!(table.merge(row("small", 1, 1, BufferState::Ok), 1));
        assert_eq!(
            (table.entries.len(), table.rows(1, |row| row.owner.0 == "small").len()),
            (BUFFERS_MAX, 2)
        );

        for host in 0..10 {
            table.merge(row("a", host, 2, BufferState::Gone), 1);
        }
        assert!(table.merge(row("a", TEAM_BUFFERS_MAX, 1, BufferState::Ok), 1));
    }
}
