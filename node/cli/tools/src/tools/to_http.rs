//! `bruit to-http`: send the messages of topics to HTTP servers.

use std::{process::ExitCode, sync::Arc, time::Duration};

use ::http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, header::CONTENT_TYPE};
use anyhow::{Context, bail};
use bruit_fetch::{Bounds, HttpServer, escaped};
use bruit_wire::{ChannelName, TopicName, parse_duration};
use bytes::Bytes;
use clap::Args;

use super::{
    consumer::{Behaviour, Consumer, FromArgs, Message, forward},
    upstreams::{Mode, Upstreams},
};
use crate::{
    client::http::{self, Http},
    system::random_fraction,
};

/// Arguments of `bruit to-http`.
#[derive(Debug, Args)]
#[command(
    after_help = "A message is finished once a server has responded with 2xx (200 for GET). Otherwise it is \
    delivered again, and the command slows down for a while, unless --consumer-opt says max_backoff_duration,0. \
    The certificate of an https server must come \
    from a CA in --tls-ca-file or known to the system; the token is not sent to these servers.\n\
    A node that you name as the source brings the messages of its whole mesh.\n\
    SIGTERM and SIGINT end the command once the open requests are finished."
)]
pub struct ToHttpArgs {
    /// The topic; may be repeated
    #[arg(long = "topic", value_name = "TOPIC", required = true)]
    topics: Vec<TopicName>,
    /// The channel
    #[arg(long, value_name = "NAME", default_value = "nsq_to_http")]
    channel: ChannelName,
    /// URL to POST messages to; may be repeated
    #[arg(long, value_name = "URL")]
    post: Vec<String>,
    /// URL to GET, with %s for the message; may be repeated
    #[arg(long, value_name = "URL", conflicts_with = "post")]
    get: Vec<String>,
    /// Content-Type of the messages
    #[arg(long, value_name = "TYPE", default_value = "application/octet-stream", hide_short_help = true)]
    content_type: String,
    /// A header; may be repeated, also with the same name. Content-Type replaces --content-type
    #[arg(long, value_name = "NAME: VALUE")]
    header: Vec<String>,
    /// How to choose among several URLs
    #[arg(long, value_enum, default_value = "hostpool", hide_short_help = true)]
    mode: Mode,
    /// Share of messages to send, from 0 to 1; the others are finished unsent
    #[arg(long, value_name = "SHARE", default_value_t = 1.0, hide_short_help = true)]
    sample: f64,
    /// Most requests at a time
    #[arg(short = 'n', value_name = "N", default_value_t = 100)]
    count: usize,
    /// Report progress after every N messages; 0 means never
    #[arg(long, value_name = "N", default_value_t = 250, hide_short_help = true)]
    status_every: u64,
    /// How long a connection may take
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_duration, hide_short_help = true)]
    http_client_connect_timeout: Duration,
    /// How long a response may take
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = parse_duration, hide_short_help = true)]
    http_client_request_timeout: Duration,
    #[command(flatten)]
    from: FromArgs,
}

/// Send messages until a signal arrives.
///
/// # Errors
/// Invalid flags.
pub async fn run(args: &ToHttpArgs) -> anyhow::Result<ExitCode> {
    let sender = Arc::new(Sender::new(args)?);
    let consumer = Consumer::start(&args.from, &args.channel, "nsq_to_http", Behaviour::SERVICE).await?;
    let send = |message| Arc::clone(&sender).send(message);
    forward(consumer, &args.topics, args.count.max(1), args.status_every, send).await
}

/// Where messages go, and how.
struct Sender {
    targets: Vec<Target>,
    upstreams: Upstreams,
    gets: bool,
    headers: HeaderMap,
    sample: f64,
    bounds: Bounds,
    requeued_for: Duration,
}

struct Target {
    http: Http,
    /// The path and query; for GET, with a placeholder for the message.
    path: String,
}

impl Sender {
    fn new(args: &ToHttpArgs) -> anyhow::Result<Self> {
        let gets = !args.get.is_empty();
        let urls = if gets { &args.get } else { &args.post };
        if urls.is_empty() {
            bail!("name a URL with --post or --get");
        }
        if !(0.0..=1.0).contains(&args.sample) {
            bail!("--sample is {}: write something from 0 to 1", args.sample);
        }
        let mut headers = HeaderMap::new();
        for header in &args.header {
            let (name, value) = header.split_once(':').unwrap_or_default();
            let named = HeaderName::try_from(name.trim())
                .ok()
                .zip(HeaderValue::from_bytes(value.trim().as_bytes()).ok());
            let (name, value) = named.with_context(|| format!("--header {header:?}: write NAME: VALUE"))?;
            headers.append(name, value);
        }
        if !gets {
            let kind = HeaderValue::from_bytes(args.content_type.as_bytes())
                .context("--content-type cannot be sent")?;
            headers.entry(CONTENT_TYPE).or_insert(kind);
        }
        let targets: anyhow::Result<Vec<Target>> = urls.iter().map(|url| Target::parse(url, gets)).collect();
        Ok(Self {
            upstreams: Upstreams::new(args.mode, urls.len()),
            targets: targets?,
            gets,
            headers,
            sample: args.sample,
            requeued_for: args.from.requeue_delay()?,
            bounds: Bounds {
                connect: args.http_client_connect_timeout,
                answer: args.http_client_request_timeout,
                ..http::NODE_BOUNDS
            },
        })
    }

    /// Send a message to its destinations, then finish or requeue it.
    async fn send(self: Arc<Self>, message: Message) {
        if self.sample < 1.0 && random_fraction() >= self.sample {
            return message.finish();
        }
        let is_taken =
            self.upstreams.deliver(|place| self.request(&self.targets[place], &message.body)).await;
        if is_taken { message.finish() } else { message.requeue(self.requeued_for) }
    }

    async fn request(&self, target: &Target, body: &Bytes) -> anyhow::Result<()> {
        let http = &target.http;
        let mut request = if self.gets {
            let path = target.path.replacen("%s", &escaped(body), 1);
            Request::get(path).body(Bytes::new())?
        } else {
            Request::post(&target.path).body(body.clone())?
        };
        *request.headers_mut() = self.headers.clone();
        let status = http.ask(request, self.bounds).await?.status();
        let is_good = if self.gets { status == StatusCode::OK } else { status.is_success() };
        if !is_good {
            bail!("the server at {} responded with {}", http.address(), status.as_u16());
        }
        Ok(())
    }
}

impl Target {
    fn parse(url: &str, gets: bool) -> anyhow::Result<Self> {
        if gets && url.matches("%s").count() != 1 {
            bail!("--get {url:?}: write %s once, where the message is to be");
        }
        let found = HttpServer::parse(url);
        let (server, path) = found.with_context(|| {
            format!("{url:?} is not a valid URL: write http://host/path or https://host/path")
        })?;
        Ok(Self { http: Http::stranger(server), path })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_taken_apart() {
        let parse =
            |url: &str, gets| Target::parse(url, gets).map(|t| (t.http.address().to_string(), t.path));
        let parsed = |url: &str, gets| parse(url, gets).unwrap();
        assert_eq!(parsed("http://a", false), ("a:80".to_owned(), "/".to_owned()));
        assert_eq!(parsed("http://a:81/x?y=1", false), ("a:81".to_owned(), "/x?y=1".to_owned()));
        assert_eq!(parsed("http://[::1]:81?m=%s", true), ("[::1]:81".to_owned(), "/?m=%s".to_owned()));
        assert_eq!(parsed("https://a/x", false), ("a:443".to_owned(), "/x".to_owned()));
        for (url, gets) in [("ftp://a", false), ("a:80", false), ("http://a", true), ("http://a/ b", false)] {
            assert!(parse(url, gets).is_err(), "{url}");
        }
    }
}
