//! Runs each buffering sidecar on a host of its own, stops it or harms its disk for faults, and waits until it is empty.

use std::{path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Context, Error, Result};
use bruit_env::{
    Env,
    exit::{self, Exit, Exiting},
};
use bruit_plans::fault::{Access, Aim, Detail, Kind, Rate};
use bruit_sidecar::{Sidecar, buffer::Buffer};
use tokio::{
    select,
    sync::{Mutex, oneshot},
    time::{Instant, sleep},
};

use super::{Nemesis, strike::Strike};
use crate::{
    board::Board,
    buffered::{Buffered, Left},
    damage,
    drive::{Drive, Image},
    fault_proxy::FaultProxy,
    host::Host,
    plan::Producer,
    sidecars::Doors,
};

/// The defaults of `bruit sidecar`.
const BODY_MAX: usize = 8 << 20;
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Small enough that a short plan fills and reuses some.
const SIMULATED_SEGMENT: u64 = 256 << 10;
/// Where a sidecar has its journal.
const FOLDER: &str = "buffer/";
/// After the faults, a buffer is given up once it has not shrunk for this long, and in any case after the second time.
const STUCK: Duration = Duration::from_secs(60);
const EMPTYING_MAX: Duration = Duration::from_secs(300);
/// This also leaves a process whose disk has frozen the time to give an `OK` that it should not.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct BufferHost {
    producer: Producer,
    directory: PathBuf,
    host: Box<dyn Host>,
    /// Tells the process to stop, and tells that it has.
    process: Option<(Exit, Exiting)>,
}

impl BufferHost {
    async fn start(&mut self, board: &Arc<Board>) -> Result<()> {
        let ((terminate, terminating), (end, ended)) = (exit::channel(), exit::channel());
        let (ready_tx, ready) = oneshot::channel();
        let (board, producer, directory) = (Arc::clone(board), self.producer.clone(), self.directory.clone());
        self.host.start(Box::new(move |env| {
            Box::pin(async move {
                match open(&board, &producer, directory, &env).await {
                    Ok(sidecar) => {
                        drop(ready_tx.send(Ok(())));
                        terminating.told().await;
                        sidecar.stop(STOP_TIMEOUT, false).await;
                    }
                    Err(error) => drop(ready_tx.send(Err(error))),
                }
                end.tell();
            })
        }))?;
        self.process = Some((terminate, ended));
        let started = ready.await.unwrap_or_else(|crashed| Err(crashed.into()));
        started.with_context(|| format!("the buffer of {} does not start", self.producer.name))
    }

    async fn stop(&mut self, kind: Kind) {
        let Some((terminate, ended)) = self.process.take() else { return };
        if kind == Kind::Restart {
            terminate.tell();
            ended.told().await;
        }
        self.host.halt(kind == Kind::PowerOff).await;
    }
}

/// Do what `bruit sidecar --buffer` does at its start, and let the producer in.
async fn open(board: &Arc<Board>, producer: &Producer, directory: PathBuf, env: &Env) -> Result<Sidecar> {
    let (name, size) = (&producer.name, producer.buffer.unwrap_or_default());
    let nodes = FaultProxy::client(board, board.plan.entrance_of(producer), name).start(env.clone())?;
    let segment_size = board.plan.is_simulated().then_some(SIMULATED_SEGMENT);
    let local = bruit_node::open_buffer(env, &directory, size, BODY_MAX, segment_size).await;
    let buffer = Buffer::start(local.map_err(Error::msg)?, &nodes, name);

    let handle = Arc::downgrade(&buffer);
    let (doors, sidecar) = Doors::open(env, name, &nodes, Some(buffer));
    board.sidecars.lock().add_buffering(name, doors, handle);
    Ok(sidecar)
}

/// Freeze a disk in the middle of an `operation` from now, and resolve once that has come.
fn freeze(drive: Box<dyn Drive>, operation: u64) -> impl Future<Output = ()> {
    let detail = Detail::Operation(operation);
    drive.arm(&detail, Duration::ZERO);
    async move {
        while !drive.has_struck(&detail) {
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Nemesis {
    /// Give each of the plan's buffers a host and a directory there. `make` gets the name of its producer.
    ///
    /// # Errors
    /// Those of `make`.
    pub fn add_buffers(
        &mut self,
        mut make: impl FnMut(&str) -> Result<(Box<dyn Host>, PathBuf)>,
    ) -> Result<()> {
        for producer in self.board.plan.buffering() {
            let (host, directory) = make(&producer.name)?;
            host.drive().arm(&Detail::Transfers(Duration::from_millis(1)), self.board.plan.sync);
            let host = BufferHost { producer: producer.clone(), directory, host, process: None };
            self.buffers.insert(producer.name.clone(), Mutex::new(host));
            self.board.ledger.lock().buffers.insert(producer.name.clone(), Buffered::default());
        }
        Ok(())
    }

    pub(super) async fn start_buffers(&self) -> Result<()> {
        for buffer in self.buffers.values() {
            buffer.lock().await.start(&self.board).await?;
        }
        Ok(())
    }

    pub(super) async fn kill_buffers(&mut self) {
        for buffer in self.buffers.values_mut() {
            buffer.get_mut().stop(Kind::Kill).await;
        }
    }

    /// Stop the buffer of a `producer` for as long as a fault lasts. Faults that overlap take turns.
    pub(super) async fn interrupt_buffer(&self, producer: &str, strike: &Strike<'_>) -> Result<()> {
        let Strike { stage, fault, .. } = strike;
        let mut buffer = self.buffers.get(producer).context("a buffer has no host")?.lock().await;
        if let Detail::Operation(operation) = fault.detail {
            stage.within_plan(freeze(buffer.host.drive(), operation)).await;
        }
        buffer.stop(fault.kind).await;
        stage.within_plan(self.endure(strike)).await;

        if let Detail::Recoveries(operations) = &fault.detail {
            for &operation in operations {
                let frozen = freeze(buffer.host.drive(), operation);
                select! {
                    biased;
                    () = frozen => {}
                    started = buffer.start(&self.board) => started?,
                }
                buffer.stop(fault.kind).await;
            }
        }
        buffer.start(&self.board).await
    }

    /// Have a buffer's disk fill up, fail or be damaged. This takes turns with its other faults.
    pub(super) async fn harm_buffer(&self, producer: &str, strike: &Strike<'_>) -> Result<()> {
        let Strike { stage, fault, .. } = strike;
        if !self.board.plan.is_simulated() {
            self.notes.lock().push(format!("{fault}: only a simulation carries that out"));
            return Ok(());
        }
        let mut buffer = self.buffers.get(producer).context("a buffer has no host")?.lock().await;
        let drive = buffer.host.drive();
        let detail = match (fault.kind, &fault.detail) {
            (Kind::Damage, _) if fault.aim.crashes => {
                buffer.stop(Kind::Kill).await;
                self.damage_buffer(producer, &*drive, strike)?;
                return buffer.start(&self.board).await;
            }
            (Kind::Damage, _) => return self.damage_buffer(producer, &*drive, strike),
            (Kind::FillDisk, Detail::Plain) => Detail::Room(0),
            (_, Detail::Plain) => Detail::Failing(Access::Write, Rate::Always),
            (_, detail) => detail.clone(),
        };
        drive.arm(&detail, fault.by);
        stage.within_plan(self.endure(strike)).await;
        drive.disarm(&detail);
        Ok(())
    }

    fn damage_buffer(&self, producer: &str, drive: &dyn Drive, strike: &Strike<'_>) -> Result<()> {
        let mut image = Image::new();
        for path in drive.names()? {
            image.insert(path.trim_start_matches(FOLDER).to_owned(), drive.read(&path)?);
        }
        // This spares the last block even after a crash: nobody can tell damage there from a write that got no `OK`.
        let aim = Aim { crashes: false, ..strike.fault.aim };
        let Some(flip) = damage::choose(&image, aim, &mut self.dice(&strike.fault)) else { return Ok(()) };
        let path = format!("{FOLDER}{}", flip.record.file);
        match aim.is_unreadable {
            true => drive.make_unreadable(&path, flip.offset)?,
            false => drive.flip(&path, flip.offset, flip.bit)?,
        }
        let bodies = damage::bodies_hit(&image, &flip, aim);
        self.board.ledger.lock().buffers.entry(producer.to_owned()).or_default().damaged.extend(bodies);
        self.mention(
            strike.stage,
            format_args!("{producer}.buffer is damaged at byte {} of {path}", flip.offset),
        );
        Ok(())
    }

    /// Wait until the buffers are empty, and record what is left otherwise.
    pub(super) async fn await_buffers(&self, cut_short: &Exiting) -> Result<()> {
        let began = Instant::now();
        for name in self.buffers.keys() {
            let (mut fewest, mut shrunk) = (u64::MAX, Instant::now());
            let left = loop {
                sleep(POLL_INTERVAL).await;
                let left = self.left_in(name).with_context(|| format!("the buffer of {name} has crashed"))?;
                if left.messages < fewest {
                    (fewest, shrunk) = (left.messages, Instant::now());
                }
                let is_late = shrunk.elapsed() >= STUCK || began.elapsed() >= EMPTYING_MAX;
                if left.messages == 0 || is_late || cut_short.is_told() {
                    break left;
                }
            };
            self.board.ledger.lock().buffers.entry(name.clone()).or_default().left = Some(left);
        }
        Ok(())
    }

    fn left_in(&self, producer: &str) -> Option<Left> {
        let status = self.board.sidecars.lock().buffer_of(producer)?.status();
        let hold = status.all.hold.or_else(|| status.topics.into_values().find_map(|it| it.hold));
        Some(Left {
            messages: status.all.messages,
            dead_letters: status.all.dead_letters,
            is_damaged: status.damaged,
            hold: hold.map(|it| it.message),
        })
    }
}
