//! `bruit journal`: check or print a data directory without changing it.

use std::{
    fmt::Display,
    fs,
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::Context;
use bruit_env::{ALIGNMENT, Open};
use bruit_journal::{
    checkpoint::Checkpoint, checkpoint::CheckpointError, record::Found, record::Record, record::Walk,
    record::stamp_of_first, segment::FIRST_RECORD, segment::FORMATS, segment::FileKind, segment::Front,
    segment::SegmentHeader, segment::kind_of,
};
use bruit_policy::EVENTS;
use bruit_tools::private;
use bruit_wire::{TopicName, nsq::message_frame_len};
use clap::{Args, Subcommand};

use super::{
    bodies::{Bodies, Place},
    disk::{bad_places, read_file, with_disk},
};
use crate::terminal::exit::{IN_PART, NOT_FOUND, UNHEALTHY};

/// Arguments of `bruit journal`.
#[derive(Debug, Args)]
#[command(
    after_help = "Neither command changes anything. Both also work beside a running node, but may miss its \
    latest records.\n\nExit codes: 0 whole, 3 there is no journal, 4 the dump left out damaged records, 5 \
    verify found damage."
)]
pub(crate) struct JournalArgs {
    #[command(subcommand)]
    command: JournalCommand,
}

#[derive(Debug, Subcommand)]
enum JournalCommand {
    /// Check every record of a data directory, and name what is damaged
    Verify {
        /// The data directory
        dir: PathBuf,
    },
    /// Print a line for every record, or the messages themselves
    Dump {
        /// The data directory
        dir: PathBuf,
        /// Print the messages, a line each, whether finished or not: `bruit pub` takes them back
        #[arg(long)]
        bodies: bool,
        /// Only records of this topic
        #[arg(long)]
        topic: Option<TopicName>,
    },
}

/// Verify or dump a journal.
///
/// # Errors
/// A file cannot be read.
pub(crate) fn run(args: &JournalArgs) -> anyhow::Result<ExitCode> {
    let dir = match &args.command {
        JournalCommand::Verify { dir } | JournalCommand::Dump { dir, .. } => dir,
    };
    let Some(files) = list(dir)? else {
        remark!("bruit: there is no journal in {}", dir.display());
        return Ok(ExitCode::from(NOT_FOUND));
    };
    if matches!(args.command, JournalCommand::Dump { bodies: true, .. }) {
        private::restrict_output(private::MESSAGES);
    }
    let mut output = crate::terminal::escapes::guarded(BufWriter::new(io::stdout()));
    let outcome = match &args.command {
        JournalCommand::Verify { .. } => verify(&files, &mut output),
        JournalCommand::Dump { bodies, topic, .. } => dump(&files, *bodies, topic.as_ref(), &mut output),
    };
    match outcome.and_then(|code| Ok(output.flush().map(|()| code)?)) {
        Ok(code) => Ok(ExitCode::from(code)),
        // The reader has stopped reading.
        Err(error) if is_broken_pipe(&error) => Ok(ExitCode::SUCCESS),
        Err(error) => Err(error),
    }
}

/// Do what `bruit journal verify` does.
///
/// # Errors
/// A file cannot be read.
pub(crate) fn verify_directory(dir: &Path) -> anyhow::Result<ExitCode> {
    run(&JournalArgs { command: JournalCommand::Verify { dir: dir.to_owned() } })
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

struct JournalFile {
    path: PathBuf,
    name: String,
    kind: FileKind,
}

/// List the checkpoints and then the segments of `dir`, each sorted by number. `None` if there are none.
fn list(dir: &Path) -> anyhow::Result<Option<Vec<JournalFile>>> {
    let wrong = || format!("cannot list {}", dir.display());
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries.with_context(wrong)?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry.with_context(wrong)?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        let kind = kind_of(&name);
        if matches!(kind, FileKind::Segment(_) | FileKind::Checkpoint(_)) {
            files.push(JournalFile { path: entry.path(), name, kind });
        }
    }
    files.sort_by(|a, b| {
        let order = |file: &JournalFile| (matches!(file.kind, FileKind::Segment(_)), file.name.clone());
        order(a).cmp(&order(b))
    });
    Ok((!files.is_empty()).then_some(files))
}

fn verify(files: &[JournalFile], output: &mut impl Write) -> anyhow::Result<u8> {
    let (mut segments, mut records, mut messages, mut damages) = (0_u64, 0_u64, 0_u64, 0_u64);
    let mut unknown = 0_u64;
    read(files, |name, found| {
        match found {
            Content::Segment => segments += 1,
            Content::Checkpoint(_) => {}
            Content::UnknownPart(_) => unknown += 1,
            Content::Record { record, .. } => {
                records += 1;
                match record {
                    Record::Messages { span, .. } if !is_event(record) => messages += u64::from(span.count),
                    Record::Unknown { .. } => unknown += 1,
                    _ => {}
                }
            }
            Content::Damage(what) => {
                damages += 1;
                writeln!(output, "{name}{what}")?;
            }
        }
        Ok(())
    })?;
    let verdict = if damages == 0 { "whole".to_owned() } else { format!("{damages} damaged") };
    writeln!(output, "{verdict}: {segments} segments, {records} records, {messages} messages")?;
    if unknown > 0 {
        writeln!(
            output,
            "{unknown} parts are from a newer version of bruit; `bruit journal dump` shows them"
        )?;
    }
    Ok(if damages == 0 { 0 } else { UNHEALTHY })
}

/// Whether a record belongs to the events of this node or of another one.
fn is_event(record: &Record<'_>) -> bool {
    record.topic().rsplit('/').next() == Some(EVENTS)
}

fn dump(
    files: &[JournalFile],
    bodies: bool,
    only: Option<&TopicName>,
    output: &mut impl Write,
) -> anyhow::Result<u8> {
    let mut damaged = false;
    let mut messages = Bodies::default();
    read(files, |name, content| {
        match content {
            Content::Damage(what) => {
                damaged = true;
                remark!("bruit: {name}{what}");
            }
            Content::Record { record, .. } if only.is_some_and(|only| record.topic() != only.as_str()) => {}
            Content::Record { record, .. } if bodies && only.is_none() && is_event(record) => {}
            Content::Record { record: Record::Messages { topic, span, .. }, place } if bodies => {
                messages.add(topic, *span, place);
            }
            Content::Record { place, record } if !bodies => line(output, name, place.offset, record)?,
            Content::Checkpoint(checkpoint) if !bodies && only.is_none() => {
                let (topics, from) = (checkpoint.topics.len(), checkpoint.replay_from);
                writeln!(output, "{name} checkpoint topics={topics} replay_from={from}")?;
            }
            Content::UnknownPart(kind) if !bodies && only.is_none() => {
                writeln!(output, "{name} checkpoint unknown part kind={kind}")?;
            }
            Content::Record { .. } | Content::Checkpoint(_) | Content::UnknownPart(_) | Content::Segment => {}
        }
        Ok(())
    })?;
    let gone = messages.print(output)?;
    if gone > 0 {
        remark!("bruit: {gone} messages are left out: the node has moved or removed them meanwhile");
    }
    Ok(if damaged || gone > 0 { IN_PART } else { 0 })
}

fn line(output: &mut impl Write, name: &str, offset: usize, record: &Record<'_>) -> io::Result<()> {
    write!(output, "{name}:{offset} ")?;
    match record {
        Record::Messages { topic, span, due, frames } => {
            let (first, count, bytes) = (span.first, span.count, frames.len());
            writeln!(output, "messages topic={topic} first={first} count={count} due={due} bytes={bytes}")
        }
        Record::Finished { topic, channel, spans } => {
            let spans: Vec<String> =
                spans.iter().map(|span| format!("{}+{}", span.first, span.count)).collect();
            writeln!(output, "finished topic={topic} channel={channel} messages={}", spans.join(","))
        }
        Record::Requeued { topic, channel, held } => {
            let held: Vec<String> =
                held.iter().map(|held| format!("{}@{}x{}", held.sequence, held.due, held.attempts)).collect();
            writeln!(output, "requeued topic={topic} channel={channel} messages={}", held.join(","))
        }
        Record::Redelivered { topic, channel, redeliveries } => {
            let redeliveries: Vec<String> = redeliveries
                .iter()
                .map(|redelivery| {
                    format!("{}+{}@{}", redelivery.span.first, redelivery.span.count, redelivery.due)
                })
                .collect();
            writeln!(output, "given topic={topic} channel={channel} messages={}", redeliveries.join(","))
        }
        Record::Control { topic, channel, op, number } => {
            let (op, (_, a, b)) = (op.name(), op.encode());
            writeln!(output, "control topic={topic} channel={channel} op={op} number={number} a={a} b={b}")
        }
        Record::Index { topic, runs } => {
            let runs: Vec<String> = runs
                .iter()
                .filter(|run| run.span.count > 0)
                .map(|run| format!("{}+{}@{}", run.span.first, run.span.count, run.offset))
                .collect();
            writeln!(output, "index topic={topic} messages={}", runs.join(","))
        }
        Record::Unknown { kind, change } => writeln!(output, "unknown kind={kind} change={change}"),
    }
}

/// A part of a file's content.
enum Content<'a, 'file> {
    /// The start of a segment.
    Segment,
    /// A whole checkpoint.
    Checkpoint(&'a Checkpoint),
    /// A required part of a checkpoint that only a newer version knows, by its kind.
    UnknownPart(u8),
    /// A whole record.
    Record { place: Place<'file>, record: &'a Record<'a> },
    /// Damage, as the end of a sentence that begins with the file's name.
    Damage(&'a dyn Display),
}

/// Pass the content of each file to `visit`, in the order in which it was written.
fn read<'file>(
    files: &'file [JournalFile],
    mut visit: impl FnMut(&str, Content<'_, 'file>) -> io::Result<()>,
) -> anyhow::Result<()> {
    let mut newest = Checkpoint::default();
    for file @ JournalFile { path, name, kind } in files {
        let content = match with_disk(async |disk| Ok(read_file(disk, path, Open::Read).await))? {
            Ok(content) => content,
            // A running node removes files that it no longer needs.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
        };
        bad_places(&content).try_for_each(|place| visit(name, Content::Damage(&place)))?;
        let bytes = content.bytes;
        match kind {
            FileKind::Checkpoint(_) => match Checkpoint::decode(&bytes) {
                Ok(checkpoint) => {
                    visit(name, Content::Checkpoint(&checkpoint))?;
                    newest = checkpoint;
                }
                Err(CheckpointError::Damaged) => visit(name, Content::Damage(&" is not whole"))?,
                Err(CheckpointError::OtherFormat(found)) => {
                    visit(name, Content::Damage(&other_format(found)))?;
                }
                Err(CheckpointError::UnknownPart(kind)) => visit(name, Content::UnknownPart(kind))?,
            },
            FileKind::Segment(number) => {
                visit(name, Content::Segment)?;
                // The checkpoint knows where these segments end, which tells a lost end from a torn one.
                let sealed = newest
                    .segments
                    .iter()
                    .find(|sealed| sealed.number == *number && !sealed.has_unknown_end());
                let end = sealed.and_then(|sealed| usize::try_from(sealed.end).ok()).unwrap_or(0);
                read_segment(file, *number, &bytes, end, &mut visit)?;
            }
            FileKind::Spare(_) | FileKind::Unfinished | FileKind::Other => {}
        }
    }
    Ok(())
}

fn other_format(found: u32) -> String {
    format!(" has format {found}, and this version of bruit reads formats up to {}", FORMATS.end())
}

fn read_segment<'file>(
    JournalFile { path, name, .. }: &'file JournalFile,
    number: u64,
    bytes: &[u8],
    end: usize,
    visit: &mut impl FnMut(&str, Content<'_, 'file>) -> io::Result<()>,
) -> io::Result<()> {
    let first = FIRST_RECORD as usize;
    let stamp = match SegmentHeader::parse(bytes) {
        Front::Segment(header) if header.number == number => {
            let made = header.blocks as usize * ALIGNMENT;
            if bytes.len() < made {
                let lost = made - bytes.len();
                visit(name, Content::Damage(&format!(":{} {lost} bytes are missing", bytes.len())))?;
            }
            header.stamp
        }
        Front::OtherFormat(found) => return visit(name, Content::Damage(&other_format(found))),
        Front::Segment(_) | Front::Damaged => {
            // A node that dies while it opens a segment leaves one without a front block and without records.
            let Some(stamp) = stamp_of_first(bytes) else { return Ok(()) };
            visit(name, Content::Damage(&":0 its front block is not its own"))?;
            stamp
        }
    };
    let mut walk = Walk::new(bytes, stamp, first);
    for found in walk.by_ref() {
        match found {
            Found::Record { offset, len, record } => {
                if let Record::Messages { span, frames, .. } = &record
                    && each_frame(frames).count() as u64 != u64::from(span.count)
                {
                    visit(name, Content::Damage(&format!(":{offset} its messages do not add up")))?;
                }
                visit(name, Content::Record { place: Place { path, stamp, offset, len }, record: &record })?;
            }
            Found::Damage { offset, len } => {
                visit(name, Content::Damage(&format!(":{offset} {len} bytes unreadable")))?;
            }
            Found::Unsynced { .. } => {}
        }
    }
    let reached = walk.offset();
    if reached < end {
        let lost = end - reached;
        visit(name, Content::Damage(&format!(":{reached} {lost} bytes unreadable, to the segment's end")))?;
    }
    Ok(())
}

/// The message frames in `frames`, up to the first incomplete one.
fn each_frame(mut frames: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let len = message_frame_len(frames)?;
        let (frame, rest) = frames.split_at_checked(len)?;
        frames = rest;
        Some(frame)
    })
}

#[cfg(test)]
mod tests {
    use bruit_wire::{MessageId, nsq};
    use bytes::BytesMut;
    use tempfile::TempDir;

    use super::*;
    use bruit_env::AlignedBuf;
    use bruit_journal::{
        checkpoint::SealedSegment, record::NewRecord, record::Span, segment::checkpoint_name,
        segment::segment_name,
    };

    const STAMP: u64 = 77;

    fn frames(bodies: &[&[u8]]) -> BytesMut {
        let mut frames = BytesMut::new();
        for (sequence, body) in bodies.iter().enumerate() {
            nsq::put_message(&mut frames, 0, 1, MessageId::new(0, sequence as u64), body);
        }
        frames
    }

    /// A directory with a segment of two records; also returns the offset of the second record, and of its end.
    fn journal() -> (TempDir, usize, usize) {
        let dir = TempDir::new().unwrap();
        let mut bytes = AlignedBuf::default();
        bytes.extend_from_slice(&SegmentHeader { number: 1, stamp: STAMP, blocks: 1 }.encode(1));
        let (one, two) = (frames(&[b"a", b"b"]), frames(&[b"c"]));
        let span = Span { first: 0, count: 2 };
        NewRecord::Messages { topic: "t", span, due: 0, frames: &one }.encode(STAMP, &mut bytes);
        let second = bytes.len();
        let span = Span { first: 2, count: 1 };
        NewRecord::Messages { topic: "u", span, due: 0, frames: &two }.encode(STAMP, &mut bytes);
        let end = bytes.len();
        bytes.resize(end + 4096);
        fs::write(dir.path().join(segment_name(1)), bytes.as_slice()).unwrap();
        fs::write(dir.path().join("lock"), "not of the journal").unwrap();
        (dir, second, end)
    }

    fn flip(dir: &TempDir, offset: usize) {
        let path = dir.path().join(segment_name(1));
        let mut bytes = fs::read(&path).unwrap();
        bytes[offset] ^= 1;
        fs::write(path, bytes).unwrap();
    }

    fn verified(dir: &TempDir) -> (u8, String) {
        let mut output = Vec::new();
        let code = verify(&list(dir.path()).unwrap().unwrap(), &mut output).unwrap();
        (code, String::from_utf8(output).unwrap())
    }

    fn dumped(dir: &TempDir, bodies: bool, topic: Option<&str>) -> (u8, String) {
        let topic = topic.map(|topic| TopicName::new(topic).unwrap());
        let mut output = Vec::new();
        let code = dump(&list(dir.path()).unwrap().unwrap(), bodies, topic.as_ref(), &mut output).unwrap();
        (code, String::from_utf8(output).unwrap())
    }

    #[test]
    fn a_whole_journal_is_counted() {
        let (dir, ..) = journal();
        assert_eq!(verified(&dir), (0, "whole: 1 segments, 2 records, 3 messages\n".to_owned()));
    }

    #[test]
    fn damage_is_named_with_its_place_and_the_rest_is_still_read() {
        let (dir, second, _) = journal();
        flip(&dir, 4096 + 40);
        let (code, output) = verified(&dir);
        assert_eq!(code, UNHEALTHY);
        let place = format!("{}:4096 {} bytes unreadable\n", segment_name(1), second - 4096);
        assert_eq!(output, place + "1 damaged: 1 segments, 1 records, 1 messages\n");
        assert_eq!(dumped(&dir, true, None), (IN_PART, "c\n".to_owned()));
    }

    #[test]
    fn a_damaged_front_costs_no_record() {
        let (dir, ..) = journal();
        flip(&dir, 0);
        let (code, output) = verified(&dir);
        assert_eq!(code, UNHEALTHY);
        assert!(output.contains(":0 its front block") && output.contains("2 records"), "{output}");
    }

    #[test]
    fn a_lost_end_is_damage_when_a_checkpoint_knows_of_it_and_a_torn_one_otherwise() {
        let (dir, second, end) = journal();
        flip(&dir, second + 40);
        assert_eq!(verified(&dir), (0, "whole: 1 segments, 1 records, 2 messages\n".to_owned()));
        let sealed = SealedSegment { number: 1, stamp: STAMP, end: end as u64, index: 0 };
        let checkpoint = Checkpoint { replay_from: 2, segments: vec![sealed], ..Checkpoint::default() };
        fs::write(dir.path().join(checkpoint_name(2)), checkpoint.encode()).unwrap();
        let (code, output) = verified(&dir);
        assert_eq!(code, UNHEALTHY);
        assert!(output.contains(&format!(":{second} {} bytes unreadable, to", end - second)), "{output}");
    }

    #[test]
    fn a_damaged_checkpoint_is_named() {
        let (dir, ..) = journal();
        fs::write(dir.path().join(checkpoint_name(2)), b"bruitchk").unwrap();
        let (code, output) = verified(&dir);
        assert_eq!(code, UNHEALTHY);
        assert!(output.starts_with(&format!("{} is not whole\n", checkpoint_name(2))), "{output}");
    }

    #[test]
    fn dumps_tell_records_or_messages_of_all_topics_or_one() {
        let (dir, ..) = journal();
        assert_eq!(dumped(&dir, true, None), (0, "a\nb\nc\n".to_owned()));
        assert_eq!(dumped(&dir, true, Some("u")), (0, "c\n".to_owned()));
        let (_, lines) = dumped(&dir, false, Some("t"));
        let name = segment_name(1);
        assert_eq!(lines, format!("{name}:4096 messages topic=t first=0 count=2 due=0 bytes=70\n"));
    }

    #[test]
    fn bodies_that_the_cleaner_has_written_again_come_once_and_in_order() {
        let (dir, ..) = journal();
        let mut bytes = AlignedBuf::default();
        bytes.extend_from_slice(&SegmentHeader { number: 2, stamp: STAMP, blocks: 1 }.encode(1));
        for (first, bodies) in [(3, [b"y", b"z"]), (1, [b"b", b"x"])] {
            let frames = frames(&bodies.map(|body| &body[..]));
            let span = Span { first, count: 2 };
            NewRecord::Messages { topic: "t", span, due: 0, frames: &frames }.encode(STAMP, &mut bytes);
        }
        fs::write(dir.path().join(segment_name(2)), bytes.as_slice()).unwrap();
        assert_eq!(dumped(&dir, true, Some("t")), (0, "a\nb\nx\ny\nz\n".to_owned()));
    }

    #[test]
    fn no_journal_is_no_journal() {
        let dir = TempDir::new().unwrap();
        assert!(list(dir.path()).unwrap().is_none());
        assert!(list(&dir.path().join("missing")).unwrap().is_none());
    }
}
