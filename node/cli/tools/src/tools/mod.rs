//! Commands that publish, consume or forward messages, as NSQ's tools do.

pub(crate) mod consumer;
pub(crate) mod lines;
pub mod publish;
pub mod read;
pub mod stat;
pub mod tail;
pub mod to_file;
pub mod to_http;
pub mod to_mesh;
pub(crate) mod upstreams;
