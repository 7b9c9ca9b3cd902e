//! Commands that publish, consume or forward messages, as NSQ's tools do.

pub(crate) mod consumer;
pub(crate) mod lines;
pub(crate) mod publish;
pub(crate) mod read;
pub(crate) mod stat;
pub(crate) mod tail;
pub(crate) mod to_file;
pub(crate) mod to_http;
pub(crate) mod to_mesh;
pub(crate) mod upstreams;
