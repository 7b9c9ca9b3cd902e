//! The rule of every port: **a client without a valid token is served only from an address in `--trust`.**
//!
//! | the server has | without a token, it serves |
//! |---|---|
//! | no tokens | its own host, what `--trust` adds, and clients with a verified certificate |
//! | tokens | only what `--trust` names |
//! | neither tokens nor `--trust`, while a member of its mesh requires tokens | nobody |
//!
//! A certificate replaces no token. It says nothing of permissions, so a team could otherwise gain them all by leaving its token out.
//!
//! Each protocol asks [`Gate::admits`], and sends the sentence of [`Gate::refuse`] in its own form. Probes and peers are not clients.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use bruit_env::{Ends, LogThrottle};
use bruit_wire::{
    refusal::UNTRUSTED,
    trust::{Admission, ClientAddress, Trusted},
};
use parking_lot::Mutex;
use tokio::time::Instant;

/// How many refused addresses are remembered, and for how long.
const REFUSED_MAX: usize = 8;
const REFUSED_FOR: Duration = Duration::from_secs(3600);

/// Decides who is served without a token.
#[derive(Debug)]
pub struct Gate {
    server: Server,
    trusted: Trusted,
    is_trust_written: bool,
    credentials: Credentials,
    /// A member that requires tokens, while this node refuses all clients for its sake.
    closed_for: Mutex<Option<String>>,
    /// Whether there is one. Every command and request reads this.
    is_closed: AtomicBool,
    /// When each of the latest addresses was last refused.
    refused: Mutex<BTreeMap<IpAddr, Instant>>,
    log: LogThrottle,
}

/// Who has a gate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum Server {
    #[display("this node")]
    Node,
    #[display("this sidecar")]
    Sidecar,
    #[display("this nsqadmin")]
    Nsqadmin,
}

/// What a client can show to a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Credentials {
    None,
    /// A certificate, without which no TLS handshake succeeds.
    Certificates,
    Tokens,
}

/// Where the client of a connection is.
#[must_use]
pub fn client_of(ends: Ends) -> ClientAddress {
    ClientAddress::of(ends.peer.ip(), ends.local)
}

impl Gate {
    /// The gate of a `server`, with its `--trust` if that is written.
    #[must_use]
    pub fn new(server: Server, trust: Option<Trusted>, credentials: Credentials) -> Self {
        let is_trust_written = trust.is_some();
        let written = trust.unwrap_or_default();
        Self {
            server,
            trusted: if credentials == Credentials::Tokens { written } else { written.and_own_host() },
            is_trust_written,
            credentials,
            closed_for: Mutex::default(),
            is_closed: AtomicBool::new(false),
            refused: Mutex::default(),
            log: LogThrottle::default(),
        }
    }

    /// Whether a client is served without a valid token.
    pub fn admits(&self, client: ClientAddress, has_tls: bool) -> bool {
        let has_certificate = has_tls && self.credentials == Credentials::Certificates;
        (has_certificate || self.trusted.covers(client)) && !self.is_closed()
    }

    /// The addresses that are served without a token, unless the gate [is closed](Self::is_closed).
    pub const fn trusted(&self) -> &Trusted {
        &self.trusted
    }

    pub const fn credentials(&self) -> Credentials {
        self.credentials
    }

    /// What the other nodes are told.
    pub fn admission(&self) -> Admission {
        match self.is_closed() {
            true => Admission::default(),
            false => Admission::new(self.credentials == Credentials::Tokens, self.trusted.clone()),
        }
    }

    /// Whether another member's tokens close this gate. What an operator has written stands.
    pub fn gives_way(&self) -> bool {
        !self.is_trust_written && self.credentials != Credentials::Tokens
    }

    /// Refuse all clients for the sake of a `member` that requires tokens, or stop doing so.
    pub fn close_for(&self, member: Option<String>) {
        debug_assert!(self.gives_way());
        let mut closed_for = self.closed_for.lock();
        self.is_closed.store(member.is_some(), Ordering::Relaxed);
        *closed_for = member;
    }

    /// Whether all clients are refused, also those that were admitted before.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Why that is so, and what to do, as the rest of a sentence about this node.
    pub fn why_closed(&self) -> Option<String> {
        let member = self.closed_for.lock().clone()?;
        Some(format!(
            "serves no client: it has no tokens, while {member} requires them. Give it the same tokens, or start it with \
             --trust localhost"
        ))
    }

    /// Note that a client without a valid token is refused, and return what to tell it.
    pub fn refuse(&self, client: ClientAddress) -> String {
        let now = Instant::now();
        let mut refused = self.refused.lock();
        refused.insert(client.ip, now);
        if refused.len() > REFUSED_MAX {
            let oldest = refused.iter().min_by_key(|(_, last)| **last).map(|(ip, _)| *ip);
            refused.retain(|ip, _| Some(*ip) != oldest);
        }
        drop(refused);

        let sentence = format!("{}: bruit help security", self.remedy(client));
        if let Some(count) = self.log.due() {
            tracing::warn!("clients refused: {count}. {sentence}");
        }
        sentence
    }

    /// The addresses that were lately refused, the latest first.
    pub fn refused(&self) -> Vec<IpAddr> {
        let mut refused = Vec::from_iter(self.refused.lock().clone());
        refused.retain(|(_, last)| last.elapsed() < REFUSED_FOR);
        refused.sort_by_key(|(_, last)| last.elapsed());
        refused.into_iter().map(|(ip, _)| ip).collect()
    }

    fn remedy(&self, client: ClientAddress) -> String {
        let (server, ip) = (self.server, client.ip);
        // Only the own host learns a member's name.
        if let Some(why) = self.why_closed().filter(|_| client.is_own_host) {
            return format!("{UNTRUSTED} {ip}: {server} {why}");
        }

        let entry = client.as_trusted();
        match self.credentials {
            Credentials::Tokens => {
                format!("{ip} needs a token, unless {server} is started with --trust {entry}")
            }
            Credentials::Certificates => {
                format!(
                    "{UNTRUSTED} {ip}: it needs TLS and a certificate, unless {server} is started with --trust {entry}"
                )
            }
            Credentials::None => format!(
                "{UNTRUSTED} {ip}: it is on another host. Start {server} with --trust {entry}, or with a network such as \
                 10.0.0.0/24{}",
                if server == Server::Node { ", or set up tokens" } else { "" }
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(ip: &str) -> ClientAddress {
        ClientAddress::of(ip.parse().unwrap(), [10, 0, 0, 1].into())
    }

    fn gate(trust: Option<&str>, credentials: Credentials) -> Gate {
        Gate::new(Server::Node, trust.map(|list| list.parse().unwrap()), credentials)
    }

    #[test]
    fn the_own_host_is_trusted_unless_there_are_tokens_and_a_certificate_replaces_none() {
        // Whether the own host, a trusted one, a stranger, and a stranger with TLS are served.
        for (trust, credentials, served) in [
            (None, Credentials::None, [true, false, false, false]),
            (Some("10.0.0.2"), Credentials::None, [true, true, false, false]),
            (None, Credentials::Certificates, [true, false, false, true]),
            (None, Credentials::Tokens, [false, false, false, false]),
            (Some("10.0.0.2"), Credentials::Tokens, [false, true, false, false]),
            (Some("localhost"), Credentials::Tokens, [true, false, false, false]),
            (Some("any"), Credentials::Tokens, [true, true, true, true]),
        ] {
            let gate = gate(trust, credentials);
            let clients = [("10.0.0.1", false), ("10.0.0.2", false), ("10.0.0.9", false), ("10.0.0.9", true)];
            assert_eq!(
                clients.map(|(ip, tls)| gate.admits(from(ip), tls)),
                served,
                "{trust:?} {credentials:?}"
            );
        }
    }

    #[test]
    fn only_the_default_trust_gives_way_and_only_the_own_host_hears_to_whom() {
        assert!(!gate(Some("localhost"), Credentials::None).gives_way());
        assert!(!gate(None, Credentials::Tokens).gives_way());

        let gate = gate(None, Credentials::Certificates);
        gate.close_for(Some("vault-1".to_owned()));
        assert!(!gate.admits(from("127.0.0.1"), true));
        assert!(gate.refuse(from("127.0.0.1")).contains("vault-1 requires them"));
        assert!(!gate.refuse(from("10.0.0.9")).contains("vault-1"));
        gate.close_for(None);
        assert!(gate.admits(from("127.0.0.1"), false));
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_latest_refused_addresses_are_kept() {
        let gate = gate(None, Credentials::None);
        for host in 2..200 {
            let sentence = gate.refuse(from(&format!("10.0.0.{host}")));
            assert!(sentence.contains(&format!("--trust 10.0.0.{host},")), "{sentence}");
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(
            gate.refused(),
            Vec::from_iter((192..200).rev().map(|host| IpAddr::from([10, 0, 0, host])))
        );
        tokio::time::advance(REFUSED_FOR).await;
        assert!(gate.refused().is_empty());
    }
}
