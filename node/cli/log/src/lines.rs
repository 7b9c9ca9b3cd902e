//! A queue in front of standard error, and the thread that empties it. Logging never waits for the reader of the
//! log.

use std::{
    collections::VecDeque,
    io::{self, Write},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
        mpsc::{self, Receiver, Sender, SyncSender},
    },
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use tracing::Level;

use crate::directions::escape_directions;

/// Most lines that may wait for the reader of the log. Further lines are lost.
const WAITING_MAX: usize = 4096;
/// Lines that are kept for those who look at the node, and most characters of each.
const LATEST: usize = 200;
const LINE_MAX: usize = 1000;
/// How long a process that ends waits for its last lines to be written.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The queue of this process, once logging has started.
static LINES: OnceLock<Lines> = OnceLock::new();

/// Writes lines to a queue. Cheap to clone.
#[derive(Clone)]
pub(super) struct Lines {
    queue: Sender<Entry>,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    waiting: AtomicUsize,
    lost: AtomicUsize,
    /// The last lines that were written.
    latest: Mutex<VecDeque<String>>,
}

enum Entry {
    Line(Vec<u8>),
    /// Signals that everything before it has been written.
    Flush(SyncSender<()>),
}

/// Start the thread that writes to standard error.
///
/// # Errors
/// The system has no thread left.
pub(super) fn start() -> io::Result<Lines> {
    let lines = Lines::start(io::stderr())?;
    // Logging starts once per process; a second queue would do no harm.
    let _ = LINES.set(lines.clone());
    Ok(lines)
}

/// Print `text` to standard error, after everything logged before. It is never lost.
pub(super) fn print(text: &str) {
    match LINES.get() {
        Some(lines) => lines.push(text.as_bytes()),
        None => eprint!("{}", escape_directions(text)),
    }
}

/// Wait until everything logged is written, but no longer than [`TIMEOUT`].
pub fn flush() {
    if let Some(lines) = LINES.get() {
        lines.flush(TIMEOUT);
    }
}

/// The last lines of the log, without colours.
pub fn latest() -> Vec<String> {
    LINES.get().map(|lines| lines.counts.latest.lock().iter().cloned().collect()).unwrap_or_default()
}

impl Counts {
    fn keep(&self, text: &str) {
        let mut latest = self.latest.lock();
        latest.extend(text.lines().map(|line| plain(line).chars().take(LINE_MAX).collect::<String>()));
        let surplus = latest.len().saturating_sub(LATEST);
        latest.drain(..surplus);
    }
}

/// Leave out the codes that colour a line on a terminal.
fn plain(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let first = parts.next().unwrap_or_default();
    let rest = parts.map(|part| part.split_once('m').map_or(part, |(_, text)| text));
    std::iter::once(first).chain(rest).collect()
}

impl Lines {
    fn start(out: impl Write + Send + 'static) -> io::Result<Self> {
        let (queue, entries) = mpsc::channel();
        let counts = Arc::<Counts>::default();
        let shared = Arc::clone(&counts);
        thread::Builder::new().name("bruit-log".to_owned()).spawn(move || write(&entries, &shared, out))?;
        Ok(Self { queue, counts })
    }

    fn push(&self, line: &[u8]) {
        self.counts.waiting.fetch_add(1, Ordering::Relaxed);
        // The thread ends only after the last sender is gone.
        let _ = self.queue.send(Entry::Line(line.to_vec()));
    }

    /// Wait until everything is written, and return whether that happened in time.
    fn flush(&self, time_limit: Duration) -> bool {
        let (written, flushed) = mpsc::sync_channel(1);
        let _ = self.queue.send(Entry::Flush(written));
        flushed.recv_timeout(time_limit).is_ok()
    }
}

impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.counts.waiting.load(Ordering::Relaxed) < WAITING_MAX {
            self.push(line);
        } else {
            self.counts.lost.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Write the entries until all senders are gone. If standard error cannot be written, there is no way to report
/// it.
fn write(entries: &Receiver<Entry>, counts: &Counts, mut out: impl Write) {
    loop {
        let entry = entries.try_recv().or_else(|_| {
            admit_loss(counts, &mut out);
            entries.recv()
        });
        match entry {
            Ok(Entry::Line(line)) => {
                let line = String::from_utf8_lossy(&line);
                counts.keep(&line);
                let _ = out.write_all(escape_directions(&line).as_bytes());
                counts.waiting.fetch_sub(1, Ordering::Relaxed);
            }
            Ok(Entry::Flush(written)) => {
                admit_loss(counts, &mut out);
                let _ = written.send(());
            }
            Err(_) => return,
        }
    }
}

/// Report how many lines were lost since the last report.
fn admit_loss(counts: &Counts, out: &mut impl Write) {
    let lost = counts.lost.swap(0, Ordering::Relaxed);
    if lost > 0 {
        let text = format!("{lost} lines of the log are missing here: the log was not read in time\n");
        let _ = out.write_all(super::written(Level::WARN, &text).as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Accepts nothing while a test holds the lock.
    #[derive(Clone, Default)]
    struct Reader(Arc<Mutex<Vec<u8>>>);

    impl Write for Reader {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_log_that_nobody_reads_loses_lines_and_says_how_many() {
        let reader = Reader::default();
        let mut lines = Lines::start(reader.clone()).unwrap();
        let stuck = reader.0.lock();
        for number in 0..WAITING_MAX + 7 {
            lines.write_all(format!("line {number}\n").as_bytes()).unwrap();
        }
        lines.push(b"important\n");
        assert!(!Lines::flush(&lines, Duration::from_millis(1)), "nothing can be written yet");
        drop(stuck);
        assert!(Lines::flush(&lines, Duration::from_secs(60)));
        lines.write_all(b"later\n").unwrap();
        assert!(Lines::flush(&lines, Duration::from_secs(60)));
        let text = String::from_utf8(reader.0.lock().clone()).unwrap();
        let last: Vec<&str> = text.lines().skip(WAITING_MAX - 1).collect();
        let expected = format!("line {}", WAITING_MAX - 1);
        let missing = "7 lines of the log are missing here: the log was not read in time";
        assert_eq!(last, [expected.as_str(), "important", missing, "later"]);
    }
    #[test]
    fn the_last_lines_are_kept_without_colours() {
        let lines = Lines::start(io::sink()).unwrap();
        for number in 0..LATEST + 5 {
            lines.push(format!("\x1b[32mline\x1b[0m {number}\n").as_bytes());
        }
        assert!(lines.flush(Duration::from_secs(60)));
        let latest = lines.counts.latest.lock();
        assert_eq!((latest.len(), latest.front().map(String::as_str)), (LATEST, Some("line 5")));
    }
}
