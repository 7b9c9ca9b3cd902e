//! `/ui/data`: everything that a screen shows, gathered from all nodes by the one that is asked.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use axum::{Extension, extract::State, http::Uri, response::Response};
use bruit_access::http_client::escaped;
use bruit_gossip::{Member, NodeId, Peer, View};
use bruit_wire::auth::{Grant, Scope};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::{sync::OnceCell, time::Instant};

use crate::watch::rules::Rules;
use crate::{
    http::{
        HttpState,
        directory::Directory,
        everywhere::NodeName,
        query::Query,
        reply::{self, ApiError},
    },
    watch::{
        charts::ChartRange,
        report::{NodeReport, ReportQuery, lead},
        snapshot::{NodeRow, Snapshot},
    },
};

/// How long other nodes may take when a screen is opened, and when it is kept up to date.
const TIMEOUT: Duration = Duration::from_millis(300);
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for those that have not even answered an earlier question.
const SILENT_TIMEOUT: Duration = Duration::from_millis(20);
/// Most topics on a screen.
const ROWS_MAX: usize = 500;
/// Topics that the overview judges.
const JUDGED: usize = 100;

/// What the page is told about the node that answers, and about the one who asks.
#[derive(Serialize)]
struct Answer<'a> {
    node: NodeId,
    host: &'a str,
    cluster: &'a str,
    who: Who,
    #[serde(flatten)]
    snapshot: &'a Snapshot,
}

#[derive(Serialize)]
struct Who {
    name: String,
    /// Whether a token was shown.
    known: bool,
    /// Whether everybody who reaches the port may change everything.
    open: bool,
    admin: bool,
}

/// How long an answer holds, for everybody who asks the same.
const HOLDS: Duration = Duration::from_secs(2);
/// Most answers that are kept.
const KEPT_MAX: usize = 64;

/// Answers that are shared, so that ten viewers cost what one does.
#[derive(Debug, Clone, Default)]
pub(in crate::http) struct Answers(Arc<Mutex<BTreeMap<String, Kept>>>);

type Kept = (Instant, Arc<OnceCell<Arc<Snapshot>>>);

impl Answers {
    async fn share(&self, question: String, gather: impl Future<Output = Snapshot>) -> Arc<Snapshot> {
        let answer = self.find(question);
        Arc::clone(answer.get_or_init(|| async { Arc::new(gather.await) }).await)
    }

    /// The answer to a question, which may still be gathered.
    fn find(&self, question: String) -> Arc<OnceCell<Arc<Snapshot>>> {
        let now = Instant::now();
        let mut answers = self.0.lock();
        answers.retain(|_, (asked, _)| now < *asked + HOLDS);
        while answers.len() >= KEPT_MAX {
            answers.pop_first();
        }
        let (_, answer) = answers.entry(question).or_insert_with(|| (now, Arc::default()));
        Arc::clone(answer)
    }
}

/// By what the topics are chosen.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Name,
    Published,
    Waiting,
    /// The busiest and the fullest.
    Both,
}

/// `GET /ui/data?topic=&channel=&find=&sort=&rows=&range=&clients=&trips=&activity=&node=`
pub(in crate::http) async fn data(
    State(state): State<HttpState>,
    grant: Option<Extension<Arc<Grant>>>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let query = Query::of(&uri)?;
    if query.first("nodes").as_deref() == Some("here") {
        let wanted = query.first("wish").unwrap_or_default();
        let wanted = serde_json::from_str(&wanted).map_err(|_| ApiError::bad("INVALID_WISH"))?;
        return Ok(reply::json(&state.watch.report(&wanted).await));
    }
    // Whoever has just changed something wants to see that.
    let is_fresh = query.flag("fresh", false);
    let key = uri.query().unwrap_or_default().replace("&again=1", "");
    let snapshot = match is_fresh {
        true => Arc::new(gather(&state, &query).await),
        false => state.answers.share(key, gather(&state, &query)).await,
    };
    let grant = grant.map(|Extension(grant)| grant);
    let who = Who {
        name: grant.as_ref().map(|grant| grant.identity.clone()).unwrap_or_default(),
        known: grant.is_some(),
        open: state.guard.is_none(),
        admin: state.guard.is_none() || grant.is_some_and(|grant| grant.may(Scope::Admin)),
    };
    Ok(reply::json(&Answer {
        node: state.mesh.node_id(),
        host: &state.config.hostname,
        cluster: &state.config.mesh.cluster_name,
        who,
        snapshot: &snapshot,
    }))
}

async fn gather(state: &HttpState, query: &Query) -> Snapshot {
    let overview = Directory::now(state).await;
    let known = overview.view().topics();
    let text = |key| query.first(key).filter(|text| !text.is_empty());
    let rows = text("rows").and_then(|rows| rows.parse().ok()).unwrap_or(0).min(ROWS_MAX);
    let order = match query.first("sort").as_deref() {
        Some("published") => Order::Published,
        Some("waiting") => Order::Waiting,
        Some("both") => Order::Both,
        _ => Order::Name,
    };
    let mut wanted = ReportQuery {
        topics: text("topic").into_iter().collect(),
        channel: text("channel"),
        find: text("find").unwrap_or_default(),
        clients: query.flag("clients", false),
        trips: query.flag("trips", false),
        activity: query.flag("activity", false),
        range: text("range").and_then(|range| ChartRange::parse(&range)).unwrap_or_default(),
        until: ReportQuery::last_step(overview.now_ms()),
        sums: query.first("topic").is_none(),
        leaders: 0,
    };
    let timeout = if query.flag("again", false) { REFRESH_TIMEOUT } else { TIMEOUT };
    let mut round = Round::new(state, &overview, timeout);
    let mut found = known.len();
    if wanted.topics.is_empty() && rows > 0 {
        let matches = |topic: &str| {
            let channels = || overview.view().channels(topic);
            wanted.find.is_empty()
                || topic.contains(&wanted.find)
                || channels().iter().any(|channel| channel.as_str().contains(&wanted.find))
        };
        let names: Vec<&str> =
            known.iter().map(|topic| topic.as_str()).filter(|topic| matches(topic)).collect();
        found = names.len();
        if order != Order::Name && names.len() > rows {
            wanted.topics = round.leaders(&wanted, order, rows).await;
        }
        // Where less moves than there is room for.
        let room = rows.saturating_sub(wanted.topics.len());
        let others = names.into_iter().filter(|name| !wanted.topics.iter().any(|topic| topic == name));
        let others: Vec<String> = others.take(room).map(str::to_owned).collect();
        wanted.topics.extend(others);
    }
    wanted.sums &= round.surveys.is_empty();
    let mut reports = round.ask(&wanted).await;
    for (id, survey) in std::mem::take(&mut round.surveys) {
        let Some(share) = reports.get_mut(&id) else {
            if !round.late.contains_key(&id) {
                reports.insert(id, survey);
            }
            continue;
        };
        (share.sums, share.letters, share.copies) = (survey.sums, survey.letters, survey.copies);
    }
    let mut snapshot =
        Snapshot::of(&wanted, text("node").as_deref(), overview.now_ms(), round.rows(), reports);
    snapshot.topic_count = known.len() as u64;
    snapshot.found = found as u64;
    Rules(state.config.alarms).judge(&mut snapshot);
    snapshot
}

/// Read what a node has answered, which may run another version.
fn read((status, body): (u16, Bytes)) -> Result<NodeReport, String> {
    match (status, serde_json::from_slice(&body)) {
        (200, Ok(share)) => Ok(share),
        (200, Err(_)) => Err("gave an answer that this version cannot read".to_owned()),
        (404, _) => Err("has a version without this page".to_owned()),
        (status, _) => Err(format!("answered {status}")),
    }
}

/// The questions of one screen. Who does not answer the first is not asked the second.
struct Round<'a> {
    state: &'a HttpState,
    view: &'a View,
    members: Vec<&'a Member>,
    me: NodeId,
    timeout: Duration,
    /// Why nodes have not answered.
    late: BTreeMap<NodeId, String>,
    /// The sums, dead letters and copies that came with the leaders.
    surveys: BTreeMap<NodeId, NodeReport>,
}

impl<'a> Round<'a> {
    fn new(state: &'a HttpState, overview: &'a Directory, timeout: Duration) -> Self {
        let view = overview.view();
        let (me, members) = (view.me(), view.members().iter().collect());
        Self { state, view, members, me, timeout, late: BTreeMap::new(), surveys: BTreeMap::new() }
    }

    async fn ask(&mut self, wanted: &ReportQuery) -> BTreeMap<NodeId, NodeReport> {
        // Whoever has told its sums and its leaders is only asked for topics that it has.
        let holders = wanted.topics.iter().flat_map(|topic| self.view.producers(topic));
        let holders: BTreeSet<NodeId> = match self.surveys.is_empty() {
            true => BTreeSet::new(),
            false => holders.map(|producer| producer.member.peer.id).collect(),
        };
        let is_wanted = |id| !self.surveys.contains_key(&id) || holders.contains(&id);
        let others = self.members.iter().filter(|member| {
            let id = member.peer.id;
            member.is_live() && id != self.me && !self.late.contains_key(&id) && is_wanted(id)
        });
        let (silent, peers): (Vec<Peer>, Vec<Peer>) =
            others.map(|member| member.peer).partition(|peer| self.state.mesh.is_silent(peer.id));
        // A wish is made of texts and numbers, which always serialise.
        let wished = serde_json::to_string(wanted).unwrap_or_default();
        let question = format!("GET /ui/data?nodes=here&wish={}", escaped(&wished));
        let (mine, answers, rest) = tokio::join!(
            self.state.watch.report(wanted),
            self.state.mesh.ask(peers, &question, self.timeout),
            self.state.mesh.ask(silent, &question, SILENT_TIMEOUT)
        );
        let mut reports = BTreeMap::from([(self.me, mine)]);
        for (id, answer) in answers.into_iter().chain(rest) {
            match answer.and_then(read) {
                Ok(share) => drop(reports.insert(id, share)),
                Err(why) => drop(self.late.insert(id, why)),
            }
        }
        reports
    }

    /// The topics of the mesh with the largest sums. Every node names twice as many as are shown, so one that is missing here
    /// is far from the first places of all nodes.
    async fn leaders(&mut self, wanted: &ReportQuery, order: Order, rows: usize) -> Vec<String> {
        let reports = self.ask(&ReportQuery { leaders: 2 * rows, ..wanted.clone() }).await;
        let busiest = reports.values().flat_map(|share| share.busiest.iter().cloned());
        let fullest = reports.values().flat_map(|share| share.fullest.iter().cloned());
        let names = match order {
            Order::Published => lead(busiest, rows),
            Order::Waiting => lead(fullest, rows),
            Order::Name | Order::Both => {
                let mut both = lead(busiest, rows.min(JUDGED));
                both.extend(lead(fullest, JUDGED));
                both.sort_unstable();
                both.dedup();
                both
            }
        };
        self.surveys = reports;
        names
    }

    /// All members that have not left, with why they have not answered.
    fn rows(&self) -> Vec<NodeRow> {
        let members = self.members.iter().filter(|member| {
            member.is_live() || member.peer.id == self.me || member.state == bruit_gossip::MemberState::Down
        });
        let rows = members.map(|member| {
            let mut row = NodeRow::of(member, NodeName::of(member).host);
            row.why = match self.late.get(&member.peer.id) {
                Some(why) => why.clone(),
                None if member.is_live() || member.peer.id == self.me => String::new(),
                None => "is down".to_owned(),
            };
            row
        });
        rows.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicU64, Ordering},
        time::SystemTime,
    };

    use bruit_env::{WallClock, real};
    use serde_json::Value;
    use tokio::runtime::Handle;

    use super::*;
    use crate::http::fixture::Fixture;

    struct Clock(AtomicU64);

    impl WallClock for Clock {
        fn now(&self) -> SystemTime {
            SystemTime::UNIX_EPOCH + Duration::from_millis(self.0.load(Ordering::Relaxed))
        }
    }

    #[tokio::test]
    async fn a_clock_that_jumps_hides_nothing() {
        let clock = Arc::new(Clock(AtomicU64::new(1_795_262_400_000)));
        let mut env = real::env(Handle::current(), Handle::current());
        env.wall = Arc::clone(&clock) as _;
        let node = Fixture::start_in(env).await;
        node.post("/topic/create?topic=t", "").await;
        for channel in ["c", "c.dead"] {
            node.post(&format!("/channel/create?topic=t&channel={channel}"), "").await;
        }
        node.post("/pub?topic=t", "x").await;
        node.post("/messages/give?topic=t&channel=c.dead&from=first", "").await;
        for now in [0, 1, 4_102_444_800_000, 1_795_262_400_000] {
            clock.0.store(now, Ordering::Relaxed);
            for screen in ["topic=t", "topic=t&channel=c", "rows=5&sort=both", "clients=1&trips=1&activity=1"]
            {
                let (status, told) = node.read(&format!("/ui/data?fresh=1&range=1d&{screen}")).await;
                let told: Value = serde_json::from_str(&told).unwrap();
                assert_eq!((status, &told["now_ms"], &told["topic_count"]), (200, &now.into(), &1.into()));
                if screen.starts_with("rows") {
                    assert_eq!(
                        (&told["topics"][0]["waiting"], &told["letters"][0]["count"]),
                        (&2.into(), &1.into())
                    );
                }
            }
        }
    }

    #[test]
    fn a_node_of_another_version_is_named_if_it_cannot_answer() {
        let read = |status, body: &'static str| read((status, Bytes::from_static(body.as_bytes())));
        // What one says more is left out, and what it does not say is 0.
        let share = read(200, r#"{"sums":{"waiting":5,"colour":"red"},"later":[1]}"#).unwrap();
        assert_eq!((share.sums.waiting, share.sums.in_flight, share.topics.len()), (5, 0, 0));
        assert!(read(200, r#"{"sums":7}"#).unwrap_err().contains("this version cannot read"));
        assert!(read(404, r#"{"message":"NOT_FOUND"}"#).unwrap_err().contains("without this page"));
        assert_eq!(read(500, "").unwrap_err(), "answered 500");
    }

    #[tokio::test(start_paused = true)]
    async fn those_who_ask_the_same_share_an_answer_for_a_moment() {
        let answers = Answers::default();
        let found = |count| async move { Snapshot { found: count, ..Snapshot::default() } };
        assert_eq!(answers.share("a".into(), found(1)).await.found, 1);
        assert_eq!(answers.share("a".into(), found(2)).await.found, 1);
        assert_eq!(answers.share("b".into(), found(3)).await.found, 3);
        tokio::time::advance(HOLDS).await;
        assert_eq!(answers.share("a".into(), found(4)).await.found, 4);
        for question in 0..2 * KEPT_MAX {
            answers.share(question.to_string(), found(0)).await;
        }
        assert!(answers.0.lock().len() <= KEPT_MAX);
    }
}
