//! An invitation: a node that has messages asks another one to open a [link](crate::relay) for them.
//!
//! The caller sends one blob of invitations, and gets an empty one.
//!
//! ```text
//! invitation   owner u64 LE | length u8 | topic | length u8 | channel
//! ```

use crate::{ChannelName, TopicName, relay::InvalidRelay};

/// Most invitations in one blob.
pub const INVITATIONS_MAX: usize = 1_024;
/// Longest blob, in bytes.
pub const BLOB_MAX: usize = INVITATIONS_MAX * (8 + 2 * 256);

/// Messages of a channel wait at the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitation {
    /// The node that has accepted them: the caller, or one that it stands in for.
    pub owner: u64,
    /// Their topic.
    pub topic: TopicName,
    /// Their channel.
    pub channel: ChannelName,
}

impl Invitation {
    /// Append the bytes to send.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.owner.to_le_bytes());
        for name in [self.topic.as_str(), self.channel.as_str()] {
            out.push(name.len() as u8);
            out.extend_from_slice(name.as_bytes());
        }
    }

    /// Read a blob.
    ///
    /// # Errors
    /// The bytes are something else.
    pub fn parse_all(mut bytes: &[u8]) -> Result<Vec<Self>, InvalidRelay> {
        let mut all = Vec::new();
        while !bytes.is_empty() {
            all.push(Self::take(&mut bytes).filter(|_| all.len() < INVITATIONS_MAX).ok_or(InvalidRelay)?);
        }
        Ok(all)
    }

    fn take(bytes: &mut &[u8]) -> Option<Self> {
        let (owner, rest) = bytes.split_first_chunk()?;
        let (topic, rest) = split_name(rest)?;
        let (channel, rest) = split_name(rest)?;
        *bytes = rest;
        let (topic, channel) = (TopicName::new(topic).ok()?, ChannelName::new(channel).ok()?);
        Some(Self { owner: u64::from_le_bytes(*owner), topic, channel })
    }
}

fn split_name(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let (len, rest) = bytes.split_first()?;
    let (name, rest) = rest.split_at_checked(usize::from(*len))?;
    Some((str::from_utf8(name).ok()?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &[u8] = b"\x07\0\0\0\0\0\0\0\x06orders\x04mail";

    #[test]
    fn the_bytes_never_change() {
        let invitation =
            Invitation { owner: 7, topic: "orders".parse().unwrap(), channel: "mail".parse().unwrap() };
        let mut bytes = Vec::new();
        invitation.put(&mut bytes);
        assert_eq!(bytes, GOLDEN);
        assert_eq!(Invitation::parse_all(&GOLDEN.repeat(2)), Ok(vec![invitation; 2]));
    }

    #[test]
    fn what_is_cut_misnamed_or_too_much_is_refused() {
        for len in 1..GOLDEN.len() {
            assert_eq!(Invitation::parse_all(&GOLDEN[..len]), Err(InvalidRelay), "{len}");
        }
        assert_eq!(Invitation::parse_all(b"\x07\0\0\0\0\0\0\0\x01!\x01c"), Err(InvalidRelay));
        assert_eq!(Invitation::parse_all(&GOLDEN.repeat(INVITATIONS_MAX + 1)), Err(InvalidRelay));
    }
}
