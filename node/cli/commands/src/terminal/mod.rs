//! What commands print, what they ask, and how they end.

#[macro_use]
pub(crate) mod lines;

pub(crate) mod consent;
pub(crate) mod escapes;
pub(crate) mod exit;
pub(crate) mod table;
