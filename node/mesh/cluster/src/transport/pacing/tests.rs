//! On a clock that only moves when all tasks wait.

use std::future::pending;

use super::*;

fn peer(id: u64) -> Peer {
    let gossip = ([127, 0, 0, 1], id as u16).into();
    Peer { id: NodeId::new(id), generation: 1, renewal: 0, gossip, mesh_port: 1 }
}

fn with_slow_peers(delay: Duration) -> Arc<Pacing> {
    let pacing = Pacing::new([1; 32]);
    (1..=3).for_each(|id| pacing.note_response(peer(id).gossip, delay));
    pacing
}

async fn timed<T>(work: impl Future<Output = T>) -> (T, u128) {
    let began = Instant::now();
    (work.await, began.elapsed().as_millis())
}

#[tokio::test(start_paused = true)]
async fn attempts_that_never_end_hold_up_the_next_only_while_all_is_slow() {
    for (delay, expected) in [(0, 50), (500, 2_050)] {
        let (pacing, mut turns) = (with_slow_peers(Duration::from_millis(delay)), Vec::new());
        for id in 1..=4 {
            turns.push(timed(pacing.turn(Work::Replica, &peer(id))).await);
        }
        turns.pop().unwrap().0.succeed();
        turns.push(timed(pacing.turn(Work::Replica, &peer(5))).await);
        turns.push(timed(pacing.turn(Work::Dial, &peer(5))).await);
        turns.push(timed(pacing.turn(Work::Replica, &peer(6))).await);
        assert_eq!(Vec::from_iter(turns.iter().map(|it| it.1)), [0, 0, 0, 0, 0, expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn failures_back_off_until_a_success_or_a_restart() {
    let pacing = Pacing::new([1; 32]);
    let fail = async |peer| timed(pacing.turn(Work::Exchange, &peer)).await.1;
    let mut waits = Vec::new();
    for most in [0, 50, 100, 200, 400, 800, 1_600, 2_000, 2_000, 2_000] {
        let waited = fail(peer(1)).await;
        assert!((most / 2..=most).contains(&waited), "{waited} of {most}");
        waits.push(waited);
    }
    assert!(waits[7] != waits[8] || waits[8] != waits[9], "there is jitter");

    assert_eq!(fail(peer(2)).await, 0);
    pacing.turn(Work::Exchange, &peer(2)).await.succeed();
    assert_eq!(fail(peer(2)).await, 0);
    assert_eq!(fail(Peer { generation: 2, ..peer(1) }).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_timeout_is_prolonged_only_for_as_long_as_all_is_slow() {
    for (delay, expected) in [(0, 1_000), (500, 3_000), (2_000, 5_000)] {
        let pacing = with_slow_peers(Duration::from_millis(delay));
        let (outcome, waited) = timed(pacing.within(Duration::from_secs(1), pending::<()>())).await;
        assert_eq!((outcome.unwrap_err().kind(), waited), (io::ErrorKind::TimedOut, expected));
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_is_put_off_only_for_as_long_as_all_is_slow() {
    for (recovers_after, least, most) in [(300, 300, 550), (60_000, 4_025, 5_250)] {
        let pacing = with_slow_peers(Duration::from_secs(2));
        drop(pacing.turn(Work::Dial, &peer(1)).await);
        let recover = async {
            tokio::time::sleep(Duration::from_millis(recovers_after)).await;
            (1..=3).for_each(|id| pacing.note_response(peer(id).gossip, Duration::ZERO));
        };
        let failed = peer(1);
        let ((_turn, waited), ()) = tokio::join!(timed(pacing.turn(Work::Dial, &failed)), recover);
        assert!((least..=most).contains(&waited), "{waited}");
    }
}

#[tokio::test(start_paused = true)]
async fn slowness_ends_soon_after_each_stall_and_lasts_in_an_overload() {
    let pacing = Pacing::new([1; 32]);
    let measuring = async {
        loop {
            pacing.sleep_and_measure(Duration::from_secs(1)).await;
        }
    };
    let slowness_after = async |stall_ms, running_ms| {
        tokio::task::yield_now().await;
        tokio::time::advance(Duration::from_millis(stall_ms)).await;
        tokio::time::sleep(Duration::from_millis(running_ms)).await;
        pacing.slowness()
    };
    let stalling = async {
        for _ in 0..10 {
            assert_eq!(slowness_after(4_000, 250).await, Duration::ZERO);
        }
        for _ in 0..10 {
            assert!(slowness_after(2_000, 50).await >= Duration::from_millis(900));
        }
    };
    tokio::select! {
        biased;
        () = measuring => {}
        () = stalling => {}
    }
}
