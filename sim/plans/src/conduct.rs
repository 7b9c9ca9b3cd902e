//! How consumers treat their connections: what the fault proxies notice beside the fate of messages. Times are milliseconds
//! since the plan began. Pure.

use std::{collections::BTreeMap, time::Duration};

/// What stories call a client that is not in this process.
pub const OUTSIDER: &str = "a client";

/// pynsq looks for silent connections only once a minute.
const CHECK_INTERVAL: Duration = Duration::from_secs(65);

/// The state of one open connection.
#[derive(Default)]
pub struct Manner {
    /// Whether it comes from another process.
    pub is_outside: bool,
    pub speaks_amqp: bool,
    /// The heartbeat interval that the client has asked for.
    pub heartbeat: Option<Duration>,
    /// Whether it asks for messages.
    pub is_ready: bool,
    /// When its host lost power. The node has forgotten the connection, and the client has yet to notice.
    pub stranded: Option<u64>,
    pub probe: Probe,
}

/// The heartbeat that an idle consumer gets at the end of a run.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    /// Not asked for, or answered.
    #[default]
    Idle,
    Due,
    Sent,
}

/// What the connections of a run have shown.
#[derive(Default)]
pub struct Conduct {
    /// By `topic/channel`.
    pub channels: BTreeMap<String, Consumers>,
    /// When a frame was last split.
    pub last_split: Option<u64>,
    /// Whether the program has opened its log of work for writing.
    pub has_opened_log: bool,
    /// Whether a command of the user will check its data.
    pub has_check: bool,
}

/// What the consumers of one channel have shown.
#[derive(Default)]
pub struct Consumers {
    /// Whether any of them pulls or is pushed to. Their connections come and go.
    pub speak_http: bool,
    /// How many messages reached them in two pieces, and how often they hung up between the two.
    pub splits: u64,
    pub torn: u64,
    /// For how long they were connected to hosts that had lost power.
    pub stranded_ms: u64,
    /// The last connection that ended.
    pub departure: Option<Moment>,
    /// At the end: that connection, if no other has followed.
    pub gone: Option<Moment>,
    /// At the end: the oldest connection to a host that had lost power.
    pub stranded: Option<Moment>,
    /// At the end: the node that closed an idle connection, because its heartbeats got no answer.
    pub given_up_by: Option<String>,
}

/// Something that happened on a connection to a node.
#[derive(Clone)]
pub struct Moment {
    pub node: String,
    pub at: u64,
}

impl Conduct {
    pub fn of(&mut self, queue: &str) -> &mut Consumers {
        self.channels.entry(queue.to_owned()).or_default()
    }
}

/// The longest time that a correct client with this `heartbeat` interval takes to give up a silent node.
pub fn time_to_notice(heartbeat: Duration) -> Duration {
    heartbeat * 2 + CHECK_INTERVAL
}
