//! The state of a connection, and what it has negotiated. Pure.

use std::{sync::Arc, time::Duration};

use bruit_access::{auth::Auth, gate::Gate};
use bruit_broker::{Limits, millis};
use bruit_cluster::MeshHandle;
use bruit_delivery::proximity::Location;
use bruit_layers::TlsAcceptor;
use bruit_wire::{
    compress::Compression,
    nsq::{ClientError, HEADER_LENGTH_LEN, Identify, IdentifyLimits, IdentifyReply, Phase, Rules},
};

/// What every session knows about the node.
#[derive(Debug)]
pub struct ServerFacts {
    /// What clients may do.
    pub limits: Limits,
    /// The version of nsqd that this node behaves like.
    pub version: &'static str,
    /// Region and zone of the node.
    pub location: Location,
    /// Starts TLS handshakes, if TLS is offered.
    pub acceptor: Option<Arc<TlsAcceptor>>,
    /// Where TLS and compression run, if not on the data plane.
    pub threads: Option<Arc<dyn bruit_env::Spawn>>,
    /// Whether clients must use TLS.
    pub tls_required: bool,
    /// Decides what tokens allow, if there are any.
    pub auth: Option<Arc<Auth>>,
    /// Decides who is served without one.
    pub gate: Arc<Gate>,
    /// The node's mesh; `None` is a mesh without members.
    pub mesh: Option<MeshHandle>,
}

impl ServerFacts {
    /// Whether `id` is this node or another of its mesh. Behind a load balancer, a client may have asked any of them.
    fn is_member(&self, id: &str) -> bool {
        self.mesh.as_ref().zip(id.parse().ok()).is_some_and(|(mesh, id)| mesh.members().knows_node(id))
    }
}

/// Whether to ask a client for a token that it does not need. Most libraries show one only when asked, and go-nsq
/// gives up if it is asked and has none. So only those are asked that go on without one, or say that they have one.
fn may_be_asked(user_agent: &str) -> bool {
    ["pynsq/", "gnsq/"].iter().any(|library| user_agent.starts_with(library)) || user_agent.ends_with("+auth")
}

/// The deflate level for a client that names none.
const DEFLATE_LEVEL: u32 = 6;

/// Largest body from a client that is not known yet, bytes. Strangers must not take the room that large publishes
/// need.
pub(super) const STRANGER_BODY_MAX: usize = 64 * 1024;

#[derive(Debug)]
pub struct Session {
    facts: Arc<ServerFacts>,
    /// Whether the client's address needs no token.
    is_trusted: bool,
    /// What the decoder accepts at the moment.
    pub rules: Rules,
    /// Time between two heartbeats; `None` if the client wants none.
    pub heartbeat: Option<Duration>,
    /// How long the client may take for a message.
    pub(super) msg_timeout: Duration,
    /// Percentage of messages that the client wants; 0 means all.
    pub(super) sample_rate: u8,
    /// Whether the client also gets the messages of other nodes.
    pub(super) relays: bool,
    /// Whether the client sends and receives headers.
    pub has_headers: bool,
    /// Whether the client may replace its token with REAUTH.
    pub(super) has_reauth: bool,
    /// The client's last RDY.
    pub(super) ready: u64,
    identified: bool,
    /// The layers granted between the client's bytes and the socket.
    layers: Granted,
}

/// Layers granted to a client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Granted {
    pub(super) tls: bool,
    pub(super) compression: Option<Compression>,
}

impl Granted {
    /// Whether any layer was granted.
    pub(super) fn is_some(self) -> bool {
        self != Self::default()
    }
}

/// The outcome of an IDENTIFY.
#[derive(Debug)]
pub struct Identified {
    pub(super) identify: Identify,
    /// Body of the response frame. The granted layers begin after that frame.
    pub reply: Vec<u8>,
    pub(super) granted: Granted,
}

impl Session {
    pub fn new(facts: Arc<ServerFacts>, is_trusted: bool) -> Self {
        let limits = &facts.limits;
        let stranger = if is_trusted { usize::MAX } else { STRANGER_BODY_MAX };
        let rules = Rules {
            phase: if facts.tls_required { Phase::Insecure } else { Phase::Init },
            heartbeats: true,
            max_msg_size: limits.max_msg_size.min(stranger),
            max_body_size: limits.max_body_size.min(stranger),
            max_rdy_count: limits.max_rdy_count,
            max_req_timeout_ms: millis(limits.max_req_timeout),
            max_defer_timeout_ms: millis(limits.max_defer_timeout),
        };
        let (heartbeat, msg_timeout) = (Some(limits.client_timeout / 2), limits.msg_timeout);
        Self {
            facts,
            is_trusted,
            rules,
            heartbeat,
            msg_timeout,
            sample_rate: 0,
            relays: true,
            has_headers: false,
            has_reauth: false,
            ready: 0,
            identified: false,
            layers: Granted::default(),
        }
    }

    /// The decoder's rules for an authorised client.
    pub(super) fn trusting_rules(&self) -> Rules {
        let limits = &self.facts.limits;
        let max_msg_size = limits.max_msg_size + self.framing();
        Rules { max_msg_size, max_body_size: limits.max_body_size, ..self.rules }
    }

    /// The bytes of a published message that are neither headers nor body, and so do not count against its limit.
    const fn framing(&self) -> usize {
        if self.has_headers { HEADER_LENGTH_LEN } else { 0 }
    }

    /// Lift the limits for strangers, because the client is authorised.
    pub(super) fn trust(&mut self) {
        self.rules = self.trusting_rules();
    }

    pub fn subscribed(&mut self) {
        self.rules.phase = Phase::Subscribed;
    }

    /// Accept commands, because TLS is in place.
    pub(super) fn secured(&mut self) {
        if self.rules.phase == Phase::Insecure {
            self.rules.phase = Phase::Init;
        }
    }

    /// The number that `/stats` shows for the state (protocol.md, "Client states").
    pub(super) const fn state(&self) -> u8 {
        match self.rules.phase {
            Phase::Init | Phase::Insecure => 0,
            Phase::Subscribed => 3,
            Phase::Closing => 4,
        }
    }

    /// Stop deliveries, because the client is about to hang up.
    pub fn close(&mut self) {
        self.rules.phase = Phase::Closing;
        self.ready = 0;
    }

    /// Apply what the client says about itself, and return the answer.
    ///
    /// # Errors
    /// A fatal error for the client.
    pub fn identify(&mut self, body: &[u8]) -> Result<Identified, ClientError> {
        let identify = Identify::parse(body, &self.identify_limits())?;
        if identify.mesh_of.as_ref().is_some_and(|id| !self.facts.is_member(id)) {
            return Err(ClientError::other_mesh());
        }
        let (snappy, deflate) = self.compressions(&identify);
        if identify.feature_negotiation && snappy && deflate {
            return Err(ClientError::both_compressions());
        }
        // Only the first IDENTIFY changes how the connection works, as in nsqd.
        if !std::mem::replace(&mut self.identified, true) {
            self.heartbeat = identify.heartbeat;
            self.rules.heartbeats = identify.heartbeat.is_some();
            self.msg_timeout = identify.msg_timeout;
            self.sample_rate = identify.sample_rate;
            self.relays = identify.relay;
            // Only a client that negotiates can learn that they are granted.
            self.has_headers = identify.headers && identify.feature_negotiation;
            self.has_reauth = self.facts.auth.is_some() && identify.feature_negotiation && identify.reauth;
            self.rules.max_msg_size += self.framing();
        }
        if !identify.feature_negotiation {
            return Ok(Identified { identify, reply: b"OK".to_vec(), granted: Granted::default() });
        }
        let granted = self.grant(&identify);
        let reply = self.reply(&identify, granted);
        Ok(Identified { identify, reply, granted })
    }

    /// Grant the layers that the client requests and may have. Those of an earlier IDENTIFY stay, and no others
    /// are added inside them.
    fn grant(&mut self, identify: &Identify) -> Granted {
        if self.layers.is_some() {
            return Granted::default();
        }
        let level = self.deflate_level(identify);
        let compression = match self.compressions(identify) {
            (true, _) => Some(Compression::Snappy),
            (false, true) => Some(Compression::Deflate { level }),
            (false, false) => None,
        };
        self.layers = Granted { tls: identify.tls_v1 && self.facts.acceptor.is_some(), compression };
        self.layers
    }

    /// Whether the client gets snappy, and whether it gets deflate.
    fn compressions(&self, identify: &Identify) -> (bool, bool) {
        let limits = &self.facts.limits;
        (identify.snappy && limits.snappy, identify.deflate && limits.deflate)
    }

    /// The deflate level. It is reported even if deflate is off.
    fn deflate_level(&self, identify: &Identify) -> u32 {
        let (_, deflate) = self.compressions(identify);
        let asked = u32::try_from(identify.deflate_level).ok().filter(|level| deflate && *level > 0);
        asked.unwrap_or(DEFLATE_LEVEL).min(self.facts.limits.max_deflate_level)
    }

    fn identify_limits(&self) -> IdentifyLimits {
        let limits = &self.facts.limits;
        IdentifyLimits {
            heartbeat_interval: limits.client_timeout / 2,
            max_heartbeat_interval: limits.max_heartbeat_interval,
            output_buffer_size: 16 * 1024,
            max_output_buffer_size: limits.max_output_buffer_size,
            output_buffer_timeout: limits.output_buffer_timeout,
            min_output_buffer_timeout: limits.min_output_buffer_timeout,
            max_output_buffer_timeout: limits.max_output_buffer_timeout,
            msg_timeout: limits.msg_timeout,
            max_msg_timeout: limits.max_msg_timeout,
        }
    }

    /// Build the answer. The output buffer is echoed as requested: a node flushes when it is idle, so no value
    /// causes a delay.
    fn reply(&self, identify: &Identify, granted: Granted) -> Vec<u8> {
        let (limits, has_tokens) = (&self.facts.limits, self.facts.auth.is_some());
        let reply = IdentifyReply {
            max_rdy_count: limits.max_rdy_count,
            version: self.facts.version,
            max_msg_timeout: millis(limits.max_msg_timeout),
            msg_timeout: millis(identify.msg_timeout),
            tls_v1: granted.tls,
            deflate: matches!(granted.compression, Some(Compression::Deflate { .. })),
            deflate_level: self.deflate_level(identify),
            max_deflate_level: limits.max_deflate_level,
            snappy: granted.compression == Some(Compression::Snappy),
            sample_rate: identify.sample_rate,
            auth_required: has_tokens && (!self.is_trusted || may_be_asked(&identify.user_agent)),
            auth_optional: has_tokens && self.is_trusted,
            headers: self.has_headers,
            reauth: self.has_reauth,
            output_buffer_size: identify.output_buffer_size,
            output_buffer_timeout: identify.output_buffer_timeout.map_or(0, millis),
            topology_region: &self.facts.location.region,
            topology_zone: &self.facts.location.zone,
        };
        reply.to_json()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session() -> Session {
        Session::new(
            Arc::new(ServerFacts {
                threads: None,
                limits: Limits::default(),
                version: "1.3.0",
                location: Location::default(),
                acceptor: None,
                tls_required: false,
                auth: None,
                gate: Arc::new(Gate::new(
                    bruit_access::gate::Server::Node,
                    None,
                    bruit_access::gate::Credentials::None,
                )),
                mesh: None,
            }),
            true,
        )
    }

    #[test]
    fn only_the_first_identify_changes_the_connection() {
        let mut session = session();
        session.identify(br#"{"heartbeat_interval":2000,"msg_timeout":3000}"#).expect("valid");
        session.identify(br#"{"heartbeat_interval":5000,"msg_timeout":9000}"#).expect("valid");
        assert_eq!(session.heartbeat, Some(Duration::from_secs(2)));
        assert_eq!(session.msg_timeout, Duration::from_secs(3));
    }

    #[test]
    fn the_reply_has_nsqds_shape() {
        let mut session = session();
        let identified = session.identify(br#"{"feature_negotiation":true,"tls_v1":true}"#).expect("valid");
        assert_eq!(identified.granted, Granted::default());
        let expected = r#"{"max_rdy_count":2500,"version":"1.3.0","max_msg_timeout":900000,"msg_timeout":60000,"tls_v1":false,"deflate":false,"deflate_level":6,"max_deflate_level":6,"snappy":false,"sample_rate":0,"auth_required":false,"output_buffer_size":16384,"output_buffer_timeout":250,"topology_region":"","topology_zone":""}"#;
        assert_eq!(String::from_utf8_lossy(&identified.reply), expected);
    }

    #[test]
    fn closing_stops_deliveries() {
        let mut session = session();
        session.subscribed();
        session.ready = 10;
        session.close();
        assert_eq!((session.ready, session.state()), (0, 4));
    }

    #[test]
    fn both_compressions_are_refused_only_when_negotiating() {
        let body = br#"{"snappy":true,"deflate":true}"#;
        assert!(session().identify(body).is_ok());
        let body = br#"{"snappy":true,"deflate":true,"feature_negotiation":true}"#;
        let refused = session().identify(body);
        assert!(refused.is_err_and(|error| error.code == "E_IDENTIFY_FAILED"));
    }

    #[test]
    fn a_compression_is_granted_once_and_only_when_negotiating() {
        let granted = |session: &mut Session, body: &str| {
            let identified = session.identify(body.as_bytes()).expect("valid");
            (identified.granted.compression, String::from_utf8(identified.reply).unwrap())
        };
        let mut session = session();
        assert_eq!(granted(&mut session, r#"{"snappy":true}"#), (None, "OK".to_owned()));
        let (deflate, reply) =
            granted(&mut session, r#"{"deflate":true,"deflate_level":9,"feature_negotiation":true}"#);
        assert_eq!(deflate, Some(Compression::Deflate { level: 6 }));
        assert!(reply.contains(r#""deflate":true,"deflate_level":6,"max_deflate_level":6,"snappy":false"#));
        let (again, reply) = granted(&mut session, r#"{"snappy":true,"feature_negotiation":true}"#);
        assert_eq!(again, None);
        assert!(reply.contains(r#""deflate":false"#) && reply.contains(r#""snappy":false"#));
    }
}
