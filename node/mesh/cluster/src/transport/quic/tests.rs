//! Two endpoints on loopback.

use std::sync::atomic::Ordering::Relaxed;

use bruit_config::MeshConfig;
use bruit_env::real;
use bruit_gossip::{Keyring, Secret};
use tokio::runtime::Handle;

use super::*;
use crate::transport::{fan_out::FanOut, tls};

/// A node that answers each blob with its bytes reversed.
struct Node {
    pool: Arc<Pool>,
    peer: Peer,
}

impl Node {
    async fn start(id: u64, cluster: &str, secret: u8) -> Self {
        let env = real::env(Handle::current(), Handle::current());
        let socket = env.net.bind_udp(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = socket.local_addr().unwrap();
        let me = NodeId::new(id);
        let config = MeshConfig { cluster_name: cluster.to_owned(), ..MeshConfig::default() };
        let keyring = Keyring::new(Secret::new([secret; 32]));
        let certificates = tls::build(&config, &keyring, me, &env).await.unwrap();
        let pool = Pool::new(&env, socket, cluster.to_owned(), me, certificates, &[secret; 32]).unwrap();
        let mirror: Serve = Arc::new(|incoming| {
            Box::pin(async {
                let mut stream = incoming.stream;
                let Ok(blob) = stream.recv(1_000).await else { return };
                let mirrored: Vec<u8> = blob.iter().rev().copied().collect();
                // A test that has ended no longer reads.
                let _ = stream.send(&mirrored).await;
                stream.finish().await;
            })
        });
        env.background.spawn(Box::pin(Arc::clone(&pool).accept(mirror)));
        let peer = Peer { id: me, generation: 1, renewal: 0, gossip: address, mesh_port: address.port() };
        Self { pool, peer }
    }

    async fn ask(&self, other: &Self, blob: &[u8]) -> io::Result<Bytes> {
        self.pool.request(&other.peer, Purpose::Exchange, blob, 1_000).await
    }
}

#[tokio::test]
async fn nodes_of_one_cluster_talk_on_one_connection() {
    let (a, b) = (Node::start(1, "c", 7).await, Node::start(2, "c", 7).await);
    assert_eq!(a.ask(&b, b"abc").await.unwrap(), "cba");
    assert_eq!(a.ask(&b, b"").await.unwrap(), "");
    // The way back uses the same connection.
    assert_eq!(b.ask(&a, b"xy").await.unwrap(), "yx");
    assert_eq!((a.pool.connections(), b.pool.connections()), (1, 1));
    a.pool.close(&b.peer);
    assert_eq!(a.ask(&b, b"again").await.unwrap(), "niaga");
}

#[tokio::test]
async fn many_callers_share_one_dial_which_outlasts_the_first_of_them() {
    let (a, b) = (Node::start(1, "c", 7).await, Node::start(2, "c", 7).await);
    let mut first = Box::pin(a.pool.connect(&b.peer));
    while a.pool.dials_begun.load(Relaxed) == 0 {
        assert!(
            first.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop())).is_pending()
        );
        tokio::task::yield_now().await;
    }
    drop(first);

    let calls = (0..50).map(|_| (Arc::clone(&a.pool), b.peer));
    let calls = calls
        .map(|(pool, peer)| async move { pool.request(&peer, Purpose::Exchange, b"ab", 9).await.unwrap() });
    assert_eq!(FanOut::start(|job| a.pool.env.background.spawn(job), calls).all().await.len(), 50);
    assert_eq!((a.pool.dials_begun.load(Relaxed), b.pool.connections()), (1, 1));
}

#[tokio::test]
async fn of_two_connections_both_ends_keep_the_same_and_no_stream_is_cut_off() {
    let (a, b) = (Node::start(1, "c", 7).await, Node::start(2, "c", 7).await);
    let mut streams = Vec::new();
    for (from, to) in [(&a, &b), (&b, &a)] {
        let connection = from.pool.dial(&to.peer).await.unwrap();
        streams.push(from.pool.open_on(&connection, Purpose::Exchange, None).await.unwrap());
    }
    let beat = async || {
        for node in [&a, &b] {
            node.pool.connections.lock().beat(Duration::from_secs(3_600));
        }
        tokio::time::sleep(Duration::from_millis(30)).await;
    };
    for _ in 0..10 {
        beat().await;
    }
    for mut stream in streams {
        stream.send(b"ab").await.unwrap();
        assert_eq!(stream.recv(9).await.unwrap(), "ba");
    }

    for _ in 0..1_000 {
        if a.pool.connections() + b.pool.connections() > 2 {
            beat().await;
        }
    }
    assert_eq!(a.ask(&b, b"ab").await.unwrap(), "ba");
    assert_eq!([&a, &b].map(|it| (it.pool.connections(), it.pool.dials_begun.load(Relaxed))), [(1, 1); 2]);
}

#[tokio::test]
async fn a_stream_that_times_out_ends_no_connection_that_is_alive() {
    let (a, b) = (Node::start(1, "c", 7).await, Node::start(2, "c", 7).await);
    // QUIC acknowledges what arrives on this one, but nobody serves its streams.
    let config = b.pool.client.lock().clone();
    let unserved = b.pool.endpoint.connect_with(config, a.peer.mesh(), &tls::server_name(a.peer.id));
    let unserved = unserved.unwrap().await.unwrap();
    b.pool.ping(&unserved).await.unwrap();

    assert_eq!(a.ask(&b, b"ab").await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    b.pool.ping(&unserved).await.unwrap();
    assert_eq!(a.pool.dials_begun.load(Relaxed), 0);
}

#[tokio::test]
async fn no_connection_outlives_the_trust_that_it_was_made_with() {
    let (a, b) = (Node::start(1, "c", 7).await, Node::start(2, "c", 7).await);
    assert_eq!(a.ask(&b, b"abc").await.unwrap(), "cba");
    // Two connections from one address: both are served.
    let first = std::mem::take(&mut *a.pool.connections.lock()).to(&b.peer).unwrap();
    assert_eq!(a.ask(&b, b"abc").await.unwrap(), "cba");
    b.pool.set_certificates(certificates(&b, 9).await);
    b.pool.mark_newer();
    assert_eq!(a.ask(&b, b"abc").await.unwrap(), "cba", "until the answer to the removal is out");
    b.pool.distrust_older();
    assert!(a.ask(&b, b"abc").await.is_err());
    assert!(a.pool.open_on(&first, Purpose::Exchange, None).await.is_err());
    a.pool.set_certificates(certificates(&a, 9).await);
    assert_eq!(a.ask(&b, b"abc").await.unwrap(), "cba");
    b.pool.distrust_older();
    assert_eq!(a.ask(&b, b"abc").await.unwrap(), "cba", "a newer one stays");
    assert_eq!(b.pool.connections(), 1);
}

#[tokio::test]
async fn a_purpose_or_version_that_is_not_known_is_answered_so() {
    let (a, b) = (Node::start(1, "c", 7).await, Node::start(2, "c", 7).await);
    let connection = a.pool.dial(&b.peer).await.unwrap();
    let hello = Hello { purpose: Purpose::Ping, node: 1, cluster: "c".to_owned() }.to_bytes();
    for (place, value, expected) in [(0, 1, 0), (0, 2, 2), (1, 200, 2)] {
        let (mut send, mut recv) = connection.quic.open_bi().await.unwrap();
        let mut hello = hello.clone();
        hello[place] = value;
        send.write_all(&hello).await.unwrap();
        let mut answer = [9];
        recv.read_exact(&mut answer).await.unwrap();
        assert_eq!(answer, [expected]);
    }
}

#[tokio::test]
async fn strangers_are_refused() {
    let node = Node::start(1, "c", 7).await;
    for stranger in [Node::start(2, "c", 8).await, Node::start(3, "other", 7).await] {
        assert!(stranger.ask(&node, b"hello").await.is_err());
        assert!(node.ask(&stranger, b"hello").await.is_err());
        assert!(stranger.pool.handshakes_failed.load(Relaxed) > 0);
    }
    assert_eq!(node.pool.connections(), 0);
}

#[tokio::test]
async fn nobody_answers_in_the_name_of_another_node() {
    let (a, b) = (Node::start(1, "c", 7).await, Node::start(2, "c", 7).await);
    let other = Peer { id: NodeId::new(3), ..b.peer };
    assert!(a.pool.request(&other, Purpose::Exchange, b"hello", 1_000).await.is_err());

    assert_eq!(a.ask(&b, b"ab").await.unwrap(), "ba");
    assert!(
        a.pool.request(&other, Purpose::Exchange, b"hello", 1_000).await.is_err(),
        "nor on an open connection"
    );
    a.pool.close(&other);
    assert_eq!(a.pool.connections(), 1);
}

#[tokio::test]
async fn a_blob_beyond_the_limit_is_refused() {
    let (a, b) = (Node::start(1, "c", 7).await, Node::start(2, "c", 7).await);
    assert!(a.ask(&b, &[0; 1_001]).await.is_err());
    assert_eq!(a.ask(&b, &[1; 1_000]).await.unwrap().len(), 1_000);
}

#[tokio::test]
async fn certificates_change_while_connections_stay() {
    let (a, b) = (Node::start(1, "c", 7).await, Node::start(2, "c", 7).await);
    assert_eq!(a.ask(&b, b"abc").await.unwrap(), "cba");
    let change = async |node: &Node| node.pool.set_certificates(certificates(node, 9).await);
    change(&b).await;
    assert_eq!(a.ask(&b, b"abc").await.unwrap(), "cba");
    b.pool.close_all();
    a.pool.close_all();
    assert!(a.ask(&b, b"abc").await.is_err(), "a node with the old secret only got in");
    change(&a).await;
    assert_eq!(a.ask(&b, b"abc").await.unwrap(), "cba");
}

/// Build certificates for a node of the cluster `c` from another secret.
async fn certificates(node: &Node, secret: u8) -> Certificates {
    let env = real::env(Handle::current(), Handle::current());
    let config = MeshConfig { cluster_name: "c".to_owned(), ..MeshConfig::default() };
    let keyring = Keyring::new(Secret::new([secret; 32]));
    tls::build(&config, &keyring, node.peer.id, &env).await.unwrap()
}
