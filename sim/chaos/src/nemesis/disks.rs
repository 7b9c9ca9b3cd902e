//! The faults that copy or change a data directory: `backup`, `restore`, `clone` and `damage`.

use std::io;

use anyhow::{Context, Result};
use bruit_plans::fault::{Detail, Fault, Kind, Part};
use bruit_wire::human::counted;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use tokio::time::timeout;

use super::{
    Nemesis,
    strike::{Skipped, Strike},
};
use crate::{
    binary, damage,
    drive::{Drive, Image, snapshot},
    host::Node,
};

/// The data directory of a node, and its copies.
pub(super) struct Disk {
    pub(super) drive: Box<dyn Drive>,
    backup: Mutex<Option<Image>>,
    /// The other host, if the plan clones the node.
    clone: Option<tokio::sync::Mutex<Node>>,
}

impl Disk {
    pub(super) fn new(drive: Box<dyn Drive>, clone: Option<Node>) -> Self {
        Self { drive, backup: Mutex::default(), clone: clone.map(Into::into) }
    }

    /// Go back to the latest backup.
    pub(super) fn restore(&self) -> io::Result<()> {
        self.drive.replace(self.backup.lock().as_ref().ok_or(io::ErrorKind::NotFound)?)
    }
}

impl Nemesis {
    /// Whether each node of a fault has what the fault needs.
    pub(super) fn check_disks(&self, fault: &Fault) -> Result<(), Skipped> {
        for node in self.present(fault) {
            if let Some(obstacle) = self.obstacle(fault, node) {
                return Err(format!("{} {obstacle}", self.name_of(node)));
            }
        }
        Ok(())
    }

    fn obstacle(&self, fault: &Fault, node: usize) -> Option<&'static str> {
        let disk = &self.disks[node];
        let suffers = |kind| self.board.now.lock().on_node(node, kind).is_some();
        match fault.kind {
            Kind::Restore => disk.backup.lock().is_none().then_some("has no backup"),
            Kind::Damage if fault.detail == Detail::Plain => {
                let image = self.copy(node).unwrap_or_default();
                damage::choose(&image, fault.aim, &mut self.dice(fault))
                    .is_none()
                    .then_some("stores too few messages")
            }
            _ if disk.drive.names().is_ok_and(|names| names.is_empty()) => Some("has an empty disk"),
            Kind::Clone => suffers(Kind::Clone).then_some("has a clone already"),
            _ if suffers(Kind::PowerOff) => Some("has no power"),
            _ => (suffers(Kind::FailDisk) || suffers(Kind::HangDisk)).then_some("cannot read its disk"),
        }
    }

    pub(super) fn back_up(&self, fault: &Fault) -> Result<()> {
        for node in self.present(fault) {
            *self.disks[node].backup.lock() = Some(self.copy(node)?);
        }
        Ok(())
    }

    pub(super) async fn damage(&self, strike: &Strike<'_>) -> Result<()> {
        let mut dice = self.dice(&strike.fault);
        for node in self.present(&strike.fault) {
            let mut outcome = Ok(());
            let damage = async { outcome = self.damage_node(strike, node, &mut dice) };
            if strike.fault.aim.crashes {
                self.outage(vec![self.nodes[node].lock().await], Kind::Kill, damage, &[]).await?;
            } else {
                damage.await;
            }
            outcome?;
        }
        Ok(())
    }

    fn damage_node(
        &self,
        Strike { stage, fault, .. }: &Strike<'_>,
        node: usize,
        dice: &mut StdRng,
    ) -> Result<()> {
        let (name, drive, aim) = (self.name_of(node), &*self.disks[node].drive, fault.aim);
        let damaged = self.while_frozen(node, || {
            let image = snapshot(drive)?;
            let Some(flip) = damage::choose(&image, aim, dice) else { return Ok(None) };
            match aim.is_unreadable {
                true => drive.make_unreadable(flip.record.file, flip.offset)?,
                false => drive.flip(flip.record.file, flip.offset, flip.bit)?,
            }
            let content = match aim.part {
                Part::Messages => {
                    counted(u64::from(flip.record.messages) * self.board.plan.bundle(), "message")
                }
                other => format!("the kind {other}"),
            };
            Ok(Some(format!("a record of {content}, at byte {} of {}", flip.offset, flip.record.file)))
        });
        if let Some(place) = damaged.with_context(|| format!("cannot damage the disk of {name}"))? {
            let what = if aim.is_unreadable && self.board.plan.is_simulated() {
                "a block fails"
            } else {
                "a bit flips"
            };
            self.mention(stage, format_args!("{what} on {name}, in {place}"));
        }
        Ok(())
    }

    pub(super) async fn run_clones(&self, strike: &Strike<'_>) -> Result<()> {
        let nodes = self.present(&strike.fault);
        try_join_all(nodes.into_iter().map(|node| self.run_clone(strike, node))).await.map(drop)
    }

    async fn run_clone(&self, Strike { stage, fault, .. }: &Strike<'_>, original: usize) -> Result<()> {
        let name = self.name_of(original);
        let clone =
            self.disks[original].clone.as_ref().with_context(|| format!("{name} has no other host"))?;
        let mut clone = clone.lock().await;
        let drive = clone.drive();
        drive.replace(&self.copy(original)?)?;

        // The mesh may well refuse a clone, so its errors are not those of the run.
        if let Err(error) = clone.start().await {
            self.mention(stage, format_args!("the clone of {name} does not start: {}", error.root_cause()));
        }
        let _ = timeout(fault.lasts, stage.cut_short.told()).await;
        if let Err(error) = clone.stop(Kind::Kill).await {
            self.mention(stage, format_args!("the clone of {name} had exited: {}", error.root_cause()));
        }

        drive.replace(&Image::new())?;
        self.mention(stage, format_args!("the clone of {name} is gone"));
        Ok(())
    }

    /// A node's latest backup, or else its disk as it is.
    pub(super) fn image_of(&self, node: usize) -> Result<Image> {
        let backup = self.disks[node].backup.lock().clone();
        backup.map_or_else(|| self.copy(node), Ok)
    }

    /// What a crash would leave of a node's data directory now.
    fn copy(&self, node: usize) -> Result<Image> {
        let image = self.while_frozen(node, || snapshot(&*self.disks[node].drive));
        image.with_context(|| format!("cannot copy the disk of {}", self.name_of(node)))
    }

    /// Keep a node's threads from its disk while `work` runs, as the snapshot of a volume does.
    fn while_frozen<T>(&self, node: usize, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let freeze = |frozen| {
            self.board.change(|now| {
                now.frozen = frozen;
                binary::stop_or_continue(now, node);
            });
        };
        freeze(Some(node));
        let done = work();
        freeze(None);
        done
    }
}
