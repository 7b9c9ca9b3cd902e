//! The commands that are clients of nodes: [`tools`] and [`operate`]. They compile beside the node and the simulator.

#![warn(clippy::print_stdout, clippy::print_stderr)]

#[macro_use]
pub mod terminal;

pub mod client;
#[cfg(test)]
mod fake_node;
pub mod operate;
pub mod private;
pub mod system;
pub mod tools;
pub mod version;

use bruit_settings::{self as settings, text};
