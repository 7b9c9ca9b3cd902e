//! What commands print, what they ask, and how they end.

#[macro_use]
pub mod lines;

pub mod advice;
pub(crate) mod consent;
pub mod escapes;
pub mod exit;
pub mod table;
