//! `bruit read`: print a topic's messages from a position, and keep that position in a file.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, bail};
use bruit_fetch::escaped;
use bruit_queues::messages::{
    message::{MESSAGES_MAX, Message},
    read::Reading,
    selection::SelectionInput,
};
use bruit_wire::TopicName;
use clap::Args;
use jiff::tz::TimeZone;
use tokio::time::sleep;

use crate::{
    client::{
        http::{self, Http},
        node::NodeArgs,
    },
    terminal::{
        exit::{IN_PART, NOT_FOUND, stop},
        table,
    },
};

/// The pause before a node that has not answered is asked again.
const RETRY: Duration = Duration::from_secs(1);
/// A longer position is sent as the body, since proxies limit URLs.
const SHORT_MAX: usize = 2_000;

/// Arguments of `bruit read`.
#[derive(Debug, Args)]
#[command(
    after_help = "Takes no message from any channel. The position is saved after its messages are printed, so a command that is \
    killed may print some again.\n\n\
    Exit codes: 0 done, 1 the node does not respond or refuses, 3 no node knows the topic, 4 messages of some nodes are missing or gone."
)]
pub struct ReadArgs {
    /// The topic
    topic: TopicName,
    /// Where to begin: first, a time such as -1h, or a position
    #[arg(long, value_name = "WHERE", default_value = "first", allow_hyphen_values = true)]
    from: String,
    /// Go on from the position in this file if it exists, and keep it up to date
    #[arg(long, value_name = "FILE")]
    position_file: Option<PathBuf>,
    /// End after N messages
    #[arg(short = 'n', value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Wait for new messages, and for a node that does not respond
    #[arg(short, long)]
    follow: bool,
    /// Print each message as a line of JSON, with its id, time and headers
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// Print messages until there are enough, or no more.
///
/// # Errors
/// The node cannot be reached or refuses, or the file cannot be used.
pub async fn read(args: &ReadArgs, output: &mut impl Write) -> anyhow::Result<ExitCode> {
    let (http, mut position) = (args.node.http(), args.start()?);
    let (mut left, mut has_lost, mut last_missing) = (args.count.unwrap_or(u64::MAX), false, Vec::new());
    while left > 0 {
        let reading = next(&http, args, &position, left).await?;
        if !table::write(output, lines(&reading.messages, args.json)?)
            .context("cannot write to standard output")?
        {
            break;
        }
        if let Some(file) = args.position_file.as_ref().filter(|_| reading.position != position) {
            save(file, &reading.position).with_context(|| format!("cannot write {}", file.display()))?;
        }

        let newly_missing = reading.missing.iter().filter(|it| !last_missing.contains(&it.at.node));
        reading
            .gone
            .iter()
            .chain(newly_missing)
            .for_each(|node| remark!("bruit: {} ({}) {}", node.at, node.at.node, node.why));
        last_missing = reading.missing.iter().map(|it| it.at.node).collect();
        has_lost |= !reading.gone.is_empty();
        if reading.messages.is_empty() && reading.gone.is_empty() && !args.follow {
            break;
        }
        (position, left) = (reading.position, left.saturating_sub(reading.messages.len() as u64));
    }
    Ok(if has_lost || !last_missing.is_empty() { IN_PART.into() } else { ExitCode::SUCCESS })
}

impl ReadArgs {
    /// What the first request has as `from`.
    fn start(&self) -> anyhow::Result<String> {
        if let Some(file) = &self.position_file {
            match fs::read_to_string(file) {
                Ok(text) if text.trim().is_empty() => {
                    bail!("{} is empty: delete it to begin at --from", file.display())
                }
                Ok(text) => return Ok(text.trim().to_owned()),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => bail!("cannot read {}: {error}", file.display()),
            }
        }
        // The node would take a time of day for one in UTC. What is no time is left to it.
        let typed = SelectionInput { from: Some(self.from.clone()), ..SelectionInput::default() };
        let from_ms =
            typed.read(crate::system::wall_ms(), &TimeZone::system()).ok().and_then(|it| it.from_ms);
        Ok(from_ms.filter(|ms| *ms > 0).map_or_else(|| self.from.clone(), |ms| ms.to_string()))
    }
}

async fn next(http: &Http, args: &ReadArgs, from: &str, left: u64) -> anyhow::Result<Reading> {
    let (topic, count, wait) =
        (escaped(args.topic.as_str()), left.min(MESSAGES_MAX as u64), if args.follow { "2s" } else { "0" });
    let target = format!("/read?topic={topic}&n={count}&wait={wait}");
    let mut has_said = false;
    loop {
        let answer = match from.len() > SHORT_MAX {
            true => http.post(&target, from.as_bytes()).await,
            false => http.post(&format!("{target}&from={}", escaped(from)), b"").await,
        };
        let why = match answer {
            Ok(answer) if answer.status == 400 => bail!("{}", answer.message()),
            Ok(answer) if answer.status >= 500 => answer.refusal(),
            Ok(answer) => {
                let document = answer
                    .json_if_known()?
                    .ok_or_else(|| stop(NOT_FOUND, format!("no node knows the topic {}", args.topic)))?;
                return http::read(&document, "reads a topic");
            }
            Err(error) => error,
        };
        if !args.follow {
            return Err(why);
        }
        if !std::mem::replace(&mut has_said, true) {
            remark!("bruit: {why:#}; trying again");
        }
        sleep(RETRY).await;
    }
}

fn lines(messages: &[Message], is_json: bool) -> anyhow::Result<Vec<u8>> {
    let mut text = Vec::new();
    for message in messages {
        text.extend(if is_json {
            serde_json::to_vec(message)?
        } else {
            message.bytes().context("the node has sent a message without a body")?
        });
        text.push(b'\n');
    }
    Ok(text)
}

/// Replace the file, so that a crash leaves the old position or the new one.
fn save(file: &Path, position: &str) -> io::Result<()> {
    let mut new = tempfile::NamedTempFile::new_in(
        file.parent().filter(|it| *it != Path::new("")).unwrap_or(Path::new(".")),
    )?;
    writeln!(new, "{position}")?;
    new.as_file().sync_all()?;
    new.persist(file).map(drop).map_err(|failed| failed.error)
}
