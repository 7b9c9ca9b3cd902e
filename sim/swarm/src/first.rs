//! Where the first parts of a datagram or a leg end. The notes, and all else with a tag that a node may skip, come behind them.

use serde::Deserialize;

/// Bytes of the hashes of all members.
const BUCKETS: usize = 256;

/// Return how many bytes of a datagram come before the impossible length, or `None` if it is cut short.
pub fn datagram(bytes: &[u8]) -> Option<usize> {
    let rest = &mut &*bytes;
    let [_version, kind] = read::<[u8; 2]>(rest)?;
    match kind {
        0 => {
            let len = u16::from_le_bytes(read(rest)?);
            skip(rest, len.into())?;
        }
        1 => {}
        _ => return Some(bytes.len()),
    }
    while !rest.is_empty() && !rest.starts_with(&u16::MAX.to_le_bytes()) {
        let len = u16::from_le_bytes(read(rest)?);
        skip(rest, len.into())?;
    }
    Some(bytes.len() - rest.len())
}

/// Return how many bytes of a leg of an exchange come before the parts with a tag, or `None` if it is cut short.
pub fn leg(bytes: &[u8]) -> Option<usize> {
    let rest = &mut &*bytes;
    let [_version, number] = read::<[u8; 2]>(rest)?;
    peer(rest)?;
    let _incarnation = read::<u16>(rest)?;
    if number != 3 {
        skip(rest, BUCKETS)?;
    }
    if number != 1 {
        for _ in 0..read::<u64>(rest)? {
            let (_has_left, _state, _incarnation) = read::<(u8, u8, u16)>(rest)?;
            peer(rest)?;
        }
    }
    // The first leg has a digest, the last one what the peer lacks, and the second one both.
    for _ in 0..if number == 2 { 2 } else { 1 } {
        let len = u32::from_le_bytes(read(rest)?);
        skip(rest, len as usize)?;
    }
    Some(bytes.len() - rest.len())
}

fn peer(rest: &mut &[u8]) -> Option<()> {
    let (flags, _id, _generation, _renewal) = read::<(u8, [u8; 8], u64, u32)>(rest)?;
    skip(rest, if flags & 1 == 0 { 4 } else { 16 })?;
    skip(rest, if flags & 2 == 0 { 4 } else { 2 })
}

/// Read numbers as postcard writes them, and byte arrays as they are.
fn read<'a, T: Deserialize<'a>>(rest: &mut &'a [u8]) -> Option<T> {
    let (value, after) = postcard::take_from_bytes(rest).ok()?;
    *rest = after;
    Some(value)
}

fn skip(rest: &mut &[u8], len: usize) -> Option<()> {
    *rest = rest.get(len..)?;
    Some(())
}
