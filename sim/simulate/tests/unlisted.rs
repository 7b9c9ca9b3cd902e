//! A host that drains on stop and keeps no copies leaves the lists when it is down, but may only be offline. That host is n3.

use bruit_plans::plan::Plan;

use crate::doubts::{User, accept_alone, story_of_plan};

fn story(name: &str, seconds: u64, faults: &[&str], tell: impl AsyncFn(&User) + Copy + 'static) {
    let mesh = "settings = { hold_copies = false, n1.hold_copies = true, n2.hold_copies = true }\n\
                topics.other = {}\nproducers.other = { topic = 'other', rate = '6/m', at = 'n1' }";
    let plan = format!("length = '{seconds}s'\nfaults = {faults:?}\n{mesh}");
    // Only n3 has the shared settings.
    let drain_on_stop =
        |plan: &mut Plan| (plan.config.drain_on_stop, plan.config.remember_drain) = (true, false);
    story_of_plan(&plan, drain_on_stop, &format!("unlisted-{name}"), tell);
}

async fn is_listed(user: &User) -> bool {
    user.ask("n1", "GET /mesh/members", "").await["members"].as_array().unwrap().len() == 3
}

async fn finish_all(user: &User) {
    let page = user.ask("n1", "POST /pull?topic=t&channel=c&n=100&wait=2s", "").await;
    let receipts = page["messages"].as_array().unwrap().iter().map(|it| it["receipt"].as_str().unwrap());
    user.post("n1", &format!("/pull?topic=t&channel=c&wait=0s&ack={}", Vec::from_iter(receipts).join(",")))
        .await;
}

impl User {
    /// Have the topic `source` only route its messages.
    pub(crate) async fn only_route(&self) {
        self.post("n1", "/routes/add?source=source&target=known").await;
        self.post("n1", "/policies/set?pattern=source&key=store&value=off").await;
    }

    pub(crate) async fn is_anybody_awaited(&self) -> bool {
        self.ask("n1", "GET /mesh/stats", "").await["awaits_absent"] == true
    }
}

/// n3 has to be offline from 20 s to 150 s.
async fn create_while_offline(user: &User) {
    user.only_route().await;
    user.at(30).await.post("n3", "/channel/create?topic=t&channel=late").await;
    user.post("n3", "/routes/add?source=source&target=routed").await;

    assert!(!is_listed(user.at(90).await).await);
    user.ask("n1", "GET /health/safe", "").await;
    user.send("missed").await;
    user.publish().await;
    finish_all(user).await;

    let channel = user.at(175).await.bodies("t&channel=late&state=waiting").await;
    assert_eq!([channel, user.bodies("routed").await].concat(), ["a", "b", "c", "missed"]);
}

#[test]
fn its_channels_and_routes_get_what_was_published_meanwhile() {
    story("late", 200, &["20s partition n3 from n1,n2 for 130s"], async |user| {
        create_while_offline(user).await;
        assert!(!user.at(195).await.is_anybody_awaited().await);
    });
}

#[test]
fn it_is_still_awaited_after_all_others_have_crashed() {
    let faults = ["20s partition n3 from n1,n2 for 130s", "55s kill n1,n2 for 1s"];
    story("crash", 180, &faults, async |user| create_while_offline(user).await);
}

#[test]
fn a_user_ends_the_wait() {
    story("forget", 100, &["5s power-off n3 for 90s"], async |user| {
        user.only_route().await;
        assert!(!is_listed(user.at(60).await).await);
        assert!(user.is_anybody_awaited().await);
        user.post("n2", "/mesh/forget?node=n3").await;
        assert!(!user.at(90).await.is_anybody_awaited().await);
    });
}

#[test]
fn at_its_next_outage_it_stays_listed_until_its_messages_are_finished() {
    let faults = ["5s partition n3 from n1,n2 for 35s", "70s partition n3 from n1,n2 for 75s"];
    story("twice", 150, &faults, async |user| {
        user.only_route().await;
        assert!(!is_listed(user.at(39).await).await);
        user.at(65).await.ask("n3", "POST /pub?topic=t", "left").await;
        assert!(is_listed(user.at(100).await).await);
        finish_all(user).await;
        assert!(!is_listed(user.at(140).await).await);
        assert!(user.is_anybody_awaited().await);
    });
}

#[test]
fn a_host_that_has_once_retired_is_awaited_like_any_other() {
    story("retired", 90, &["40s partition n3 from n1,n2 for 45s", "15s restart n3 for 1s"], async |user| {
        user.only_route().await;
        user.at(5).await.post("n3", "/mesh/drain").await;
        user.at(10).await.post("n3", "/mesh/leave?for_good=1&if_safe=1").await;
        assert!(!is_listed(user.at(14).await).await);
        user.at(35).await.ask("n3", "POST /pub?topic=t", "left").await;
        assert!(user.at(80).await.is_anybody_awaited().await);
    });
}

#[test]
fn with_uncopied_messages_it_stays_listed_and_nothing_counts_as_lost() {
    accept_alone();
    let faults = ["5s throttle n3 to 500kbit/s for 20s", "20s partition n3 from n1,n2 for 55s"];
    story("uncopied", 90, &faults, async |user| {
        user.at(3).await.ask("n3", "POST /pub?topic=t", "copied").await;
        user.at(10)
            .await
            .ask("n3", "POST /mpub?topic=t", &format!("{}\n", "x".repeat(20_000)).repeat(90))
            .await;
        for second in 30..36 {
            finish_all(user.at(second).await).await;
        }
        assert!(is_listed(user.at(70).await).await);
        user.ask("n1", "GET /health/safe?ignore_away=10s", "").await;
        user.at(85).await.post("n1", "/channel/empty?topic=t&channel=c").await;
    });
}
