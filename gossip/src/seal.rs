//! Seals datagrams, and opens those of other nodes.
//!
//! ```text
//! version  key     sender   generation  salt     counter     datagram, sealed   tag
//! 1 byte   2       8        1 to 7      4        1 to 6      any                16
//! ```
//!
//! Numbers are big-endian, except generation and counter, which are LEB128 in its shortest form. The cipher is
//! ChaCha20-Poly1305, and the header is authenticated with the rest. `key` names the secret that was used, so that
//! datagrams of a foreign cluster are told from damaged ones without trying to open them.
//!
//! Each session of each sender has its own key, derived by HKDF from the secret, the cluster's name, and the
//! sender, generation and salt in the header. The nonce is the counter. So no nonce is ever used twice with one
//! key: a session counts, a restart takes the next generation, and if a data directory is copied or restored from
//! a backup, the salt differs, since it is drawn at each start.
//!
//! A datagram that passes was sealed under the sender's name by a holder of the secret, and is taken once, by the
//! rules of the module `replay`. A seal does not say which node a datagram is for.

use std::sync::Arc;

use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey},
    hkdf::Prk,
};

use crate::{
    DATAGRAM_MAX, Keyring, NodeId, Secret,
    codec::put_varint,
    keyring::name_length,
    replay::{Position, Taken},
};

/// Most bytes that a seal adds to a datagram.
pub const SEAL_OVERHEAD: usize = HEADER_MAX + MAX_TAG_LEN;
/// Most bytes of a sealed datagram. Longer ones are not looked at.
pub const SEALED_MAX: usize = DATAGRAM_MAX + SEAL_OVERHEAD;

/// The version of the layout. A change of the layout takes the next number.
const VERSION: u8 = 1;
/// Version, key, sender, generation, salt and counter.
const HEADER_MAX: usize = 1 + KEY_ID_LEN + 8 + 7 + 4 + 6;
const KEY_ID_LEN: usize = 2;
/// The last generation, of 49 bits.
const GENERATION_LAST: u64 = (1 << 49) - 1;
/// The first counter of a session. A peer that sees a lower one may answer with two seals of each datagram.
const COUNTER_FIRST: u64 = 1 << 41;
/// The last counter, of 42 bits. A node that sends 10,000 datagrams a second gets there after 6 years, and
/// continues under the next salt.
const COUNTER_LAST: u64 = (1 << 42) - 1;

/// Seals what a node sends and opens what it receives.
#[derive(Debug)]
pub struct Sealer {
    cluster_name: Arc<str>,
    me: NodeId,
    session: Session,
    used: Key,
    /// The keys of all secrets that open, the used one included.
    keys: Vec<Key>,
    taken: Taken,
}

/// One count of datagrams, under one key.
#[derive(Debug)]
struct Session {
    /// The salt with which the node started.
    salt: u32,
    /// The place of the next datagram.
    next: Position,
    key: LessSafeKey,
}

/// A datagram that passed all checks.
#[derive(Debug, PartialEq, Eq)]
pub struct Opened<'b> {
    /// The node that sealed it.
    pub sender: NodeId,
    /// What was sealed.
    pub bytes: &'b [u8],
}

/// Why a datagram is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum SealError {
    /// It is too short, or its header is malformed.
    #[error("truncated")]
    Truncated,
    /// It is longer than [`SEALED_MAX`].
    #[error("oversized")]
    Oversized,
    /// Its layout is unknown: it is not from a mesh, or it is from a later version.
    #[error("version")]
    Version,
    /// It was sealed with a secret that is not held, or for another cluster name.
    #[error("key")]
    Key,
    /// It was damaged or made up.
    #[error("forged")]
    Forged,
    /// It was taken already, belongs to an older life of its sender, or came far too late.
    #[error("replayed")]
    Replayed,
    /// This node sent it, now or in an earlier life.
    #[error("reflected")]
    Reflected,
    /// Another process has this node's id: the data directory was copied.
    #[error("same-node")]
    SameNode,
}

impl SealError {
    /// Return the name used in counters.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Truncated => "truncated",
            Self::Oversized => "oversized",
            Self::Version => "version",
            Self::Key => "key",
            Self::Forged => "forged",
            Self::Replayed => "replayed",
            Self::Reflected => "reflected",
            Self::SameNode => "same-node",
        }
    }
}

impl Sealer {
    /// Create the sealer of the node `me` in its life `generation`. `salt` must be random.
    #[must_use]
    pub fn new(cluster_name: &str, keyring: &Keyring, me: NodeId, generation: u64, salt: u32) -> Self {
        let cluster_name = cluster_name.into();
        let used = Key::new(&cluster_name, keyring.used());
        let session = Session::new(&used, me, generation.min(GENERATION_LAST), salt);
        let keys = keys(&cluster_name, keyring);
        Self { cluster_name, me, session, used, keys, taken: Taken::new() }
    }

    /// From now on, seal with the used secret of `keyring` and open what any of its secrets has sealed. The
    /// datagrams taken so far stay known and the counter continues, so a secret may be used again.
    pub fn set_keyring(&mut self, keyring: &Keyring) {
        self.keys = keys(&self.cluster_name, keyring);
        self.used = Key::new(&self.cluster_name, keyring.used());
        self.session.key = self.used.session(self.me, self.session.next);
    }

    /// Seal `datagram`, of at most [`DATAGRAM_MAX`] bytes, and replace the content of `out` with the result.
    pub fn seal(&mut self, datagram: &[u8], out: &mut Vec<u8>) {
        self.session.seal(&self.used, self.me, datagram, out);
    }

    /// Open `packet` in place.
    ///
    /// # Errors
    /// The reason to drop it. Only [`SealError::Replayed`], [`SealError::Reflected`] and [`SealError::SameNode`]
    /// come from a good seal; anyone can cause the others.
    pub fn open<'b>(&mut self, packet: &'b mut [u8]) -> Result<Opened<'b>, SealError> {
        if packet.len() > SEALED_MAX {
            return Err(SealError::Oversized);
        }
        let (header, header_len) = Header::parse(packet)?;
        let (authenticated, sealed) = packet.split_at_mut_checked(header_len).ok_or(SealError::Truncated)?;
        let bytes = self.unseal(&header, authenticated, sealed)?;
        if header.sender == self.me {
            return Err(self.own(header.place));
        }
        if self.taken.take(header.sender, header.place) {
            Ok(Opened { sender: header.sender, bytes })
        } else {
            Err(SealError::Replayed)
        }
    }

    /// For a packet that was [`Replayed`](SealError::Replayed): its sender, and the generation of a later life in which
    /// that has sealed others, if there is one.
    #[must_use]
    pub fn later_life(&self, packet: &[u8]) -> Option<(NodeId, u64)> {
        let (Header { sender, place, .. }, _) = Header::parse(packet).ok()?;
        Some((sender, self.taken.later_life(sender, place)?))
    }

    /// Return the sender that a packet names. That proves nothing unless its seal was good.
    #[must_use]
    pub fn sender_of(packet: &[u8]) -> Option<NodeId> {
        Header::parse(packet).ok().map(|(header, _)| header.sender)
    }

    /// Seal in `generation` from now on, unless that is no later than the present one.
    pub fn outlive(&mut self, generation: u64) {
        let (next, generation) = (self.session.next, generation.min(GENERATION_LAST));
        if generation > next.generation {
            self.session = Session::new(&self.used, self.me, generation, next.salt);
        }
    }

    fn unseal<'b>(
        &self,
        header: &Header,
        authenticated: &[u8],
        sealed: &'b mut [u8],
    ) -> Result<&'b [u8], SealError> {
        let mut fitting = self.keys.iter().filter(|key| key.id == header.key);
        let mut key = fitting.next().ok_or(SealError::Key)?;
        for other in fitting {
            // Two secrets share an id, which is rare. A failed attempt spoils the bytes, so it is made on a copy.
            if key.unseal(header, authenticated, &mut sealed.to_vec()).is_ok() {
                break;
            }
            key = other;
        }
        key.unseal(header, authenticated, sealed)
    }

    /// Return what a datagram under this node's own name means. If it is from a newer life, go on in that one: others hear no
    /// older life, also when the copy of this node is gone.
    fn own(&mut self, place: Position) -> SealError {
        let Session { salt, next, .. } = self.session;
        let sessions = next.salt.wrapping_sub(salt);
        let mine = place.generation == next.generation && place.salt.wrapping_sub(salt) <= sessions;
        // A datagram of an older life may be one of this node's own, replayed. If it is from a copy of the node
        // instead, the copy sees a newer life and reports it.
        if mine || place.generation < next.generation {
            return SealError::Reflected;
        }
        self.outlive(place.generation);
        SealError::SameNode
    }
}

impl Session {
    fn new(used: &Key, me: NodeId, generation: u64, salt: u32) -> Self {
        let next = Position { generation, salt, counter: COUNTER_FIRST };
        Self { salt, next, key: used.session(me, next) }
    }

    #[expect(clippy::expect_used, reason = "the cipher only refuses more than 256 GiB")]
    fn seal(&mut self, used: &Key, me: NodeId, datagram: &[u8], out: &mut Vec<u8>) {
        out.clear();
        let header = Header { key: used.id, sender: me, place: self.next };
        header.put(out);
        let header_len = out.len();
        out.extend_from_slice(datagram);
        let (header, body) = out.split_at_mut(header_len);
        let nonce = nonce(self.next.counter);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::from(&*header), body);
        out.extend_from_slice(tag.expect("a datagram is short").as_ref());
        if self.next.counter < COUNTER_LAST {
            self.next.counter += 1;
        } else {
            self.next.salt = self.next.salt.wrapping_add(1);
            self.next.counter = COUNTER_FIRST;
            self.key = used.session(me, self.next);
        }
    }
}

/// What is derived from one secret in this cluster.
#[derive(Debug)]
struct Key {
    id: [u8; KEY_ID_LEN],
    expands: Prk,
    cluster_name: Arc<str>,
}

impl Key {
    fn new(cluster_name: &Arc<str>, secret: &Secret) -> Self {
        let id = secret.derive(cluster_name, "datagrams: id").first_chunk().copied().unwrap_or_default();
        Self { id, expands: secret.extract(), cluster_name: Arc::clone(cluster_name) }
    }

    /// Derive the key of a session.
    #[expect(clippy::expect_used, reason = "a key has fewer bytes than HKDF can give")]
    fn session(&self, sender: NodeId, place: Position) -> LessSafeKey {
        let length = name_length(&self.cluster_name);
        let sender = sender.bits().to_be_bytes();
        let (generation, salt) = (place.generation.to_be_bytes(), place.salt.to_be_bytes());
        // A generation that fits 4 bytes enters the key as those.
        let generation = generation.strip_prefix(&[0; 4]).unwrap_or(&generation);
        let purpose: [&[u8]; 6] =
            [&length, self.cluster_name.as_bytes(), b"datagrams: session", &sender, generation, &salt];
        let material = self.expands.expand(&purpose, &CHACHA20_POLY1305);
        LessSafeKey::new(UnboundKey::from(material.expect("a key is short")))
    }

    fn unseal<'b>(
        &self,
        header: &Header,
        authenticated: &[u8],
        sealed: &'b mut [u8],
    ) -> Result<&'b [u8], SealError> {
        let key = self.session(header.sender, header.place);
        let opened = key.open_in_place(nonce(header.place.counter), Aad::from(authenticated), sealed);
        opened.map(|bytes| &*bytes).map_err(|_| SealError::Forged)
    }
}

fn keys(cluster_name: &Arc<str>, keyring: &Keyring) -> Vec<Key> {
    keyring.held().map(|(secret, _)| Key::new(cluster_name, secret)).collect()
}

fn nonce(counter: u64) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    if let Some(end) = nonce.last_chunk_mut() {
        *end = counter.to_be_bytes();
    }
    Nonce::assume_unique_for_key(nonce)
}

/// The unencrypted bytes before the sealed ones.
#[derive(Debug, PartialEq, Eq)]
struct Header {
    key: [u8; KEY_ID_LEN],
    sender: NodeId,
    place: Position,
}

impl Header {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(VERSION);
        out.extend_from_slice(&self.key);
        out.extend_from_slice(&self.sender.bits().to_be_bytes());
        put_varint(out, self.place.generation);
        out.extend_from_slice(&self.place.salt.to_be_bytes());
        put_varint(out, self.place.counter);
    }

    /// Read the header of a packet. Return it with its length.
    fn parse(packet: &[u8]) -> Result<(Self, usize), SealError> {
        let (version, rest) = packet.split_first().ok_or(SealError::Truncated)?;
        if *version != VERSION {
            return Err(SealError::Version);
        }
        let (key, rest) = rest.split_first_chunk().ok_or(SealError::Truncated)?;
        let (sender, rest) = rest.split_first_chunk().ok_or(SealError::Truncated)?;
        let (generation, rest) = take_number(rest, GENERATION_LAST)?;
        let (salt, rest) = rest.split_first_chunk().ok_or(SealError::Truncated)?;
        let (counter, rest) = take_number(rest, COUNTER_LAST)?;
        if rest.len() < MAX_TAG_LEN {
            return Err(SealError::Truncated);
        }
        let place = Position { generation, salt: u32::from_be_bytes(*salt), counter };
        let header = Self { key: *key, sender: NodeId::new(u64::from_be_bytes(*sender)), place };
        Ok((header, packet.len() - rest.len()))
    }
}

/// Read a number of at most `last`, in its shortest form. Return it with the bytes behind it.
fn take_number(bytes: &[u8], last: u64) -> Result<(u64, &[u8]), SealError> {
    let (mut number, mut shift, mut rest) = (0, 0, bytes);
    loop {
        let (byte, behind) = rest.split_first().ok_or(SealError::Truncated)?;
        number |= u64::from(byte & 0x7f) << shift;
        shift += 7;
        rest = behind;
        if byte & 0x80 == 0 {
            let shortest = *byte != 0 || shift == 7;
            return if shortest && number <= last { Ok((number, rest)) } else { Err(SealError::Truncated) };
        }
        if last >> shift == 0 {
            return Err(SealError::Truncated);
        }
    }
}

#[cfg(test)]
mod tests;
