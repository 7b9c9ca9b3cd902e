//! `add n4,n5 from n1`: nodes start together on copies of another one's disk, as hosts do from a machine image.
//!
//! They are nodes of the plan like any other, so clients use them, faults hit them, and the audit reads their disks.

use anyhow::Result;
use bruit_node::{MeshError, RunError};

use super::{Nemesis, strike::Stage};
use crate::drive::Image;

impl Nemesis {
    /// Start a node for the first time, on a copy of `image`.
    pub(super) async fn start_from(&self, stage: &Stage<'_>, position: usize, image: &Image) -> Result<()> {
        let mut node = self.nodes[position].lock().await;
        let (name, drive) = (self.name_of(position), &self.disks[position].drive);
        drive.replace(image)?;
        self.board.change(|now| now.absent.remove(&position));

        // Without taking turns, unless its disk fails.
        let started = match node.start().await {
            Ok(false) => self.bring_up(&mut node).await,
            started => started.map(drop),
        };
        match started {
            // The operator does what the error says.
            Err(error) if matches!(error.downcast_ref(), Some(RunError::Mesh(MeshError::Clone { .. }))) => {
                self.mention(
                    stage,
                    format_args!("{name} refuses to start as a clone, and gets an empty disk"),
                );
                drive.replace(&Image::new())?;
                self.bring_up(&mut node).await?;
            }
            started => started?,
        }
        self.mention(stage, format_args!("{name} has started"));
        Ok(())
    }
}
