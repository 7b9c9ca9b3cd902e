//! Makes sure that a replica has the history that the policy `keep` retains.
//!
//! A replica retains what it received as live traffic, so history is normally never sent. It can still lack some: it is
//! new, was short of space, heard of the policy late, or runs an earlier release. So the sender never assumes that a
//! replica has history. It audits it, and sends what is missing.

use std::{collections::BTreeSet, io, sync::Arc};

use bruit_broker::{CatchUp, Inventory};
use bruit_env::Backoff;
use bruit_wire::{TopicKey, replication::Frame};
use tokio::{sync::mpsc::Receiver, time::timeout};

use super::Sender;
use crate::frames::put;

/// Shortest and longest time between two audits. The interval doubles after each one, except during a drain.
const INTERVAL: Backoff = Backoff::millis(1_000, 60_000);

/// The outcome of an audit.
#[derive(Default)]
struct Audit {
    /// Retained messages that the replica lacks or will not retain.
    missing: u64,
    /// Those that it would retain, and has room for.
    to_send: Vec<CatchUp>,
}

impl Sender {
    /// Audit the replica until the stream ends. `answers` is `None` if it retains no history.
    pub(super) async fn replicate_history(
        &self,
        mut answers: Option<Receiver<(Inventory, u64)>>,
    ) -> io::Result<()> {
        // Each topic is sent once per epoch. A replica with a shorter `keep` of its own would drop it again and again.
        let (mut sent, mut last_epoch, mut interval) = (BTreeSet::new(), 0, INTERVAL.first);
        loop {
            let (epoch, is_draining) = self.replication.audit_epoch();
            if std::mem::replace(&mut last_epoch, epoch) != epoch {
                (sent, interval) = (BTreeSet::new(), INTERVAL.first);
            }
            let Audit { missing, to_send } = self.audit(answers.as_mut(), &sent).await?;
            if !to_send.is_empty() {
                self.progress.note_history(missing, None);
                sent.extend(to_send.iter().map(|lacking| lacking.topic().key().clone()));
                self.catch_up(to_send).await?;
                continue;
            }
            self.progress.note_history(missing, Some(epoch));
            self.replication.woken.notify_one();
            let _ = timeout(interval, self.replication.epoch.reaches(epoch + 1)).await;
            if !is_draining {
                interval = INTERVAL.after(interval);
            }
        }
    }

    async fn audit(
        &self,
        answers: Option<&mut Receiver<(Inventory, u64)>>,
        sent: &BTreeSet<TopicKey>,
    ) -> io::Result<Audit> {
        let (mut audit, policies) = (Audit::default(), self.replication.broker.policies());
        let topics = self.topics().filter(|topic| topic.is_reserved() || policies.retain_history());
        // Messages after these ends may reach the replica after the question does.
        let topics: Vec<_> = topics.map(|topic| (topic.end(), topic)).collect();
        if topics.is_empty() {
            return Ok(audit);
        }
        let (mut inventory, mut room) = (Inventory::default(), 0);
        if let Some(answers) = answers {
            put(&mut *self.flush().await?, &[Frame::Audit]).await?;
            (inventory, room) = answers.recv().await.ok_or(io::ErrorKind::BrokenPipe)?;
        }
        inventory.0 = inventory
            .0
            .into_iter()
            .map(|(key, present)| (self.replication.local_key(key), present))
            .collect();
        for (end, topic) in topics {
            let mut lacking = topic.retained().await;
            lacking.remove(end, u64::MAX);
            // Events go to replicas that take them, but their absence raises no alarm and holds up no drain.
            let weight = u64::from(!topic.is_reserved());
            let Some(present) = inventory.0.get(topic.key()) else {
                audit.missing += weight * lacking.count();
                continue;
            };
            let lacking = lacking.difference(present);
            audit.missing += weight * lacking.count();
            if !lacking.is_empty() && !sent.contains(topic.key()) {
                let lacking = CatchUp::history(Arc::clone(&topic), lacking);
                if let Some(left) = room.checked_sub(lacking.bytes().max(1)) {
                    room = left;
                    audit.to_send.push(lacking);
                }
            }
        }
        Ok(audit)
    }
}
