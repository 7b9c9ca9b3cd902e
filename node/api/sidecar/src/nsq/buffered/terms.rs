//! The nodes' limits for consumers. The response to IDENTIFY has to name them before anything shows who is a consumer.

use std::{sync::Arc, time::Duration};

use bruit_access::gate::{Credentials, Gate, Server};
use bruit_broker::{Limits, millis};
use bruit_client::{connection::Introduction, nodes::Nodes};
use bruit_config::NSQ_VERSION;
use bruit_delivery::proximity::Location;
use bruit_nsq::{ServerFacts, Session};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Map, Value};
use tokio::{
    sync::OnceCell,
    time::{Instant, timeout},
};

/// How long the first applications wait for a node to name its limits.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// Stands in for the limits on times that only a node knows. It checks them when the application subscribes.
const ANY_TIME: Duration = Duration::from_secs(86_400);

/// Part of a response to IDENTIFY. Times are in ms.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(super) struct Terms {
    max_rdy_count: u64,
    msg_timeout: u64,
    max_msg_timeout: u64,
}

/// What a node has said last, or else the defaults.
pub(crate) struct KnownTerms {
    latest: Mutex<Terms>,
    asked: OnceCell<()>,
}

impl Terms {
    /// `None` for a client that does not negotiate.
    pub(super) fn of(response: &[u8]) -> Option<Self> {
        serde_json::from_slice(response).ok()
    }

    pub(super) const fn covers(self, promised: Self) -> bool {
        self.max_rdy_count >= promised.max_rdy_count
            && self.msg_timeout >= promised.msg_timeout
            && self.max_msg_timeout >= promised.max_msg_timeout
    }
}

impl Default for KnownTerms {
    fn default() -> Self {
        let Limits { max_rdy_count, msg_timeout, max_msg_timeout, .. } = Limits::default();
        let usual = Terms {
            max_rdy_count,
            msg_timeout: millis(msg_timeout),
            max_msg_timeout: millis(max_msg_timeout),
        };
        Self { latest: usual.into(), asked: OnceCell::new() }
    }
}

impl KnownTerms {
    /// Ask a node, the first time that one seems to be in reach. There is no second try, since its port may be closed to this host.
    pub(super) async fn ask_once(&self, nodes: &Nodes) {
        let ask = || async {
            let introduction = Introduction::default();
            // One round of the nodes.
            let connecting = nodes.connect_idle(&introduction, Instant::now());
            if let Ok(Ok((connection, _))) = timeout(ASK_TIMEOUT, connecting).await
                && let Ok(terms) = Terms::deserialize(&connection.granted)
            {
                *self.latest.lock() = terms;
            }
        };
        if nodes.in_use().is_some() {
            self.asked.get_or_init(ask).await;
        }
    }

    pub(super) fn learn(&self, granted: Terms, promised: Terms) {
        let mut latest = self.latest.lock();
        // A timeout on which both agree may be the application's own.
        let is_default = granted.msg_timeout != promised.msg_timeout;
        *latest = if is_default { granted } else { Terms { msg_timeout: latest.msg_timeout, ..granted } };
    }

    /// A session like that of a node without TLS, compression and tokens, for an application that has `asked` this.
    pub(super) fn session(&self, of_buffer: &Limits, asked: &Map<String, Value>) -> Session {
        let terms = *self.latest.lock();
        let own_timeout = asked.get("msg_timeout").and_then(Value::as_u64).unwrap_or(0);
        let limits = Limits {
            max_rdy_count: terms.max_rdy_count,
            msg_timeout: Duration::from_millis(terms.msg_timeout),
            max_msg_timeout: Duration::from_millis(terms.max_msg_timeout.max(own_timeout)),
            max_heartbeat_interval: ANY_TIME,
            max_output_buffer_size: usize::MAX,
            min_output_buffer_timeout: Duration::ZERO,
            max_output_buffer_timeout: ANY_TIME,
            snappy: false,
            deflate: false,
            ..of_buffer.clone()
        };
        let mut session = Session::new(
            Arc::new(ServerFacts {
                limits,
                version: NSQ_VERSION,
                location: Location::default(),
                acceptor: None,
                threads: None,
                tls_required: false,
                auth: None,
                gate: Arc::new(Gate::new(Server::Sidecar, None, Credentials::None)),
                mesh: None,
            }),
            true,
        );
        // The node checks it.
        session.rules.max_rdy_count = u64::MAX;
        session
    }
}
