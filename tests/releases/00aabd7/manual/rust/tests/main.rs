//! The Rust examples of 0.7.0's manual, a module for each page. Around a fragment is what it takes to run it.

mod rust;
mod simulating;
mod tutorial;
