//! Each test runs once for each platform.

use std::{
    os::unix::fs::PermissionsExt,
    task::{Context, Poll, Waker},
    time::Duration,
};

use tempfile::TempDir;

use super::{super::platform::eventually, *};

/// Make a test of each function, for each platform. One that is not listed is dead code, which the lints refuse.
macro_rules! on_each_platform {
    ($($test:ident,)*) => {
        #[cfg(target_os = "linux")]
        mod linux {
            $(#[tokio::test] async fn $test() { super::$test(super::Platform::Linux).await })*
        }
        mod portable {
            $(#[tokio::test] async fn $test() { super::$test(super::Platform::Portable).await })*
        }
    };
}

on_each_platform! {
    direct_writes_are_read_back_at_any_offset,
    cached_and_direct_writes_to_one_block_are_read_back_in_order,
    extending_reserves_the_space_and_cached_writes_reach_it,
    reads_are_short_at_the_end_of_the_file_only,
    a_direct_write_of_partial_blocks_is_refused_and_the_buffer_returned,
    a_quick_disk_is_written_in_the_first_poll_unless_there_is_much_to_write,
    a_slow_disk_is_written_from_another_thread,
    a_missing_file_is_created_for_writing_only_and_for_the_owner_only,
    a_refusal_of_direct_io_falls_back_to_the_cache,
    a_lock_is_held_once_and_given_back_on_drop,
    files_are_listed_by_name_renamed_and_removed,
    a_file_knows_that_it_was_removed_but_a_new_name_is_no_removal,
}

fn disk(platform: Platform) -> RealDisk {
    RealDisk::new(Handle::current(), platform)
}

fn blocks(byte: u8, count: usize) -> AlignedBuf {
    let mut buf = AlignedBuf::zeroed(count * ALIGNMENT);
    buf.as_mut_slice().fill(byte);
    buf
}

async fn file(platform: Platform, dir: &TempDir, how: Open) -> Arc<dyn DiskFile> {
    disk(platform).open(&dir.path().join("f"), how).await.unwrap()
}

async fn direct_writes_are_read_back_at_any_offset(platform: Platform) {
    let dir = TempDir::new().unwrap();
    let file = file(platform, &dir, Open::Direct).await;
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

async fn cached_and_direct_writes_to_one_block_are_read_back_in_order(platform: Platform) {
    let dir = TempDir::new().unwrap();
    let (writer, reader) =
        (file(platform, &dir, Open::Direct).await, file(platform, &dir, Open::ReadDirect).await);
    for round in 1..=40 {
        writer.write_at(0, blocks(round, 1), round % 10 == 0).await.1.unwrap();
        if round % 2 == 0 {
            assert_eq!(reader.read_at(0, 1).await.unwrap(), [round].as_slice());
        }
    }
}

async fn extending_reserves_the_space_and_cached_writes_reach_it(platform: Platform) {
    let dir = TempDir::new().unwrap();
    let (writer, len) = (file(platform, &dir, Open::Direct).await, 3 * WRITE_BEHIND);
    writer.set_len(len).await.unwrap();
    let metadata = fs::metadata(dir.path().join("f")).unwrap();
    assert!(std::os::unix::fs::MetadataExt::blocks(&metadata) * 512 >= len);
    for offset in (0..len).step_by(CACHED_MAX).skip(1) {
        writer.write_at(offset, blocks(7, CACHED_MAX / ALIGNMENT), false).await.1.unwrap();
    }
    let read = file(platform, &dir, Open::ReadDirect).await.read_at(0, len as usize).await.unwrap();
    assert!(read == [vec![0; CACHED_MAX], vec![7; len as usize - CACHED_MAX]].concat());
}

async fn reads_are_short_at_the_end_of_the_file_only(platform: Platform) {
    let dir = TempDir::new().unwrap();
    let file = file(platform, &dir, Open::Direct).await;
    file.write_at(0, blocks(7, 2), true).await.1.unwrap();
    file.set_len(5000).await.unwrap();
    for how in [Open::Direct, Open::Write, Open::Read] {
        let file = disk(platform).open(&dir.path().join("f"), how).await.unwrap();
        assert_eq!(file.read_at(4990, 100).await.unwrap(), [7; 10].as_slice(), "{how:?}");
        assert_eq!(file.read_at(0, 9000).await.unwrap().len(), 5000, "{how:?}");
        assert_eq!(file.read_at(5000, 10).await.unwrap().len(), 0, "{how:?}");
        assert_eq!(file.read_at(4999, 0).await.unwrap().len(), 0, "{how:?}");
        assert_eq!(file.read_at(1_000_000, 10).await.unwrap().len(), 0, "{how:?}");
    }
}

async fn a_direct_write_of_partial_blocks_is_refused_and_the_buffer_returned(platform: Platform) {
    let dir = TempDir::new().unwrap();
    let file = file(platform, &dir, Open::Direct).await;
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
fn busy_disk(platform: Platform) -> (RealDisk, std::sync::mpsc::Sender<()>, tokio::runtime::Runtime) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .max_blocking_threads(1)
        .build()
        .unwrap();
    let (release, released) = std::sync::mpsc::channel();
    runtime.spawn_blocking(move || released.recv());
    (RealDisk::new(runtime.handle().clone(), platform), release, runtime)
}

fn poll_once<T>(future: &mut BoxFut<'_, T>) -> Option<T> {
    let mut context = Context::from_waker(Waker::noop());
    match future.as_mut().poll(&mut context) {
        Poll::Ready(value) => Some(value),
        Poll::Pending => None,
    }
}

async fn a_quick_disk_is_written_in_the_first_poll_unless_there_is_much_to_write(platform: Platform) {
    let dir = TempDir::new().unwrap();
    let (disk, release, runtime) = busy_disk(platform);
    let file = disk.open(&dir.path().join("f"), Open::Write).await.unwrap();
    let (_, outcome) = poll_once(&mut file.write_at(0, blocks(3, 1), true)).unwrap();
    outcome.unwrap();

    let mut large = file.write_at(0, AlignedBuf::zeroed(INLINE_MAX + ALIGNMENT), false);
    assert!(poll_once(&mut large).is_none());
    drop(release);
    large.await.1.unwrap();
    runtime.shutdown_background();
}

async fn a_slow_disk_is_written_from_another_thread(platform: Platform) {
    let dir = TempDir::new().unwrap();
    let (disk, release, runtime) = busy_disk(platform);
    let file = disk.open(&dir.path().join("f"), Open::Write).await.unwrap();
    disk.pace.record(Duration::from_secs(1));
    let mut write = file.write_at(0, blocks(3, 1), true);
    assert!(poll_once(&mut write).is_none());
    drop(release);
    write.await.1.unwrap();
    assert_eq!(file.read_at(0, 1).await.unwrap(), [3].as_slice());
    runtime.shutdown_background();
}

async fn a_missing_file_is_created_for_writing_only_and_for_the_owner_only(platform: Platform) {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("f");
    let error = disk(platform).open(&path, Open::Read).await.err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
    disk(platform).open(&path, Open::Direct).await.unwrap();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
}

async fn a_refusal_of_direct_io_falls_back_to_the_cache(platform: Platform) {
    let dir = TempDir::new().unwrap();
    let disk = disk(platform);
    disk.direct_refused.store(true, Ordering::Relaxed);
    let file = disk.open(&dir.path().join("f"), Open::Direct).await.unwrap();
    file.write_at(0, blocks(9, 1), true).await.1.unwrap();
    assert_eq!(file.read_at(1, 2).await.unwrap(), [9, 9].as_slice());
}

async fn a_lock_is_held_once_and_given_back_on_drop(platform: Platform) {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("lock");
    let held = disk(platform).lock(path.clone()).await.unwrap();
    let error = disk(platform).lock(path.clone()).await.err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
    drop(held);
    // A child that another test is starting shares the descriptor for a moment.
    let disk = disk(platform);
    eventually(|| poll_once(&mut disk.lock(path.clone())).unwrap().is_ok());
}

async fn files_are_listed_by_name_renamed_and_removed(platform: Platform) {
    let dir = TempDir::new().unwrap();
    let disk = disk(platform);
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
    if cfg!(target_os = "linux") {
        // It has no size, as a tmpfs without a limit.
        let unknown = disk.free_bytes(Path::new("/proc")).await.unwrap_err();
        assert_eq!(unknown.kind(), io::ErrorKind::Unsupported);
    }
    let missing = disk.list(&dir.path().join("missing")).await.unwrap_err();
    assert_eq!(missing.kind(), io::ErrorKind::NotFound);
}

async fn a_file_knows_that_it_was_removed_but_a_new_name_is_no_removal(platform: Platform) {
    let dir = TempDir::new().unwrap();
    let file = file(platform, &dir, Open::Direct).await;
    fs::rename(dir.path().join("f"), dir.path().join("g")).unwrap();
    assert!(!file.is_removed());
    fs::remove_file(dir.path().join("g")).unwrap();
    assert!(file.is_removed());
}
