//! SRV records, which the C library's `getaddrinfo` does not look up.
//!
//! `hickory-resolver` would replace this file, but even with its fewest features it adds 43 crates and 41 s of CPU to a cold
//! development build of about 300 s.

use std::{
    collections::VecDeque,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6},
    time::Duration,
};

use resolv_conf::{Config, ScopedIp};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer, rdata::RData};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket, lookup_host},
    time::timeout,
};

use super::platform::Platform;

/// Time limit for one query.
const TIMEOUT: Duration = Duration::from_secs(2);
const DNS_PORT: u16 = 53;

/// Look up `name` as it is and below each search domain. A `server` of the caller's has no search domains.
pub(super) async fn resolve(name: &str, server: Option<SocketAddr>) -> io::Result<Vec<(String, u16)>> {
    let (servers, names) = match server {
        Some(server) => (vec![server], vec![name.to_owned()]),
        None => {
            let text = std::fs::read("/etc/resolv.conf").unwrap_or_default();
            let (system, _) = Config::parse_with_errors(&text);
            (system.get_nameservers_or_local().iter().map(name_server).collect(), candidates(name, &system))
        }
    };
    let mut problem = "it has no SRV records".to_owned();
    let mut turns: VecDeque<_> = servers.into_iter().map(|server| (server, names.iter())).collect();
    while let Some((server, mut names)) = turns.pop_front() {
        while let Some(name) = names.next() {
            match timeout(TIMEOUT, ask(server, name)).await.unwrap_or_else(|late| Err(late.into())) {
                Ok(targets) if targets.is_empty() => {}
                Ok(targets) => return Ok(with_local_names(targets).await),
                Err(error) => {
                    problem = format!("name server {server}: {error}");
                    // The server may be down, or only lack an upstream for this name. It gets the rest after the others.
                    turns.push_back((server, names));
                    break;
                }
            }
        }
    }
    Err(io::Error::other(problem))
}

/// The names to ask for, in the order of resolv.conf(5).
fn candidates(name: &str, system: &Config) -> Vec<String> {
    if name.ends_with('.') {
        return vec![name.to_owned()];
    }
    let mut names: Vec<_> =
        system.get_last_search_or_domain().map(|domain| format!("{name}.{domain}")).collect();
    let is_first = name.matches('.').count() >= system.ndots as usize;
    names.insert(if is_first { 0 } else { names.len() }, name.to_owned());
    names
}

/// The address of a name server. A link-local one is usable only with its zone: an interface, by name or by number.
fn name_server(ip: &ScopedIp) -> SocketAddr {
    let ScopedIp::V6(ip, Some(zone)) = ip else { return SocketAddr::new(ip.into(), DNS_PORT) };
    let by_name = || Platform::NATIVE.interface_index(zone);
    SocketAddrV6::new(*ip, DNS_PORT, 0, zone.parse().ok().or_else(by_name).unwrap_or(0)).into()
}

/// Take the final dot from targets that have no address with it. The C library finds no such name in `/etc/hosts`.
async fn with_local_names(mut targets: Vec<(String, u16)>) -> Vec<(String, u16)> {
    let check = async {
        for (host, port) in targets.iter_mut().filter(|(host, _)| host.ends_with('.')) {
            if lookup_host((host.as_str(), *port)).await.is_err() {
                host.pop();
            }
        }
    };
    // Those that were not checked in time stay absolute.
    let _ = timeout(TIMEOUT, check).await;
    targets
}

async fn ask(server: SocketAddr, name: &str) -> io::Result<Vec<(String, u16)>> {
    let mut id = [0; 2];
    Platform::NATIVE.fill_randomly(&mut id);
    let mut query = Packet::new_query(u16::from_be_bytes(id));
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    let name = Name::new(name).map_err(io::Error::other)?;
    query.questions.push(Question::new(name, TYPE::SRV.into(), CLASS::IN.into(), false));
    let query = query.build_bytes_vec().map_err(io::Error::other)?;
    let mut reply = over_udp(server, &query).await?;
    if header_buffer::has_flags(&reply, PacketFlag::TRUNCATION).map_err(io::Error::other)? {
        reply = over_tcp(server, &query).await?;
    }
    let reply = Packet::parse(&reply).map_err(io::Error::other)?;
    match reply.rcode() {
        RCODE::NoError | RCODE::NameError => Ok(targets(&reply)),
        RCODE::ServerFailure => Err(io::Error::other("it responds with SERVFAIL")),
        RCODE::Refused => Err(io::Error::other("it responds with REFUSED")),
        other => Err(io::Error::other(format!("it responds with {other:?}"))),
    }
}

async fn over_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    const HEADER_LEN: usize = 12;
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    loop {
        let mut reply = Vec::with_capacity(4096);
        // A reply begins with the id of its query.
        if socket.recv_buf(&mut reply).await? >= HEADER_LEN && reply.get(..2) == query.get(..2) {
            return Ok(reply);
        }
    }
}

async fn over_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let len = u16::try_from(query.len()).map_err(io::Error::other)?;
    stream.write_all(&[&len.to_be_bytes(), query].concat()).await?;
    let mut reply = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut reply).await?;
    Ok(reply)
}

/// The targets, by address where the reply includes one: only that server may know their names.
fn targets(reply: &Packet<'_>) -> Vec<(String, u16)> {
    /// Addresses taken for each target.
    const ADDRESSES_MAX: usize = 4;
    let mut targets = Vec::new();
    for answer in &reply.answers {
        let RData::SRV(service) = &answer.rdata else { continue };
        let records = reply.additional_records.iter().filter(|record| record.name == service.target);
        let addresses = records.filter_map(|record| match &record.rdata {
            RData::A(a) => Some(Ipv4Addr::from(a.address).to_string()),
            RData::AAAA(aaaa) => Some(Ipv6Addr::from(aaaa.address).to_string()),
            _ => None,
        });
        let mut hosts: Vec<String> = addresses.take(ADDRESSES_MAX).collect();
        // A target is an absolute name: without the dot, a search domain could capture it. The root means "no service".
        if hosts.is_empty() && !service.target.get_labels().is_empty() {
            hosts.push(format!("{}.", service.target));
        }
        targets.extend(hosts.into_iter().map(|host| (host, service.port)));
    }
    targets
}
