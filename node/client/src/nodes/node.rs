//! What a client knows of one node.

use std::{collections::BTreeMap, sync::OnceLock, time::Duration};

use bruit_fetch::{HttpServer, TokenRule};
use bruit_wire::{Endpoint, lookup::Entrance};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{pacing::Pacing, traffic::Traffic};
use crate::error::Error;

/// How long other nodes are preferred to one that was full, or has not taken the token. No probe tells when that ends.
const AVOIDED_FOR: Duration = Duration::from_secs(30);
/// How long a node that does not serve this host is left alone. It is ready, so no probe tells when that ends.
const SET_ASIDE_FOR: Duration = Duration::from_secs(60);
/// A failed node that still responds to probes is heard more often than this.
const DOWN_AFTER: Duration = Duration::from_secs(5);

/// One node of the mesh, or an address that leads to several.
#[derive(Debug)]
pub struct Node {
    /// Whether the user has named it. It is then never dropped.
    pub(super) is_seed: bool,
    /// The id under which another node has named it. Whatever responds at its address has to know that member.
    pub(super) id: Mutex<Option<String>>,
    /// The id of the first node that was known to have this address, by which it gets its lot. A load balancer has none.
    pub(super) first_id: OnceLock<String>,
    state: Mutex<State>,
    /// Used only on a slow line.
    pub(super) pacing: Mutex<Pacing>,
    /// Held while it is asked whether it lives. When that has last failed, and why.
    pub(super) probing: tokio::sync::Mutex<Option<(Instant, Error)>>,
}

#[derive(Debug)]
struct State {
    server: HttpServer,
    /// A mesh's certificate is often for the name of its service, and not for each node. This is the other name to try.
    other_name: Option<String>,
    tcp: Option<Endpoint>,
    /// The id of the node that has named `tcp`. A forwarded port or a private address may lead elsewhere from here.
    named_by: Option<String>,
    zone: String,
    has_failed: bool,
    has_answered: bool,
    /// Whether it was left because a proxy responds in its place, and no node has responded there since.
    is_blocked: bool,
    avoided_until: BTreeMap<Traffic, Instant>,
    /// Set once it has refused this host.
    aside_until: Option<Instant>,
    heard: Instant,
}

impl Node {
    pub(super) fn seed(server: HttpServer) -> std::sync::Arc<Self> {
        Self::new(server, true, None).into()
    }

    /// A node that the one at `teller` has named. `None` if it cannot be reached in the same way.
    pub(super) fn named(
        entrance: &Entrance,
        teller: &HttpServer,
        tellers_id: Option<&str>,
        token_rule: TokenRule,
    ) -> Option<Self> {
        let id = &entrance.id;
        let port = if teller.secure { entrance.https_port } else { entrance.http_port };
        let mut server =
            HttpServer::plain(Endpoint::new(&entrance.host, port)?).certified_as(teller.certified_host());
        (server.secure, server.token_rule) = (teller.secure, token_rule);
        let node = Self::new(server, false, Some(entrance.host.clone()));
        node.describe(Endpoint::new(&entrance.host, entrance.tcp_port), &entrance.zone, tellers_id);
        node.id.lock().clone_from(id);
        node.identify(id.as_deref());
        Some(node)
    }

    pub(super) fn identify(&self, id: Option<&str>) {
        if let Some(id) = id {
            self.first_id.get_or_init(|| id.to_owned());
        }
    }

    /// Take in what the mesh says of this address now. Another node may have taken its place.
    pub(super) fn update(&self, named: Self) {
        let id = named.id.into_inner();
        self.identify(id.as_deref());
        self.state.lock().zone = named.state.into_inner().zone;
        if !self.is_seed {
            *self.id.lock() = id;
        }
    }

    fn new(server: HttpServer, is_seed: bool, other_name: Option<String>) -> Self {
        let state = State {
            server,
            other_name,
            tcp: None,
            named_by: None,
            zone: String::new(),
            has_failed: false,
            has_answered: false,
            is_blocked: false,
            avoided_until: BTreeMap::new(),
            aside_until: None,
            heard: Instant::now(),
        };
        Self {
            is_seed,
            id: Mutex::default(),
            first_id: OnceLock::new(),
            state: state.into(),
            pacing: Mutex::default(),
            probing: Default::default(),
        }
    }

    /// Where it takes HTTP.
    pub fn server(&self) -> HttpServer {
        self.state.lock().server.clone()
    }

    /// Note that something has come from it.
    pub fn hear(&self) {
        self.hear_since(Instant::now());
    }

    pub(crate) fn hear_since(&self, heard: Instant) {
        let mut state = self.state.lock();
        state.heard = state.heard.max(heard);
        state.has_answered = true;
    }

    pub(super) fn has_answered(&self) -> bool {
        self.state.lock().has_answered
    }

    /// Whether it is set aside, or the mesh has named it, and it was tried, but has never answered. Such an address is probably
    /// internal to the mesh, or may not get the token.
    pub(super) fn is_out_of_reach(&self) -> bool {
        let aside_until = self.state.lock().aside_until;
        aside_until.is_some_and(|until| Instant::now() < until)
            || (!self.is_seed && self.has_failed() && !self.has_answered())
    }

    /// Note that it does not serve this host.
    pub(super) fn set_aside(&self) {
        self.state.lock().aside_until = Some(Instant::now() + SET_ASIDE_FOR);
    }

    /// Whether it does not respond at all. One that is only not ready may still serve a request.
    pub(super) fn is_down(&self) -> bool {
        self.has_failed() && self.heard().elapsed() > DOWN_AFTER
    }

    pub(super) fn avoid(&self, traffic: Traffic) {
        self.state.lock().avoided_until.insert(traffic, Instant::now() + AVOIDED_FOR);
    }

    pub(super) fn is_avoided_for(&self, traffic: Traffic) -> bool {
        self.state.lock().avoided_until.get(&traffic).is_some_and(|until| Instant::now() < *until)
    }

    pub(super) fn heard(&self) -> Instant {
        self.state.lock().heard
    }

    pub(super) fn describe(&self, tcp: Option<Endpoint>, zone: &str, named_by: Option<&str>) {
        let mut state = self.state.lock();
        state.tcp = tcp;
        state.zone = zone.to_owned();
        state.named_by = named_by.map(str::to_owned);
    }

    pub(super) fn named_by(&self) -> Option<String> {
        self.state.lock().named_by.clone()
    }

    pub(super) fn tcp_address(&self) -> Option<Endpoint> {
        self.state.lock().tcp.clone()
    }

    pub(super) fn forget_tcp_address(&self) {
        self.state.lock().tcp = None;
    }

    pub(super) fn is_in(&self, zone: &str) -> bool {
        self.state.lock().zone == zone
    }

    /// Whether other nodes are preferred until it is ready again.
    pub fn has_failed(&self) -> bool {
        self.state.lock().has_failed
    }

    pub(super) fn set_failed(&self, has_failed: bool) {
        self.state.lock().has_failed = has_failed;
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.state.lock().is_blocked
    }

    pub(super) fn set_blocked(&self, is_blocked: bool) {
        self.state.lock().is_blocked = is_blocked;
    }

    pub(super) fn try_other_name(&self) {
        let mut state = self.state.lock();
        if let Some(name) = state.other_name.take() {
            state.other_name = Some(state.server.certified_host().to_owned());
            state.server = state.server.clone().certified_as(&name);
        }
    }
}
