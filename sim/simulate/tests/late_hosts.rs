//! A channel that a host creates before it reaches its mesh gets what was published since, but no cancelled job. Each test is a
//! story with fixed times.

use crate::doubts::{User, accept_alone, story};

const CUT_OFF: &str = "30s partition n3 for 25s";
const NEW: &str = "30200ms add n3";

impl User {
    /// Publish at n1, and finish that in the channel `c`.
    async fn job(&self, body: &str) {
        self.ask("n1", "POST /publish?topic=t", body).await;
        self.work().await;
    }

    async fn cancel_a_job(&self, topic: &str) {
        self.ask("n1", &format!("POST /publish?topic={topic}&delay=3s"), "cancelled").await;
        self.post("n1", &format!("/messages/cancel?topic={topic}&to=now")).await;
    }

    /// The run's report does not see cancellations, and would miss those jobs.
    async fn clean_up(&self, topic: &str) {
        self.post("n2", &format!("/topic/delete?topic={topic}")).await;
    }

    async fn create(&self, node: &str, channel: &str) {
        self.post(node, "/topic/create?topic=t").await;
        self.post(node, &format!("/channel/create?topic=t&channel={channel}")).await;
    }

    /// n3 creates a channel of its own, and two that the mesh creates earlier and later. Check what each has in the end.
    async fn expect_in_late_channels(&self, expected: &[&str]) {
        self.at(2).await.job("copied").await;
        self.at(20).await.job("before").await;
        self.at(25).await.create("n1", "earlier").await;
        for channel in ["own", "earlier", "later"] {
            self.at(33).await.create("n3", channel).await;
        }
        self.job("after").await;
        self.cancel_a_job("t").await;
        self.create("n1", "later").await;

        for channel in ["own", "earlier", "later"] {
            assert_eq!(
                self.at(85).await.bodies(&format!("t&channel={channel}")).await,
                expected,
                "{channel}"
            );
        }
        self.clean_up("t").await;
    }
}

#[test]
fn a_new_hosts_channels_go_back_to_their_requests_whatever_its_clock_says() {
    for clock in ["31s clock n3 by 130s", "31s clock n3 by -130s"] {
        // Once both have restarted, nobody knows the ages.
        let faults = [CUT_OFF, NEW, clock, "70s restart n3 for 1s", "73s kill n1 for 1s"];
        story("late-host", 3, &faults, async |user| user.expect_in_late_channels(&["after"]).await);
    }
}

#[test]
fn that_holds_if_the_owner_crashes_in_between() {
    story("late-host-crash", 3, &[CUT_OFF, NEW, "48s power-off n1 for 2s"], async |user| {
        user.expect_in_late_channels(&["after"]).await;
    });
}

#[test]
fn a_member_that_boots_late_does_not_go_by_its_old_copies() {
    story("late-member", 3, &["10s kill n3 for 21s", CUT_OFF], async |user| {
        user.post("n1", "/policies/set?pattern=t&key=copies&value=3").await;
        user.expect_in_late_channels(&["after"]).await;
    });
}

#[test]
fn channels_of_unknown_age_get_more_but_no_cancelled_job() {
    for fault in ["48s kill n3 for 2s", "45s drain n1 for 1s"] {
        story("late-host-undated", 3, &[CUT_OFF, NEW, "31s clock n3 by 130s for 18s", fault], async |user| {
            user.expect_in_late_channels(&["after", "before", "copied"]).await;
        });
    }
}

#[test]
fn a_node_that_has_retired_before_the_request_owes_nothing() {
    story("late-host-retired", 3, &["10s drain n1 for 1s", CUT_OFF, NEW], async |user| {
        user.job("before").await;
        user.create("n1", "earlier").await;
        for channel in ["own", "earlier"] {
            user.at(33).await.create("n3", channel).await;
        }
        for channel in ["own", "earlier"] {
            assert_eq!(user.at(85).await.bodies(&format!("t&channel={channel}")).await, [""; 0], "{channel}");
        }
    });
}

#[test]
fn late_routes_and_filters_and_the_policy_start_leave_cancelled_jobs_out() {
    accept_alone();
    story("late-cancelled", 3, &["10s partition n1 for 25s"], async |user| {
        user.set("n1", "only", "body+%3D+other").await;
        user.post("n1", "/topic/create?topic=source").await;
        user.post("n1", "/channel/create?topic=source&channel=c").await;
        user.at(12).await.add_route().await;
        user.set("n2", "only", "body+~+*").await;
        user.send("routed").await;
        for topic in ["source", "t"] {
            user.cancel_a_job(topic).await;
        }
        assert_eq!(user.at(60).await.work().await, "routed");

        user.post("n1", "/declare?topic=t&channel=all&start=first").await;
        assert_eq!(user.at(65).await.bodies("t&channel=all").await, ["routed"]);
        user.clean_up("source").await;
        user.clean_up("t").await;
    });
}
