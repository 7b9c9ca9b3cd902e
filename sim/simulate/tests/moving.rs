//! Dead letters reach the target of `dead-to` in time, although their node retires.

use crate::doubts::story;

#[test]
fn a_node_that_retires_while_it_moves_letters_leaves_none_leased() {
    for at_ms in bruit_sweep::sample([10_500, 11_300, 12_200, 13_100]) {
        let drain = format!("{at_ms}ms drain n1 for 60s");
        // A move asks all nodes for the letters' errors, so a slow one makes it last.
        for slow in ["10s delay n2 by 400ms for 12s", "10s delay n3 by 400ms for 12s"] {
            story("moving", 3, &[slow, &drain], async |user| {
                user.ask("n1", "POST /topic/create?topic=failed", "").await;
                user.set("n1", "dead-to", "failed").await;
                user.set("n1", "expire", "8s+dead").await;
                for second in 2..10 {
                    user.at(second).await.publish().await;
                    user.ask("n2", "POST /pub?topic=t", "d").await;
                }
                let moved = user.at(30).await.ask("n2", "GET /messages?n=99&topic=failed", "").await;
                assert_eq!(moved["messages"].as_array().unwrap().len(), 32);
            });
        }
    }
}
