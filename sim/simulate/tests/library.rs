//! The library, used as the manual shows.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    future::pending,
    panic::{AssertUnwindSafe, catch_unwind},
    rc::Rc,
    time::Duration,
};

use bruit_simulate::{Mesh, Message, simulate};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::Mutex,
    task::yield_now,
    time::sleep,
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
fn a_race_between_two_consumers_is_found_and_explained() {
    let test = || simulate("tests/rough.toml", 200, |mesh| shop(mesh, bill));
    assert_fails(test, &["charged twice", "BRUIT_SEED=", "faults = [\"", "is still at work"]);
}

#[test]
fn with_a_lock_around_each_order_it_is_charged_once() {
    let seeds = std::env::var("SEEDS").map_or(3, |seeds| seeds.parse().unwrap());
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
