//! `bruit to-file`: write the messages of topics to files, and finish each message only once it is on disk.

mod file;
mod names;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use anyhow::{anyhow, bail};
use bruit_wire::{ChannelName, TopicName, parse_duration, parse_size};
use clap::Args;
use regex::Regex;
use tokio::{
    select,
    signal::unix::SignalKind,
    time::{Instant, MissedTickBehavior, interval, sleep_until},
};

use self::{file::TopicFile, names::Names};
use super::consumer::{Behaviour, Consumer, FromArgs, Message};
use crate::{
    client::http::{Http, TimeoutArgs},
    system::{StopSignals, listen_for},
};

/// Arguments of `bruit to-file`.
#[derive(Debug, Args)]
#[command(
    after_help = "Each message is a line. It is finished once its file is synced: every --sync-interval, \
    when --max-in-flight messages are waiting, before the node would time it out, and at the end of a file. Existing files are never \
    overwritten.\nA node that you name as the source brings the messages of its whole mesh.\nSIGHUP ends all files. SIGTERM and SIGINT end the command once everything is synced. If a \
    file cannot be written, the exit code is 1, and messages that were not synced are delivered again."
)]
pub struct ToFileArgs {
    /// A topic; may be repeated
    #[arg(long = "topic", value_name = "TOPIC")]
    topics: Vec<TopicName>,
    /// Also every topic of the mesh that matches
    #[arg(long, value_name = "REGEX")]
    topic_pattern: Option<Regex>,
    /// How often to ask for topics
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_duration, hide_short_help = true)]
    topic_refresh: Duration,
    /// The channel
    #[arg(long, value_name = "NAME", default_value = "nsq_to_file")]
    channel: ChannelName,
    /// Directory for finished files
    #[arg(long, value_name = "DIR", default_value = "/tmp")]
    output_dir: PathBuf,
    /// Directory for unfinished files, on the same file system; by default --output-dir
    #[arg(long, value_name = "DIR", hide_short_help = true)]
    work_dir: Option<PathBuf>,
    #[command(flatten)]
    naming: names::NamingArgs,
    /// Compress with gzip
    #[arg(long)]
    gzip: bool,
    /// Compression level, from 1 to 9
    #[arg(
        long,
        value_name = "N",
        default_value_t = 6,
        value_parser = clap::value_parser!(u32).range(1..=9),
        hide_short_help = true
    )]
    gzip_level: u32,
    /// Do not create files without messages
    #[arg(long, hide_short_help = true)]
    skip_empty_files: bool,
    /// Begin a new file after this size, such as 100MiB; 0 means no limit
    #[arg(long, value_name = "SIZE", default_value = "0", value_parser = parse_size)]
    rotate_size: u64,
    /// Begin a new file after this long; 0s means no limit
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = parse_duration)]
    rotate_interval: Duration,
    /// Sync at least this often
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration, hide_short_help = true)]
    sync_interval: Duration,
    #[command(flatten)]
    from: FromArgs,
    #[command(flatten)]
    timeouts: TimeoutArgs,
    /// Accepted for nsq_to_file's sake: only problems are logged
    #[arg(long, hide = true)]
    log_level: Option<String>,
    /// Likewise
    #[arg(long, hide = true)]
    log_prefix: Option<String>,
}

/// Write messages until a signal arrives.
///
/// # Errors
/// Invalid flags, or a file that cannot be written.
pub async fn run(args: &ToFileArgs) -> anyhow::Result<ExitCode> {
    if args.topics.is_empty() && args.topic_pattern.is_none() {
        bail!("name a topic with --topic, or several with --topic-pattern");
    }
    if args.topic_pattern.is_some() && args.from.catalogues().is_empty() {
        bail!("--topic-pattern needs --node or --lookupd-http-address, which know the topics");
    }
    args.timeouts.apply();
    let mut files = Files::new(args)?;
    let mut consumer = Consumer::start(&args.from, &args.channel, "nsq_to_file", Behaviour::SERVICE).await?;
    let mut stop = StopSignals::listen()?;
    let mut hang_up = listen_for(SignalKind::hangup())?;
    let ticks = |period: Duration| {
        let mut ticks = interval(period.max(Duration::from_millis(10)));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks
    };
    let (mut sync, mut refresh) = (ticks(args.sync_interval), ticks(args.topic_refresh));
    for topic in &args.topics {
        files.subscribe(&consumer, topic.clone())?;
    }
    let pace = Arc::clone(&consumer.pace);
    loop {
        let seen = pace.changes();
        // Nodes deliver nothing more until these messages are finished.
        if files.unsynced.len() as u64 >= pace.least() {
            files.sync_all()?;
        }
        select! {
            biased;
            _ = stop.next() => break,
            _ = hang_up.recv() => files.end_all()?,
            _ = sync.tick() => files.sync_all()?,
            () = sleep_until(files.sync_by), if !files.unsynced.is_empty() => files.sync_all()?,
            _ = refresh.tick(), if args.topic_pattern.is_some() => {
                for topic in matching(args).await {
                    files.subscribe(&consumer, topic)?;
                }
            }
            message = consumer.next() => match message {
                Some(message) => files.write(message)?,
                None => break,
            },
            () = pace.changed_after(seen) => {}
        }
    }
    files.end_all()?;
    drop(files);
    consumer.close().await.map(|()| ExitCode::SUCCESS)
}

/// Ask for the topics that match the pattern.
async fn matching(args: &ToFileArgs) -> BTreeSet<TopicName> {
    let mut found = BTreeSet::new();
    let Some(pattern) = &args.topic_pattern else { return found };
    for http in args.from.catalogues() {
        match topics(&http).await {
            Ok(topics) => found.extend(topics.into_iter().filter(|topic| pattern.is_match(topic.as_str()))),
            Err(error) => remark!("bruit: {error:#}; asking again"),
        }
    }
    found
}

async fn topics(http: &Http) -> anyhow::Result<Vec<TopicName>> {
    let answer = http.json("/topics").await?;
    let topics = answer["topics"].as_array().ok_or_else(|| anyhow!("{} names no topics", http.address()))?;
    Ok(topics.iter().filter_map(|topic| TopicName::new(topic.as_str()?).ok()).collect())
}

/// The files of all topics, and their unfinished messages.
struct Files<'a> {
    args: &'a ToFileArgs,
    names: Names,
    open: BTreeMap<TopicName, TopicFile<'a>>,
    /// Messages that are written but not synced.
    unsynced: Vec<Message>,
    /// When the most urgent of them has to be finished.
    sync_by: Instant,
}

impl<'a> Files<'a> {
    fn new(args: &'a ToFileArgs) -> anyhow::Result<Self> {
        let numbered = args.gzip
            || args.rotate_size > 0
            || !args.rotate_interval.is_zero()
            || args.work_dir.as_ref().is_some_and(|work| *work != args.output_dir);
        let names = Names::new(&args.naming, numbered, args.gzip)?;
        Ok(Self { args, names, open: BTreeMap::new(), unsynced: Vec::new(), sync_by: Instant::now() })
    }

    fn subscribe(&mut self, consumer: &Consumer, topic: TopicName) -> anyhow::Result<()> {
        if self.open.contains_key(&topic) {
            return Ok(());
        }
        let mut file = TopicFile::new(self.args, self.names.of(&topic));
        if !self.args.skip_empty_files {
            file.open()?;
        }
        self.open.insert(topic.clone(), file);
        consumer.subscribe(topic);
        Ok(())
    }

    fn write(&mut self, message: Message) -> anyhow::Result<()> {
        if self.open.get(&message.topic).is_some_and(TopicFile::is_over) {
            self.sync_all()?;
        }
        let file = self.open.get_mut(&message.topic).ok_or_else(|| anyhow!("a topic that nobody wanted"))?;
        file.write(&message.body)?;
        if self.unsynced.is_empty() || message.answer_by < self.sync_by {
            self.sync_by = message.answer_by;
        }
        self.unsynced.push(message);
        Ok(())
    }

    /// Sync all files, then finish the messages in them.
    fn sync_all(&mut self) -> anyhow::Result<()> {
        for file in self.open.values_mut() {
            file.sync()?;
        }
        for message in self.unsynced.drain(..) {
            message.finish();
        }
        for file in self.open.values_mut() {
            if file.is_over() {
                file.end()?;
            }
            if !self.args.skip_empty_files {
                file.open()?;
            }
        }
        Ok(())
    }

    fn end_all(&mut self) -> anyhow::Result<()> {
        for file in self.open.values_mut() {
            file.sync()?;
            file.end()?;
        }
        for message in self.unsynced.drain(..) {
            message.finish();
        }
        Ok(())
    }
}
