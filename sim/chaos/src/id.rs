//! The id of a message, as consumers see it.

pub(crate) type Id = [u8; 16];
