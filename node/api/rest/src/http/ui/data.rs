//! `/ui/data`: everything that a screen shows, collected from all nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bruit_cluster::ask::{INTERACTIVE, NORMAL, QUESTION_MAX, Request, Who};
use bruit_gossip::{MemberState, NodeId, View};
use bruit_http::reply::{self, Answer, ApiError};
use bruit_watch::watch::{
    charts::{ChartRange, STEP_MS},
    collect::TROUBLED_MAX,
    extras::{Extras, TILES_MAX},
    report::{Backlog, NodeReport, ReportQuery, top},
    snapshot::{NodeRow, Snapshot},
    team::Team,
    tiles::Tiles,
};
use bruit_wire::{
    amqp::is_exclusive,
    auth::{Grant, Scope},
};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::{sync::OnceCell, time::Instant};

use crate::http::call::Call;

/// How long to wait for other nodes when a screen is first opened.
const FIRST_PAINT: Duration = Duration::from_millis(300);
/// How long to wait for a node that missed its last deadline.
const SILENT_TIMEOUT: Duration = Duration::from_millis(20);
/// Most topics on a screen.
const ROWS_MAX: usize = 500;
/// How many of the fullest topics the overview gets.
const FULLEST: usize = 100;

/// What the page is told about the node that answers, and about the one who asks.
#[derive(Serialize)]
struct Screen<'a> {
    node: NodeId,
    host: &'a str,
    cluster: &'a str,
    who: User,
    backlog: Backlog,
    #[serde(flatten)]
    gathered: &'a Gathered,
}

/// What all nodes have said.
#[derive(Debug, Default, Serialize)]
struct Gathered {
    #[serde(flatten)]
    snapshot: Snapshot,
    #[serde(skip_serializing_if = "Option::is_none")]
    tiles: Option<Tiles>,
}

/// The members as this node sees them at this moment. It asks no other node, so a map can look often.
#[derive(Serialize)]
struct States {
    members: usize,
    /// Those that are not alive.
    unusual: BTreeMap<NodeId, &'static str>,
}

#[derive(Serialize)]
struct User {
    name: String,
    /// Whether a token was shown.
    known: bool,
    /// Whether everybody who reaches the port may change everything.
    open: bool,
    admin: bool,
    /// Whether it manages the queue on the screen, or any if there is none.
    manages: bool,
    /// Whether it sees only the topics that it manages.
    team: bool,
    /// Whether its token allows nothing but to read figures.
    reads_only: bool,
    /// Whether it may publish to the topic on the screen.
    publishes: bool,
    /// The name of the browser's session; empty if it has none.
    session: String,
}

/// How long a snapshot is reused.
const TTL: Duration = Duration::from_secs(2);
/// Most answers that are kept.
const KEPT_MAX: usize = 64;

/// Snapshots are shared, so that ten viewers cost no more than one.
#[derive(Debug, Clone, Default)]
pub(in crate::http) struct SnapshotCache(Arc<Mutex<BTreeMap<String, Kept>>>);

type Kept = (Instant, Arc<OnceCell<Arc<Gathered>>>);

impl SnapshotCache {
    async fn cached(&self, question: String, build: impl Future<Output = Gathered>) -> Arc<Gathered> {
        let answer = self.find(question);
        Arc::clone(answer.get_or_init(|| async { Arc::new(build.await) }).await)
    }

    /// The snapshot for a query. It may still be in the making.
    fn find(&self, question: String) -> Arc<OnceCell<Arc<Gathered>>> {
        let now = Instant::now();
        let mut answers = self.0.lock();
        answers.retain(|_, (asked, _)| now < *asked + TTL);
        while answers.len() >= KEPT_MAX {
            answers.pop_first();
        }
        let (_, answer) = answers.entry(question).or_insert_with(|| (now, Arc::default()));
        Arc::clone(answer)
    }
}

/// `GET /ui/data?topic=&channel=&find=&sort=&rows=&range=&clients=&trips=&activity=&events=&node=&links=&queues=&since=&states=`
pub(in crate::http) async fn data(call: Call) -> Answer {
    let Call { state, query, .. } = &call;
    if call.is_local() {
        let wanted = serde_json::from_str(&query.first("wish").unwrap_or_default());
        let wanted = wanted.map_err(|_| ApiError::bad("INVALID_WISH"))?;
        let extras = serde_json::from_str(&query.first("extras").unwrap_or_default()).unwrap_or_default();
        return Ok(reply::json(&own_report(&call, &wanted, &extras).await));
    }
    if query.flag("states", false) {
        return Ok(reply::json(&states(&state.mesh.view())));
    }
    // After a change, the page bypasses the cache to show its effect.
    let gathered = &match query.flag("fresh", false) || call.team().is_some() {
        true => Arc::new(gather(&call).await),
        false => state.snapshots.cached(call.peer_query.replace("&again=1", ""), gather(&call)).await,
    };
    let manages = |grant: &Grant| match query.text("topic") {
        Some(topic) => grant.manages(&topic, query.text("channel").as_deref()),
        None => grant.is_manager(),
    };
    let publishes = |grant: &Grant| query.text("topic").is_some_and(|topic| grant.may_publish(&topic));
    let session = call.grant().and(state.front.guard()).and_then(|guard| guard.session_id(&call.request));
    let who = User {
        publishes: call.is_open() || call.grant().is_some_and(publishes),
        session: session.map(|id| bruit_gossip::hex::encode(&id)).unwrap_or_default(),
        manages: call.grant().is_some_and(manages),
        team: call.team().is_some(),
        name: call.grant().map(|grant| grant.identity.clone()).unwrap_or_default(),
        known: call.grant().is_some(),
        reads_only: call.grant().is_some_and(|it| it.authorizations.is_empty() && !it.may(Scope::Admin)),
        open: call.is_open(),
        admin: call.is_open() || call.grant().is_some_and(|grant| grant.may(Scope::Admin)),
    };
    let (host, cluster) = (&state.config.hostname, &state.config.mesh.cluster_name);
    Ok(reply::json(&Screen {
        node: state.mesh.node_id(),
        host,
        cluster,
        who,
        backlog: gathered.snapshot.backlog(),
        gathered,
    }))
}

/// `POST /ui/counts`: another node's counts for the wall.
pub(in crate::http) async fn counts(call: Call) -> Answer {
    if !call.is_from_peer() {
        return Err(ApiError::invalid("only nodes of the mesh send counts".to_owned()));
    }
    let body = call.body(QUESTION_MAX, &reply::BODY_TOO_BIG).await?;
    let invalid = |error| ApiError::invalid(format!("these are no counts: {error}"));
    call.state.watch.keep_tallies(serde_json::from_slice(&body).map_err(invalid)?);
    Ok(reply::empty())
}

fn states(view: &View) -> States {
    let unusual = view.members().iter().filter_map(|member| {
        let state = match member.state {
            MemberState::Alive => return None,
            MemberState::Suspect => "suspect",
            MemberState::Down => "down",
            MemberState::Left => "left",
        };
        Some((member.peer.id, state))
    });
    States { members: view.members().len(), unusual: unusual.collect() }
}

async fn own_report(call: &Call, wanted: &ReportQuery, extras: &Extras) -> NodeReport {
    let (watch, team) = (&call.state.watch, call.watching_team());
    let mut report = watch.report(wanted, team.as_ref()).await;
    watch.add_extras(wanted, extras, team.as_ref(), &mut report);
    report
}

/// What each node is to be asked for a screen.
fn questions(Call { query, .. }: &Call, now_ms: u64) -> (ReportQuery, Extras) {
    let queues = query.text("queues").unwrap_or_default();
    let queues = BTreeSet::from_iter(queues.split(',').filter(|it| !it.is_empty()).take(TILES_MAX));
    let extras = Extras {
        links: query.flag("links", false),
        queues: queues.into_iter().map(str::to_owned).collect(),
        since_ms: query.number("since").unwrap_or(0),
    };
    // A wall needs the rows of its topics for their findings.
    let of_tiles = || BTreeSet::from_iter(extras.topics()).into_iter().map(str::to_owned).collect();
    let wanted = ReportQuery {
        topics: query.text("topic").map_or_else(of_tiles, |topic| vec![topic]),
        channel: query.text("channel"),
        find: query.text("find").unwrap_or_default(),
        clients: query.flag("clients", false),
        trips: query.flag("trips", false),
        activity: query.flag("activity", false),
        events: query.flag("events", false),
        range: query.text("range").and_then(|range| ChartRange::parse(&range)).unwrap_or_default(),
        // The last step that every node has measured.
        until: (now_ms / STEP_MS).saturating_sub(1),
        sums: query.first("topic").is_none(),
        fresh: query.flag("fresh", false),
        leaders: 0,
        exclusive: 0,
    };
    (wanted, extras)
}

async fn gather(call: &Call) -> Gathered {
    let Call { state, query, .. } = call;
    let (view, now_ms) = (state.mesh.current_view().await, state.env.wall_ms());
    let rows = query.number("rows").unwrap_or(0).min(ROWS_MAX);
    let (mut wanted, extras) = questions(call, now_ms);
    let timeout = if query.flag("again", false) { INTERACTIVE } else { FIRST_PAINT };
    // A screen asks again in a moment. A command does not, so it gives each node its time.
    let mut round = Round::new(call, &view, timeout, if wanted.fresh { timeout } else { SILENT_TIMEOUT });
    let mut names = view.topics();
    names.retain(|name| !state.broker.is_reserved(name.as_str()) || !view.channels(name.as_str()).is_empty());
    let team = call.watching_team();
    let is_shown = |topic: &str| team.as_ref().is_none_or(|team| team.sees(topic));
    names.retain(|name| is_shown(name.as_str()));
    let topic_count = names.len() as u64;
    if wanted.topics.is_empty() && rows > 0 {
        names.retain(|name| state.watch.finds(&wanted, &view, name.as_str()));
        if let Some(sort) = query.text("sort").filter(|sort| sort != "name" && names.len() > rows) {
            wanted.topics = round.top_topics(&wanted, &sort, rows).await;
            wanted.topics.retain(|topic| is_shown(topic));
            (wanted.sums, wanted.fresh) = (false, false);
        }
        // Idle topics fill the remaining rows.
        let idle = names.iter().map(ToString::to_string).filter(|name| !wanted.topics.contains(name));
        let idle: Vec<String> = idle.take(rows.saturating_sub(wanted.topics.len())).collect();
        wanted.topics.extend(idle);
        wanted.exclusive = rows.saturating_sub(wanted.topics.len());
    }
    round.ask(&wanted, &extras).await;
    if let Some(team) = &team {
        round.reports.values_mut().for_each(|report| report.restrict(team));
    }
    let nodes = round.rows();
    let tiles = (!extras.queues.is_empty()).then(|| Tiles::of(&extras, now_ms, &nodes, &mut round.reports));
    let mut snapshot = Snapshot::of(&wanted, query.text("node").as_deref(), now_ms, nodes, round.reports);
    // The catalogue does not know exclusive queues.
    let exclusive = snapshot.topics.iter().filter(|row| is_exclusive(&row.topic)).count() as u64;
    (snapshot.topic_count, snapshot.found) = (topic_count + exclusive, names.len() as u64 + exclusive);
    match &team {
        Some(team) => snapshot.diagnose_for(team, &state.config.alarms, &state.broker.policies()),
        None => snapshot.diagnose(&state.config.alarms, &state.broker.policies()),
    }
    state.watch.add_labels(&mut snapshot, extras.topics().filter(|topic| is_shown(topic)));
    if wanted.folds_broadcasts() {
        snapshot.topics.iter_mut().for_each(|topic| topic.fold_broadcasts());
    }
    // Other screens have only some of the queues, and so cannot say what holds.
    if !query.is("sort", "both") || rows == 0 || !wanted.find.is_empty() || query.first("topic").is_some() {
        snapshot.conditions.clear();
    }
    Gathered { snapshot, tiles }
}

/// Why no further node should be stopped now, by what all nodes say at this moment.
pub(in crate::http) async fn hazards(
    call: &Call,
    ignore_away: Option<Duration>,
) -> Vec<(&'static str, String)> {
    let (view, now_ms) = (call.state.mesh.current_view().await, call.state.env.wall_ms());
    let wanted = ReportQuery { sums: true, fresh: true, ..ReportQuery::default() };
    let mut round = Round::new(call, &view, NORMAL, NORMAL);
    round.ask(&wanted, &Extras::default()).await;
    let mut snapshot = Snapshot::of(&wanted, None, now_ms, round.rows(), round.reports);
    snapshot.diagnose(&call.state.config.alarms, &call.state.broker.policies());
    ignore_away.map_or_else(|| snapshot.hazards(), |away| snapshot.hazards_ignoring(away))
}

/// What another node is asked, and for which team.
struct ReportRequest<'a>(&'a ReportQuery, &'a Extras, Option<&'a Team>);

impl Request for ReportRequest<'_> {
    type Response = NodeReport;

    fn target(&self) -> (impl AsRef<str> + Send, String) {
        let (path, query) = self.0.target();
        (path, query + &self.1.query() + &self.2.map(Team::query).unwrap_or_default())
    }

    fn read_response(json: &[u8]) -> serde_json::Result<Option<NodeReport>> {
        ReportQuery::read_response(json)
    }
}

/// The one or two questions behind a screen. A node that misses the first is not asked the second.
struct Round<'a> {
    call: &'a Call,
    view: &'a View,
    /// How long to wait for a node, and for one that missed its last deadline.
    timeout: Duration,
    silent_timeout: Duration,
    reports: BTreeMap<NodeId, NodeReport>,
    /// Why nodes did not answer.
    late: BTreeMap<NodeId, String>,
}

impl<'a> Round<'a> {
    const fn new(call: &'a Call, view: &'a View, timeout: Duration, silent_timeout: Duration) -> Self {
        Self { call, view, timeout, silent_timeout, reports: BTreeMap::new(), late: BTreeMap::new() }
    }

    async fn ask(&mut self, wanted: &ReportQuery, extras: &Extras) {
        let (state, view, timeout) = (&self.call.state, self.view, self.timeout);
        let mut ids = BTreeSet::new();
        if self.reports.is_empty() {
            ids.extend(view.members().iter().filter(|member| member.is_live()).map(|member| member.peer.id));
        } else {
            // The second question only goes to nodes that serve one of the topics.
            for topic in &wanted.topics {
                let owners = view.producers(topic).into_iter().map(|producer| producer.member);
                ids.extend(owners.chain(view.failover_nodes_of(topic)).map(|member| member.peer.id));
            }
            ids.retain(|id| self.reports.contains_key(id));
        }
        let (silent, others): (Vec<_>, Vec<_>) =
            ids.into_iter().partition(|id| state.mesh.questions().is_silent(*id));
        let team = self.call.watching_team();
        let request = &ReportRequest(wanted, extras, team.as_ref());
        let questions = state.mesh.questions();
        let (mine, others, silent) = tokio::join!(
            own_report(self.call, wanted, extras),
            questions.request(Who::Only(&others), request, timeout),
            questions.request(Who::Only(&silent), request, self.silent_timeout)
        );
        for report in others.nodes.into_iter().chain(silent.nodes).chain([self.call.here(mine)]) {
            match self.reports.get_mut(&report.at.node) {
                Some(first) => first.topics = report.value.topics,
                None => drop(self.reports.insert(report.at.node, report.value)),
            }
        }
        for late in others.missing.into_iter().chain(silent.missing) {
            self.reports.remove(&late.at.node);
            self.late.insert(late.at.node, late.why);
        }
        // A node that has left keeps its queues, while a replica reports the same messages.
        let mut owners = self.reports.values().flat_map(|report| &report.copies.owners);
        if state.mesh.members().has_left() && owners.any(|owner| owner.handed_out && owner.node == view.me())
        {
            self.reports.entry(view.me()).and_modify(NodeReport::forget_queues);
        }
    }

    /// The topics with the largest sums. Each node names twice as many as are shown, so a topic that is missed is far from the
    /// top everywhere. The overview also gets those with trouble, however small they are.
    async fn top_topics(&mut self, wanted: &ReportQuery, sort: &str, rows: usize) -> Vec<String> {
        self.ask(&ReportQuery { leaders: 2 * rows, ..wanted.clone() }, &Extras::default()).await;
        let busiest = self.reports.values().flat_map(|report| report.busiest.clone());
        let fullest = self.reports.values().flat_map(|report| report.fullest.clone());
        let troubled =
            self.reports.values().flat_map(|report| &report.troubled).map(|name| (name.clone(), 1.0));
        match sort {
            "published" => top(busiest, rows),
            "waiting" => top(fullest, rows),
            "both" => {
                let all =
                    [top(busiest, rows.min(FULLEST)), top(fullest, FULLEST), top(troubled, TROUBLED_MAX)];
                BTreeSet::from_iter(all.concat()).into_iter().collect()
            }
            _ => Vec::new(),
        }
    }

    /// All members that have not retired, with the reason if they did not answer.
    fn rows(&self) -> Vec<NodeRow> {
        let mut rows = self.call.state.watch.member_rows(self.view);
        for row in rows.iter_mut().filter(|row| row.has_answered()) {
            row.why = row.id.parse().ok().and_then(|id| self.late.get(&id)).cloned().unwrap_or_default();
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use serde_json::Value;

    use super::*;
    use crate::http::fixture::{Clock, Fixture};

    #[tokio::test]
    async fn a_clock_that_jumps_hides_nothing() {
        let (clock, env) = Clock::start();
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

    #[tokio::test(start_paused = true)]
    async fn those_who_ask_the_same_share_an_answer_for_a_moment() {
        let answers = SnapshotCache::default();
        let found = |count| async move {
            Gathered { snapshot: Snapshot { found: count, ..Snapshot::default() }, tiles: None }
        };
        assert_eq!(answers.cached("a".into(), found(1)).await.snapshot.found, 1);
        assert_eq!(answers.cached("a".into(), found(2)).await.snapshot.found, 1);
        assert_eq!(answers.cached("b".into(), found(3)).await.snapshot.found, 3);
        tokio::time::advance(TTL).await;
        assert_eq!(answers.cached("a".into(), found(4)).await.snapshot.found, 4);
        for question in 0..2 * KEPT_MAX {
            answers.cached(question.to_string(), found(0)).await;
        }
        assert!(answers.0.lock().len() <= KEPT_MAX);
    }
}
