//! What nodes of the first release read: a copy of its formats, never to be changed with the code. That release
//! refuses anything that it does not know, except what follows the end of all that it reads.

use std::net::SocketAddr;

use serde::Deserialize;

type Id = [u8; 8];
type About<'a> =
    (Vec<&'a str>, &'a str, u16, u16, &'a str, &'a str, &'a str, bool, bool, Vec<Id>, Option<SocketAddr>);
/// A topic, or a channel of it.
type Name<'a> = (&'a str, Option<&'a str>);
type Digest = (Id, Vec<(Id, u64, u64, u64)>, Vec<(u8, u64)>);

/// Length of the longest piece of news, bytes.
const ITEM_MAX: u16 = 420;
/// Bytes of the hashes of all members.
const BUCKETS: usize = 256;

/// Return how many bytes of a datagram are read, or `None` if any part of it is refused.
pub fn datagram(bytes: &[u8]) -> Option<usize> {
    let rest = &mut &*bytes;
    let [1, kind] = read::<[u8; 2]>(rest)? else { return None };
    match kind {
        0 => {
            let len = u16::from_le_bytes(read(rest)?);
            whole(skip(rest, len.into())?, packet)?;
            items(rest)?;
        }
        1 => items(rest)?,
        2 => {
            read::<[u8; 4]>(rest)?;
            if read::<u8>(rest)? != 0 {
                read::<u16>(rest)?;
            }
            peer(rest)?;
        }
        3 => {
            read::<([u8; 4], u16)>(rest)?;
            peer(rest)?;
        }
        4 => peer(rest)?,
        _ => return None,
    }
    (kind < 2 || rest.is_empty()).then_some(bytes.len() - rest.len())
}

/// Return how many bytes of a leg of an exchange are read, or `None` if any part of it is refused.
pub fn leg(bytes: &[u8]) -> Option<usize> {
    let rest = &mut &*bytes;
    let [1, number] = read::<[u8; 2]>(rest)? else { return None };
    peer(rest)?;
    read::<u16>(rest)?;
    if number != 3 {
        skip(rest, BUCKETS)?;
    }
    if number != 1 {
        for _ in 0..read::<u64>(rest)? {
            read::<u8>(rest)?;
            member(rest)?;
        }
    }
    if number != 3 {
        whole(part(rest)?, read::<Digest>)?;
    }
    if number != 1 {
        let (_, mut records) = whole(part(rest)?, read::<(bool, &[u8])>)?;
        while !records.is_empty() {
            let len = read::<usize>(&mut records)?;
            whole(skip(&mut records, len)?, record)?;
        }
    }
    Some(bytes.len() - rest.len())
}

/// Read news, up to an impossible length.
fn items(rest: &mut &[u8]) -> Option<()> {
    while !rest.is_empty() {
        let mut ahead = *rest;
        let len = u16::from_le_bytes(read(&mut ahead)?);
        if len == u16::MAX {
            return Some(());
        }
        whole(skip(&mut ahead, len.into()).filter(|_| len <= ITEM_MAX)?, item)?;
        *rest = ahead;
    }
    Some(())
}

fn item(rest: &mut &[u8]) -> Option<()> {
    match read::<u8>(rest)? {
        0 => news(rest),
        1 => {
            read::<(Id, u16)>(rest)?;
            peer(rest)
        }
        2 => peer(rest),
        3 => read::<[u8; 16]>(rest).map(drop),
        _ => None,
    }
}

fn news(rest: &mut &[u8]) -> Option<()> {
    match read::<u8>(rest)? {
        0 => read::<(Id, u64, u64, Name<'_>, bool)>(rest).map(drop),
        1 => read::<(Id, u64, u64, About<'_>)>(rest).map(drop),
        2 => read::<(Id, u64, u64)>(rest).map(drop),
        3 => read::<(Name<'_>, u64, u64)>(rest).map(drop),
        4 => read::<(&str, Id, u64, u64)>(rest).map(drop),
        _ => None,
    }
}

fn record(rest: &mut &[u8]) -> Option<()> {
    let kind = read::<u8>(rest)?;
    if matches!(kind, 0 | 3 | 4) {
        match read::<u8>(rest)? {
            0 => read::<Name<'_>>(rest).map(drop)?,
            1 => read::<u32>(rest).map(drop)?,
            _ => return None,
        }
    }
    match kind {
        0 => read::<(u64, u64)>(rest).map(drop),
        1 => read::<(Id, u64, u64, u64, u64, bool)>(rest).map(drop),
        2 => read::<(u64, About<'_>)>(rest).map(drop),
        3..=5 => read::<u64>(rest).map(drop),
        _ => None,
    }
}

/// Read a SWIM packet.
fn packet(rest: &mut &[u8]) -> Option<()> {
    let kind = read::<u8>(rest)?;
    peer(rest)?;
    read::<u16>(rest)?;
    peer(rest)?;
    match kind {
        0 | 1 => read::<u8>(rest).map(drop)?,
        2..=5 => {
            peer(rest)?;
            read::<u8>(rest)?;
        }
        6..=10 => {}
        _ => return None,
    }
    if !rest.is_empty() {
        for _ in 0..u16::from_be_bytes(read(rest)?) {
            member(rest)?;
        }
    }
    Some(())
}

fn member(rest: &mut &[u8]) -> Option<()> {
    read::<(u8, u16)>(rest).filter(|(state, _)| *state < 3)?;
    peer(rest)
}

fn peer(rest: &mut &[u8]) -> Option<()> {
    let flags = read::<u8>(rest).filter(|flags| *flags < 4)?;
    read::<(Id, u64, u32)>(rest)?;
    skip(rest, if flags & 1 == 0 { 4 } else { 16 })?;
    skip(rest, if flags & 2 == 0 { 4 } else { 2 }).map(drop)
}

fn part<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = u32::from_le_bytes(read(rest)?);
    skip(rest, len as usize)
}

/// Read all of `bytes`. Return `None` if something is left.
fn whole<'a, T>(mut bytes: &'a [u8], what: impl FnOnce(&mut &'a [u8]) -> Option<T>) -> Option<T> {
    what(&mut bytes).filter(|_| bytes.is_empty())
}

/// Read numbers and texts as postcard writes them, and byte arrays as they are.
fn read<'a, T: Deserialize<'a>>(rest: &mut &'a [u8]) -> Option<T> {
    let (value, after) = postcard::take_from_bytes(rest).ok()?;
    *rest = after;
    Some(value)
}

fn skip<'a>(rest: &mut &'a [u8], len: usize) -> Option<&'a [u8]> {
    let (skipped, after) = rest.split_at_checked(len)?;
    *rest = after;
    Some(skipped)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Recorded from the first release.
    const RECORDED: &str = include_str!("../../../gossip/src/golden/first.txt");

    #[test]
    fn all_that_the_first_release_wrote_is_read_and_nothing_else() {
        for line in RECORDED.lines() {
            let (what, hex) = line.split_once(' ').unwrap();
            let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap();
            let mut bytes: Vec<u8> = hex.as_bytes().chunks(2).map(byte).collect();
            let read = if what == "leg" { leg } else { datagram };
            let len = bytes.len();
            assert_eq!(read(&bytes), Some(len), "{line}");
            bytes[0] = 2;
            assert_eq!(read(&bytes), None, "{line}");
            bytes[0] = 1;
            let carries_news = what == "leg" || bytes[1] < 2;
            bytes.extend_from_slice(b"\xff\xff\x01\0\x04");
            assert_eq!(read(&bytes), carries_news.then_some(len), "{line}");
            bytes.drain(len..len + 2);
            assert_eq!(read(&bytes), (what == "leg").then_some(len), "{line}");
        }
    }
}
