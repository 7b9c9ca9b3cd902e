//! How datagrams are sealed in a mesh of several releases.
//!
//! [`LegacySealer`] is a frozen copy of how the first two releases did it: do not update it when the real code changes.
//! The first release has 28-bit generations, which count restarts. The second has 49-bit ones, taken from the clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use bruit_gossip::{Keyring, Peer, Sealer, Secret};
use bytes::Bytes;
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, Salt},
};

use super::release::Release;

const CLUSTER: &str = "bruit";
const SECRET: [u8; 32] = [7; 32];
/// Maximum number of salts that a node accepts from one generation of a peer.
const SALTS_MAX: usize = 4;

/// Seals and opens a node's datagrams the way its release does.
#[derive(Debug)]
pub enum ReleaseSealer {
    /// An earlier release.
    Legacy(LegacySealer),
    /// The current code.
    Current(Box<Sealer>),
}

impl ReleaseSealer {
    /// Create the sealer for a starting node. Return `None` if all nodes run the same version: skipping encryption saves time.
    pub fn new(release: Release, me: &Peer, salt: u32) -> Option<Self> {
        let bits = match release {
            Release::First => 28,
            Release::Second => 49,
            Release::Upgraded | Release::Next => {
                let keyring = Keyring::new(Secret::new(SECRET));
                let sealer = Sealer::new(CLUSTER, &keyring, me.id, me.generation, salt);
                return Some(Self::Current(Box::new(sealer)));
            }
            Release::Current => return None,
        };
        Some(Self::Legacy(LegacySealer::new(bits, SECRET, CLUSTER, me, salt)))
    }

    /// Return the packets that carry `datagram` to the node at `to`.
    pub fn seal(&mut self, to: SocketAddr, datagram: &[u8]) -> Vec<Bytes> {
        match self {
            Self::Legacy(legacy) => vec![legacy.seal(datagram).into()],
            Self::Current(sealer) => {
                let mut packet = Vec::new();
                sealer.seal(datagram, &mut packet);
                [Some(packet), sealer.seal_for_first_release(to, datagram)]
                    .into_iter()
                    .flatten()
                    .map(Bytes::from)
                    .collect()
            }
        }
    }

    /// Return the datagram in `packet`, unless it is dropped.
    pub fn open(&mut self, from: SocketAddr, packet: &[u8]) -> Option<Bytes> {
        match self {
            Self::Legacy(legacy) => legacy.open(packet).map(Bytes::from),
            Self::Current(sealer) => {
                let mut packet = packet.to_vec();
                sealer.open(from, &mut packet).ok().map(|opened| Bytes::copy_from_slice(opened.bytes))
            }
        }
    }
}

/// The sealer of an earlier release.
#[derive(Debug)]
pub struct LegacySealer {
    /// The highest generation that it can read and write.
    generation_max: u64,
    secret: [u8; 32],
    cluster: &'static str,
    me: u64,
    generation: u64,
    salt: u32,
    counter: u64,
    /// The newest generation seen from each node, with its salts.
    heard: BTreeMap<u64, (u64, BTreeSet<u32>)>,
}

impl LegacySealer {
    /// Create the sealer of a release whose generations are `bits` wide.
    pub fn new(bits: u32, secret: [u8; 32], cluster: &'static str, me: &Peer, salt: u32) -> Self {
        let generation_max = (1 << bits) - 1;
        let (generation, heard) = (me.generation.min(generation_max), BTreeMap::new());
        Self { generation_max, secret, cluster, me: me.id.bits(), generation, salt, counter: 0, heard }
    }

    /// Return the packet that carries `datagram`.
    pub fn seal(&mut self, datagram: &[u8]) -> Vec<u8> {
        let mut packet = vec![1];
        packet.extend_from_slice(&self.key_id());
        packet.extend_from_slice(&self.me.to_be_bytes());
        packet.extend(postcard::to_vec(&self.generation).unwrap_or_default());
        packet.extend_from_slice(&self.salt.to_be_bytes());
        packet.extend(postcard::to_vec(&self.counter).unwrap_or_default());
        let mut sealed = datagram.to_vec();
        let key = self.key(self.me, self.generation, self.salt);
        let tag = key.seal_in_place_separate_tag(nonce(self.counter), Aad::from(&packet), &mut sealed);
        packet.extend(sealed);
        packet.extend_from_slice(tag.as_ref().map_or(&[], AsRef::as_ref));
        self.counter += 1;
        packet
    }

    /// Return the datagram in `packet`, or `None` if the release drops it.
    pub fn open(&mut self, packet: &[u8]) -> Option<Vec<u8>> {
        let rest = packet.strip_prefix(&[1])?.strip_prefix(&self.key_id())?;
        let (sender, rest) = rest.split_first_chunk()?;
        let (generation, rest) = postcard::take_from_bytes::<u64>(rest).ok()?;
        let (salt, rest) = rest.split_first_chunk()?;
        let (counter, rest) = postcard::take_from_bytes::<u64>(rest).ok()?;
        if generation > self.generation_max || counter >= 1 << 42 {
            return None;
        }
        let (sender, salt) = (u64::from_be_bytes(*sender), u32::from_be_bytes(*salt));
        let header = packet.get(..packet.len() - rest.len())?;
        let mut sealed = rest.to_vec();
        let key = self.key(sender, generation, salt);
        let opened = key.open_in_place(nonce(counter), Aad::from(header), &mut sealed).ok()?.to_vec();
        let (newest, salts) = self.heard.entry(sender).or_insert((generation, BTreeSet::new()));
        if generation > *newest {
            (*newest, *salts) = (generation, BTreeSet::new());
        }
        let is_accepted = generation == *newest && (salts.contains(&salt) || salts.len() < SALTS_MAX);
        salts.extend(is_accepted.then_some(salt));
        is_accepted.then_some(opened)
    }

    fn key_id(&self) -> [u8; 2] {
        let [first, second, ..] = Secret::new(self.secret).derive(self.cluster, "datagrams: id");
        [first, second]
    }

    fn key(&self, sender: u64, generation: u64, salt: u32) -> LessSafeKey {
        let length = (self.cluster.len() as u64).to_be_bytes();
        let (sender, long, salt) = (sender.to_be_bytes(), generation.to_be_bytes(), salt.to_be_bytes());
        let generation = long.strip_prefix(&[0; 4]).unwrap_or(&long);
        let info = [&length, self.cluster.as_bytes(), b"datagrams: session", &sender, generation, &salt];
        let extracted = Salt::new(HKDF_SHA256, b"bruit mesh 1").extract(&self.secret);
        let material = extracted.expand(&info, &CHACHA20_POLY1305).expect("a key is short");
        LessSafeKey::new(UnboundKey::from(material))
    }
}

fn nonce(counter: u64) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[NONCE_LEN - 8..].copy_from_slice(&counter.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

#[cfg(test)]
mod tests {
    use bruit_gossip::{Identity, NodeId};

    use super::{super::net::gossip_address, *};

    /// Recorded from both releases.
    const RECORDED: [(u32, &str); 2] = [
        (28, include_str!("../../../gossip/src/golden/sealed-3d1ae9f.txt")),
        (49, include_str!("../../../gossip/src/golden/sealed-b85ef82.txt")),
    ];
    const WALL_MS: u64 = 1_798_000_000_000;

    fn peer(node: u64, generation: u64) -> Peer {
        let gossip = gossip_address(0);
        Peer { id: NodeId::new(node), generation, renewal: 0, gossip, mesh_port: 4161 }
    }

    #[test]
    fn the_copied_rules_read_what_the_releases_wrote_and_write_the_same() {
        for (bits, recorded) in RECORDED {
            let mut reader = LegacySealer::new(bits, SECRET, CLUSTER, &peer(1, 1), 1);
            for line in recorded.lines() {
                let hex = line.rsplit(' ').next().unwrap().as_bytes();
                let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap();
                let packet: Vec<u8> = hex.chunks(2).map(byte).collect();
                let datagram = reader.open(&packet).unwrap();
                let sender = u64::from_be_bytes(packet[3..11].try_into().unwrap());
                let (generation, rest) = postcard::take_from_bytes(&packet[11..]).unwrap();
                let (salt, rest) = rest.split_first_chunk().unwrap();
                let salt = u32::from_be_bytes(*salt);
                let mut writer = LegacySealer::new(bits, SECRET, CLUSTER, &peer(sender, generation), salt);
                writer.counter = postcard::from_bytes(rest).unwrap();
                assert_eq!(writer.seal(&datagram), packet);
            }
        }
    }

    #[test]
    fn each_release_hears_an_upgraded_node_exactly_once_whatever_ran_before() {
        use Release::{First, Second, Upgraded};
        let last = Identity::SHORT_LAST;
        for (listener, releases, before) in [
            (First, &[First][..], 3),
            (First, &[Second, First], 3),
            (First, &[Upgraded, First, Upgraded], WALL_MS - 100_000),
            (Second, &[First], 3),
            (Second, &[Second], 3),
            (Second, &[Second, Upgraded, Second, Upgraded], WALL_MS - 100_000),
            (Upgraded, &[First, Second, First, Upgraded, Second, First], last + 1),
        ] {
            let mut receiver = ReleaseSealer::new(listener, &peer(1, 1), 1).unwrap();
            let (mut generation, mut salt) = (before, 0);
            for release in releases.iter().chain(&[Upgraded]) {
                salt += 1;
                generation = release.generation(generation, WALL_MS + u64::from(salt) * 60_000);
                let mut node = ReleaseSealer::new(*release, &peer(2, generation), salt).unwrap();
                let packets = node.seal(gossip_address(1), b"hello");
                let heard = packets
                    .iter()
                    .filter(|packet| receiver.open(gossip_address(0), packet).is_some())
                    .count();
                let may_be_dropped = (listener, *release) == (First, Second);
                let reads_both = listener == Upgraded && packets.len() == 2;
                assert!(
                    heard == 1 || may_be_dropped || reads_both,
                    "{listener:?} {releases:?} {release:?}: {heard}"
                );
            }
        }
    }
}
