//! The writer on a failing disk: acknowledged records stay, failed ones are placed nowhere, and writing continues.

use std::io;

use bruit_wire::TopicKey;

use super::{
    super::{
        Opened, Run, RunList, open,
        record::Span,
        segment::{FIRST_RECORD, FORMAT, FileKind, kind_of, segment_name},
        writer::{Full, Writer},
    },
    MemoryDisk, frames,
};
use crate::JournalConfig;

const SEGMENT: u64 = 16 * 1024;

async fn opened(disk: &MemoryDisk) -> Opened {
    let config = JournalConfig { segment_size: SEGMENT, ..JournalConfig::default() };
    open(&config, "data".into(), disk.env()).await.unwrap()
}

/// Open a journal and its first segment.
async fn writing(disk: &MemoryDisk) -> Opened {
    let mut journal = opened(disk).await;
    journal.writer.roll().await.unwrap();
    journal
}

fn append(writer: &mut Writer, first: u64, count: u32) -> Result<Run, Full> {
    let topic = TopicKey::parse("t").unwrap();
    writer.append_messages(&topic, Span { first, count }, 0, &frames("t", first, count))
}

#[tokio::test]
async fn giving_up_the_buffer_of_a_burst_keeps_the_block_that_is_written_again() {
    let disk = MemoryDisk::default();
    let mut journal = writing(&disk).await;
    for first in 0..3 {
        journal.writer.expect(1 << 20);
        append(&mut journal.writer, first, 1).unwrap();
        journal.writer.commit(true).await.unwrap();
        journal.writer.shrink();
        journal.writer.shrink();
    }
    drop(journal);
    assert_eq!(found(&disk).await, (vec![0, 1, 2], vec![]));
}

/// The messages that a start finds, and the damage that it reports.
async fn found(disk: &MemoryDisk) -> (Vec<u64>, Vec<String>) {
    let opened = opened(disk).await;
    let topic = TopicKey::parse("t").unwrap();
    let mut numbers = Vec::new();
    for run in opened.recovered.topics.iter().flat_map(|topic| topic.runs.iter()) {
        for read in opened.store.read(&topic, run).await.unwrap() {
            numbers.extend(read.span.first..read.span.end());
        }
    }
    (numbers, opened.report.damages)
}

fn spares(disk: &MemoryDisk) -> usize {
    disk.files().keys().filter(|name| matches!(kind_of(name), FileKind::Spare(_))).count()
}

#[tokio::test]
async fn a_segment_names_its_format_before_it_has_a_record() {
    let disk = MemoryDisk::default();
    let _journal = writing(&disk).await;
    assert_eq!(disk.files()[&segment_name(1)][8..12], FORMAT.to_le_bytes());
}

#[tokio::test]
async fn a_failed_write_ends_the_segment_and_the_next_commit_goes_to_another() {
    let disk = MemoryDisk::default();
    let mut journal = writing(&disk).await;
    append(&mut journal.writer, 1, 3).unwrap();
    journal.writer.commit(true).await.unwrap();
    append(&mut journal.writer, 4, 3).unwrap();
    disk.faults.lock().writes_left = Some(0);
    journal.writer.commit(true).await.unwrap_err();

    assert!(!journal.writer.is_open());
    assert_eq!(append(&mut journal.writer, 7, 1), Err(Full::Roll), "nothing more goes into it");
    journal.writer.commit(true).await.unwrap_err();
    let sealed = journal.store.sealed_below(u64::MAX);
    assert_eq!((sealed.len(), sealed[0].number, sealed[0].index), (1, 1, 0));
    assert!(sealed[0].end > FIRST_RECORD);

    journal.writer.roll().await.unwrap();
    let run = append(&mut journal.writer, 7, 1).unwrap();
    assert_eq!((run.segment, u64::from(run.offset)), (2, FIRST_RECORD));
    journal.writer.commit(true).await.unwrap();
    journal.writer.seal().await.unwrap();
    assert_eq!(journal.store.damaged_records(), 0, "what was committed before was read back");
    assert_eq!(found(&disk).await, (vec![1, 2, 3, 7], vec![]));
}

#[tokio::test]
async fn a_failed_write_that_took_committed_bytes_along_is_noticed_at_once() {
    let disk = MemoryDisk::default();
    let mut journal = writing(&disk).await;
    append(&mut journal.writer, 1, 3).unwrap();
    journal.writer.commit(true).await.unwrap();
    append(&mut journal.writer, 4, 3).unwrap();
    *disk.faults.lock() = super::Faults { writes_left: Some(0), torn: 100, ..Default::default() };
    journal.writer.commit(true).await.unwrap_err();
    assert_eq!(journal.store.damaged_records(), 1);
}

#[tokio::test]
async fn a_failed_write_while_a_segment_is_closed_is_noticed_as_well() {
    let disk = MemoryDisk::default();
    let mut journal = writing(&disk).await;
    append(&mut journal.writer, 1, 3).unwrap();
    journal.writer.commit(true).await.unwrap();
    append(&mut journal.writer, 4, 3).unwrap();
    *disk.faults.lock() = super::Faults { writes_left: Some(0), torn: 100, ..Default::default() };
    journal.writer.seal().await.unwrap_err();
    assert_eq!(journal.store.damaged_records(), 1);
    let sealed = journal.store.sealed_below(u64::MAX);
    assert_eq!((sealed.len(), sealed[0].index), (1, 0));
}

#[tokio::test]
async fn an_index_that_cannot_be_written_costs_only_time() {
    let disk = MemoryDisk::default();
    let mut journal = writing(&disk).await;
    append(&mut journal.writer, 1, 3).unwrap();
    journal.writer.commit(true).await.unwrap();
    disk.faults.lock().writes_left = Some(0);
    journal.writer.seal().await.unwrap();
    let sealed = journal.store.sealed_below(u64::MAX);
    assert_eq!((sealed[0].index, journal.store.damaged_records()), (0, 0));
    assert_eq!(found(&disk).await, (vec![1, 2, 3], vec![]));
}

#[tokio::test]
async fn a_full_disk_at_the_end_of_a_segment_leaves_it_usable() {
    let disk = MemoryDisk::default();
    let mut journal = writing(&disk).await;
    append(&mut journal.writer, 1, 3).unwrap();
    journal.writer.commit(true).await.unwrap();
    disk.faults.lock().room = Some(0);
    let error = journal.writer.roll().await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert!(journal.writer.is_open());
    assert_eq!(append(&mut journal.writer, 4, 1).unwrap().segment, 1);
    journal.writer.commit(true).await.unwrap();
    assert_eq!(spares(&disk), 0, "the one that found no room is gone");
    disk.faults.lock().room = None;
    journal.writer.roll().await.unwrap();
    assert_eq!(append(&mut journal.writer, 5, 1).unwrap().segment, 2);
    journal.writer.commit(true).await.unwrap();
    assert_eq!(found(&disk).await, (vec![1, 2, 3, 4, 5], vec![]));
}

#[tokio::test]
async fn a_segment_that_cannot_be_begun_costs_no_number_and_no_file() {
    let disk = MemoryDisk::default();
    let mut journal = writing(&disk).await;
    append(&mut journal.writer, 1, 1).unwrap();
    journal.writer.commit(true).await.unwrap();
    disk.faults.lock().renames_left = Some(0);
    journal.writer.roll().await.unwrap_err();
    assert_eq!(spares(&disk), 1, "the spare file is still one");
    // The segment is already sealed. Now writing the front block of the next one fails, after the rename.
    disk.faults.lock().writes_left = Some(0);
    journal.writer.roll().await.unwrap_err();
    let before = disk.files().len();
    journal.writer.roll().await.unwrap();
    assert_eq!(disk.files().len(), before, "the half-made file was replaced");
    assert_eq!(append(&mut journal.writer, 2, 1).unwrap().segment, 2);
    journal.writer.commit(true).await.unwrap();
    assert_eq!(found(&disk).await, (vec![1, 2], vec![]));
}

#[tokio::test]
async fn a_record_larger_than_a_segment_goes_alone_into_one() {
    let disk = MemoryDisk::default();
    let mut journal = writing(&disk).await;
    append(&mut journal.writer, 1, 1).unwrap();
    assert_eq!(append(&mut journal.writer, 2, 1000), Err(Full::Roll));
    journal.writer.roll().await.unwrap();
    let run = append(&mut journal.writer, 2, 1000).unwrap();
    assert!((run.segment, u64::from(run.offset)) == (2, FIRST_RECORD) && u64::from(run.len) > SEGMENT);
    assert_eq!(append(&mut journal.writer, 1002, 1), Err(Full::Roll));
    journal.writer.commit(true).await.unwrap();
    journal.writer.roll().await.unwrap();
    append(&mut journal.writer, 1002, 1).unwrap();
    journal.writer.commit(true).await.unwrap();
    assert_eq!(found(&disk).await, ((1..=1002).collect(), vec![]));
}

#[tokio::test]
async fn what_is_rolled_back_was_never_there() {
    let disk = MemoryDisk::default();
    let mut journal = writing(&disk).await;
    append(&mut journal.writer, 1, 3).unwrap();
    journal.writer.commit(true).await.unwrap();
    let place = append(&mut journal.writer, 4, 50).unwrap();
    journal.writer.rollback();
    let again = append(&mut journal.writer, 9, 1).unwrap();
    assert_eq!(again.offset, place.offset);
    journal.writer.commit(true).await.unwrap();
    journal.writer.seal().await.unwrap();
    assert_eq!(found(&disk).await, (vec![1, 2, 3, 9], vec![]));
}

#[tokio::test]
async fn messages_far_apart_are_read_together() {
    let disk = MemoryDisk::default();
    let config = JournalConfig { segment_size: 16 << 20, ..JournalConfig::default() };
    let mut journal = open(&config, "data".into(), disk.env()).await.unwrap();
    journal.store.spares.note_used(config.segment_size);
    journal.writer.roll().await.unwrap();
    let other = TopicKey::parse("other").unwrap();
    let mut runs = RunList::default();
    for number in 1..=40 {
        runs.push(append(&mut journal.writer, number, 1).unwrap());
        // Some are longer than what is read at once.
        let size = if number % 10 == 0 { 1_500_000 } else { 5_000 + number as usize * 999 };
        let span = Span { first: number, count: 1 };
        journal.writer.append_messages(&other, span, 0, &vec![b'x'; size]).unwrap();
    }
    journal.writer.commit(true).await.unwrap();
    assert_eq!(runs.len(), 6);
    runs.merge_below(u64::MAX, 100);
    assert_eq!(runs.len(), 1);
    let topic = TopicKey::parse("t").unwrap();
    let read = journal.store.read(&topic, runs.iter().next().unwrap()).await.unwrap();
    let read = Vec::from_iter(read.into_iter().flat_map(|record| record.frames));
    assert_eq!((read, journal.store.damaged_records()), (frames("t", 1, 40).to_vec(), 0));
}

#[tokio::test]
async fn a_spare_is_zeroed_only_until_the_next_commit() {
    let disk = MemoryDisk::default();
    let config = JournalConfig { segment_size: 2 << 20, ..JournalConfig::default() };
    let mut journal = open(&config, "data".into(), disk.env()).await.unwrap();
    journal.writer.roll().await.unwrap();
    let (spares, writes) = (&journal.store.spares, || 100 - disk.faults.lock().writes_left.unwrap());

    disk.faults.lock().writes_left = Some(100);
    spares.prepare(true).await.unwrap();
    assert_eq!(writes(), 0, "a commit waits for it");
    append(&mut journal.writer, 1, 1).unwrap();
    let (prepared, committed) = tokio::join!(biased; spares.prepare(false), journal.writer.commit(true));
    prepared.and(committed).unwrap();
    assert_eq!(writes(), 1, "that of the commit");
    spares.prepare(false).await.unwrap();
    assert_eq!(writes(), 1 + 8);
}

#[tokio::test]
async fn a_used_segment_is_a_spare_again_even_if_it_has_grown() {
    let disk = MemoryDisk::default();
    let mut journal = writing(&disk).await;
    append(&mut journal.writer, 1, 1000).unwrap();
    journal.writer.commit(true).await.unwrap();
    journal.writer.roll().await.unwrap();
    assert!(journal.store.size_of(1) > SEGMENT);
    journal.store.release(&journal.store.retire(1).unwrap()).await.unwrap();
    assert_eq!(spares(&disk), 1);
    assert!(!journal.store.spares.are_too_few(), "no new file is made beside it");
    journal.writer.roll().await.unwrap();
    assert_eq!((journal.store.size_of(3), spares(&disk)), (SEGMENT, 0));
}

#[tokio::test]
async fn segments_grow_with_use_also_over_a_restart_and_small_spares_are_kept() {
    const MIB: usize = 1 << 20;
    let disk = MemoryDisk::default();
    let (config, topic) = (JournalConfig::default(), TopicKey::parse("t").unwrap());
    let mut sizes = Vec::new();
    for first in 1..=4 {
        let mut journal = open(&config, "data".into(), disk.env()).await.unwrap();
        journal.writer.roll().await.unwrap();
        sizes.push(journal.store.size_of(journal.writer.segment()) as usize / MIB);
        journal.store.spares.prepare(false).await.unwrap();
        journal
            .writer
            .append_messages(&topic, Span { first, count: 1 }, 0, &vec![b'x'; 3 * MIB / 2])
            .unwrap();
        journal.writer.commit(true).await.unwrap();
    }
    assert_eq!((sizes, spares(&disk)), (vec![2, 2, 4, 8], 1));
}

/// A replica gets messages out of order, and the cleaner writes some again into the same segment.
#[tokio::test]
async fn each_message_is_read_once_and_in_order_however_its_records_lie() {
    let topic = TopicKey::parse("t").unwrap();
    for layout in 0..4_u64.pow(5) {
        let written = Vec::from_iter((0..5).map(|digit| 1 + layout / 4_u64.pow(digit) % 4));
        let mut journal = writing(&MemoryDisk::default()).await;
        let mut runs = RunList::default();
        written.iter().for_each(|&number| runs.push(append(&mut journal.writer, number, 1).unwrap()));
        journal.writer.commit(true).await.unwrap();
        runs.merge_below(u64::MAX, 1);

        let store = &journal.store;
        for run in runs.iter() {
            for records in [store.read(&topic, run).await, store.read_and_map(&topic, run).await] {
                let read = Vec::from_iter(records.unwrap().into_iter().flat_map(|record| record.frames));
                assert!(read == frames("t", run.span.first, run.span.count), "{run:?} of {written:?}");
            }
            for number in run.span.first..run.span.end() {
                let part = store.read_part(&topic, run, number, 1).await;
                assert!(part.is_none_or(|records| records.iter().any(|it| it.span.first == number)));
                let wanted = [run.span.first, number];
                let parts =
                    store.read_parts(&topic, run, &wanted.map(|it| it..it + 1).into_iter().collect()).await;
                let firsts = parts.map(|records| Vec::from_iter(records.iter().map(|it| it.span.first)));
                assert!(firsts.is_none_or(|all| all.is_sorted() && wanted.iter().all(|it| all.contains(it))));
            }
        }
    }
}
