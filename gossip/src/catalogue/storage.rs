//! What a node says about its disk: whether it keeps copies for others, whether it still works, and whether it is new.
//!
//! This is a [note](super::notes), because [`About`](crate::About) cannot grow. It also lists the node's
//! [capabilities](Capabilities) and its [interest](Interest).
//!
//! ```text
//! key   1 | the node's id
//! value its generation (u64 LE) | flags: 1 keeps copies, 2 its disk has failed, 4 is new, 8 misses a seed,
//!       16 is transient, 32 is full, 64 is stopping | capabilities (u64 LE) | interest
//!       | from which change of its fact on it lists all its channels (u64 LE), or 0
//!       | for how many seconds it is to be awaited once it is gone (u32 LE) | whom it serves
//! ```
//!
//! The value ends early if all that would follow is 0, a day, and no [`Admission`].

use std::{collections::BTreeMap, time::Duration};

use bruit_wire::{Capabilities, trust::Admission};
use bytes::Bytes;

use super::{Catalogue, NewsKey, notes::Note};
use crate::{FORGET_AFTER_MAX, Interest, Member, NodeId, Now, REMEMBERED, codec::take};

pub(super) const STORAGE: u8 = 1;
const HOLDS_COPIES: u8 = 1;
const HAS_FAILED: u8 = 2;
const IS_NEW: u8 = 4;
const MISSES_SEED: u8 = 8;
const IS_TRANSIENT: u8 = 16;
const IS_FULL: u8 = 32;
const IS_STOPPING: u8 = 64;

/// What a node says about its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Storage {
    /// Whether it keeps copies of other nodes' messages.
    pub holds_copies: bool,
    /// Whether its disk has stopped working, so that its replicas have to serve its messages.
    pub has_failed: bool,
    /// Whether it refuses publishes for lack of space.
    pub is_full: bool,
    /// Whether its disk goes with its process, as a pod's does, so that nobody waits for it to come back.
    pub is_transient: bool,
    /// Whether the names on it can stand for the mesh's.
    pub seniority: Seniority,
}

/// Whether a node can vouch for its mesh's names. New nodes that have met only each other cannot.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Seniority {
    /// It has begun the mesh, or has been its member for a while.
    #[default]
    Established,
    /// It began with an empty disk a short while ago.
    New,
    /// It is new, and one of its seeds has never answered. That one may know more names.
    MissesSeed,
}

/// All that a node says in its note.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Statement {
    pub(super) generation: u64,
    pub(crate) storage: Storage,
    pub(crate) capabilities: Capabilities,
    pub(crate) interest: Interest,
    /// See [`listing`](super::listing).
    pub(super) complete_from: Option<u64>,
    pub(crate) forget_after: Duration,
    pub(crate) is_stopping: bool,
    pub(crate) admission: Option<Admission>,
}

pub(super) fn storage_key(node: NodeId) -> Vec<u8> {
    [&[STORAGE][..], &node.bits().to_le_bytes()].concat()
}

impl Catalogue {
    /// Say how this node's disk is. Return the note to broadcast.
    pub(crate) fn announce_storage(
        &mut self,
        now: Now,
        generation: u64,
        storage: Storage,
    ) -> Option<(NewsKey, Bytes)> {
        let interest = self.storages.get(&self.me).map(|said| said.interest.clone()).unwrap_or_default();
        let (capabilities, complete_from) = (Capabilities::OWN, self.listing.complete_from);
        let forget_after = self.forget_after;
        let is_stopping =
            self.storages.get(&self.me).is_some_and(|said| said.generation == generation && said.is_stopping);
        let statement = Statement {
            generation,
            storage,
            capabilities,
            interest,
            complete_from,
            forget_after,
            is_stopping,
            admission: self.admission.clone(),
        };
        self.announce_statement(now, &statement)
    }

    /// Say whom this node serves, now or when it speaks of its disk. Return the note to broadcast.
    pub(crate) fn announce_admission(&mut self, now: Now, admission: Admission) -> Option<(NewsKey, Bytes)> {
        self.admission = Some(admission);
        let said = self.present_statement()?;
        self.announce_statement(now, &Statement { admission: self.admission.clone(), ..said })
    }

    /// Say how long this node is to be awaited, now or when it speaks of its disk. Return the note to broadcast.
    pub(crate) fn announce_forget_after(&mut self, now: Now, time: Duration) -> Option<(NewsKey, Bytes)> {
        self.forget_after = Duration::from_secs(time.as_secs());
        let said = self.present_statement()?;
        self.announce_statement(now, &Statement { forget_after: self.forget_after, ..said })
    }

    /// How long a node has last asked to be awaited.
    pub(crate) fn forget_after(&self, node: NodeId) -> Duration {
        self.storages.get(&node).map_or(REMEMBERED, |said| said.forget_after)
    }

    /// What a node has last said about its disk.
    pub(crate) fn storage_of(&self, node: NodeId) -> Option<Storage> {
        self.storages.get(&node).map(|said| said.storage)
    }

    /// What this node has said in its present generation.
    fn present_statement(&self) -> Option<Statement> {
        let generation = self.facts.get(&self.me)?.generation;
        self.storages.get(&self.me).filter(|said| said.generation == generation).cloned()
    }

    /// Say whether this node is stopping, once it has spoken of its disk. Return the note to broadcast.
    pub(crate) fn announce_stopping(
        &mut self,
        now: Now,
        generation: u64,
        is_stopping: bool,
    ) -> Option<(NewsKey, Bytes)> {
        let said = self.storages.get(&self.me).filter(|said| said.generation == generation)?;
        self.announce_statement(now, &Statement { is_stopping, ..said.clone() })
    }

    /// Say which channels this node consumes, once it has spoken of its disk. Return the note to broadcast.
    pub(crate) fn announce_interest(
        &mut self,
        now: Now,
        generation: u64,
        interest: Interest,
    ) -> Option<(NewsKey, Bytes)> {
        let said = self.storages.get(&self.me).filter(|said| said.generation == generation)?;
        self.announce_statement(now, &Statement { interest, ..said.clone() })
    }

    /// Say whether this node lists all its channels. That is not broadcast: it comes with the exchange that brings the list.
    pub(super) fn announce_listing(&mut self, now: Now) {
        if let Some(said) = self.present_statement() {
            self.announce_statement(now, &Statement { complete_from: self.listing.complete_from, ..said });
        }
    }

    fn announce_statement(&mut self, now: Now, statement: &Statement) -> Option<(NewsKey, Bytes)> {
        if self.storages.get(&self.me) == Some(statement) {
            return None;
        }
        let Statement {
            generation,
            storage,
            capabilities,
            interest,
            complete_from,
            forget_after,
            is_stopping,
            admission,
        } = statement;
        let seniority = match storage.seniority {
            Seniority::Established => 0,
            Seniority::New => IS_NEW,
            Seniority::MissesSeed => IS_NEW | MISSES_SEED,
        };
        let flags = (u8::from(storage.holds_copies) * HOLDS_COPIES)
            | (u8::from(storage.has_failed) * HAS_FAILED)
            | (u8::from(storage.is_transient) * IS_TRANSIENT)
            | (u8::from(storage.is_full) * IS_FULL)
            | (u8::from(*is_stopping) * IS_STOPPING)
            | seniority;
        let mut value =
            [&generation.to_le_bytes()[..], &[flags], &capabilities.to_bytes(), &interest.to_bytes()]
                .concat();
        let has_more = *forget_after != REMEMBERED || admission.is_some();
        if complete_from.is_some() || has_more {
            value.extend(complete_from.unwrap_or(0).to_le_bytes());
        }
        if has_more {
            value.extend((forget_after.as_secs() as u32).to_le_bytes());
        }
        value.extend(admission.iter().flat_map(Admission::to_bytes));
        self.write_storage(now, self.me, &value)
    }

    pub(crate) fn write_storage(&mut self, now: Now, node: NodeId, value: &[u8]) -> Option<(NewsKey, Bytes)> {
        let key = storage_key(node);
        let bytes = Note { stamp: self.stamp_for_status(now, &key), key: &key, value }.to_bytes();
        self.keep_note(&bytes)?;
        Some((NewsKey::of_note(&key), bytes.into()))
    }

    /// Take in what a node says, if the note is about its disk.
    pub(super) fn note_storage(&mut self, note: &Note<'_>) {
        let [STORAGE, node @ ..] = note.key else { return };
        let Ok(node) = node.try_into().map(u64::from_le_bytes).map(NodeId::new) else { return };
        self.changed += 1;
        let Some((generation, [flags, rest @ ..])) = note.value.split_first_chunk() else {
            self.storages.remove(&node);
            self.rememberers.remove(&node);
            return;
        };
        let has = |flag| flags & flag != 0;
        let seniority = match (has(IS_NEW), has(MISSES_SEED)) {
            (false, _) => Seniority::Established,
            (true, false) => Seniority::New,
            (true, true) => Seniority::MissesSeed,
        };
        let storage = Storage {
            holds_copies: has(HOLDS_COPIES),
            has_failed: has(HAS_FAILED),
            is_full: has(IS_FULL),
            is_transient: has(IS_TRANSIENT),
            seniority,
        };
        let mut rest = rest;
        let capabilities = Capabilities::from_bytes(take(&mut rest).unwrap_or_default());
        let (interest, mut rest) = Interest::parse(rest);
        let generation = u64::from_le_bytes(*generation);
        let complete_from = take(&mut rest).map(u64::from_le_bytes).filter(|from| *from > 0);
        let forget_after = take(&mut rest).map_or(REMEMBERED, parse_forget_after);
        let is_stopping = has(IS_STOPPING);
        let statement = Statement {
            generation,
            storage,
            capabilities,
            interest,
            complete_from,
            forget_after,
            is_stopping,
            admission: Admission::parse(rest),
        };
        self.storages.insert(node, statement);
        if capabilities.has(bruit_wire::Capability::Amqp) {
            self.rememberers.remove(&node);
        } else {
            self.rememberers.insert(node);
        }
    }

    /// What these members have said since they last started.
    pub(super) fn storages_of(&self, members: &[Member]) -> BTreeMap<NodeId, Statement> {
        let current = |Member { peer, .. }: &Member| {
            let said = self.storages.get(&peer.id)?;
            (said.generation == peer.generation).then(|| (peer.id, said.clone()))
        };
        members.iter().filter_map(current).collect()
    }
}

pub(super) fn parse_forget_after(seconds: [u8; 4]) -> Duration {
    Duration::from_secs(u32::from_le_bytes(seconds).into()).min(FORGET_AFTER_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{About, MemberState, Peer};
    use bruit_wire::{Capability, WallMs};

    const NOW: Now = Now { elapsed: Duration::from_secs(1), wall_ms: WallMs(1_800_000_000_000) };

    #[test]
    fn a_node_can_do_what_its_present_note_says() {
        let node = NodeId::new(1);
        // Whether a member that is down is known to have implied homes, and to lack them.
        let seen = |catalogue: &Catalogue, generation, version: Option<&str>| {
            let peer =
                Peer { id: node, generation, renewal: 0, gossip: ([127, 0, 0, 1], 1).into(), mesh_port: 2 };
            let about =
                version.map(|version| About { version: version.to_owned(), ..About::default() }.into());
            let view = catalogue.view(vec![Member {
                peer,
                state: MemberState::Down,
                about,
                rtt: None,
                since_ms: WallMs::ZERO,
            }]);
            [view.can(node, Capability::ImpliedHomes), view.lacks(node, Capability::ImpliedHomes)]
        };
        let mut hearer = Catalogue::new(NodeId::new(2), 1, About::default());
        assert_eq!(seen(&hearer, 3, None), [false, false]);

        let mut teller = Catalogue::new(node, 3, About::default());
        let storage = Storage {
            holds_copies: true,
            has_failed: false,
            is_full: false,
            is_transient: false,
            seniority: Seniority::New,
        };
        hearer.hear_note(NOW, &teller.announce_storage(NOW, 3, storage).unwrap().1);
        assert_eq!(seen(&hearer, 3, None), [true, false]);
        assert_eq!(seen(&hearer, 4, Some("0.7.0")), [false, false], "it may have been rolled back");

        hearer.write_storage(NOW, node, b"\x05\0\0\0\0\0\0\0\x01");
        assert_eq!(seen(&hearer, 5, None), [false, true], "a note that ends early");
        hearer.write_storage(NOW, node, b"\x06\0\0\0\0\0\0\0\x01\0\0\0\0\x02\0\0\xffmore");
        assert_eq!(seen(&hearer, 6, Some("9.0.0")), [true, false], "the note of a later release");
    }

    #[test]
    fn an_interest_waits_for_the_first_note_and_outlasts_news_of_the_disk() {
        let node = NodeId::new(1);
        let channels = (0..150).map(|number| crate::ChannelHash::of("orders", &format!("c{number}")));
        let interest = Interest::new(1, channels);
        let storage = |has_failed| Storage {
            holds_copies: true,
            has_failed,
            is_full: false,
            is_transient: false,
            seniority: Seniority::New,
        };
        let mut teller = Catalogue::new(node, 3, About::default());
        assert_eq!(teller.announce_interest(NOW, 3, interest.clone()), None);
        teller.announce_storage(NOW, 3, storage(false)).unwrap();
        teller.announce_interest(NOW, 3, interest.clone()).unwrap();

        let mut hearer = Catalogue::new(NodeId::new(2), 1, About::default());
        hearer.hear_note(NOW, &teller.announce_storage(NOW, 3, storage(true)).unwrap().1);
        assert_eq!(hearer.storages[&node].interest, interest);
    }

    #[test]
    fn the_longest_status_with_the_longest_admission_arrives() {
        let node = NodeId::new(1);
        let seniority = Seniority::New;
        let storage =
            Storage { holds_copies: true, has_failed: false, is_full: false, is_transient: false, seniority };
        let networks = "10.1.0.0/24,10.2.0.0/24,10.3.0.0/24,10.4.0.0/24,10.5.0.0/24,10.6.0.0/24";
        let admission = Admission::new(true, networks.parse().unwrap());
        let channels = (0..160).map(|number| crate::ChannelHash::of("orders", &format!("c{number}")));

        let mut teller = Catalogue::new(node, 3, About::default());
        assert_eq!(teller.announce_admission(NOW, admission.clone()), None);
        teller.announce_storage(NOW, 3, storage).unwrap();
        let (_, note) = teller.announce_interest(NOW, 3, Interest::new(1, channels)).unwrap();
        assert_eq!(note.len(), super::super::news::NEWS_MAX - 1);

        let mut hearer = Catalogue::new(NodeId::new(2), 1, About::default());
        hearer.hear_note(NOW, &note);
        assert_eq!(hearer.storages[&node].admission, Some(admission));
        assert_eq!(hearer.forget_after(node), REMEMBERED);
    }

    #[test]
    fn a_stop_outlasts_news_of_the_disk_but_not_a_restart() {
        let (node, seniority) = (NodeId::new(1), Seniority::Established);
        let storage = |is_full| Storage {
            holds_copies: true,
            has_failed: false,
            is_full,
            is_transient: false,
            seniority,
        };
        let mut teller = Catalogue::new(node, 3, About::default());
        teller.announce_storage(NOW, 3, storage(false)).unwrap();
        teller.announce_stopping(NOW, 3, true).unwrap();

        let mut hearer = Catalogue::new(NodeId::new(2), 1, About::default());
        for (generation, is_stopping) in [(3, true), (4, false)] {
            hearer.hear_note(NOW, &teller.announce_storage(NOW, generation, storage(true)).unwrap().1);
            assert_eq!(hearer.storages[&node].is_stopping, is_stopping);
        }
    }

    #[test]
    fn a_note_holds_for_one_generation_and_goes_with_its_node() {
        let (node, storage) = (
            NodeId::new(1),
            Storage {
                holds_copies: false,
                has_failed: true,
                is_full: true,
                is_transient: true,
                seniority: Seniority::MissesSeed,
            },
        );
        let mut teller = Catalogue::new(node, 3, About::default());
        let mut hearer = Catalogue::new(NodeId::new(2), 1, About::default());
        hearer.hear_note(NOW, &teller.announce_storage(NOW, 3, storage).unwrap().1);
        assert_eq!(teller.announce_storage(NOW, 3, storage), None, "nothing has changed");

        let seen = |catalogue: &Catalogue, generation| {
            let peer =
                Peer { id: node, generation, renewal: 0, gossip: ([127, 0, 0, 1], 1).into(), mesh_port: 2 };
            let member =
                Member { peer, state: MemberState::Alive, about: None, rtt: None, since_ms: WallMs::ZERO };
            let view = catalogue.view(vec![member]);
            (view.storage(node), view.serves_itself(node))
        };
        assert_eq!(seen(&hearer, 3), (Some(storage), false));
        assert_eq!(seen(&hearer, 4), (None, true), "it has started again");

        hearer.forget_host(NOW, node, 2);
        assert_eq!(seen(&hearer, 3).0, Some(storage), "only an earlier life is gone");
        hearer.forget_host(NOW, node, 3);
        assert_eq!(seen(&hearer, 3).0, None);
    }
}
