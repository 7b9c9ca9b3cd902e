//! The library, used as the manual shows.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    future::pending,
    panic::{AssertUnwindSafe, catch_unwind},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bruit_simulate::{Mesh, Message, simulate};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::Mutex,
    task::{JoinSet, spawn_local, yield_now},
    time::{Instant, sleep},
};

/// How often each order was charged. It stands for the database, and outlives the consumers.
type Charges = Rc<RefCell<BTreeMap<String, u32>>>;

async fn bill(charges: Charges, order: Message) {
    if charges.borrow().contains_key(order.text()) {
        return; // It has come before.
    }
    sleep(Duration::from_millis(20)).await; // The bank takes its time.
    *charges.borrow_mut().entry(order.text().to_owned()).or_default() += 1;
}

async fn shop<F: Future<Output = ()> + 'static>(mesh: Mesh, bill: impl Fn(Charges, Message) -> F + 'static) {
    let charges = Charges::default();
    let database = charges.clone();
    mesh.consume("orders/billing", 4, move |order| bill(database.clone(), order));
    for number in 0..500 {
        mesh.publish("orders", format!("order {number}")).await;
    }
    mesh.settled().await;
    assert_eq!(charges.borrow().len(), 500);
    assert!(charges.borrow().values().all(|times| *times == 1), "charged twice");
}

#[track_caller]
fn assert_fails(test: impl FnOnce(), phrases: &[&str]) {
    let said = *catch_unwind(AssertUnwindSafe(test)).unwrap_err().downcast::<String>().unwrap();
    assert!(phrases.iter().all(|phrase| said.contains(phrase)), "{phrases:?} is not in {said}");
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn a_race_between_two_consumers_is_found_and_explained() {
    let test = || simulate("tests/rough.toml", 200, |mesh| shop(mesh, bill));
    assert_fails(test, &["charged twice", "BRUIT_SEED=", "faults = [\"", "is still at work"]);
}

#[test]
fn workers_over_http_finish_every_message_and_see_its_header_whichever_node_fails() {
    simulate("tests/http.toml", bruit_sweep::short_or_long(1, 6), async |mesh: Mesh| mesh.settled().await);
}

#[test]
fn with_a_lock_around_each_order_it_is_charged_once() {
    let seeds =
        std::env::var("SEEDS").map_or(bruit_sweep::short_or_long(1, 3), |seeds| seeds.parse().unwrap());
    simulate("tests/rough.toml", seeds, |mesh| {
        let locks = RefCell::new(BTreeMap::<String, Rc<Mutex<()>>>::new());
        shop(mesh, move |charges, order| {
            let lock = locks.borrow_mut().entry(order.text().to_owned()).or_default().clone();
            async move {
                let _held = lock.lock().await;
                bill(charges, order).await;
            }
        })
    });
}

#[test]
fn faults_kill_handlers_and_programs_and_start_them_again() {
    simulate("tests/kills.toml", 1, |mesh| async move {
        let handled = Rc::new(RefCell::new(Vec::new()));
        let log = handled.clone();
        mesh.consume("orders/billing", 1, move |order| {
            let log = log.clone();
            async move {
                sleep(Duration::from_millis(1500)).await;
                log.borrow_mut().push(order.attempts());
            }
        });
        mesh.host("shop", |net| async move {
            assert!(net.connect("n2").await.is_err());
            let (mut stream, mut answer) = (net.connect("n1").await.unwrap(), [0; 10]);
            stream.write_all(b"  V2PUB orders\n\0\0\0\x01x").await.unwrap();
            stream.read_exact(&mut answer).await.unwrap();
            assert!(answer.ends_with(b"OK"));
            pending().await
        });
        mesh.settled().await;
        assert_eq!(*handled.borrow(), [2, 1]);
        assert_eq!((mesh.report().published, mesh.report().repeated), (2, 1));
    });
}

#[test]
fn a_program_with_the_rust_client_is_killed_and_goes_on() {
    simulate("tests/kills.toml", 1, |mesh| async move {
        let billed = Rc::new(RefCell::new(Vec::new()));
        let log = billed.clone();
        mesh.host("shop", move |net| {
            let log = log.clone();
            async move {
                let client = net.client("n1").connect().await.unwrap();
                let mut orders = client.subscribe("orders", "billing").await.unwrap();
                client.publish("orders", format!("after {}", log.borrow().len())).await.unwrap();
                while let Some(order) = orders.next().await {
                    let order = order.unwrap();
                    log.borrow_mut().push(order.body().clone());
                    order.ack();
                }
            }
        });
        mesh.settled().await;
        assert_eq!(*billed.borrow(), ["after 0", "after 1"]);
    });
}

#[test]
fn tests_that_prove_nothing_or_never_end_fail() {
    let plan = "tests/kills.toml";
    assert_fails(|| simulate("missing.toml", 1, async |_| {}), &["cannot read missing.toml"]);
    assert_fails(|| simulate(plan, 0, async |_| {}), &["would test nothing"]);
    assert_fails(|| simulate(plan, 1, async |_| {}), &["ended before the first fault"]);
    assert_fails(|| simulate(plan, 1, async |mesh| mesh.settled().await), &["nothing was published"]);
    assert_fails(|| simulate(plan, 1, async |mesh| mesh.publish("orders", "").await), &["E_BAD_"]);
    assert_fails(|| simulate(plan, 1, |_| pending()), &["the test is still running", "without any fault"]);
}

#[test]
fn a_test_that_spins_or_differs_from_run_to_run_is_told_so() {
    let is_first = Cell::new(true);
    let spin_once = |_| {
        let turns = if is_first.replace(false) { u64::MAX } else { 0 };
        async move {
            for _ in 0..turns {
                yield_now().await;
            }
        }
    };
    assert_fails(
        || simulate("tests/kills.toml", 1, spin_once),
        &["the test never waits", "not deterministic"],
    );
}

/// Publish one order, and see it finished.
async fn one_order(mesh: &Mesh) {
    mesh.consume("orders/billing", 1, async |_| {});
    mesh.publish("orders", "order 1").await;
    mesh.settled().await;
}

#[test]
fn a_killed_program_takes_its_tasks_along() {
    simulate("tests/kills.toml", 1, |mesh| async move {
        let (began, ticks) = (Instant::now(), Rc::new(RefCell::new(Vec::new())));
        let log = ticks.clone();
        mesh.host("shop", move |net| {
            let log = log.clone();
            let tick = async move {
                loop {
                    sleep(Duration::from_millis(600)).await;
                    log.borrow_mut().push(began.elapsed().as_millis() / 100);
                }
            };
            // The task that ticks is a grandchild, and both its ancestors have ended before the fault.
            net.spawn(async { drop(spawn_local(tick)) });
            async {}
        });
        one_order(&mesh).await;
        // The program is dead from 2 s to 3 s, and takes 0.2 s to start.
        assert_eq!(ticks.borrow()[..4], [6, 12, 18, 38]);
    });
}

#[test]
#[expect(clippy::disallowed_methods, reason = "users do call tokio::spawn")]
fn a_task_of_tokio_spawn_must_not_outlive_its_program() {
    for awaits_it in [true, false] {
        let test = |mesh: Mesh| async move {
            mesh.host("shop", move |_| async move {
                let task = tokio::spawn(pending::<()>());
                if awaits_it {
                    task.await.unwrap();
                }
            });
            one_order(&mesh).await;
        };
        assert_fails(|| simulate("tests/kills.toml", 1, test), &["1 task", "Net::spawn", "kill program"]);
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "users do call tokio::spawn")]
fn tasks_of_the_test_and_tasks_that_end_with_their_program_are_harmless() {
    simulate("tests/kills.toml", 1, |mesh| async move {
        let starts = Arc::new(AtomicUsize::new(0));
        let counter = starts.clone();
        tokio::spawn(pending::<()>());
        mesh.host("shop", move |net| {
            let counter = counter.clone();
            async move {
                let stream = net.connect("n1").await.unwrap();
                let mut tasks = JoinSet::new();
                tasks.spawn(async move {
                    let _stream = stream;
                    counter.fetch_add(1, Ordering::Relaxed);
                    pending::<()>().await;
                });
                tasks.join_all().await;
            }
        });
        one_order(&mesh).await;
        assert_eq!(starts.load(Ordering::Relaxed), 2);
    });
}

#[test]
fn a_consumer_of_a_misspelt_channel_fails_the_test() {
    let consuming = |topic: &'static str, channel: &'static str| {
        simulate("tests/kills.toml", 1, move |mesh| async move {
            mesh.consume(channel, 1, async |_| {});
            mesh.publish(topic, "order 1").await;
            mesh.settled().await;
        });
    };
    assert_fails(|| consuming("orders", "order/billing"), &["order/billing", "mean orders/billing?"]);
    assert_fails(|| consuming("orders", "orders/biling"), &["orders/biling", "mean orders/billing?"]);
    assert_fails(|| consuming("refunds", "refund/audit"), &["refund/audit", "mean refunds/audit?"]);
    assert_fails(|| consuming("orders", "payments/audit"), &["payments/audit", "no consumer got a message"]);
    // A plan need not name every channel, nor a test consume all that it names.
    consuming("orders", "orders/audit");
}

#[test]
#[expect(clippy::disallowed_types, reason = "client libraries do open sockets")]
fn a_client_that_opens_its_own_socket_is_told_what_to_do() {
    let test = async |_| drop(tokio::net::TcpListener::bind("127.0.0.1:0").await);
    assert_fails(|| simulate("tests/kills.toml", 1, test), &["Give your client the stream of Net::connect"]);
}

/// The times are simulated ones. `BARRIER_NODES` chooses another size of the mesh.
#[test]
fn a_sub_to_a_new_channel_takes_at_most_three_round_trips_and_a_sync() {
    const ROUND_TRIP_MS: u128 = 20;
    const SYNC_MS: u128 = 5;
    let count = option_env!("BARRIER_NODES").map_or(10, |count| count.parse().unwrap());
    let zones = String::from_iter((1..=count).map(|node| format!("nodes.z{node} = ['n{node}']\n")));
    let hosts = format!("hosts.distance = '{}ms'\nhosts.sync = '{SYNC_MS}ms'", ROUND_TRIP_MS / 2);
    let path = format!("{}/barrier.toml", env!("CARGO_TARGET_TMPDIR"));
    // The nodes get the topic, and its messages end before the new channels begin.
    let load = "topics.t.channels = ['c']\nconsumers.c.channel = 't/c'\nproducers.t = { topic = 't', rate = '10/s' }";
    std::fs::write(&path, format!("length = '9s'\n{zones}{hosts}\n{load}")).unwrap();

    simulate(path, 1, async |mesh: Mesh| {
        let times = Rc::new(RefCell::new(Vec::new()));
        let taken = Rc::clone(&times);
        mesh.host("consumer", move |net| {
            let taken = Rc::clone(&taken);
            async move {
                sleep(Duration::from_secs(10)).await;
                for channel in ["first", "second", "second"] {
                    let mut conn = net.connect("n2").await.unwrap();
                    let began = Instant::now();
                    conn.write_all(format!("  V2SUB t {channel}\n").as_bytes()).await.unwrap();
                    let mut answer = [0; 10];
                    conn.read_exact(&mut answer).await.unwrap();
                    assert!(answer.ends_with(b"OK"));
                    taken.borrow_mut().push(began.elapsed().as_millis());
                    sleep(Duration::from_secs(1)).await;
                }
            }
        });
        sleep(Duration::from_secs(14)).await;
        mesh.settled().await;

        let [first, second, existing] = times.borrow()[..] else { panic!("{times:?}") };
        println!("first new channel {first} ms, next one {second} ms, one that exists {existing} ms");
        assert!(existing < ROUND_TRIP_MS && second >= 2 * ROUND_TRIP_MS);
        // Timers are rounded up to milliseconds.
        assert!(first.max(second) <= 3 * ROUND_TRIP_MS + SYNC_MS + 5);
    });
}
