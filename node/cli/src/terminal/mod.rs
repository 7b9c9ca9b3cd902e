//! What commands print, what they ask, and how they end.

pub(crate) mod consent;
pub(crate) mod escapes;
pub(crate) mod exit;
pub(crate) mod table;
