//! The tokens and certificates that a node goes by: its report on them, and the events of their changes.

use std::sync::Arc;

use bruit_access::auth::{Auth, Source, TokensStatus};
use bruit_broker::millis;
use bruit_layers::{
    TlsAcceptor,
    certificates::{CertificateStatus, TrustDigests},
};

use super::{Watch, report::SecretsReport};
use crate::events::event::{Event, Level};

pub(super) struct Secrets {
    auth: Option<Arc<Auth>>,
    acceptor: Option<Arc<TlsAcceptor>>,
}

impl Watch {
    /// Report on these from now on.
    pub fn follow_secrets(&self, auth: Option<Arc<Auth>>, acceptor: Option<Arc<TlsAcceptor>>) {
        self.secrets.get_or_init(|| Secrets { auth, acceptor });
    }

    /// The certificates that this node shows to clients and to other nodes, as far as they come from files.
    pub fn certificates(&self) -> Vec<CertificateStatus> {
        let for_clients = self.secrets.get().and_then(|it| it.acceptor.as_ref()).map(|it| it.status());
        for_clients.into_iter().chain(self.mesh.keys().certificate_status()).collect()
    }

    fn auth(&self) -> Option<&Auth> {
        self.secrets.get()?.auth.as_deref()
    }

    pub(super) fn secrets_report(&self) -> SecretsReport {
        let TrustDigests { signers, trusted } = self.mesh.keys().trust_digests();
        let mut report = SecretsReport { signers, trusted, ..SecretsReport::default() };
        // The reasons stay in the log: a parser's error may quote a token.
        if let Some(tokens) = self.auth().and_then(Auth::tokens_status) {
            report.tokens = self.fingerprints(&tokens);
            report.tokens_age_ms = millis(tokens.age);
            report.rejected.extend(tokens.rejection.map(|_| "auth-tokens-file".to_owned()));
        }
        for (source, outage) in self.auth().into_iter().flat_map(Auth::outages) {
            match source {
                Source::Server => report.server_outage_ms = outage.map(millis),
                Source::Issuer if self.auth().is_some_and(Auth::is_key_file_rejected) => {
                    report.rejected.push("auth-jwt-keys".to_owned());
                }
                Source::Issuer => report.issuer_outage_ms = outage.map(millis),
            }
        }
        report.unverifiable =
            self.auth().and_then(Auth::unverifiable).map(|it| (it.why, it.lasted.map(millis)));
        for CertificateStatus { flag, valid_s, rejection } in self.certificates() {
            report.validities.extend(valid_s.map(|at| (flag.to_owned(), at)));
            report.rejected.extend(rejection.map(|_| flag.to_owned()));
        }
        report
    }

    /// One for each secret of the mesh, so that only nodes can test a guess against them. A mesh without a secret is on one host, and
    /// gets one that is too short to confirm any.
    fn fingerprints(&self, tokens: &TokensStatus) -> Vec<String> {
        let hex = bruit_gossip::hex::encode;
        let Some(secrets) = self.mesh.keys().secrets() else {
            return Vec::from_iter((!self.mesh.members().is_alone()).then(|| hex(&tokens.digest[..2])));
        };
        let purpose = format!("tokens: {}", hex(&tokens.digest));
        let keyed = secrets.iter().map(|secret| secret.derive(&self.config.mesh.cluster_name, &purpose));
        keyed.map(|digest| bruit_gossip::hex::encode(&digest[..8])).collect()
    }

    pub(super) fn record_token_changes(&self) {
        for change in self.auth().map(Auth::take_token_changes).unwrap_or_default() {
            let text = format!("{} has new tokens: {change}", self.events.name(None));
            self.events.record(Event::new("tokens_changed", Level::Info, text));
        }
    }
}
