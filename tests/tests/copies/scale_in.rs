//! Nodes that are told to stop leave no message behind that another node could have taken.

use std::fs;

use bruit_tests::{
    Mesh, Options,
    copies::{copies, copying, kept, wait_until_safe},
    messages::fill,
    wait,
};

/// Three nodes, and the places of the first one's replica and of the third node.
fn three() -> (Mesh, usize, usize) {
    let mesh = copying(3, &Options::new());
    let replica = if copies(&mesh[0])["holders"][0]["node"] == mesh[1].id() { 1 } else { 2 };
    (mesh, replica, 3 - replica)
}

#[test]
fn an_owner_and_its_replica_that_stop_together_or_in_turn_can_lose_their_disks() {
    for is_in_turn in [false, true] {
        let (mut mesh, replica, third) = three();
        let (owner, bodies) = (mesh[0].id(), fill(&mesh[0], "t", 2000));
        wait_until_safe(&mesh[0]);

        mesh[0].signal("TERM");
        if is_in_turn {
            mesh[0].wait_for_exit();
        }
        mesh[replica].signal("TERM");
        for place in [0, replica] {
            assert_eq!(mesh[place].wait_for_exit().code(), Some(0));
            fs::remove_dir_all(mesh[place].data_path()).unwrap();
        }
        wait::until("the third node has them", || kept(&mesh[third], &owner) == 2000);
        mesh[third].consumer("t", "c", 100).collect(bodies);
    }
}

#[test]
fn the_last_node_to_stop_names_what_is_on_its_disk() {
    let mut mesh = copying(2, &Options::new());
    fill(&mesh[0], "t", 7);
    wait_until_safe(&mesh[0]);
    for place in [0, 1] {
        mesh[place].signal("TERM");
        assert_eq!(mesh[place].wait_for_exit().code(), Some(0));
    }
    assert!(!mesh[0].log().contains("stopped with"), "{}", mesh[0].log());
    assert!(mesh[1].log().contains("(7 in t): no node that stays could take them"), "{}", mesh[1].log());
}
