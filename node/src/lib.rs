//! A bruit node: a message queue that speaks NSQ and keeps what it acknowledged.
//!
//! In reading order: [`run_with`] is the only wiring. [`bruit_env`] is the outside world. A message comes in through
//! [`bruit_nsq`] or [`bruit_rest::http`], is staged in a topic of the [`bruit_broker`], is written to the [`bruit_journal`] by
//! the broker's commit loop, and goes out through [`bruit_nsq`] again. The [`bruit_cluster`] finds other nodes and tells them
//! what this node holds; messages of other nodes come through the [`bruit_relay`].

mod admission;
mod buffer;
mod client_port;
mod data;
mod declarer;
mod embedded;
mod error;
mod leaving;
mod nsqd_import;
mod place;
mod running;
mod scope;
mod storage;

pub use self::{
    buffer::open_buffer,
    data::DataError,
    embedded::Embedded,
    error::RunError,
    running::{Ready, run_with},
};
pub use bruit_access::auth::{AuthConfig, AuthError, AuthMethod, HttpGuard};
pub use bruit_broker::{LatencyConfig, Limits, ReplicationConfig, WhenAlone};
pub use bruit_cluster::{KeysError, MeshError, MeshReady};
pub use bruit_config::{
    Alarms, ClassicConfig, Config, LogControl, LogFormat, MeshConfig, Options, Pki, PushDeclaration,
    PushTarget, Relay, Role, SeedSource, Sockets, StatsdConfig, Supervisor,
};
pub use bruit_env::Reload;
pub use bruit_http::listen::ListenError;
pub use bruit_journal::{Durability, DurabilityRule, JournalConfig};
pub use bruit_layers::{ClientAuth, TlsConfig, TlsRequired, TlsVersion};
pub use bruit_policy::Policy;
pub use bruit_wire::trust::Trusted;
