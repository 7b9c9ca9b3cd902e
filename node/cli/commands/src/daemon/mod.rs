//! Commands that run nodes, real or simulated, and what a running node needs of its host.

pub(crate) mod config;
pub(crate) mod descriptors;
pub(crate) mod dev;
pub(crate) mod nsqadmin;
mod parent;
pub(crate) mod serve;
pub(super) mod sidecar;
pub(crate) mod simulate;
pub(crate) mod systemd;
mod trust;
