//! The examples of simulating.md. The first has a race, which the page says that its test finds.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use bruit_simulate::{Message, simulate};
use tokio::time::sleep;

/// How often each order was charged. It stands for the database, and outlives the consumers.
type Charges = Rc<RefCell<BTreeMap<String, u32>>>;

async fn bill(charges: Charges, order: Message) {
    if charges.borrow().contains_key(order.text()) {
        return; // It has come before.
    }
    sleep(Duration::from_millis(20)).await; // The bank takes its time.
    *charges.borrow_mut().entry(order.text().to_owned()).or_default() += 1;
}

#[test]
#[ignore = "long: tests/run all runs it"]
#[should_panic(expected = "charged twice")]
fn an_order_is_charged_once_whatever_fails() {
    simulate("tests/rough.toml", 200, |mesh| async move {
        let charges = Charges::default();
        let database = charges.clone();
        mesh.consume("orders/billing", 4, move |order| bill(database.clone(), order));
        for number in 0..500 {
            mesh.publish("orders", format!("order {number}")).await;
        }
        mesh.settled().await;
        assert_eq!(charges.borrow().len(), 500);
        assert!(charges.borrow().values().all(|times| *times == 1), "charged twice");
    });
}

#[test]
fn nodes_are_hosts_of_a_turmoil_simulation() -> turmoil::Result {
    let mut sim = turmoil::Builder::new().simulation_duration(Duration::from_secs(120)).build();
    let nodes = bruit_turmoil::Mesh::new(["n1", "n2", "n3"])
        .settings(r#"when_alone = "refuse""#) // as in bruit.toml
        .settings_of("n1", r#"topology_zone = "a""#)
        .add_to(&mut sim)?;

    sim.client("shop", async move {
        nodes.serving().await;
        let stream = turmoil::net::TcpStream::connect(("n1", 4150)).await?;
        assert_eq!(stream.peer_addr()?.port(), 4150);
        Ok(())
    });
    sim.run()?;
    Ok(())
}
