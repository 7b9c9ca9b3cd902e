//! The id of a message, as consumers see it.

pub type Id = [u8; 16];

const UUID_LEN: usize = 36;

/// The id under which the ledger has a message. That of SQS is a UUID, of which the beginning is enough.
pub fn short_id(id: &str) -> &str {
    id.get(..size_of::<Id>()).filter(|_| id.len() == UUID_LEN).unwrap_or(id)
}
