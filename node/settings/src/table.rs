//! Every setting of a node, one row each: name, form, meaning, and what it changes.
//!
//! Flags, environment, file and `config show` are all derived from this table, so that they cannot differ.

use bruit_access::auth::auth_server;
use bruit_config::{Config, Options, Pki};
use bruit_gossip::Secret;
use bruit_wire::trust::Trusted;

use super::{
    choice::Word,
    figures::percentile,
    form::{
        Form, GoDuration, List, Optional, PathOrNone, PathText, PortOrSame, Rules, Size, Uncopied, UrlBy,
        address, any_text, count, endpoint, host, level, log_prefix, peer, socket_path, url,
    },
    mesh::{self, cluster_name},
    policies::Policies,
    push,
};

pub(super) struct Setting {
    /// The flag's name, without dashes.
    pub(super) name: &'static str,
    /// The value's name in `--help`.
    pub(super) value_name: &'static str,
    /// What the setting does, for `--help`.
    pub(super) help: &'static str,
    /// The key in the file, if it is not the flag's name with underscores (nsqd has a few such keys).
    pub(super) file_key: Option<&'static str>,
    /// How the value is given.
    pub(super) shape: Shape,
    /// How the setting takes effect.
    pub(super) effect: Effect,
}

/// How a value is given.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    /// One text; the last one wins.
    One,
    /// One duration, which nsqd's file also takes as a number of milliseconds.
    Duration,
    /// True or false; the bare flag means true.
    Switch,
    /// Several, in order.
    Many,
    /// One text, taken from the environment only: anyone can read a command line, and settings files are copied
    /// and checked in.
    Hidden,
}

/// How a setting takes effect.
pub(super) enum Effect {
    /// The setting changes the configuration.
    Applied {
        /// Parse the text and set the value.
        apply: fn(&mut Config, &str) -> Result<(), String>,
        /// Show the current value.
        show: fn(&Config) -> String,
    },
    /// The setting changes the options.
    Option {
        /// Parse the text and set the value.
        apply: fn(&mut Options, &str) -> Result<(), String>,
        /// Show the current value.
        show: fn(&Options) -> String,
    },
    /// The setting gives the cluster's secret, which is never shown.
    Secret {
        /// Get the secret from the text. Errors never contain the secret.
        read: fn(&str) -> Result<Secret, String>,
        /// Show the text, or a placeholder if the text is the secret.
        show: fn(&str) -> String,
    },
    /// An nsqd setting without meaning here: accepted with a warning that says why.
    Ignored(&'static str),
    /// A former setting, which stops the start with a sentence that names its replacement.
    Removed,
}

impl Setting {
    const fn with_file_key(mut self, file_key: &'static str) -> Self {
        self.file_key = Some(file_key);
        self
    }

    /// The setting's key in the file.
    pub(super) fn key(&self) -> String {
        self.file_key.map_or_else(|| self.name.replace('-', "_"), str::to_owned)
    }

    /// The setting's environment variable.
    pub(super) fn variable(&self) -> String {
        format!("BRUIT_{}", self.name.replace('-', "_").to_ascii_uppercase())
    }
}

/// A field of [`Config`].
macro_rules! applied {
    ($($row:tt)+) => { field!(Applied, $($row)+) };
}

/// A field of [`Options`].
macro_rules! option {
    ($($row:tt)+) => { field!(Option, $($row)+) };
}

macro_rules! field {
    ($effect:ident, $name:literal, $value_name:literal, $form:expr, $shape:ident, $($field:ident).+, $help:literal) => {
        Setting {
            name: $name,
            value_name: $value_name,
            help: $help,
            file_key: None,
            shape: Shape::$shape,
            effect: Effect::$effect {
                apply: |config, text| {
                    config.$($field).+ = $form.parse(text)?;
                    Ok(())
                },
                show: |config| $form.show(&config.$($field).+),
            },
        }
    };
}

/// An address to listen on, or a Unix socket in its place.
macro_rules! listener {
    ($name:literal, $form:expr, $address:ident, $socket:ident, $help:literal) => {
        Setting {
            name: $name,
            value_name: "ADDR",
            help: $help,
            file_key: None,
            shape: Shape::One,
            effect: Effect::Applied {
                apply: |config, text| {
                    config.sockets.$socket = socket_path(text);
                    config.$address =
                        $form.parse(if config.sockets.$socket.is_some() { ":0" } else { text })?;
                    Ok(())
                },
                show: |config| match &config.sockets.$socket {
                    Some(path) => path.display().to_string(),
                    None => $form.show(&config.$address),
                },
            },
        }
    };
}

const fn ignored(name: &'static str, shape: Shape, why: &'static str) -> Setting {
    Setting { name, value_name: "VALUE", help: "", file_key: None, shape, effect: Effect::Ignored(why) }
}

const fn removed(name: &'static str) -> Setting {
    Setting {
        name,
        value_name: "VALUE",
        help: "",
        file_key: None,
        shape: Shape::One,
        effect: Effect::Removed,
    }
}

/// A file of the operator's own certificates; empty means none.
macro_rules! pki {
    ($name:literal, $field:ident, $help:literal) => {
        Setting {
            name: $name,
            value_name: "FILE",
            help: $help,
            file_key: None,
            shape: Shape::One,
            effect: Effect::Applied {
                apply: |config, text| {
                    let empty = || Pki { ca: "".into(), cert: "".into(), key: "".into() };
                    config.mesh.pki.get_or_insert_with(empty).$field = text.into();
                    Ok(())
                },
                show: |config| {
                    let pki = config.mesh.pki.as_ref();
                    pki.map(|pki| pki.$field.display().to_string()).unwrap_or_default()
                },
            },
        }
    };
}

const SYNCED: &str = "messages are synced before they are acknowledged (see --durability)";
const SEGMENTS: &str = "the journal is kept in segments (see --segment-size)";
const TIMERS: &str = "every message has its own timer, so there is no scan";
const IDENTITY: &str = "a node chooses its id once and keeps it in its data directory";

/// The settings, in the order of `--help` and `config show`.
#[rustfmt::skip] // A table reads by rows.
pub(super) static SETTINGS: &[Setting] = &[
    listener!("tcp-address", address, tcp_address, tcp,
        "Address for clients, or the path of a Unix socket; port 0 takes a free one"),
    listener!("http-address", Optional(address), http_address, http,
        "Address for HTTP, or the path of a Unix socket; empty turns it off"),
    applied!("data-path", "DIR", PathText, One, data_path,
        "Directory for messages; created if missing, used by one node at a time"),
    applied!("broadcast-address", "HOST", List(host), Many, broadcast_addresses,
        "Name or address that clients are told to connect to. May be repeated; each client is told the \
         nearest"),
    applied!("broadcast-tcp-port", "PORT", PortOrSame, One, broadcast_tcp_port,
        "TCP port that clients are told; 0 means the one in use"),
    applied!("broadcast-http-port", "PORT", PortOrSame, One, broadcast_http_port,
        "HTTP port that clients are told; 0 means the one in use"),
    applied!("ui-host", "HOST", List(host), Many, ui_hosts,
        "Name under which browsers reach the web UI, if it is that of a proxy. May be repeated"),
    applied!("notification-http-endpoint", "URL", Optional(UrlBy(url)), One, notification_endpoint,
        "Where to POST who changed what, in nsqadmin's format; empty sends nothing"),
    applied!("topology-region", "NAME", any_text, One, topology_region, "Region of this node"),
    applied!("topology-zone", "NAME", any_text, One, topology_zone, "Zone of this node"),
    applied!("gossip-address", "ADDR", Optional(address), One, mesh.gossip_address,
        "UDP address for gossip with other nodes; empty keeps the node on its own. 0.0.0.0:4160 by default \
         once there is a secret"),
    applied!("mesh-address", "ADDR", address, One, mesh.mesh_address,
        "UDP address for QUIC connections of other nodes. By default the port after that of \
         --gossip-address"),
    Setting { name: "join", value_name: "HOST[:PORT]", file_key: None, shape: Shape::Many,
        help: "Gossip address of a node to join, port 4160 by default; or a list of them: dns+srv://NAME, \
               file:PATH or exec:PROGRAM. May be repeated; every address is tried, again and again",
        effect: Effect::Applied { apply: mesh::apply_join, show: mesh::show_join } },
    applied!("drain-on-stop", "BOOL", Word, Switch, drain_on_stop,
        "Hand over all messages at SIGTERM, as at SIGUSR2: for a node whose disk goes with it"),
    option!("forget-after", "TIME", GoDuration, Duration, forget_after,
        "How long the other nodes wait for this one once it is gone, up to 6d. Write 15m for a host that does not come back"),
    applied!("stop-timeout", "TIME", GoDuration, Duration, stop_timeout,
        "How long a node that stops or retires waits for the jobs that it has pushed, and a stop for other nodes to take \
         its last copies. Jobs that take longer run again"),
    applied!("remember-drain", "BOOL", Word, Switch, remember_drain,
        "Stay drained after a restart; false where a node is only started if it is wanted, as in a StatefulSet. \
         False by default with --drain-on-stop"),
    option!("new-id-when-moved", "BOOL", Word, Switch, new_id_when_moved,
        "Take a new id if the data directory was last used at another host name, address or path: for machine images"),
    option!("keep-routed", "BOOL", Word, Switch, keep_routed,
        "Topics with store=off keep their latest messages also at a node without peers, for routes added at a node that has yet to join"),
    applied!("cluster-name", "NAME", cluster_name, One, mesh.cluster_name,
        "Nodes talk only to nodes with the same cluster name"),
    Setting { name: "cluster-secret-file", value_name: "FILE", file_key: None, shape: Shape::One,
        help: "File with the secret that all nodes of the cluster share; make one with `bruit key generate`. The \
               secret itself can be given as [env: BRUIT_CLUSTER_SECRET]",
        effect: Effect::Secret { read: mesh::read_secret, show: str::to_owned } },
    Setting { name: "cluster-secret", value_name: "", help: "", file_key: None, shape: Shape::Hidden,
        effect: Effect::Secret { read: mesh::parse_secret, show: |_| "(hidden)".to_owned() } },
    applied!("mesh-tcp", "BOOL", Word, Switch, mesh.tcp,
        "Messages between nodes use the TCP port for clients where it can be reached. If false, they use QUIC"),
    applied!("gossip-profile", "NAME", Word, One, mesh.profile,
        "How quick the network is: lan, wan, or local for nodes on one machine"),
    applied!("relay", "MODE", Word, One, relay,
        "auto: consumers here get what every node of the mesh has; off: what this node has, as from nsqd"),
    pki!("mesh-ca-file", ca, "Your own CAs for connections between nodes, PEM, instead of certificates from the secret"),
    pki!("mesh-cert-file", cert, "This node's certificate from such a CA, PEM, with its chain"),
    pki!("mesh-key-file", key, "The key to --mesh-cert-file, PEM"),
    applied!("lookupd-http-address", "ADDR", Optional(address), One, mesh.lookupd_http_address,
        "Additional address for nsqlookupd's HTTP API, such as :4161; --http-address serves it too"),
    applied!("lookupd-tcp-address", "HOST[:PORT]", List(peer), Many, classic.lookupds,
        "An nsqlookupd to register at, port 4160 by default. Not needed within a mesh")
        .with_file_key("nsqlookupd_tcp_addresses"),
    applied!("lookupd-listen-tcp-address", "ADDR", Optional(address), One, classic.listen,
        "Address where nsqds can register, as at an nsqlookupd; the whole mesh then knows them"),
    applied!("inactive-producer-timeout", "TIME", GoDuration, Duration, classic.inactive_producer_timeout,
        "An nsqd that registered here is dropped after this much silence"),
    applied!("log-level", "LEVEL", level, One, log.level, "debug, info, warn, error or fatal"),
    applied!("log-format", "FORMAT", Word, One, log.format, "text, or json for a JSON object in each line"),
    applied!("log-prefix", "TEXT", Optional(log_prefix), One, log.prefix,
        "Writes the log in NSQ's format, each line with this before it; empty for bruit's own format"),
    applied!("durability", "LEVEL", Word, One, journal.durability,
        "What OK promises: fsync (on disk) or os (survives a crash of the node, not of the machine)"),
    applied!("topic-durability", "PATTERN=LEVEL", Rules, Many, journal.rules,
        "Durability of the topics that match, where * stands for anything. May be repeated; the first match \
         counts"),
    applied!("copies", "N", count, One, copies.copies,
        "Nodes that keep each message, this one included; 1 turns copying off"),
    applied!("copies-synced", "N", count, One, copies.synced,
        "Of these, nodes that have synced a message before OK. With 1, the other copies trail by a moment"),
    applied!("when-alone", "ACT", Word, One, copies.when_alone,
        "While fewer nodes than --copies-synced respond: let publishes wait, accept them, or refuse them"),
    applied!("topic-copies", "PATTERN=1", List(Uncopied), Many, copies.uncopied,
        "Topics that stay on this node alone, where * stands for anything, as in metrics.*=1. May be repeated"),
    applied!("hold-copies", "BOOL", Word, Switch, copies.hold, "This node keeps copies for others"),
    option!("copies-within-region", "BOOL", Word, Switch, copies_within_region,
        "Send copies only to nodes with the same --topology-region, even if that leaves messages on one disk"),
    applied!("policy", "PATTERN: KEY=VALUE", Policies, Many, policies,
        "What this node does with the topics or channels that match, such as 'orders/*: max-attempts=5', unless \
         the mesh has a policy for the same (`bruit help policies`). May be repeated").with_file_key("policies"),
    Setting { name: "push", value_name: "TOPIC/CHANNEL=URL", file_key: None, shape: Shape::Many,
        help: "Post the messages of a channel to an application, up to 16 at a time. ' concurrency=N', ' health=URL', \
               ' content-type=TYPE' and policies such as ' max-attempts=5' may follow the URL (`bruit help push`). May be repeated",
        effect: Effect::Applied { apply: push::apply, show: push::show } },
    applied!("push-grace-period", "TIME", GoDuration, Duration, push_grace_period,
        "How long all pushes of a channel may fail before they use attempts, one message at a time"),
    applied!("segment-size", "SIZE", Size, One, journal.segment_size,
        "Size that journal files grow to, a multiple of 4KiB"),
    applied!("cache-size", "SIZE", Size, One, journal.cache_bytes,
        "Memory for recent messages of all topics; older ones are read from disk"),
    applied!("min-free-disk", "SIZE", Size, One, journal.min_free_bytes,
        "Refuse publishes while the disk has less free space than this"),
    applied!("finish-delay", "TIME", GoDuration, Duration, journal.finish_delay,
        "How long to collect FINs before writing them; a crash meanwhile delivers those messages again"),
    applied!("tls-cert", "FILE", PathOrNone, One, tls.cert,
        "Certificate for TLS and HTTPS (PEM, with its chain); SIGHUP reads it again"),
    applied!("tls-key", "FILE", PathOrNone, One, tls.key, "Key of --tls-cert (PEM)"),
    applied!("https-address", "ADDRESS", Optional(address), One, https_address,
        "Where HTTPS is served, given a certificate; empty turns it off"),
    applied!("tls-required", "HOW", Word, Switch, tls.required,
        "true: nothing without TLS; tcp-https: plain HTTP stays open; false"),
    applied!("tls-client-auth-policy", "POLICY", Word, One, tls.client_auth,
        "require-verify, or require: clients need a certificate from --tls-root-ca-file. Implies --tls-required"),
    applied!("tls-root-ca-file", "FILE", PathOrNone, One, tls.root_ca,
        "CAs of clients' certificates (PEM); also replaces the system's for authorisation servers and notifications"),
    applied!("tls-min-version", "VERSION", Word, One, tls.min_version, "tls1.2 or tls1.3"),
    applied!("snappy", "BOOL", Word, Switch, limits.snappy, "Allow clients to use snappy"),
    applied!("deflate", "BOOL", Word, Switch, limits.deflate, "Allow clients to use deflate"),
    applied!("max-deflate-level", "N", count, One, limits.max_deflate_level,
        "Highest compression level of deflate, 1 to 9"),
    applied!("client-threads", "N", count, One, client_threads,
        "Threads that encrypt and compress for clients, 1 to 256. With 1, the thread that serves them does"),
    applied!("max-memory", "SIZE", Size, One, max_memory,
        "Memory that the node's buffers shrink to fit (`bruit help memory`); 0 takes the limit of its cgroup"),
    applied!("max-connections", "N", count, One, limits.max_connections,
        "Most client connections, shared among tokens; further ones are closed"),
    applied!("max-http-connections", "N", count, One, limits.max_http_connections,
        "Most HTTP connections at each address, shared among tokens; further ones get a 503"),
    applied!("max-waiting-output", "SIZE", Size, One, limits.max_waiting_output,
        "Most bytes waiting for slow clients in all; beyond that, each gets only as much as it reads"),
    applied!("max-unfinished-input", "SIZE", Size, One, limits.max_unfinished_input,
        "Most bytes of half-received commands in all; beyond that, clients that have over 64KiB are closed"),
    applied!("opening-timeout", "TIME", GoDuration, Duration, limits.opening_timeout,
        "Time for a new connection to send the first bytes of the protocol"),
    applied!("command-timeout", "TIME", GoDuration, Duration, limits.command_timeout,
        "Time for a client without heartbeats to complete a command; others have two heartbeat intervals"),
    applied!("max-topics", "N", count, One, limits.max_topics, "Most topics; one more is refused"),
    applied!("max-channels", "N", count, One, limits.max_channels, "Most channels of a topic; one more is refused"),
    applied!("max-channel-consumers", "N", count, One, limits.max_channel_consumers,
        "Most consumers of a channel; 0 means no limit"),
    applied!("max-metrics-series", "N", count, One, limits.max_metrics_series,
        "Most series of topics and channels in /metrics; the rest are counted"),
    applied!("max-msg-size", "SIZE", Size, One, limits.max_msg_size, "Largest message"),
    applied!("max-body-size", "SIZE", Size, One, limits.max_body_size,
        "Largest body of a command, such as MPUB"),
    applied!("max-rdy-count", "N", count, One, limits.max_rdy_count,
        "Largest RDY that a consumer may ask for"),
    applied!("msg-timeout", "TIME", GoDuration, Duration, limits.msg_timeout,
        "Deliver a message again if it is not finished within this time"),
    applied!("max-msg-timeout", "TIME", GoDuration, Duration, limits.max_msg_timeout,
        "Longest message timeout that a client may ask for, and the furthest that TOUCH extends one"),
    applied!("max-req-timeout", "TIME", GoDuration, Duration, limits.max_req_timeout,
        "Longest delay of REQ; longer ones are shortened to it"),
    applied!("max-defer-timeout", "TIME", GoDuration, Duration, limits.max_defer_timeout,
        "Longest delay of DPUB; longer ones are refused. By default the same as --max-req-timeout"),
    applied!("max-schedule", "TIME", GoDuration, Duration, limits.max_schedule,
        "Furthest ahead that /publish and /nack may delay a message; later times are refused"),
    applied!("client-timeout", "TIME", GoDuration, Duration, limits.client_timeout,
        "Close a client after this much silence; it is sent two heartbeats meanwhile"),
    applied!("max-heartbeat-interval", "TIME", GoDuration, Duration, limits.max_heartbeat_interval,
        "Longest heartbeat interval that a client may ask for"),
    applied!("max-output-buffer-size", "SIZE", Size, One, limits.max_output_buffer_size,
        "Largest output buffer that a client may ask for"),
    applied!("max-output-buffer-timeout", "TIME", GoDuration, Duration, limits.max_output_buffer_timeout,
        "Longest output buffer timeout that a client may ask for"),
    applied!("min-output-buffer-timeout", "TIME", GoDuration, Duration, limits.min_output_buffer_timeout,
        "Shortest output buffer timeout that a client may ask for"),
    applied!("output-buffer-timeout", "TIME", GoDuration, Duration, limits.output_buffer_timeout,
        "Output buffer timeout that clients are told; the node sends as soon as it is idle anyway"),
    applied!("mem-queue-size", "N", count, One, limits.mem_queue_size,
        "Messages in line that an #ephemeral topic or channel keeps; the others are on disk, and count any more as backend_depth"),
    applied!("mem-queue-bytes", "SIZE", Size, One, limits.mem_queue_bytes,
        "Memory for the messages in line in all #ephemeral topics; the fullest drop their oldest"),
    applied!("auth-http-address", "ADDR", List(UrlBy(auth_server)), Many, auth.servers,
        "An authorisation server, host:port or a URL, that says what a client's AUTH allows; of several, \
         another is asked when one does not respond").with_file_key("auth_http_addresses"),
    applied!("auth-http-request-method", "METHOD", Word, One, auth.method,
        "get or post: how authorisation servers are asked"),
    applied!("http-client-connect-timeout", "TIME", GoDuration, Duration, auth.connect_timeout,
        "Time to connect to an authorisation server"),
    applied!("http-client-request-timeout", "TIME", GoDuration, Duration, auth.request_timeout,
        "Time for the response of an authorisation server, connecting included"),
    applied!("auth-tokens-file", "FILE", PathOrNone, One, auth.tokens_file,
        "File of tokens and what each allows (TOML or JSON), asked before any server; read again when it \
         changes"),
    option!("auth-jwt-issuer", "ISSUER", List(any_text), Many, auth_jwt_issuers,
        "Accept the JWTs of this issuer, such as Kubernetes' service-account tokens (`bruit help service-accounts`). \
         May be repeated for names that share their keys"),
    option!("auth-jwt-audience", "NAME", Optional(any_text), One, auth_jwt_audience,
        "The audience that those tokens need; bruit if empty"),
    option!("auth-jwt-keys", "SOURCE", Optional(any_text), One, auth_jwt_keys,
        "The issuer's public keys as a JSON Web Key Set; if empty, the issuer is asked where they are"),
    option!("auth-jwt-ca-file", "FILE", PathOrNone, One, auth_jwt_ca_file,
        "CAs to trust when fetching those keys, in place of the system's"),
    option!("auth-jwt-token-file", "FILE", PathOrNone, One, auth_jwt_token_file,
        "File with a token to show when fetching those keys"),
    option!("auth-recheck-subscriptions", "BOOL", Word, Switch, auth_recheck_subscriptions,
        "End an NSQ subscription once the authorisation server no longer allows it, which nsqd does not"),
    applied!("trust", "LIST", Optional(str::parse::<Trusted>), Many, auth.trust,
        "Addresses that need no token: networks such as 10.0.0.0/24, localhost or any. Without tokens, this host needs none anyway"),
    applied!("http-auth", "WHAT", Word, One, auth.http,
        "With tokens, which HTTP requests need one: all, or changes (publishing, reading messages and other changes)"),
    removed("auth-optional"),
    applied!("warn-unread", "TIME", GoDuration, Duration, alarms.unread,
        "Warn of a queue whose messages nobody has read for this long (`bruit help troubleshooting`)"),
    applied!("warn-behind", "TIME", GoDuration, Duration, alarms.behind,
        "Warn of a channel that grows while more waits than its consumers finish in this time"),
    applied!("warn-failing", "PERCENT", count, One, alarms.failing,
        "Warn of a channel whose consumers fail this percentage of its messages, 1 to 100"),
    applied!("warn-after", "TIME", GoDuration, Duration, alarms.settled,
        "Warn only once a node has run or been away, a channel has had consumers, or a copy has been missing, for this long"),
    applied!("events", "BOOL", Word, Switch, events, "Record what happens in the mesh in the topic bruit.events"),
    applied!("statsd-address", "HOST:PORT", Optional(endpoint), One, statsd.address,
        "Send metrics to this statsd by UDP; empty sends none"),
    applied!("statsd-prefix", "TEXT", any_text, One, statsd.prefix,
        "Prefix of the metric names; %s stands for this node"),
    applied!("statsd-interval", "TIME", GoDuration, Duration, statsd.interval, "How often they are sent"),
    applied!("statsd-mem-stats", "BOOL", Word, Switch, statsd.memory,
        "Also send Go's memory metrics, all 0"),
    applied!("statsd-udp-packet-size", "N", count, One, statsd.packet_size, "Largest of these datagrams, bytes"),
    applied!("statsd-exclude-ephemeral", "BOOL", Word, Switch, statsd.exclude_ephemeral,
        "Leaves out topics and channels that are #ephemeral"),
    applied!("e2e-processing-latency-percentile", "N", List(percentile), Many, latency.percentiles,
        "Quantile of the time from publishing to FIN to show in /stats, /metrics and statsd, above 0 and up \
         to 1. May be repeated").with_file_key("e2e_processing_latency_percentiles"),
    applied!("e2e-processing-latency-window-time", "TIME", GoDuration, Duration, latency.window,
        "How far back these quantiles look"),
    ignored("sync-every", Shape::One, SYNCED),
    ignored("sync-timeout", Shape::Duration, SYNCED),
    ignored("max-bytes-per-file", Shape::One, SEGMENTS),
    ignored("queue-scan-interval", Shape::Duration, TIMERS),
    ignored("queue-scan-refresh-interval", Shape::Duration, TIMERS),
    ignored("queue-scan-selection-count", Shape::One, TIMERS),
    ignored("queue-scan-worker-pool-max", Shape::One, TIMERS),
    ignored("queue-scan-dirty-percent", Shape::One, TIMERS),
    ignored("node-id", Shape::One, IDENTITY).with_file_key("id"),
    ignored("worker-id", Shape::One, IDENTITY),
    ignored("enable-experiment", Shape::Many, "bruit has no experiments"),
    ignored("tombstone-lifetime", Shape::Duration, "a hidden producer stays hidden for 45 s"),
    ignored("verbose", Shape::Switch, "use --log-level=debug"),
];
