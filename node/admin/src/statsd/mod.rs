//! Figures for statsd, sent by UDP at regular intervals (PROTOCOL.md, "statsd").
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
use bruit_wire::Endpoint;
use quinn::{AsyncUdpSocket, udp::Transmit};
use tokio::time::{Instant, sleep_until, timeout};

use self::lines::Counters;
use crate::figures::{Sources, Wanted};

/// The datagrams of a pass are spread over the interval minus this, so that a pass ends before the next.
const REST: Duration = Duration::from_secs(1);
/// How long resolving statsd's address may take, and sending a datagram.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Send the figures until the node stops. Their names contain the node's address and `port`.
pub async fn run(figures: Sources, port: u16, exit: Exiting) {
    let (config, env) = (&figures.config.statsd, &figures.env);
    let Some(target) = &config.address else { return };
    let prefix = lines::prefix(&config.prefix, figures.config.broadcast_address(), port);
    let (mut counters, mut next) = (Counters::default(), Instant::now());
    let mut complained = false;
    loop {
        next += config.interval;
        tokio::select! {
            biased;
            () = exit.told() => return,
            () = sleep_until(next) => {}
        }
        let wanted = Wanted { ephemeral: !config.exclude_ephemeral, ..Wanted::numbers() };
        let topics = figures.topics(&wanted, |_| true).unwrap_or_default();
        let datagrams = lines::datagrams(&prefix, config.packet_size, &topics, config.memory, &mut counters);
        let sent = tokio::select! {
            biased;
            () = exit.told() => return,
            sent = send(env, target, &datagrams, config.interval.saturating_sub(REST)) => sent,
        };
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
async fn send(env: &Env, target: &Endpoint, datagrams: &[String], time: Duration) -> io::Result<()> {
    let to = resolve(env, target).await?;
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
