//! Reads the files in which nsqd keeps the messages of a topic or channel. It never changes them.
//!
//! A queue has numbered files, such as `orders:billing.diskqueue.000003.dat`, and an index with its depth and the positions of
//! reader and writer. An nsqd that was killed leaves an old index or none, so files are read to their ends.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use bruit_env::{DirEntry, DiskFile, Env, Open};

use crate::data::{DataError, QUEUE_OF_NSQD};

/// Longest index, bytes: it holds five numbers.
const INDEX_MAX: usize = 256;
/// A record has its length, and then a timestamp, the attempts and an id in front of the body.
const LENGTH: usize = 4;
const HEAD: usize = 8 + 2 + 16;
/// Bytes to read at once, beside one whole record.
const READ: usize = 4 << 20;

/// The number of a file, and an offset in it.
type Position = (u64, u64);

/// The files of one queue.
pub(super) struct Queue {
    /// `topic` or `topic:channel`.
    pub(super) name: String,
    dir: PathBuf,
    /// The length of each file, by its number.
    files: BTreeMap<u64, u64>,
    has_index: bool,
}

/// What an index says.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Index {
    /// Where the unread messages begin.
    read: Position,
    /// Up to where the files were synced.
    written: Position,
}

/// The unread messages of a queue.
pub(super) struct Backlog {
    pub(super) queue: Queue,
    index: Index,
    /// Where to go on.
    next: Position,
}

/// Why no further record can be taken from some bytes.
#[derive(Debug, PartialEq, Eq)]
enum Stop {
    /// They end before it does.
    Incomplete,
    /// No message has this length.
    Length(usize),
}

/// The queues among the files of a directory, by name.
pub(super) fn list(dir: &Path, listed: &[DirEntry]) -> Vec<Queue> {
    let mut queues = BTreeMap::new();
    for entry in listed {
        let parts = entry.name.strip_suffix(".dat").and_then(|it| it.rsplit_once(QUEUE_OF_NSQD));
        let Some((name, part)) = parts else { continue };
        let empty =
            || Queue { name: name.to_owned(), dir: dir.to_owned(), files: BTreeMap::new(), has_index: false };
        let queue = queues.entry(name).or_insert_with(empty);
        queue.has_index |= part == "meta";
        queue.files.extend(part.parse().ok().map(|number: u64| (number, entry.len)));
    }
    queues.into_values().collect()
}

impl Queue {
    /// Its name and where its files end. That changes when an nsqd adds to it.
    pub(super) fn fingerprint(&self) -> String {
        let (number, len) = self.files.last_key_value().map_or((0, 0), |(number, len)| (*number, *len));
        format!("{} {number},{len}", self.name)
    }

    /// Find its unread messages.
    ///
    /// # Errors
    /// The index cannot be read, or a file lacks what the index counts.
    pub(super) async fn backlog(self, env: &Env) -> Result<Backlog, DataError> {
        let mut index = Index::default();
        if self.has_index {
            let read = async { self.open(env, "meta").await?.read_at(0, INDEX_MAX).await };
            let text = read.await.map_err(|error| self.unreadable("meta", &error.to_string()))?;
            index =
                Index::parse(&text).ok_or_else(|| self.unreadable("meta", "it is no index of a queue"))?;
        }
        match index.lacking(&self.files) {
            Some(number) => Err(self.unreadable(&part(number), "it is missing, or too short")),
            None => Ok(Backlog { queue: self, index, next: index.read }),
        }
    }

    /// An error about a file: `meta`, or a number.
    pub(super) fn unreadable(&self, part: &str, reason: &str) -> DataError {
        DataError::Backlog { path: self.path(part), reason: reason.to_owned(), queue: self.name.clone() }
    }

    async fn open(&self, env: &Env, part: &str) -> std::io::Result<Arc<dyn DiskFile>> {
        env.disk.open(&self.path(part), Open::Read).await
    }

    fn path(&self, part: &str) -> PathBuf {
        self.dir.join(format!("{}{QUEUE_OF_NSQD}{part}.dat", self.name))
    }
}

fn part(number: u64) -> String {
    format!("{number:06}")
}

impl Index {
    fn parse(text: &[u8]) -> Option<Self> {
        let mut lines = str::from_utf8(text).ok()?.lines().skip(1);
        let mut position = || {
            let (number, offset) = lines.next()?.split_once(',')?;
            Some((number.parse().ok()?, offset.parse().ok()?))
        };
        Some(Self { read: position()?, written: position()? }).filter(|it| it.read <= it.written)
    }

    /// The first file that should have unread messages, and does not.
    fn lacking(self, files: &BTreeMap<u64, u64>) -> Option<u64> {
        let (Self { read: (first, _), written: (last, len) }, is_read) = (self, self.read == self.written);
        // nsqd removes a file that it has read before it says so in the index.
        let missing = (first.saturating_add(1)..last).find(|number| !files.contains_key(number));
        missing.or((!is_read && files.get(&last).copied().unwrap_or(0) < len).then_some(last))
    }
}

impl Backlog {
    /// The bytes that are left to read.
    pub(super) fn bytes(&self) -> u64 {
        let left = |(number, len): (&u64, &u64)| len.saturating_sub(self.offset_in(*number));
        self.queue.files.range(self.next.0..).map(left).fold(0, u64::saturating_add)
    }

    fn offset_in(&self, number: u64) -> u64 {
        if number == self.next.0 { self.next.1 } else { 0 }
    }

    /// Hand the next bodies to `take`, and return what it makes of them. `None` at the end.
    ///
    /// # Errors
    /// A file cannot be read, is damaged, or has a body of more than `body_max` bytes.
    pub(super) async fn read<T>(
        &mut self,
        env: &Env,
        body_max: usize,
        take: impl FnOnce(&[&[u8]]) -> T,
    ) -> Result<Option<T>, DataError> {
        loop {
            let mut files = self.queue.files.range(self.next.0..).map(|(number, len)| (*number, *len));
            let Some((number, len)) = files.find(|(number, len)| self.offset_in(*number) < *len) else {
                return Ok(None);
            };
            let (offset, name) = (self.offset_in(number), part(number));
            let wanted = (len - offset).min(body_max.saturating_add(READ) as u64) as usize;
            let read = async { self.queue.open(env, &name).await?.read_at(offset, wanted).await };
            let bytes = read.await.map_err(|error| self.queue.unreadable(&name, &error.to_string()))?;

            let (bodies, used, stop) = records(&bytes, body_max);
            if used > 0 {
                self.next = (number, offset + used as u64);
                return Ok(Some(take(&bodies)));
            }
            let reason = match stop {
                Stop::Length(length) if length > HEAD && (length as u64) < len - offset => format!(
                    "the message at byte {offset} has {} bytes, which is more than --max-msg-size",
                    length - HEAD
                ),
                // The nsqd died while it wrote this, and would not deliver it either.
                _ if (number, offset) >= self.index.written => {
                    tracing::warn!("{} ends in an unfinished write", self.queue.path(&name).display());
                    self.next = (number, len);
                    continue;
                }
                _ => format!("it is damaged at byte {offset}"),
            };
            return Err(self.queue.unreadable(&name, &reason));
        }
    }
}

/// The bodies of the whole records with which `bytes` begin, the bytes that those take, and why no more follow.
fn records(bytes: &[u8], body_max: usize) -> (Vec<&[u8]>, usize, Stop) {
    let (mut bodies, mut rest) = (Vec::new(), bytes);
    let stop = loop {
        let Some((length, record)) = rest.split_first_chunk::<LENGTH>() else { break Stop::Incomplete };
        let length = u32::from_be_bytes(*length) as usize;
        if length <= HEAD || length - HEAD > body_max {
            break Stop::Length(length);
        }
        let Some((record, after)) = record.split_at_checked(length) else { break Stop::Incomplete };
        bodies.push(&record[HEAD..]);
        rest = after;
    };
    (bodies, bytes.len() - rest.len(), stop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_taken_up_to_the_first_that_is_not_whole_or_has_no_possible_length() {
        let record = [&[0, 0, 0, 28][..], &[7; HEAD], b"ab"].concat();
        for (tail, stop) in [
            (&[][..], Stop::Incomplete),
            (&record[..31], Stop::Incomplete),
            (&[0; 40][..], Stop::Length(0)),
            (&[0, 0, 0, 29][..], Stop::Length(29)),
        ] {
            assert_eq!(records(&[&record[..], tail].concat(), 2), (vec![&b"ab"[..]], 32, stop));
        }
    }

    #[test]
    fn only_the_file_that_was_being_read_may_be_gone() {
        let lacking = |index: &str, files: &[(u64, u64)]| {
            Index::parse(index.as_bytes()).unwrap().lacking(&files.iter().copied().collect())
        };
        assert_eq!(lacking("9\n1,5\n3,40\n", &[(2, 40), (3, 80)]), None);
        assert_eq!(lacking("9\n1,5\n3,40\n", &[(1, 40), (3, 40)]), Some(2));
        assert_eq!(lacking("9\n1,5\n3,40\n", &[(1, 40), (2, 40), (3, 39)]), Some(3));
        assert_eq!(lacking("1\n0,0\n0,40\n", &[]), Some(0));
        assert_eq!([lacking("0\n0,40\n0,40\n", &[]), lacking("0\n4,0\n4,0\n", &[])], [None; 2]);
        assert_eq!([Index::parse(b"1\n2,0\n1,0\n"), Index::parse(b"1\n0,0\n")], [None; 2]);
    }
}
