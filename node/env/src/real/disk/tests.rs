use std::{
    os::unix::fs::PermissionsExt,
    task::{Context, Poll, Waker},
    time::Duration,
};

use tempfile::TempDir;

use super::*;

fn disk() -> RealDisk {
    RealDisk::new(Handle::current())
}

fn blocks(byte: u8, count: usize) -> AlignedBuf {
    let mut buf = AlignedBuf::zeroed(count * ALIGNMENT);
    buf.as_mut_slice().fill(byte);
    buf
}

async fn file(dir: &TempDir, how: Open) -> Arc<dyn DiskFile> {
    disk().open(&dir.path().join("f"), how).await.unwrap()
}

#[tokio::test]
async fn direct_writes_are_read_back_at_any_offset() {
    let dir = TempDir::new().unwrap();
    let file = file(&dir, Open::Direct).await;
    let (buf, outcome) = file.write_at(0, blocks(1, 2), true).await;
    outcome.unwrap();
    assert_eq!(buf.len(), 2 * ALIGNMENT, "the buffer comes back");
    let (_, outcome) = file.write_at(2 * ALIGNMENT as u64, blocks(2, 1), false).await;
    outcome.unwrap();
    file.sync().await.unwrap();

    let across = file.read_at(2 * ALIGNMENT as u64 - 3, 5).await.unwrap();
    assert_eq!(across, [1, 1, 1, 2, 2].as_slice());
    assert_eq!(file.read_at(0, 3 * ALIGNMENT).await.unwrap().len(), 3 * ALIGNMENT);
    assert_eq!(file.size().await.unwrap(), 3 * ALIGNMENT as u64);
}

#[tokio::test]
async fn cached_and_direct_writes_to_one_block_are_read_back_in_order() {
    let dir = TempDir::new().unwrap();
    let (writer, reader) = (file(&dir, Open::Direct).await, file(&dir, Open::ReadDirect).await);
    for round in 1..=40 {
        writer.write_at(0, blocks(round, 1), round % 10 == 0).await.1.unwrap();
        if round % 2 == 0 {
            assert_eq!(reader.read_at(0, 1).await.unwrap(), [round].as_slice());
        }
    }
}

#[tokio::test]
async fn extending_reserves_the_space_and_cached_writes_reach_it() {
    let dir = TempDir::new().unwrap();
    let (writer, len) = (file(&dir, Open::Direct).await, 3 * WRITE_BEHIND);
    writer.set_len(len).await.unwrap();
    let metadata = fs::metadata(dir.path().join("f")).unwrap();
    assert!(std::os::unix::fs::MetadataExt::blocks(&metadata) * 512 >= len);
    for offset in (0..len).step_by(CACHED_MAX).skip(1) {
        writer.write_at(offset, blocks(7, CACHED_MAX / ALIGNMENT), false).await.1.unwrap();
    }
    let read = file(&dir, Open::ReadDirect).await.read_at(0, len as usize).await.unwrap();
    assert!(read == [vec![0; CACHED_MAX], vec![7; len as usize - CACHED_MAX]].concat());
}

#[tokio::test]
async fn reads_are_short_at_the_end_of_the_file_only() {
    let dir = TempDir::new().unwrap();
    let file = file(&dir, Open::Direct).await;
    file.write_at(0, blocks(7, 2), true).await.1.unwrap();
    file.set_len(5000).await.unwrap();
    for how in [Open::Direct, Open::Write, Open::Read] {
        let file = disk().open(&dir.path().join("f"), how).await.unwrap();
        assert_eq!(file.read_at(4990, 100).await.unwrap(), [7; 10].as_slice(), "{how:?}");
        assert_eq!(file.read_at(0, 9000).await.unwrap().len(), 5000, "{how:?}");
        assert_eq!(file.read_at(5000, 10).await.unwrap().len(), 0, "{how:?}");
        assert_eq!(file.read_at(4999, 0).await.unwrap().len(), 0, "{how:?}");
        assert_eq!(file.read_at(1_000_000, 10).await.unwrap().len(), 0, "{how:?}");
    }
}

#[tokio::test]
async fn a_direct_write_of_partial_blocks_is_refused_and_the_buffer_returned() {
    let dir = TempDir::new().unwrap();
    let file = file(&dir, Open::Direct).await;
    let mut partial = blocks(1, 1);
    partial.resize(100);
    let (buf, outcome) = file.write_at(0, partial, false).await;
    assert_eq!((buf.len(), outcome.unwrap_err().kind()), (100, io::ErrorKind::InvalidInput));
    let (_, outcome) = file.write_at(512, blocks(1, 1), false).await;
    assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::InvalidInput);
    assert_eq!(file.size().await.unwrap(), 0);
}

/// A disk whose only blocking thread is busy until the sender is dropped, so that calls on that thread stay
/// pending.
fn busy_disk() -> (RealDisk, std::sync::mpsc::Sender<()>, tokio::runtime::Runtime) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .max_blocking_threads(1)
        .build()
        .unwrap();
    let (release, released) = std::sync::mpsc::channel();
    runtime.spawn_blocking(move || released.recv());
    (RealDisk::new(runtime.handle().clone()), release, runtime)
}

fn poll_once<T>(future: &mut BoxFut<'_, T>) -> Option<T> {
    let mut context = Context::from_waker(Waker::noop());
    match future.as_mut().poll(&mut context) {
        Poll::Ready(value) => Some(value),
        Poll::Pending => None,
    }
}

#[tokio::test]
async fn a_quick_disk_is_written_in_the_first_poll_unless_there_is_much_to_write() {
    let dir = TempDir::new().unwrap();
    let (disk, release, runtime) = busy_disk();
    let file = disk.open(&dir.path().join("f"), Open::Write).await.unwrap();
    let (_, outcome) = poll_once(&mut file.write_at(0, blocks(3, 1), true)).unwrap();
    outcome.unwrap();

    let mut large = file.write_at(0, AlignedBuf::zeroed(INLINE_MAX + ALIGNMENT), false);
    assert!(poll_once(&mut large).is_none());
    drop(release);
    large.await.1.unwrap();
    runtime.shutdown_background();
}

#[tokio::test]
async fn a_slow_disk_is_written_from_another_thread() {
    let dir = TempDir::new().unwrap();
    let (disk, release, runtime) = busy_disk();
    let file = disk.open(&dir.path().join("f"), Open::Write).await.unwrap();
    disk.pace.record(Duration::from_secs(1));
    let mut write = file.write_at(0, blocks(3, 1), true);
    assert!(poll_once(&mut write).is_none());
    drop(release);
    write.await.1.unwrap();
    assert_eq!(file.read_at(0, 1).await.unwrap(), [3].as_slice());
    runtime.shutdown_background();
}

#[tokio::test]
async fn a_missing_file_is_created_for_writing_only_and_for_the_owner_only() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("f");
    let error = disk().open(&path, Open::Read).await.err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
    disk().open(&path, Open::Direct).await.unwrap();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
}

#[tokio::test]
async fn a_refusal_of_direct_io_falls_back_to_the_cache() {
    let dir = TempDir::new().unwrap();
    let disk = disk();
    disk.direct_refused.store(true, Ordering::Relaxed);
    let file = disk.open(&dir.path().join("f"), Open::Direct).await.unwrap();
    file.write_at(0, blocks(9, 1), true).await.1.unwrap();
    assert_eq!(file.read_at(1, 2).await.unwrap(), [9, 9].as_slice());
}

#[tokio::test]
async fn a_lock_is_held_once_and_given_back_on_drop() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("lock");
    let held = disk().lock(path.clone()).await.unwrap();
    let error = disk().lock(path.clone()).await.err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
    drop(held);
    disk().lock(path).await.unwrap();
}

#[tokio::test]
async fn files_are_listed_by_name_renamed_and_removed() {
    let dir = TempDir::new().unwrap();
    let disk = disk();
    for (name, len) in [("b", 2), ("a", 1), ("c", 3)] {
        fs::write(dir.path().join(name), vec![0; len]).unwrap();
    }
    disk.create_dir_all(&dir.path().join("sub/dir")).await.unwrap();
    disk.rename(&dir.path().join("c"), &dir.path().join("a")).await.unwrap();
    let entry = |name: &str, len| DirEntry { name: name.to_owned(), len };
    assert_eq!(disk.list(dir.path()).await.unwrap(), [entry("a", 3), entry("b", 2)]);
    disk.remove(&dir.path().join("a")).await.unwrap();
    disk.sync_dir(dir.path()).await.unwrap();
    assert_eq!(disk.list(dir.path()).await.unwrap(), [entry("b", 2)]);
    assert!(disk.free_bytes(dir.path()).await.unwrap() > 0);
    // It has no size, as a tmpfs without a limit.
    let unknown = disk.free_bytes(Path::new("/proc")).await.unwrap_err();
    assert_eq!(unknown.kind(), io::ErrorKind::Unsupported);
    let missing = disk.list(&dir.path().join("missing")).await.unwrap_err();
    assert_eq!(missing.kind(), io::ErrorKind::NotFound);
}
