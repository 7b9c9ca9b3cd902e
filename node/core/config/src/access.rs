//! What follows from several settings together for who can get in.

use bruit_access::gate::Credentials;
use bruit_layers::ClientAuth;

use crate::{Config, Role};

impl Config {
    /// What the node's clients can show.
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        if self.auth.is_enabled() {
            Credentials::Tokens
        } else if self.tls.client_auth == ClientAuth::None {
            Credentials::None
        } else {
            Credentials::Certificates
        }
    }

    /// Whether other hosts reach a port for clients, and no setting says who is served there.
    #[must_use]
    pub fn refuses_other_hosts_by_default(&self) -> bool {
        // Without a certificate, nobody has ever got past the probes and lookups of such a node.
        let needs_certificate = self.credentials() == Credentials::Certificates
            && self.tls.required == bruit_layers::TlsRequired::Everywhere;
        let for_clients = [
            Some(self.tcp_address).filter(|_| self.role == Role::Node && self.sockets.tcp.is_none()),
            self.http_address.filter(|_| self.sockets.http.is_none()),
            self.https_address.filter(|_| self.tls.is_on()),
        ];
        let for_clients = for_clients.into_iter().filter(|_| !needs_certificate);
        let mut addresses =
            for_clients.chain([self.mesh.lookupd_http_address, self.classic.listen]).flatten();
        self.auth.trust.is_none() && !self.auth.is_enabled() && addresses.any(|it| !it.ip().is_loopback())
    }

    /// Whether the node keeps some users of its own host out, while its gossip has no secret and would let them in.
    #[must_use]
    pub fn has_gossip_to_guard(&self) -> bool {
        let has_socket = self.sockets.tcp.is_some() || self.sockets.http.is_some();
        let is_open = self.mesh.gossip_address.is_some() && self.mesh.secret.is_none();
        is_open && (has_socket || self.credentials() != Credentials::None)
    }
}
