//! A feed against model owners, each with a backlog, a limit, and messages on their way.

use std::{
    task::{Context, Wake, Waker},
    time::SystemTime,
};

use bruit_delivery::{
    wait_queue::{WaitQueue, WaitState},
    window::NotYours,
};
use bruit_wire::{NodeMs, nsq, relay::Ask};
use bytes::BytesMut;
use proptest::prelude::*;

use super::*;

/// A correct owner: it sends what credit allows, and reports its true state.
#[derive(Debug, Default)]
struct Model {
    limit: u64,
    sent: u64,
    serial: u32,
    backlog: u64,
    finished: u64,
    /// What is on its way from this owner, oldest first.
    talk: Vec<Talk>,
}

#[derive(Debug)]
enum Talk {
    Messages(Vec<u64>),
    FeedState(Tell),
}

fn id(number: u64) -> NodeId {
    NodeId::new(number)
}

/// A consumer that has found the node's own channel empty.
fn client(number: u64, ready: u64) -> Arc<Client> {
    let client = Client::new(number, String::new(), String::new(), SystemTime::UNIX_EPOCH);
    client.set_ready(ready);
    client.msg_timeout.store(60_000, Ordering::Relaxed);
    let client = Arc::new(client);
    WaitQueue::default().wait(&client, WaitState::Waiting);
    client
}

fn feed(owners: u64) -> Feed {
    let feed = Feed::new(TopicName::new("t").unwrap(), ChannelName::new("c").unwrap(), 999);
    (1..=owners).for_each(|owner| feed.open(id(owner), far_end(owner, owner as u16), Arc::default()));
    feed
}

fn frames(tag: u16, sequences: &[u64]) -> Bytes {
    let mut bytes = BytesMut::new();
    sequences.iter().for_each(|at| nsq::put_message(&mut bytes, 1, 1, MessageId::new(tag, *at), b""));
    bytes.freeze()
}

impl Model {
    /// Read the feed's requests, and send what its credit allows.
    fn turn(&mut self, feed: &Feed, owner: u64) {
        let (asks, _) = feed.take_asks(NodeMs::ZERO, id(owner));
        let mut asks = asks.as_deref().unwrap_or_default();
        let mut owes = false;
        while let Some((ask, len)) = Ask::decode(asks).unwrap() {
            asks = &asks[len..];
            match ask {
                Ask::Credit { serial, limit, .. } => {
                    owes |= limit < self.limit;
                    self.limit = limit.max(self.sent);
                    self.serial = serial;
                }
                Ask::Finish { count, .. } => self.finished += u64::from(count),
                Ask::GiveBack { .. } => self.backlog += 1,
                // The owner has no other link to offer its messages to.
                Ask::Pass => {}
                other => panic!("{other:?}"),
            }
        }
        let count = self.backlog.min(self.limit - self.sent);
        if count > 0 {
            self.talk.push(Talk::Messages((self.sent..self.sent + count).collect()));
            self.sent += count;
            self.backlog -= count;
        }
        let state =
            Tell::State { serial: self.serial, limit: self.limit, waiting: self.backlog, served: false };
        if owes || count > 0 || self.backlog > 0 {
            self.talk.push(Talk::FeedState(state));
        }
    }

    /// Deliver what the owner sent last time to the feed.
    fn arrive(&mut self, feed: &Feed, owner: u64) {
        for talk in self.talk.drain(..) {
            match talk {
                Talk::Messages(sequences) => {
                    let count = sequences.len() as u32;
                    feed.arrive(id(owner), frames(owner as u16, &sequences), count).unwrap();
                }
                Talk::FeedState(tell) => feed.told(id(owner), tell).unwrap(),
            }
        }
    }
}

fn take(feed: &Feed, client: &Client) -> (Handed, Vec<MessageId>) {
    let mut out = Output::new();
    let timeout = 60_000;
    let mut want = Want {
        client: client.id,
        messages: client.free(),
        bytes: 1 << 20,
        timeout,
        sample: None,
        whole_keys: false,
    };
    let handed = feed.hand_over(NodeMs::ZERO, client, &mut want, &mut out);
    let mut ids = Vec::new();
    for frames in &out {
        let mut rest = &frames[..];
        while let Some(len) = nsq::message_frame_len(rest) {
            ids.push(MessageId::from_hex(nsq::MessageView::parse_frame(&rest[..len]).unwrap().id).unwrap());
            rest = &rest[len..];
        }
    }
    (handed, ids)
}

fn outstanding(feed: &Feed) -> u64 {
    let state = feed.state.lock();
    state.outstanding() + state.arrived()
}

#[derive(Default)]
struct Wakes(AtomicU64);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Two sleeping consumers with RDY 1, to whom one message of each owner arrives. Return how many of them were woken.
fn woken_by_arrivals(owners: u64, then: impl Fn(&Feed, &Client)) -> u64 {
    let (feed, consumers) = (feed(owners), [client(1, 1), client(2, 1)]);
    consumers.iter().for_each(|consumer| feed.join(consumer));
    let mut models =
        Vec::from_iter((1..=owners).map(|owner| (owner, Model { backlog: 1, ..Model::default() })));
    for (owner, model) in &mut models {
        model.turn(&feed, *owner);
        model.arrive(&feed, *owner);
    }

    let wakes = Arc::new(Wakes::default());
    let waker = Waker::from(Arc::clone(&wakes));
    consumers.iter().for_each(|consumer| consumer.signal.register(&Context::from_waker(&waker)));
    for (owner, model) in &mut models {
        model.turn(&feed, *owner);
        model.arrive(&feed, *owner);
    }
    assert_eq!(feed.state.lock().arrived(), owners);
    then(&feed, &consumers[0]);
    wakes.0.load(Ordering::Relaxed)
}

#[test]
fn messages_that_arrive_together_wake_a_consumer_each() {
    assert_eq!([1, 2].map(|owners| woken_by_arrivals(owners, |_, _| {})), [1, 2]);
}

#[test]
fn another_consumer_is_woken_if_the_first_leaves_without_its_message() {
    assert_eq!(woken_by_arrivals(1, |feed, first| assert!(!feed.leave(first))), 2);
}

/// A consumer finishes a message at each of these times, in ms. Return when requests leave, up to 100 ms.
fn packets(ready: u64, spacing: u64, times: &[u64]) -> Vec<u64> {
    let (feed, client, mut model) = (feed(1), client(1, ready), Model::default());
    feed.join(&client);
    feed.space_acks(id(1), spacing);
    feed.balance(0);
    model.backlog = times.len() as u64 + 1;
    for _ in 0..2 {
        model.turn(&feed, 1);
        model.arrive(&feed, 1);
    }
    let (mut ids, mut alarm) = (take(&feed, &client).1.into_iter(), NEVER);
    let sends = |now: &u64| {
        if times.contains(now) {
            feed.finish(&client, &[ids.next().unwrap()], |_, why| panic!("{why:?}"));
            feed.balance(0);
        } else if NodeMs(*now) < alarm {
            return false;
        }
        let is_due = feed.pending(NodeMs(*now), id(1)).0;
        let (asks, next) = feed.take_asks(NodeMs(*now), id(1));
        assert_eq!(asks.is_some(), is_due);
        alarm = next.unwrap_or(NEVER);
        is_due
    };
    (0..100).filter(sends).collect()
}

#[test]
fn close_finishes_share_a_packet_if_the_owner_allows_and_credit_never_waits() {
    let times = [10, 12, 13, 14, 15, 80];
    assert_eq!(packets(100, 10, &times), [10, 14, 22, 80]);
    assert_eq!(packets(100, 0, &times), times);
    assert_eq!(packets(1, 10, &[1]), [1]);
}

#[test]
fn the_nodes_own_channel_gets_what_is_not_lent() {
    let (feed, client) = (feed(2), client(1, 100));
    feed.join(&client);
    feed.balance(0);
    assert_eq!(outstanding(&feed), 50);
    assert_eq!(take(&feed, &client).0, Handed { messages: 0, own: 50 });
    // The node's own channel has more than that, so the owners, which have nothing, are asked to give credit back.
    WaitQueue::default().served(&client, true);
    feed.balance(50);
    assert_eq!(take(&feed, &client).0.own, 50, "they have not confirmed");
    for owner in 1..=2 {
        let mut model = Model::default();
        model.turn(&feed, owner);
        model.arrive(&feed, owner);
    }
    assert_eq!(take(&feed, &client).0.own, 100);
}

#[test]
fn a_busy_channel_here_and_busy_owners_elsewhere_take_turns_with_one_slow_consumer() {
    let (feed, client) = (feed(2), client(1, 1));
    feed.join(&client);
    WaitQueue::default().served(&client, true);
    feed.balance(0);
    let mut owners = [1, 2].map(|_| Model { backlog: 100, ..Model::default() });
    let (mut own, mut others) = (0, 0);
    for _ in 0..300 {
        for (owner, number) in owners.iter_mut().zip(1..) {
            owner.turn(&feed, number);
            owner.arrive(&feed, number);
        }
        let (handed, ids) = take(&feed, &client);
        feed.balance(handed.own);
        feed.finish(&client, &ids, |id, why| panic!("{id:?}: {why}"));
        (own, others) = (own + handed.own, others + handed.messages);
    }
    assert!(others >= own && own >= others / 4, "{own} from here, {others} from elsewhere");
}

#[test]
fn a_timeout_makes_room_at_a_subscriber_but_not_where_workers_pull() {
    for (is_pulled, sent) in [(false, 2), (true, 1)] {
        let (feed, client) = (feed(1), client(1, 1));
        client.gives_receipts.store(is_pulled, Ordering::Relaxed);
        feed.join(&client);
        let mut owner = Model { backlog: 2, ..Model::default() };
        while take(&feed, &client).1.is_empty() {
            owner.turn(&feed, 1);
            owner.arrive(&feed, 1);
        }

        feed.take_asks(NodeMs(61_000), id(1));
        assert_eq!(client.in_flight(), 0);
        owner.turn(&feed, 1);
        assert_eq!(owner.sent, sent);
    }
}

#[test]
fn a_link_that_is_lost_takes_its_messages_along() {
    let (feed, client) = (feed(1), client(1, 10));
    feed.join(&client);
    feed.balance(0);
    let mut owner = Model { backlog: 3, ..Model::default() };
    owner.turn(&feed, 1);
    owner.arrive(&feed, 1);
    let (handed, ids) = take(&feed, &client);
    assert_eq!((handed.messages, ids.len()), (3, 3));
    feed.close(id(1));
    assert_eq!(client.in_flight(), 0);
    let mut refused = Vec::new();
    feed.finish(&client, &ids, |id, why| refused.push((id, why)));
    assert_eq!(refused, ids.iter().map(|id| (*id, NotYours::NotInFlight)).collect::<Vec<_>>());
    assert!(!feed.is_linked());
}

#[test]
fn what_no_consumer_is_left_for_goes_back() {
    let (feed, client) = (feed(1), client(1, 10));
    feed.join(&client);
    feed.balance(0);
    let mut owner = Model { backlog: 4, ..Model::default() };
    owner.turn(&feed, 1);
    owner.arrive(&feed, 1);
    assert!(feed.leave(&client));
    owner.turn(&feed, 1);
    assert_eq!(owner.backlog, 4);
}

#[test]
fn no_two_links_have_messages_of_one_id() {
    let feed = feed(0);
    let client = client(1, 100);
    feed.join(&client);
    for owner in 1..=3 {
        feed.open(id(owner), far_end(owner, if owner == 1 { 999 } else { 7 }), Arc::default());
    }
    feed.balance(0);
    for (owner, tag) in [(1, 999), (2, 7), (3, 7)] {
        let _ = feed.take_asks(NodeMs::ZERO, id(owner));
        feed.arrive(id(owner), frames(tag, &[1, 2]), 2).unwrap();
    }
    let (_, ids) = take(&feed, &client);
    let tags: std::collections::BTreeSet<u16> = ids.iter().map(|id| id.node()).collect();
    assert_eq!((ids.len(), tags.len()), (6, 3));
    assert!(!tags.contains(&999), "that is this node's own");
    feed.finish(&client, &ids, |id, why| panic!("{id:?}: {why}"));
}

proptest! {
    /// Ten owners, some consumers, and events in any order: never more than RDY, and in the end every message is
    /// finished.
    #[test]
    fn never_more_than_ready_and_everything_in_the_end(
        ready in prop::collection::vec(1_u64..30, 1..4),
        backlogs in prop::collection::vec(0_u64..60, 10),
        steps in prop::collection::vec((0_u8..4, 0_usize..10), 0..300),
    ) {
        let feed = feed(10);
        let clients: Vec<Arc<Client>> =
            ready.iter().enumerate().map(|(at, ready)| client(at as u64 + 1, *ready)).collect();
        let rdy: u64 = ready.iter().sum();
        clients.iter().for_each(|client| feed.join(client));
        feed.balance(0);
        let mut owners: Vec<Model> =
            backlogs.iter().map(|backlog| Model { backlog: *backlog, ..Model::default() }).collect();
        let mut held: Vec<Vec<MessageId>> = vec![Vec::new(); clients.len()];
        // With RDY 1 a message takes some rounds over all owners.
        let drain = (0..100_000_usize).map(|at| ((at % 4) as u8, at / 4));
        for (what, which) in steps.into_iter().chain(drain) {
            if owners.iter().zip(&backlogs).all(|(owner, backlog)| owner.finished == *backlog) {
                break;
            }
            let owner = which % owners.len();
            let at = which % clients.len();
            match what {
                0 => owners[owner].turn(&feed, owner as u64 + 1),
                1 => owners[owner].arrive(&feed, owner as u64 + 1),
                2 => {
                    held[at].extend(take(&feed, &clients[at]).1);
                    feed.balance(0);
                }
                _ => {
                    let ids = std::mem::take(&mut held[at]);
                    feed.finish(&clients[at], &ids, |id, why| panic!("{id:?}: {why}"));
                    feed.balance(0);
                }
            }
            let in_flight: u64 = held.iter().map(|held| held.len() as u64).sum();
            prop_assert!(in_flight + outstanding(&feed) <= rdy, "{in_flight} + {} > {rdy}", outstanding(&feed));
            for (client, held) in clients.iter().zip(&held) {
                prop_assert!(held.len() as u64 <= client.ready());
            }
        }
        let finished: Vec<u64> = owners.iter().map(|owner| owner.finished).collect();
        prop_assert_eq!(finished, backlogs);
    }
}

fn far_end(owner: u64, tag: u16) -> FarEnd {
    FarEnd { owner: id(owner), tag }
}

#[test]
fn news_of_messages_gets_credit_or_else_one_pass() {
    let (feed, client) = (feed(0), client(1, 1));
    feed.join(&client);
    let answer = |owner: u64, waiting| {
        feed.told(id(owner), Tell::State { serial: 0, limit: 0, waiting, served: false }).unwrap();
        feed.take_asks(NodeMs::ZERO, id(owner)).0.map(|asks| Ask::decode(&asks).unwrap().unwrap().0)
    };
    for owner in [1, 2] {
        feed.open(id(owner), far_end(owner, owner as u16), Arc::default());
        feed.take_asks(NodeMs::ZERO, id(owner));
    }
    assert!(matches!(answer(1, 1), Some(Ask::Credit { limit: 1, .. })));
    assert_eq!([answer(2, 1), answer(2, 9)], [Some(Ask::Pass), None]);
}

#[test]
fn the_first_message_of_a_new_owner_moves_the_credit_of_few_others() {
    for count in [15, 30, 60, 120] {
        let (feed, client) = (feed(0), client(1, 200));
        feed.join(&client);
        let mut owners = Vec::new();
        for new in 1..=count {
            feed.open(id(new), far_end(new, new as u16), Arc::default());
            // This crosses the first credit.
            feed.told(id(new), Tell::State { serial: 0, limit: 0, waiting: 1, served: false }).unwrap();
            owners.push(Model { backlog: 1, ..Model::default() });
            for _ in 0..3 {
                for (owner, number) in owners.iter_mut().zip(1..) {
                    owner.turn(&feed, number);
                    owner.arrive(&feed, number);
                }
                feed.finish(&client, &take(&feed, &client).1, |id, why| panic!("{id:?}: {why}"));
                feed.balance(0);
            }
        }

        assert!(owners.iter().all(|owner| owner.finished == 1));
        let grants: u64 = owners.iter().map(|owner| u64::from(owner.serial)).sum();
        assert!(grants <= 3 * count, "{grants} for {count} owners");
    }
}
