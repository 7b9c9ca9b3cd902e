//! The web UI: its files, what its screens show, and signing in.
//!
//! The page asks `/ui/data` every two seconds and draws the answer. To change something it uses the same paths as everybody.

mod data;
mod files;
mod login;

pub(super) use self::{
    data::{SnapshotCache, counts, data, hazards},
    files::{file, lead, page},
    login::{login, logout},
};
