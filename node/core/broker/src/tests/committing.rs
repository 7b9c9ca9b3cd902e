//! What the commit loop does when the disk fails. Time and disk are simulated, so no test waits for the real
//! clock.

use std::{
    future::poll_fn,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
    time::Duration,
};

use bruit_delivery::Signal;
use bruit_env::{AlignedBuf, BoxFut, DirEntry, DirLock, Disk, DiskFile, Env, Open, memory::MemoryDisk, real};
use bruit_journal::{JournalConfig, admission::Refused};
use bytes::Bytes;
use tokio::{
    runtime::Handle,
    sync::Mutex,
    time::{Instant, timeout},
};

use super::Fixture;
use crate::{Charge, Limits, Ticket};

/// How long a write takes.
const WRITE: Duration = Duration::from_millis(5);

/// A disk whose writes take a moment, fail while it is `broken`, and hang while somebody holds its `gate`.
#[derive(Default)]
struct TestDisk {
    files: MemoryDisk,
    broken: Arc<AtomicBool>,
    gate: Arc<Mutex<()>>,
}

struct TestFile {
    file: Arc<dyn DiskFile>,
    broken: Arc<AtomicBool>,
    gate: Arc<Mutex<()>>,
}

fn check(broken: &AtomicBool) -> io::Result<()> {
    if broken.load(Ordering::Relaxed) { Err(io::Error::other("the disk failed")) } else { Ok(()) }
}

impl Disk for TestDisk {
    fn open<'a>(&'a self, path: &'a Path, how: Open) -> BoxFut<'a, io::Result<Arc<dyn DiskFile>>> {
        Box::pin(async move {
            check(&self.broken)?;
            let (file, broken) = (self.files.open(path, how).await?, Arc::clone(&self.broken));
            Ok(Arc::new(TestFile { file, broken, gate: Arc::clone(&self.gate) }) as Arc<dyn DiskFile>)
        })
    }

    fn list<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<Vec<DirEntry>>> {
        self.files.list(dir)
    }

    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<()>> {
        self.files.create_dir_all(dir)
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFut<'a, io::Result<()>> {
        self.files.rename(from, to)
    }

    fn remove<'a>(&'a self, path: &'a Path) -> BoxFut<'a, io::Result<()>> {
        self.files.remove(path)
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<()>> {
        self.files.sync_dir(dir)
    }

    fn lock(&self, path: PathBuf) -> BoxFut<'_, io::Result<Box<dyn DirLock>>> {
        self.files.lock(path)
    }

    fn free_bytes<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<u64>> {
        self.files.free_bytes(dir)
    }
}

impl DiskFile for TestFile {
    fn write_at(
        &self,
        offset: u64,
        data: AlignedBuf,
        sync: bool,
    ) -> BoxFut<'_, (AlignedBuf, io::Result<()>)> {
        Box::pin(async move {
            tokio::time::sleep(WRITE).await;
            drop(self.gate.lock().await);
            match check(&self.broken) {
                Ok(()) => self.file.write_at(offset, data, sync).await,
                failed => (data, failed),
            }
        })
    }

    fn read_at(&self, offset: u64, len: usize) -> BoxFut<'_, io::Result<Bytes>> {
        self.file.read_at(offset, len)
    }

    fn sync(&self) -> BoxFut<'_, io::Result<()>> {
        self.file.sync()
    }

    fn set_len(&self, len: u64) -> BoxFut<'_, io::Result<()>> {
        self.file.set_len(len)
    }

    fn size(&self) -> BoxFut<'_, io::Result<u64>> {
        self.file.size()
    }
}

/// A broker on a [`TestDisk`].
struct Rig {
    fixture: Fixture,
    broken: Arc<AtomicBool>,
    gate: Arc<Mutex<()>>,
}

impl Rig {
    async fn start(segment_size: u64) -> Self {
        let disk = TestDisk::default();
        let (broken, gate) = (Arc::clone(&disk.broken), Arc::clone(&disk.gate));
        let env = Env { disk: Arc::new(disk), ..real::env(Handle::current(), Handle::current()) };
        let journal = JournalConfig { segment_size, ..JournalConfig::default() };
        Self { fixture: Fixture::open(env, Limits::default(), journal).await, broken, gate }
    }

    /// Publish a message, as a connection does. The topic is created if needed.
    fn publish(&self, topic: &str) -> Published {
        let topic = self.fixture.topic(topic);
        let mut stager = topic.stager(0, Charge::Publish).unwrap();
        stager.push(0, std::iter::once(b"x".as_slice()));
        let signal = Arc::new(Signal::default());
        Published { ticket: stager.finish(Some(&signal)), signal }
    }

    /// Wait for the answer to a publish, which must come within a second, even if it is an error.
    async fn answer(&self, Published { ticket, signal }: Published) -> Result<(), Refused> {
        let (commits, limit) = (self.fixture.broker.commits(), Duration::from_secs(1));
        let settled = poll_fn(|cx| {
            signal.register(cx);
            if commits.settled().covers(ticket) { Poll::Ready(()) } else { Poll::Pending }
        });
        let since = Instant::now();
        // `timeout` polls once more when it ends, which a connection does not.
        let answered = timeout(limit, settled).await.is_ok() && since.elapsed() < limit;
        assert!(answered, "the publisher is never woken");
        commits.outcome(ticket)
    }
}

/// What a publisher waits for, and what wakes it.
struct Published {
    ticket: Ticket,
    signal: Arc<Signal>,
}

#[tokio::test(start_paused = true)]
async fn publishers_hear_that_no_segment_could_be_had_for_the_topics_that_they_made() {
    let rig = Rig::start(16 * 1024).await;
    rig.answer(rig.publish("first")).await.unwrap();
    rig.broken.store(true, Ordering::Relaxed);
    // All publishes are in one batch. The records that create the topics come first in it, and do not fit into one
    // segment.
    let published: Vec<Published> = (0..500).map(|at| rig.publish(&format!("topic-{at}"))).collect();
    for published in published {
        rig.answer(published).await.unwrap_err();
    }
    assert!(rig.fixture.broker.intake().health().is_err());
    // Who asks for the node's health before publishing would never publish again.
    rig.broken.store(false, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(rig.fixture.broker.intake().health(), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn what_was_staged_during_a_write_that_failed_is_answered_while_the_disk_stays_broken() {
    let rig = Rig::start(1024 * 1024).await;
    rig.answer(rig.publish("t")).await.unwrap();
    rig.broken.store(true, Ordering::Relaxed);
    let first = rig.publish("t");
    tokio::time::sleep(WRITE / 2).await;
    let second = rig.publish("t");
    assert!(first.ticket < second.ticket, "both are in one batch");
    rig.answer(first).await.unwrap_err();
    rig.answer(second).await.unwrap_err();
    rig.broken.store(false, Ordering::Relaxed);
    // Publishes are refused until the node has found that the disk works again.
    tokio::time::sleep(Duration::from_secs(10)).await;
    rig.answer(rig.publish("t")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn what_is_finished_is_written_at_once_and_synced_with_a_publish_or_within_a_second() {
    let rig = Rig::start(1024 * 1024).await;
    let broker = &rig.fixture.broker;
    let topic = rig.fixture.topic("t");
    let consumer = rig.fixture.consumer(&topic, "c");
    rig.fixture.publish(&topic, &["first"]).await;
    let begun = broker.journal_stats();
    let since = || {
        let now = broker.journal_stats();
        (now.commits - begun.commits, now.syncs - begun.syncs)
    };
    let pass = |millis| tokio::time::sleep(Duration::from_millis(millis));
    for _ in 0..10 {
        let taken = consumer.take(1);
        consumer.finish(&[taken[0].0]);
        pass(100).await;
        rig.fixture.publish(&topic, &["next"]).await;
    }
    assert_eq!(since(), (20, 10), "a message that is finished costs a write, and no sync of its own");
    consumer.finish(&[consumer.take(1)[0].0]);
    pass(500).await;
    assert_eq!(since(), (21, 10));
    pass(5_000).await;
    assert_eq!(since(), (22, 11), "nothing was published, so the last one is synced by itself, and once");
}

#[tokio::test(start_paused = true)]
async fn a_node_is_ill_from_a_few_seconds_into_a_write_until_that_returns() {
    let rig = Rig::start(1024 * 1024).await;
    rig.answer(rig.publish("t")).await.unwrap();
    let (hang, published) = (rig.gate.lock().await, rig.publish("t"));
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(rig.fixture.broker.intake().health(), Ok(()));
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(rig.fixture.broker.intake().health().is_err_and(|why| why.contains("has not returned for")));
    drop(hang);
    rig.answer(published).await.unwrap();
    assert_eq!(rig.fixture.broker.intake().health(), Ok(()));
}
