//! SRV records, which the C library's `getaddrinfo` does not look up.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, TYPE, header_buffer, rdata::RData};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time::timeout,
};

use super::SystemEntropy;
use crate::Entropy;

/// Time limit for one query.
const TIMEOUT: Duration = Duration::from_secs(2);
const DNS_PORT: u16 = 53;

/// Look up `name` as it is, then below each search domain. A `server` of the caller's has no search domains.
pub(super) async fn resolve(name: &str, server: Option<SocketAddr>) -> io::Result<Vec<(String, u16)>> {
    let mut names = vec![name.to_owned()];
    let mut servers = Vec::from_iter(server);
    if servers.is_empty() {
        let text = std::fs::read("/etc/resolv.conf").unwrap_or_default();
        let (system, _) = resolv_conf::Config::parse_with_errors(&text);
        servers.extend(
            system.get_nameservers_or_local().into_iter().map(|ip| SocketAddr::new(ip.into(), DNS_PORT)),
        );
        if !name.ends_with('.') {
            names.extend(system.get_last_search_or_domain().map(|domain| format!("{name}.{domain}")));
        }
    }
    let mut problem = "it has no SRV records".to_owned();
    for server in servers {
        for name in &names {
            match timeout(TIMEOUT, ask(server, name)).await.unwrap_or_else(|late| Err(late.into())) {
                Ok(targets) if targets.is_empty() => {}
                Ok(targets) => return Ok(targets),
                Err(error) => {
                    problem = format!("name server {server}: {error}");
                    break;
                }
            }
        }
    }
    Err(io::Error::other(problem))
}

async fn ask(server: SocketAddr, name: &str) -> io::Result<Vec<(String, u16)>> {
    let mut id = [0; 2];
    SystemEntropy.fill(&mut id);
    let mut query = Packet::new_query(u16::from_be_bytes(id));
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    let name = Name::new(name).map_err(io::Error::other)?;
    query.questions.push(Question::new(name, TYPE::SRV.into(), CLASS::IN.into(), false));
    let query = query.build_bytes_vec().map_err(io::Error::other)?;
    let mut reply = over_udp(server, &query).await?;
    if header_buffer::has_flags(&reply, PacketFlag::TRUNCATION).map_err(io::Error::other)? {
        reply = over_tcp(server, &query).await?;
    }
    Ok(targets(&Packet::parse(&reply).map_err(io::Error::other)?))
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
        if hosts.is_empty() {
            hosts.push(service.target.to_string());
        }
        targets.extend(hosts.into_iter().map(|host| (host, service.port)));
    }
    targets
}
