//! Figures for statsd, sent by UDP at regular intervals (protocol.md, "statsd").
//!
//! `lines` formats the figures, and the task here sends them. Nothing waits for statsd: what cannot be sent is
//! dropped.

mod lines;

use std::{
    future::poll_fn,
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bruit_env::{Env, exit::Exiting};
use bruit_parts::{NodeParts, stats::Wanted};
use bruit_wire::Endpoint;
use quinn::{AsyncUdpSocket, udp::Transmit};
use tokio::time::{Instant, sleep_until, timeout};

use self::lines::Counters;
use crate::figures::series::folded;

/// The datagrams of a pass are spread over the interval minus this, so that a pass ends before the next.
const REST: Duration = Duration::from_secs(1);
/// How long resolving statsd's address may take, and sending a datagram.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Largest payload that fits the smallest MTU of IPv6. The socket does not fragment, and drops larger ones silently.
const REMOTE_PACKET_MAX: usize = 1232;
/// Largest payload on loopback.
const LOCAL_PACKET_MAX: usize = 65_000;

/// Send the figures to statsd, if there is one, until the node stops. Call this before clients are served.
///
/// `host` names the node in them, as in nsqd: it is `--broadcast-address`, or else the host name.
pub fn start(figures: &NodeParts, host: &str, http_port: u16, exit: &Exiting) {
    let config = &figures.config;
    let Some(target) = config.statsd.address.clone() else { return };
    let port = config.broadcast_http_port.unwrap_or(http_port);
    let prefix = lines::prefix(&config.statsd.prefix, host, port);
    // Counts survive a restart, and statsd has had those. A pass that is not sent sets the baseline.
    let mut counters = Counters::default();
    pass(figures, &prefix, usize::MAX, &mut counters);
    figures.env.spawn_until(exit, run(figures.clone(), target, prefix, counters));
}

/// The datagrams for what has happened since `counters` were taken.
fn pass(figures: &NodeParts, prefix: &str, packet_max: usize, counters: &mut Counters) -> Vec<String> {
    let config = &figures.config.statsd;
    let wanted = Wanted { ephemeral: !config.exclude_ephemeral, ..Wanted::numbers() };
    let topics = Vec::from_iter(figures.topics(&wanted, |_| true).into_iter().flatten().map(folded));
    let pushes = figures.watch.pushes.figures();
    lines::datagrams(prefix, config.packet_size.min(packet_max), (&topics, &pushes), config.memory, counters)
}

async fn run(figures: NodeParts, target: Endpoint, prefix: String, mut counters: Counters) {
    let (config, env) = (&figures.config.statsd, &figures.env);
    let mut next = Instant::now();
    let mut complained = false;
    loop {
        next += config.interval;
        sleep_until(next).await;
        let sending = async {
            let to = resolve(env, &target).await?;
            let packet_max = if to.ip().is_loopback() { LOCAL_PACKET_MAX } else { REMOTE_PACKET_MAX };
            let datagrams = pass(&figures, &prefix, packet_max, &mut counters);
            send(env, to, &datagrams, config.interval.saturating_sub(REST)).await
        };
        let sent = sending.await;
        if let Err(error) = &sent
            && !complained
        {
            tracing::warn!(address = %target, "nothing can be sent to statsd: {error}");
        }
        complained = sent.is_err();
        // After a pass that took longer than the interval, do not catch up.
        if Instant::now() > next + config.interval {
            next = Instant::now();
        }
    }
}

/// Send datagrams, spread over `time`.
async fn send(env: &Env, to: SocketAddr, datagrams: &[String], time: Duration) -> io::Result<()> {
    let any = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = env.net.bind_udp(SocketAddr::new(any, 0)).await?;
    let pause = time / u32::try_from(datagrams.len().max(1)).unwrap_or(u32::MAX);
    let began = Instant::now();
    for (at, datagram) in (0..).zip(datagrams) {
        send_one(&socket, to, datagram.as_bytes()).await?;
        sleep_until(began + pause * (at + 1)).await;
    }
    Ok(())
}

async fn resolve(env: &Env, target: &Endpoint) -> io::Result<SocketAddr> {
    let found = timeout(TIMEOUT, env.net.resolve(target.host(), target.port())).await;
    let found = found.map_err(|_| io::Error::other("its address cannot be found in time"))??;
    found.first().copied().ok_or_else(|| io::Error::other("its name has no address"))
}

async fn send_one(socket: &Arc<dyn AsyncUdpSocket>, to: SocketAddr, contents: &[u8]) -> io::Result<()> {
    let transmit = Transmit { destination: to, ecn: None, contents, segment_size: None, src_ip: None };
    let mut poller = Arc::clone(socket).create_io_poller();
    let sending = async {
        loop {
            match socket.try_send(&transmit) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    poll_fn(|cx| poller.as_mut().poll_writable(cx)).await?;
                }
                done => return done,
            }
        }
    };
    timeout(TIMEOUT, sending).await.map_err(|_| io::Error::other("no room to send"))?
}
