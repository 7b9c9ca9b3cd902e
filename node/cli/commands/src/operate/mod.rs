//! Commands that look at a running mesh or change it, over HTTP.

pub(crate) mod change;
pub(crate) mod dead;
pub(crate) mod debug;
pub(crate) mod definitions;
pub(crate) mod doctor;
pub(crate) mod drain;
pub(crate) mod events;
pub(crate) mod find;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod join;
pub(crate) mod key;
pub(crate) mod live_plan;
pub(crate) mod lookup;
pub(crate) mod members;
pub(crate) mod policy;
pub(crate) mod pre_stop;
pub(crate) mod route;
pub(crate) mod topics;
pub(crate) mod unauthorized;
pub(crate) mod usage;
