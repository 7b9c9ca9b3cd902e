//! Commands that look at a running mesh or change it, over HTTP.

pub mod change;
pub mod dead;
pub mod debug;
pub mod definitions;
pub mod doctor;
pub mod drain;
pub mod events;
pub mod find;
pub mod health;
pub mod history;
pub mod join;
pub mod key;
pub(crate) mod live_plan;
pub mod lookup;
pub mod members;
pub mod policy;
pub mod pre_stop;
pub mod route;
pub mod topics;
pub mod unauthorized;
pub mod upgrade;
pub mod usage;
