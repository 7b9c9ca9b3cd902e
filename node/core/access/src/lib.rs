//! Access to the node.
//!
//! [`gate`] decides who is served without a token, [`auth`] what a client's secret allows, and [`places`] shares a limit among tokens.

pub mod auth;
pub mod gate;
pub mod places;
