//! `bruit pub`: publish messages or lines, and keep track of which ones are acknowledged.

mod destination;
mod input;
mod outage;
mod scheduled;

use std::{
    ffi::OsString,
    future::poll_fn,
    io::{self, Write},
    num::NonZeroUsize,
    path::PathBuf,
    pin::pin,
    process::ExitCode,
    task::Poll,
    time::Duration,
};

use anyhow::{Context, anyhow};
use bruit_wire::{
    TopicName,
    nsq::{self, Content, HeaderBlock},
    parse_duration,
    refusal::Code,
};
use clap::Args;
use encoding_rs::UTF_8;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tokio::{select, sync::mpsc, time::Instant};

use self::{
    destination::{Acknowledged, Batch, Destination},
    input::Input,
};
use super::lines::{Chunk, Format, TooLong};
use crate::{
    client::{
        self, Introduction, Options, Renewal, TcpAddress,
        headers::header_block,
        http::Http,
        node::{self, NodeArgs},
    },
    system::StopSignals,
    terminal::advice::pastable,
};

/// Largest content of one MPUB, bytes: well below the 5 MiB that a node accepts by default.
const BATCH_SIZE: usize = 1 << 20;
/// Furthest that `--rate` may fall behind and still catch up at once.
const CATCH_UP: Duration = Duration::from_millis(100);
/// After how long without a response the user is told, and what.
const NOTICEABLE: Duration = Duration::from_secs(3);
const WAITING: &str = "the node makes publishes wait; bruit doctor says why";

/// Arguments of `bruit pub`.
#[derive(Debug, Args)]
#[command(after_help = "bruit pub orders hello          one message\n\
    bruit pub orders < lines.txt    each line is a message; empty lines are skipped\n\n\
    The number of acknowledged messages is printed at the end. If some were not acknowledged, the exit code is \
    1 and the error names the first line of them, so that --skip can continue from there. SIGINT and SIGTERM \
    name it too, and end with 130 and 143. If the node goes away, as in a restart, the command waits for up to 60 s.")]
pub struct PublishArgs {
    /// The topic; created if missing
    #[arg(required_unless_present = "named_topic")]
    topic: Option<TopicName>,
    /// The messages. Without any, or with - alone, the lines of standard input are published
    #[arg(value_name = "MESSAGE", conflicts_with = "file")]
    messages: Vec<OsString>,
    /// The topic, as with to_nsq
    #[arg(long = "topic", value_name = "TOPIC", conflicts_with = "topic", hide_short_help = true)]
    named_topic: Option<TopicName>,
    /// Publish the lines of this file
    #[arg(long)]
    file: Option<PathBuf>,
    /// Skip the first N lines, to continue a publish that was interrupted
    #[arg(long, value_name = "N", default_value_t = 0)]
    skip: u64,
    /// Messages a second; 0 is as fast as possible, which is also what happens without --rate
    #[arg(long, value_name = "N", value_parser = rate)]
    rate: Option<f64>,
    /// Deliver the messages after this time, such as 30s or 10m; at most the node's --max-defer-timeout
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    defer: Option<Duration>,
    /// Deliver the messages at this time: +2d, 17:30, "tomorrow 9:00", 2027-01-04T09:00. Prints their ids, for `bruit cancel`
    #[arg(long, value_name = "TIME", conflicts_with_all = ["defer", "rate", "nsqd_tcp_address", "producer_opt"])]
    at: Option<String>,
    /// Deliver the messages after this time, such as 90s or 3d. Like --at, it reaches a year and prints their ids
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with_all = ["at", "defer", "rate", "nsqd_tcp_address", "producer_opt"])]
    delay: Option<Duration>,
    /// A header for every message; may be repeated
    #[arg(short = 'H', long = "header", value_name = "NAME: VALUE")]
    headers: Vec<String>,
    /// Most messages in one MPUB, which is stored completely or not at all; 1 sends a PUB for each
    #[arg(long, value_name = "N", default_value = "200", hide_short_help = true)]
    batch: NonZeroUsize,
    /// The byte that ends a message, instead of a newline with or without \r before it
    #[arg(long, value_name = "BYTE", value_parser = delimiter, hide_short_help = true)]
    delimiter: Option<u8>,
    #[command(flatten)]
    node: NodeArgs,
    /// A node or an nsqd to publish to, by its port for clients; tcp:// before it lets the token go there unencrypted. If
    /// repeated, each gets every message
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_parser = client::address,
        hide_short_help = true,
        conflicts_with = "node"
    )]
    nsqd_tcp_address: Vec<TcpAddress>,
    /// An option of NSQ's client library, such as snappy,true or auth_secret,SECRET
    #[arg(long, value_name = "OPTION,VALUE", hide_short_help = true)]
    producer_opt: Vec<String>,
    /// Keep every byte of a line, as to_nsq does
    #[arg(long, hide = true)]
    classic: bool,
}

fn delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        [byte] => Ok(*byte),
        _ => Err("write a single byte".to_owned()),
    }
}

fn rate(text: &str) -> Result<f64, String> {
    let rate: f64 = text.parse().map_err(|_| "write a number of messages a second".to_owned())?;
    if rate >= 0.0 && rate.is_finite() { Ok(rate) } else { Err("write a number of 0 or more".to_owned()) }
}

/// Publish until the input ends or an error occurs.
///
/// # Errors
/// What went wrong, and how to continue.
pub async fn run(args: &PublishArgs) -> anyhow::Result<ExitCode> {
    let input = match (&args.messages[..], &args.file) {
        ([], None) => Input::standard(),
        ([], Some(path)) if path.as_os_str() == "-" => Input::standard(),
        ([], Some(path)) => Input::file(path)?,
        ([only], _) if only == "-" => Input::standard(),
        (messages, _) => Input::arguments(messages, args.skip)?,
    };
    let topic = args.topic.as_ref().or(args.named_topic.as_ref()).context("name a topic")?;
    if let Some(due_ms) = scheduled::due_ms(args)? {
        return scheduled::publish(args, topic, due_ms, input).await;
    }
    let options = Options::of_producer(&args.producer_opt)?;
    let is_https = args.nsqd_tcp_address.is_empty() && args.node.http().is_secure();
    let mut introduction = Introduction::new(concat!("bruit-pub/", env!("CARGO_PKG_VERSION")))
        .following_https(is_https)
        .with(&options)?;
    let headers = header_block(&args.headers)?;
    if !args.headers.is_empty() {
        introduction = introduction.with_headers();
    }
    let mut destinations = Vec::new();
    for address in args.addresses().await? {
        let opened = Destination::open(&address, &introduction, args.skip).await;
        destinations.push(opened.map_err(|error| name_permission(error, topic))?);
    }
    let mut signals = StopSignals::listen()?;
    let (name, size, chunks) = (input.name.clone(), input.size, input.read(args.format()));

    let defer_ms = args.defer.map_or(0, bruit_broker::millis);
    let mut publisher = Publisher {
        destinations,
        topic: topic.clone(),
        headers: introduction.wants_headers().then_some(headers),
        // The protocol has no command that defers several messages.
        batch: if defer_ms > 0 { 1 } else { args.batch.get() },
        defer_ms,
        pace: args.rate.filter(|rate| *rate > 0.0).map(|rate| Pace::new(rate, Instant::now())),
        chunk: Chunk::default(),
        source: name,
        failure: None,
        bar: progress_bar(size),
    };
    let outcome = select! {
        biased;
        code = signals.next() => Ok(code as u8),
        outcome = publisher.run(chunks, introduction.renewal()) => outcome.map(|()| 0).map_err(|error| name_permission(error, topic)),
    };
    publisher.bar.finish_and_clear();
    let count = publisher.acknowledged().messages;
    // Whether anybody reads the count must not affect the exit code: a script would publish all of it again.
    let _ = writeln!(io::stdout(), "{count} acknowledged");
    publisher.tell_changes();
    match outcome {
        Ok(0) => {
            if let Some(source) = publisher.source.filter(|_| count == 0) {
                let after = if args.skip > 0 { format!(" after line {}", args.skip) } else { String::new() };
                remark!("bruit: nothing was published: {source} has no line with text in it{after}");
            }
            Ok(ExitCode::SUCCESS)
        }
        Ok(code) => {
            remark!("bruit: interrupted{}", publisher.how_to_go_on("; "));
            Ok(ExitCode::from(code))
        }
        Err(error) => Err(anyhow!("{error:#}{}", publisher.how_to_go_on("\n"))),
    }
}

/// If the node has refused the token, add the permission that is needed. NSQ's errors do not name it.
fn name_permission(error: anyhow::Error, topic: &TopicName) -> anyhow::Error {
    let text = format!("{error:#}");
    let why = match client::code_in(&text) {
        Some(Code::Unauthorized) => "is unknown, or lacks",
        Some(Code::Forbidden) => "lacks",
        _ => return error,
    };
    anyhow!("{text}; the token {why} the permission publish for {} (bruit help permissions)", topic.as_str())
}

impl PublishArgs {
    /// Where to publish. An address that is named twice counts once, as with `to_nsq`.
    async fn addresses(&self) -> anyhow::Result<Vec<TcpAddress>> {
        let Some(first) = self.nsqd_tcp_address.first() else {
            return Ok(vec![self.node.tcp_address().await?]);
        };
        if let Some(server) = node::beside(first) {
            Http::new(server).aim_advice();
        }
        let mut addresses: Vec<TcpAddress> = Vec::new();
        for address in &self.nsqd_tcp_address {
            if addresses.iter().all(|known| known.endpoint != address.endpoint) {
                addresses.push(address.clone());
            }
        }
        Ok(addresses)
    }

    fn format(&self) -> Format {
        Format {
            delimiter: self.delimiter.unwrap_or(b'\n'),
            is_text: self.delimiter.is_none() && !self.classic,
            skip: self.skip,
        }
    }
}

fn progress_bar(size: Option<u64>) -> ProgressBar {
    let template = match size {
        Some(_) => "{wide_bar} {bytes}/{total_bytes} {msg}, {eta} left",
        None => "{spinner} {msg} in {elapsed}",
    };
    let bar = ProgressBar::with_draw_target(size, ProgressDrawTarget::stderr());
    // The templates are fixed; if one were wrong, a plain bar would do.
    match ProgressStyle::with_template(template) {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

struct Publisher {
    /// Each gets every message.
    destinations: Vec<Destination>,
    topic: TopicName,
    headers: Option<HeaderBlock>,
    batch: usize,
    defer_ms: u64,
    pace: Option<Pace>,
    /// Lines that are read but not sent, and what was noticed about all lines so far.
    chunk: Chunk,
    /// Where the lines come from; `None` if the messages are arguments.
    source: Option<String>,
    /// Why the lines cannot be read to their end.
    failure: Option<io::Error>,
    bar: ProgressBar,
}

impl Publisher {
    /// Publish all chunks, and return when the last one is acknowledged. May be dropped at any time.
    async fn run(
        &mut self,
        mut chunks: mpsc::Receiver<io::Result<Chunk>>,
        mut renewal: Renewal,
    ) -> anyhow::Result<()> {
        let mut ended = false;
        loop {
            self.take_answers()?;
            if ended && self.chunk.is_empty() && !self.is_waiting() {
                return self.end();
            }
            let due = self.send();
            let wants_lines = !ended && self.chunk.is_empty();
            let is_watched = self.is_waiting() && !self.bar.is_hidden();
            select! {
                biased;
                token = renewal.next() => {
                    self.destinations.iter_mut().for_each(|it| it.renew_token(token.clone()));
                }
                chunk = chunks.recv(), if wants_lines => match chunk {
                    Some(Ok(mut chunk)) => {
                        chunk.follow(&self.chunk);
                        self.chunk = chunk;
                    }
                    Some(Err(error)) => (self.failure, ended) = (Some(error), true),
                    None => ended = true,
                },
                () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
                moved = progress(&mut self.destinations) => moved?,
                () = tokio::time::sleep(NOTICEABLE), if is_watched => {
                    self.bar.set_message(format!("{} acknowledged; {}", self.acknowledged().messages, pastable(WAITING)));
                }
            }
        }
    }

    fn is_waiting(&self) -> bool {
        !self.destinations.iter().all(Destination::is_done)
    }

    /// What all destinations have acknowledged.
    fn acknowledged(&self) -> Acknowledged {
        self.destinations.iter().map(|it| it.acknowledged).min().unwrap_or_default()
    }

    /// End when everything that could be read is acknowledged.
    fn end(&mut self) -> anyhow::Result<()> {
        let Some(failure) = self.failure.take() else { return Ok(()) };
        if let Some(TooLong { line }) = failure.get_ref().and_then(|error| error.downcast_ref()) {
            self.destinations.iter_mut().for_each(|it| it.acknowledged.through = *line);
        }
        Err(failure).context("cannot read on")
    }

    /// Say how the messages differ from the lines that they were.
    fn tell_changes(&self) {
        let source = self.source.as_deref().unwrap_or_default();
        let keeps = "; --delimiter $'\\n' keeps every byte";
        match self.chunk.mark {
            Some(encoding) if encoding == UTF_8 => {
                remark!("bruit: {source} begins with a byte-order mark, which is left out{keeps}")
            }
            Some(_) => remark!("bruit: {source} is in UTF-16; its messages are in UTF-8"),
            None => {}
        }
        if self.chunk.was_joined {
            remark!("bruit: byte-order marks at the start of later lines of {source} are left out{keeps}");
        }
        if let Some((line, byte)) = self.chunk.odd {
            let what = match byte {
                0 => "a NUL byte: if it is UTF-16 without a byte-order mark, save it as UTF-8",
                _ => "a \\r without \\n: if that ends its lines, add --delimiter $'\\r'",
            };
            remark!("bruit: {source} is published as it is, but line {line} has {what}");
        }
        if let Some(line) = self.chunk.replaced {
            remark!(
                "bruit: line {line} of {source} is published with U+FFFD, which stands for broken UTF-16: is the text cut off?"
            );
        }
        if let Some(foreign) = self.chunk.foreign {
            remark!("bruit: {source} is published as it is, but {foreign}");
        }
        if self.chunk.was_stripped {
            remark!("bruit: the lines of {source} end in \\r\\n, as on Windows; the \\r is left out{keeps}");
        }
    }

    fn take_answers(&mut self) -> anyhow::Result<()> {
        let unit = if self.source.is_some() { "line" } else { "message" };
        let (before, are_several) = (self.acknowledged(), self.destinations.len() > 1);
        self.destinations.iter_mut().try_for_each(|it| it.take_answers(unit, are_several))?;
        let after = self.acknowledged();
        if after != before {
            self.bar.set_position(after.size);
            self.bar.set_message(format!("{} acknowledged", after.messages));
        }
        Ok(())
    }

    /// Put as many lines into commands as may be in flight. If the pace is the limit, return when it allows the
    /// next line.
    fn send(&mut self) -> Option<Instant> {
        while !self.chunk.is_empty()
            && let Some(room @ 1..) = self.destinations.iter().map(Destination::room).min()
        {
            let mut count = self.batch.min(room);
            if let Some(pace) = &mut self.pace {
                let now = Instant::now();
                count = count.min(pace.allows(now));
                if count == 0 {
                    return Some(pace.next);
                }
            }
            let batch = self.take_batch(count);
            if let Some(pace) = &mut self.pace {
                pace.spend(batch.messages);
            }
            self.destinations.iter_mut().for_each(|it| it.send(batch.clone()));
        }
        None
    }

    /// Put at most `count` lines into one command.
    fn take_batch(&mut self, count: usize) -> Batch {
        let headers = self.headers.as_ref().map(HeaderBlock::headers);
        // Each message repeats the headers.
        let count = count.min(BATCH_SIZE / headers.map_or(0, |it| it.as_bytes().len()).max(1));
        let bodies = self.chunk.peek(count, BATCH_SIZE);
        let (messages, size) = (bodies.len(), bodies.clone().map(|body| body.len() + 1).sum());
        let mut command = Vec::with_capacity(size + 4 * messages);
        if let Some(headers) = headers {
            let published = Vec::from_iter(bodies.map(|body| Content { headers, body }.to_published()));
            put_command(&mut command, &self.topic, self.defer_ms, published.iter().map(Vec::as_slice));
        } else {
            put_command(&mut command, &self.topic, self.defer_ms, bodies);
        }
        Batch { command: command.into(), messages, size, through: self.chunk.remove(messages) }
    }

    /// After `separator`, say which line to continue from. Arguments are few enough to be given again.
    fn how_to_go_on(&self, separator: &str) -> String {
        if self.source.is_none() {
            return String::new();
        }
        format!(
            "{separator}line {} (lines after it that were on their way may have been stored, and would be twice)",
            first_unacknowledged(self.acknowledged().through)
        )
    }
}

/// Name the message behind the one that is acknowledged last, and how to continue with it.
fn first_unacknowledged(through: u64) -> String {
    format!("{} is the first that was not acknowledged: go on with --skip {through}", through + 1)
}

/// Wait until any of the destinations has made progress.
async fn progress(destinations: &mut [Destination]) -> anyhow::Result<()> {
    poll_fn(|cx| {
        let mut polled = destinations.iter_mut().map(|it| pin!(it.progress()).poll(cx));
        polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
    .await
}

/// Append the command that publishes `bodies`.
fn put_command<'a>(
    out: &mut Vec<u8>,
    topic: &TopicName,
    defer_ms: u64,
    bodies: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
) {
    match bodies.clone().next() {
        Some(body) if defer_ms > 0 => nsq::put_deferred_publish(out, topic.as_str(), defer_ms, body),
        Some(body) if bodies.len() == 1 => nsq::put_publish(out, topic.as_str(), body),
        _ => nsq::put_multi_publish(out, topic.as_str(), bodies),
    }
}

/// Spreads messages evenly over time.
struct Pace {
    interval: Duration,
    /// When the next message is due.
    next: Instant,
}

impl Pace {
    fn new(rate: f64, now: Instant) -> Self {
        // One message a day is slow enough for any use.
        let interval = Duration::from_secs_f64((1.0 / rate).min(86_400.0)).max(Duration::from_nanos(1));
        Self { interval, next: now }
    }

    /// How many messages may be sent now.
    fn allows(&mut self, now: Instant) -> usize {
        let Some(late) = now.checked_duration_since(self.next) else { return 0 };
        if late > CATCH_UP {
            self.next = now - CATCH_UP;
        }
        let late = late.min(CATCH_UP);
        usize::try_from(late.as_nanos() / self.interval.as_nanos()).unwrap_or(usize::MAX - 1) + 1
    }

    fn spend(&mut self, messages: usize) {
        self.next += self.interval.saturating_mul(u32::try_from(messages).unwrap_or(u32::MAX));
    }
}

#[cfg(test)]
mod tests;
