//! `bruit tail`: show the messages of topics beside their channels, or consume a channel and finish each message only
//! once it is printed.

mod confirm;
mod follow;

use std::{
    collections::BTreeMap,
    io::{self, Write},
    process::ExitCode,
    time::Duration,
};

use anyhow::{anyhow, bail};
use bruit_wire::{ChannelName, TopicName};
use clap::Args;

use super::consumer::{Behaviour, Consumer, FromArgs, Message};
use crate::{client::http::Http, operate::lookup, system::random_fraction};

/// How often to ask which nodes hold the topic.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);
/// Bytes to print at once, before the messages are finished.
const PAGE_SIZE: usize = 256 << 10;

/// Arguments of `bruit tail`.
#[derive(Debug, Args)]
#[command(
    after_help = "Shows the messages of all nodes and takes none: no channel misses anything. With --channel, the \
    command is a consumer instead: what it prints is finished, and no other consumer of that channel gets it.\n\n\
    Exit codes: 0 done, 1 the node does not respond, 3 no node knows the topic, 4 messages of some nodes are \
    missing."
)]
pub struct TailArgs {
    /// The topic. TOPIC/CHANNEL is short for --channel
    #[arg(required_unless_present = "topics")]
    topic: Option<TopicName>,
    /// A topic, as with nsq_tail; may be repeated
    #[arg(long = "topic", value_name = "TOPIC", hide_short_help = true)]
    topics: Vec<TopicName>,
    /// Print the last N messages and end; with --channel, end after N messages
    #[arg(short = 'n', value_name = "N", default_value_t = 0, hide_default_value = true)]
    count: u64,
    /// After the last N messages, go on with new ones
    #[arg(short, long, conflicts_with = "channel")]
    follow: bool,
    /// Wait for a topic that does not exist yet, and with -n until there are N messages
    #[arg(long, conflicts_with = "channel")]
    wait: bool,
    /// Only messages that meet a condition, such as 'json:/country = de'; may be repeated. -n looks at each node's last 1,000
    #[arg(long, value_name = "CONDITION", conflicts_with_all = ["channel", "classic"])]
    only: Vec<String>,
    /// Print `topic | message`
    #[arg(long)]
    print_topic: bool,
    /// Take the messages of this channel, created if missing, instead of only showing them
    #[arg(long, value_name = "NAME")]
    channel: Option<ChannelName>,
    /// Take them without asking, although others use the channel
    #[arg(long, requires = "channel")]
    yes: bool,
    #[command(flatten)]
    from: FromArgs,
    /// Consume a temporary channel if none is named, as nsq_tail does
    #[arg(long, hide = true)]
    classic: bool,
}

/// Print messages until there are enough.
///
/// # Errors
/// The node cannot be reached, refuses, or has gone away.
pub async fn tail(args: &TailArgs, output: &mut impl Write) -> anyhow::Result<ExitCode> {
    let mut creations = BTreeMap::new();
    let channel = match (&args.channel, args.from.http()) {
        (None, _) if args.classic => own_channel()?,
        (None, Some(http)) => return follow::follow(&http, args, output).await,
        (None, None) => bail!(
            "--nsqd-tcp-address names a port for clients, and messages are shown over HTTP: name the node with --node, \
             or a channel to consume with --channel"
        ),
        (Some(channel), http) => {
            if let Some(http) = http.filter(|_| !args.classic) {
                creations = confirm::ask(&http, args, channel).await?;
            }
            channel.clone()
        }
    };
    consume(args, &channel, creations, output).await?;
    Ok(ExitCode::SUCCESS)
}

impl TailArgs {
    fn topics(&self) -> impl Iterator<Item = &TopicName> {
        self.topic.iter().chain(&self.topics)
    }
}

/// Print messages of `channel` until there are enough or the connection ends. Each of the `creations` is said once its topic is
/// subscribed to.
async fn consume(
    args: &TailArgs,
    channel: &ChannelName,
    creations: BTreeMap<TopicName, String>,
    output: &mut impl Write,
) -> anyhow::Result<()> {
    let topics: Vec<&TopicName> = args.topics().collect();
    // With a single source, its loss ends the command.
    let gives_up = args.from.is_one_node() && topics.len() == 1;
    if let [lookup] = &args.from.lookups()[..] {
        ask(lookup, &topics).await?;
    }
    let behaviour = Behaviour { look: LOOKUP_INTERVAL, gives_up, turns: false, headers: false };
    let mut consumer = Consumer::start(&args.from, channel, "bruit-tail", behaviour).await?;
    let mut left = if args.count == 0 { u64::MAX } else { args.count };
    consumer.pace.limit(left);
    consumer.remarks.lock().extend(creations);
    topics.into_iter().for_each(|topic| consumer.subscribe(topic.clone()));
    while left > 0 {
        // The consumer ends only when it gives up.
        let Some(message) = consumer.next().await else { break };
        let (mut page, mut text) = (Vec::new(), Vec::new());
        let mut next = Some(message);
        while let Some(message) = next {
            if args.print_topic {
                text.extend_from_slice(format!("{} | ", message.topic).as_bytes());
            }
            text.extend_from_slice(&message.body);
            text.push(b'\n');
            page.push(message);
            let is_full = page.len() as u64 == left || text.len() >= PAGE_SIZE;
            next = if is_full { None } else { consumer.next_ready() };
        }
        if let Err(error) = output.write_all(&text).and_then(|()| output.flush()) {
            // Messages that the reader did not see are delivered to another consumer.
            consumer.abandon();
            return match error.kind() {
                io::ErrorKind::BrokenPipe => Ok(()),
                _ => Err(anyhow!("cannot write to standard output: {error}")),
            };
        }
        left -= page.len() as u64;
        consumer.pace.limit(left);
        page.into_iter().for_each(Message::finish);
    }
    consumer.close().await
}

/// Ask a lookup once, so that a wrong address ends the command, and name the topics that no node holds yet.
async fn ask(lookup: &Http, topics: &[&TopicName]) -> anyhow::Result<()> {
    for topic in topics {
        let found = lookup::lookup(lookup, topic).await?;
        if found.iter().flat_map(|it| lookup::producers(lookup, it)).next().is_none() {
            remark!("bruit: no node has the topic {topic} now; waiting for one");
        }
    }
    Ok(())
}

/// A channel that almost certainly no other tail uses.
fn own_channel() -> anyhow::Result<ChannelName> {
    let random = (random_fraction() * 1e6) as u32;
    Ok(ChannelName::new(&format!("tail{random:06}#ephemeral"))?)
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use bruit_wire::{
        MessageId,
        nsq::{self, CLOSE_WAIT_FRAME, OK_FRAME},
    };
    use bytes::BytesMut;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        sync::mpsc,
    };

    use super::*;
    use crate::fake_node::FakeNode;

    #[derive(Clone, Default)]
    struct Captured(Arc<Mutex<Vec<u8>>>);

    impl Write for Captured {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    struct ClosedPipe;

    impl Write for ClosedPipe {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::BrokenPipe.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    pub(crate) fn parsed(flags: &[&str]) -> TailArgs {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            args: TailArgs,
        }
        let line: Line = clap::Parser::try_parse_from(["tail"].iter().chain(flags)).unwrap();
        line.args
    }

    fn args(node: &FakeNode, flags: &[&str]) -> TailArgs {
        let address = node.address.to_string();
        parsed(&[&["t", "--channel", "c", "--nsqd-tcp-address", address.as_str()], flags].concat())
    }

    fn message(sequence: u64, body: &[u8]) -> BytesMut {
        let mut frame = BytesMut::new();
        nsq::put_message(&mut frame, 0, 1, MessageId::new(0, sequence), body);
        frame
    }

    async fn expect(stream: &mut (impl AsyncReadExt + Unpin), expected: &[u8]) {
        let mut received = vec![0; expected.len()];
        stream.read_exact(&mut received).await.unwrap();
        assert_eq!(received, expected, "{}", String::from_utf8_lossy(&received));
    }

    #[tokio::test]
    async fn messages_are_finished_once_printed_and_never_more_asked_for_than_wanted() {
        let node = FakeNode::start().await;
        let captured = Captured::default();
        let served = async {
            let mut stream = node.accept().await;
            expect(&mut stream, b"SUB t c\n").await;
            stream.write_all(&OK_FRAME).await.unwrap();
            expect(&mut stream, b"RDY 2\n").await;
            stream.write_all(&message(1, b"one")).await.unwrap();
            expect(&mut stream, b"RDY 1\nFIN 0000000000000001\n").await;
            assert_eq!(*captured.0.lock().unwrap(), b"t | one\n");
            stream.write_all(&message(2, b"two\0")).await.unwrap();
            expect(&mut stream, b"RDY 0\nFIN 0000000000000002\nCLS\n").await;
            stream.write_all(&CLOSE_WAIT_FRAME).await.unwrap();
        };
        let (args, mut printed) = (args(&node, &["-n", "2", "--print-topic"]), captured.clone());
        let (outcome, ()) = tokio::join!(tail(&args, &mut printed), served);
        assert_eq!(outcome.unwrap(), ExitCode::SUCCESS);
        assert_eq!(*captured.0.lock().unwrap(), b"t | one\nt | two\0\n");
    }

    #[tokio::test]
    async fn a_reader_that_goes_away_ends_it_without_finishing_what_it_did_not_see() {
        let node = FakeNode::start().await;
        let (left, mut leaving) = mpsc::channel::<Vec<u8>>(1);
        let served = async {
            let mut stream = node.accept().await;
            expect(&mut stream, b"SUB t c\n").await;
            stream.write_all(&OK_FRAME).await.unwrap();
            stream.write_all(&message(1, b"one")).await.unwrap();
            let mut rest = Vec::new();
            let _ = stream.read_to_end(&mut rest).await;
            left.send(rest).await.unwrap();
        };
        let args = args(&node, &[]);
        let mut captured = ClosedPipe;
        let (outcome, ()) = tokio::join!(tail(&args, &mut captured), served);
        assert_eq!(outcome.unwrap(), ExitCode::SUCCESS);
        assert_eq!(leaving.recv().await.unwrap(), b"RDY 200\n");
    }

    #[tokio::test]
    async fn a_node_that_closes_is_an_error() {
        let node = FakeNode::start().await;
        let served = async {
            let mut stream = node.accept().await;
            expect(&mut stream, b"SUB t c\n").await;
            stream.write_all(&OK_FRAME).await.unwrap();
            expect(&mut stream, b"RDY 200\n").await;
        };
        let (args, mut printed) = (args(&node, &[]), Captured::default());
        let (outcome, ()) = tokio::join!(tail(&args, &mut printed), served);
        assert!(outcome.unwrap_err().to_string().contains("the node closed it"));
    }

    #[test]
    fn a_channel_of_its_own_is_named_as_nsq_tail_names_it() {
        let channel = own_channel().unwrap();
        assert!(channel.is_ephemeral());
        let digits = channel.as_str().strip_prefix("tail").and_then(|rest| rest.strip_suffix("#ephemeral"));
        assert!(digits.unwrap().len() == 6 && digits.unwrap().bytes().all(|byte| byte.is_ascii_digit()));
    }
}
