//! What the mesh knows of buffering sidecars.
//!
//! A sidecar reports to any node, perhaps to another one each time. So one node, the *collector*, hears of all reports, and only
//! it can tell that a sidecar is silent. It sends the changes of state to all nodes, which save them. Any of those can take its
//! place, and two collectors at a time do no lasting harm: of two rows with one id, all nodes keep the later.
//!
//! ```text
//! sidecar --report--> any node --changed rows--> collector --changed states--> all nodes
//! ```
//!
//! A mesh without such sidecars sends and writes nothing.

mod table;

use std::{collections::BTreeMap, time::Duration};

use bruit_broker::millis;
use bruit_cluster::ask::NORMAL;
use bruit_gossip::{Member, Peer, View};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use self::table::Table;
pub use super::buffer_row::{BufferRow, BufferState, Contents, Owner};
use super::{Watch, members::keeps_copies};

/// Where sidecars post their reports, and nodes their rows.
pub const PATH: &str = "/mesh/buffers";
const FILE: &str = "buffers";
/// Longest file, bytes.
const FILE_MAX: usize = 32 << 20;
/// How often rows are saved whose states have stayed the same.
const SAVE_EVERY: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Buffers {
    table: Mutex<Table>,
    /// Each is told when a state has changed.
    unshared: Notify,
    unsaved: Notify,
}

#[derive(Serialize, Deserialize)]
struct Saved {
    written_ms: u64,
    rows: Vec<BufferRow>,
}

fn takers(view: &View) -> impl Iterator<Item = &Member> {
    view.members().iter().filter(|it| it.is_live() && (it.about.is_some() || it.peer.id == view.me()))
}

/// The collector, unless that is this node. Nodes with lasting disks are preferred.
pub fn other_collector(view: &View) -> Option<Peer> {
    let first = takers(view).min_by_key(|it| (!keeps_copies(view, it), it.peer.id))?;
    Some(first.peer).filter(|peer| peer.id != view.me())
}

impl Watch {
    /// How often sidecars are asked to report.
    pub fn report_interval(&self) -> Duration {
        (self.config.alarms.settled / 4).clamp(Duration::from_secs(1), Duration::from_secs(15))
    }

    /// Take in rows, and return whether all have found room.
    pub fn merge_buffers(&self, rows: impl IntoIterator<Item = BufferRow>) -> bool {
        self.with_buffers(|table, now| {
            let mut has_room = true;
            for row in rows {
                has_room &= table.merge(row, now);
            }
            has_room
        })
    }

    /// The sidecars of one owner, or of all. Away from the collector, their counts and ages may be minutes old.
    pub fn buffers(&self, owner: Option<&Owner>) -> Vec<BufferRow> {
        let is_listed =
            |row: &BufferRow| row.state != BufferState::Gone && owner.is_none_or(|it| *it == row.owner);
        self.with_buffers(|table, now| table.rows(now, is_listed))
    }

    pub(super) fn troubled_buffers(&self) -> Vec<BufferRow> {
        self.with_buffers(|table, now| table.rows(now, |row| row.state.is_trouble()))
    }

    /// Forget a sidecar that is silent or has stopped, until it reports again. Return whether there was one.
    pub fn dismiss_buffer(&self, id: &str, owner: Option<&Owner>) -> bool {
        self.with_buffers(|table, now| table.dismiss(id, owner, now))
    }

    fn with_buffers<T>(&self, work: impl FnOnce(&mut Table, u64) -> T) -> T {
        let mut table = self.buffers.table.lock();
        let result = work(&mut table, millis(self.started.elapsed()));
        if std::mem::take(&mut table.has_new_states) {
            self.buffers.unshared.notify_one();
            self.buffers.unsaved.notify_one();
        }
        result
    }

    pub(super) async fn share_buffers(&self) {
        self.buffers.unshared.notified().await;
        let (mut collector, mut collector_since) = (None, millis(self.started.elapsed()));
        // The last change that each peer has taken. One that restarts is another peer, and gets everything.
        let mut sent: BTreeMap<Peer, u64> = BTreeMap::new();
        loop {
            let view = self.mesh.view();
            let chosen = other_collector(&view);
            if collector != chosen {
                (collector, collector_since) = (chosen, millis(self.started.elapsed()));
                sent.clear();
            }
            self.with_buffers(|table, now| {
                table.expire(now);
                if collector.is_none() {
                    table.mark_silent(collector_since, millis(self.config.alarms.settled), now);
                }
            });

            let others = takers(&view).map(|it| it.peer).filter(|peer| peer.id != view.me());
            let receivers = others.filter(|peer| collector.is_none_or(|it| it == *peer));
            sent = receivers.map(|peer| (peer, sent.get(&peer).copied().unwrap_or(0))).collect();
            self.send_buffers(&mut sent, collector.is_some()).await;

            sleep(self.least_pause()).await;
            let _ = timeout(self.report_interval() / 4, self.buffers.unshared.notified()).await;
        }
    }

    /// Send each peer one batch of what it lacks.
    async fn send_buffers(&self, sent: &mut BTreeMap<Peer, u64>, is_for_collector: bool) {
        let mut alike: BTreeMap<u64, Vec<Peer>> = BTreeMap::new();
        for (peer, last) in &*sent {
            alike.entry(*last).or_default().push(*peer);
        }
        // Those that do not respond are behind, and come last.
        for (after, peers) in alike.into_iter().rev() {
            let batch = self.with_buffers(|table, now| table.batch(after, is_for_collector, now));
            let Some((rows, last)) = batch else { continue };
            let body = serde_json::to_vec(&rows).unwrap_or_default();
            let answers = self.mesh.questions().post(peers.clone(), (PATH, &body), NORMAL).await;
            let served = peers.into_iter().filter(|peer| matches!(answers.get(&peer.id), Some(Ok((200, _)))));
            sent.extend(served.map(|peer| (peer, last)));
        }
    }

    pub(super) async fn save_buffers(&self) {
        if let Err(error) = self.load_buffers().await {
            tracing::warn!("cannot read the file {FILE}, so silent sidecars may go unnoticed: {error}");
        }
        let mut saved = 0;
        loop {
            let _ = timeout(SAVE_EVERY, self.buffers.unsaved.notified()).await;
            let (last, rows) = self.with_buffers(|table, now| (table.last_change, table.rows(now, |_| true)));
            if last == saved {
                continue;
            }
            let content = serde_json::to_vec(&Saved { written_ms: self.now_ms(), rows }).unwrap_or_default();
            match self.env.disk.replace_small(&self.config.data_path, FILE, &content).await {
                Ok(()) => saved = last,
                // A failing disk has a finding of its own, and other nodes have the same rows.
                Err(error) => tracing::debug!("cannot write the file {FILE}: {error}"),
            }
            sleep(self.least_pause()).await;
        }
    }

    async fn load_buffers(&self) -> std::io::Result<()> {
        let Some(content) = self.env.disk.read_small(&self.config.data_path, FILE, FILE_MAX).await? else {
            return Ok(());
        };
        let Saved { written_ms, rows } = serde_json::from_slice(&content)?;
        let passed = self.now_ms().saturating_sub(written_ms);
        self.merge_buffers(rows.iter().map(|row| row.older_by(passed)));
        Ok(())
    }

    /// Bounds the writes and requests that a flood of reports can cause.
    fn least_pause(&self) -> Duration {
        self.report_interval() / 15
    }
}
