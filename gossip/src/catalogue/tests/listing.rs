//! Durable channels follow from their topics, and are listed only where they have to be.

use super::*;
use crate::packet::Items;

/// A node that has written its note.
fn started(id: u64) -> Node {
    let mut node = Node::new(id);
    let seniority = Seniority::Established;
    let storage =
        Storage { holds_copies: true, has_failed: false, is_full: false, is_transient: false, seniority };
    node.catalogue.announce_storage(now(0), 1, storage);
    node
}

/// One direction of an exchange, as the mesh runs it.
fn tell(from: &mut Node, to: &mut Node) {
    from.catalogue.review_listing(now(0));
    let payload = from.catalogue.answer(now(0), &to.catalogue.digest(), 1 << 20);
    let mut merged = to.catalogue.merge(now(0), from.id, &payload);
    let notes = from.catalogue.answer_notes(&to.catalogue.notes_digest(), 1 << 20);
    to.catalogue.merge_notes(now(0), Items::new(&notes), &mut merged);
    assert_eq!(merged.refused, BTreeMap::new());
    to.obey(now(0));
}

/// A node with the channels `t/a` and `t/b`, and one that knows of it.
fn owner_and_reader() -> (Node, Node) {
    let (mut owner, mut reader) = (started(1), started(2));
    for channel in ["t/a", "t/b"] {
        owner.catalogue.create(now(0), &name(channel));
    }
    owner.make(now(0), &name("t"));
    tell(&mut owner, &mut reader);
    (owner, reader)
}

/// The channels in a copy of a fact.
fn listed(reader: &Node, owner: &Node) -> Vec<String> {
    texts(&reader.view(&[owner]).held_topics(owner.id))
}

fn shown(reader: &Node, owner: &Node) -> Vec<String> {
    let view = reader.view(&[owner]);
    let channels = texts(&view.holdings(owner.id));
    for channel in ["a", "b"] {
        assert_eq!(view.holds_channel(owner.id, "t", channel), channels.iter().any(|it| it == channel));
    }
    channels
}

fn texts(holdings: &[crate::Holding]) -> Vec<String> {
    holdings.iter().flat_map(|it| &it.channels).map(ToString::to_string).collect()
}

#[test]
fn following_a_creation_or_a_deletion_is_no_news() {
    let (mut owner, mut reader) = owner_and_reader();
    owner.make(now(0), &name("t/e#ephemeral"));
    owner.news();
    reader.catalogue.create(now(1), &name("t/c"));
    reader.delete(now(1), &name("t/a"));
    tell(&mut reader, &mut owner);
    assert!(owner.holds("t/c") && !owner.holds("t/a") && owner.news().is_empty());

    tell(&mut owner, &mut reader);
    assert_eq!(listed(&reader, &owner), ["e#ephemeral"]);
    assert_eq!(shown(&reader, &owner), ["b", "c", "e#ephemeral"]);
    assert!(shown(&owner, &reader).is_empty(), "it does not have the topic");
}

#[test]
fn a_node_lists_its_channels_for_as_long_as_it_lacks_one() {
    let (mut owner, mut reader) = owner_and_reader();
    owner.lose(now(0), &name("t/a"));
    owner.catalogue.note_lack(&name("t/a"));
    owner.catalogue.review_listing(now(0));
    let notes = owner.catalogue.answer_notes(&[], 1 << 20);
    reader.catalogue.merge_notes(now(0), Items::new(&notes), &mut Merged::default());
    assert_eq!(shown(&reader, &owner), ["a", "b"], "a list that has not arrived says nothing");
    tell(&mut owner, &mut reader);
    assert_eq!(shown(&reader, &owner), ["b"]);

    owner.make(now(0), &name("t/a"));
    owner.catalogue.tick(now(2_000));
    tell(&mut owner, &mut reader);
    assert_eq!(shown(&reader, &owner), ["a", "b"]);
    assert!(listed(&reader, &owner).is_empty());
}

#[test]
fn a_node_that_is_away_keeps_the_channels_with_which_it_went() {
    let (owner, mut reader) = owner_and_reader();
    let missed = |ended| Entry::Missed { owner: owner.id, absence: Absence { ended, ..Absence::default() } };
    for (at, channel, verb, entry) in [
        (10, "t/earlier", Verb::Create, missed(None)),
        (20, "t/unnoticed", Verb::Create, missed(Some(1))),
        (200, "t/later", Verb::Create, missed(None)),
        (210, "t/twice", Verb::Create, missed(None)),
        (220, "t/twice", Verb::Create, Entry::Given),
        (230, "t/b", Verb::Delete, missed(None)),
    ] {
        let id = reader.catalogue.decide(now(at), &name(channel), verb);
        reader.catalogue.record(&name(channel), id, &[Entry::Given, entry]);
    }

    let away = Member { state: MemberState::Down, since_ms: now(100).wall_ms, ..owner.member() };
    let view = reader.catalogue.view(vec![away]);
    let had = |name: &Name, member: &Member| reader.catalogue.had_when_it_went(name, member);
    let mut channels = vec!["a", "b", "earlier", "later", "twice", "unknown", "unnoticed"];
    channels.retain(|channel| view.absent_by("t", Some(channel), had).count() == 1);
    assert_eq!(channels, ["a", "b", "earlier", "twice"]);
}

const EPHEMERAL: &str = "e#ephemeral";

/// An owner that holds a channel for the consumer's node, which comes second.
fn relaying() -> (Node, Node, LocalChange) {
    let (mut owner, mut reader) = owner_and_reader();
    let created = LocalChange { name: name("t/e#ephemeral"), number: 99, what: LocalWhat::Created };
    reader.make(now(0), &created.name);
    owner.news();
    owner.catalogue.note_relayed(now(0), &created);
    (owner, reader, created)
}

#[test]
fn a_relayed_channel_is_no_news_and_counts_while_another_node_lists_it() {
    let (mut owner, mut reader, created) = relaying();
    assert!(reader.view(&[&owner, &reader]).holds_channel(owner.id, "t", EPHEMERAL));
    reader.lose(now(1), &created.name);
    assert!(!reader.view(&[&owner, &reader]).holds_channel(owner.id, "t", EPHEMERAL));

    owner.catalogue.local(now(1), &LocalChange { what: LocalWhat::Gone, ..created });
    assert!(owner.news().is_empty());
    assert_eq!(owner.catalogue.names.find("t", Some(EPHEMERAL)), None);
}

#[test]
fn a_relayed_channel_is_listed_while_all_are_and_once_it_has_a_consumer_here() {
    let (mut owner, mut reader, created) = relaying();
    owner.lose(now(0), &name("t/a"));
    owner.catalogue.note_lack(&name("t/a"));
    tell(&mut owner, &mut reader);
    assert_eq!(listed(&reader, &owner), ["b", EPHEMERAL]);

    owner.make(now(0), &name("t/a"));
    owner.catalogue.tick(now(2_000));
    tell(&mut owner, &mut reader);
    assert!(listed(&reader, &owner).is_empty());

    owner.catalogue.note_own_use(&created.name);
    tell(&mut owner, &mut reader);
    assert_eq!(listed(&reader, &owner), [EPHEMERAL]);
}

#[test]
fn a_deletion_takes_a_relayed_channel() {
    let (mut owner, _, LocalChange { name, number, .. }) = relaying();
    owner.catalogue.delete(now(1), &name);
    assert_eq!(owner.catalogue.take_command(), Some(Command::Delete { name, number }));
}
