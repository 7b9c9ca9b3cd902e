//! Every HTTP endpoint: its path, the right it requires, its handler and its parameters.
//!
//! Whatever requires `Admin` is audited unless its row says otherwise. A test holds the manual's page `http` to this table.

use bruit_http::{
    own::Own,
    reply,
    rights::Right::{Admin, Anyone, Consume, LookUp, Publish, Read, Screen, Token},
};
use bruit_policy::DECLARABLE;
use bruit_queues::Action;

use super::{
    HttpState,
    app::App,
    handlers::{
        batch, buffers, change, dismiss, entrances, errors, events, find, history, info, keys, leases,
        lookup, mesh, names, nodes, options, ping, policies, probes, publish, publish_check, pull, queues,
        read, routes, stats, tail, unauthorized, usage,
    },
    openapi,
    parameters::{Parameter, flag, list, number, optional_number, text},
    route::{Route, get, post, put},
    ui,
};

/// The parameters that select messages.
const SELECTION: [Parameter; 6] =
    [text("from"), text("to"), text("zone"), list("id"), text("contains"), text("only")];

/// The parameters that name a channel.
const QUEUE: [Parameter; 2] = [text("topic"), text("channel")];

/// The parameters that name a route, and who changes it.
const ROUTE: [Parameter; 5] = [text("source"), text("target"), text("only"), flag("otherwise"), text("by")];

/// The parameters that name pulled messages.
const RECEIPTS: [Parameter; 3] = [text("topic"), text("channel"), list("receipt")];

/// The node's HTTP port. Where nsqd and nsqlookupd share a path, it answers as nsqd.
pub(super) fn app(state: HttpState) -> App {
    App::new(state, [routes()])
}

fn routes() -> Vec<Route> {
    [nsqd(), changes(), workers(), health(), discovery(), messages(), bruit()].into_iter().flatten().collect()
}

/// A port that answers exactly as nsqlookupd.
pub(super) fn lookup_app(state: HttpState) -> App {
    App::new(state, [nsqlookupd(), discovery(), health()])
}

fn nsqd() -> Vec<Route> {
    vec![
        get("/ping", Anyone, info::ping).lenient(),
        get("/info", Token, info::info).lenient().cheap(),
        get("/stats", Read, stats::stats),
        post("/pub", Publish, publish::publish).lenient(),
        post("/mpub", Publish, publish::multi_publish),
        get("/config/{option}", Read, options::read).lenient(),
        put("/config/{option}", Admin, options::write).lenient().reading_body(),
        put("/debug/setblockrate", Admin, info::set_block_rate).lenient().unaudited(),
        post("/debug/freememory", Admin, info::free_memory).lenient().unaudited(),
    ]
}

/// Changes to queues, as in nsqd, and to policies and routes.
fn changes() -> Vec<Route> {
    let routes = [
        post("/topic/create", Admin, change::create_topic).or_own(Own::Topic).never_dry(),
        post("/topic/delete", Admin, |call| change::apply(call, Action::Delete))
            .or_own(Own::Topic)
            .drops_all(),
        post("/topic/empty", Admin, |call| change::apply(call, Action::Empty)).or_own(Own::Topic).drops_all(),
        post("/topic/pause", Admin, |call| change::apply(call, Action::Pause)).or_own(Own::Topic).never_dry(),
        post("/topic/unpause", Admin, |call| change::apply(call, Action::Resume))
            .or_own(Own::Topic)
            .never_dry(),
        post("/channel/create", Admin, change::create_channel).or_own(Own::Channel).never_dry(),
        post("/channel/delete", Admin, |call| change::apply(call, Action::Delete))
            .or_own(Own::Channel)
            .drops_all(),
        post("/channel/empty", Admin, |call| change::apply(call, Action::Empty))
            .or_own(Own::Channel)
            .drops_all(),
        post("/channel/pause", Admin, |call| change::apply(call, Action::Pause))
            .or_own(Own::Channel)
            .never_dry(),
        post("/channel/unpause", Admin, |call| change::apply(call, Action::Resume))
            .or_own(Own::Channel)
            .never_dry(),
        post("/declare", Admin, change::declare)
            .or_own(Own::Channel)
            .takes(&QUEUE)
            .takes(&DECLARABLE.map(text))
            .takes(&[flag("force")]),
        post("/policies/set", Admin, policies::set)
            .or_own(Own::Pattern("pattern"))
            .takes(&["pattern", "key", "value", "by"].map(text))
            .takes(&[flag("force")]),
        post("/policies/unset", Admin, policies::unset)
            .or_own(Own::Pattern("pattern"))
            .takes(&["pattern", "key", "by"].map(text)),
        post("/routes/add", Admin, routes::add)
            .or_own(Own::Pattern("source"))
            .takes(&ROUTE)
            .takes(&[flag("force")]),
        post("/routes/remove", Admin, routes::remove).or_own(Own::Pattern("source")).takes(&ROUTE),
    ];
    routes.map(Route::audited_below).into()
}

/// For applications that speak only HTTP.
fn workers() -> Vec<Route> {
    vec![
        post("/publish", Publish, publish::publish_with_headers).takes(&["topic", "delay", "at"].map(text)),
        post("/publish/batch", Publish, batch::publish).takes(&[text("topic")]),
        post("/publish/check", Publish, publish_check::check).takes(&[text("topic")]),
        post("/pull", Consume, pull::pull).waiting().takes(&[
            text("topic"),
            text("channel"),
            number("n"),
            text("wait"),
            text("lease"),
            list("ack"),
        ]),
        post("/ack", Consume, leases::ack).takes(&RECEIPTS),
        post("/nack", Consume, leases::nack).takes(&RECEIPTS).takes(&[
            text("delay"),
            flag("backoff"),
            flag("dead"),
            flag("unseen"),
            text("error"),
        ]),
        post("/extend", Consume, leases::extend).takes(&RECEIPTS).takes(&[text("lease")]),
        post("/unsubscribe", Consume, pull::unsubscribe).takes(&[text("topic"), text("channel")]),
        post("/read", Consume, read::read).waiting().takes(&[
            text("topic"),
            text("from"),
            number("n"),
            text("wait"),
        ]),
    ]
}

fn discovery() -> Vec<Route> {
    vec![
        get("/lookup", LookUp, lookup::lookup).cheap(),
        get("/topics", Read, lookup::topics).or_own(Own::Consumed).lenient(),
        get("/channels", Read, lookup::channels).or_own(Own::Part).cheap(),
        get("/nodes", Read, nodes::nodes).lenient(),
        get("/debug", Read, nodes::debug).lenient(),
        post("/topic/tombstone", Admin, nodes::tombstone).never_dry(),
    ]
}

fn health() -> Vec<Route> {
    vec![
        get("/health/live", Anyone, probes::live).lenient(),
        get("/health/ready", Anyone, probes::ready).lenient().takes(&[flag("consumers")]),
        get("/health/startup", Anyone, probes::startup).lenient(),
    ]
}

fn nsqlookupd() -> Vec<Route> {
    vec![
        get("/ping", Anyone, lookup::ping).lenient(),
        get("/info", Token, lookup::info).lenient().cheap(),
        post("/topic/create", Admin, names::create_topic).never_dry().audited_below(),
        post("/topic/delete", Admin, names::delete_topic).drops_all().audited_below(),
        post("/channel/create", Admin, names::create_channel).never_dry().audited_below(),
        post("/channel/delete", Admin, names::delete_channel).drops_all().audited_below(),
    ]
}

/// Looking at messages, and changing what becomes of them.
fn messages() -> Vec<Route> {
    let change = |route: Route| route.expensive().reading_body();
    vec![
        get("/messages", Consume, history::peek)
            .takes(&QUEUE)
            .takes(&SELECTION)
            .takes(&[text("state"), number("n")]),
        // It has no `topic`, and so checks the rights itself.
        get("/messages/find", Consume, find::find)
            .takes(&[text("pattern"), text("q")])
            .takes(&SELECTION)
            .takes(&[number("n"), text("after")]),
        get("/messages/errors", Consume, errors::errors).takes(&QUEUE),
        change(post("/messages/finish", Admin, history::skip))
            .or_own(Own::Channel)
            .takes(&QUEUE)
            .takes(&SELECTION)
            .takes(&[flag("dry")]),
        change(post("/messages/cancel", Admin, history::cancel))
            .or_own(Own::Topic)
            .takes(&[text("topic")])
            .takes(&SELECTION)
            .takes(&[flag("dry")]),
        change(post("/messages/promote", Admin, history::promote))
            .or_own(Own::Channel)
            .takes(&QUEUE)
            .takes(&SELECTION)
            .takes(&[flag("retrying"), flag("dry")]),
        change(post("/messages/give", Admin, history::redeliver))
            .or_own(Own::Channel)
            .takes(&QUEUE)
            .takes(&SELECTION)
            .takes(&[text("out_of"), number("rate")])
            .takes(&[flag("create"), flag("dry")]),
        get("/mesh/messages", Consume, tail::tail)
            .takes(&[text("topic"), optional_number("last"), text("after")])
            .takes(&[text("filter"), optional_number("cut")]),
    ]
}

/// Other endpoints that NSQ lacks. They check their parameters, except for `/metrics` (scrapers add their own) and the web UI (an
/// open page may be from another version).
fn bruit() -> Vec<Route> {
    vec![
        get("/openapi.json", Token, |_| async { reply::json(&openapi::document(&routes())) }).takes(&[]),
        get("/metrics", Read, stats::metrics).or_own(Own::Listed),
        get("/health/safe", Read, probes::safe).takes(&[text("ignore_away")]),
        get("/ui/", Anyone, ui::page).lenient(),
        get("/ui/data", Screen, ui::data).or_own(Own::Listed),
        post("/ui/counts", Admin, ui::counts).unaudited(),
        post("/ui/login", Anyone, ui::login).lenient(),
        post("/ui/logout", Anyone, ui::logout).lenient(),
        get("/ui/{*file}", Anyone, ui::file).lenient(),
        get("/events", Read, events::events)
            .or_own(Own::Listed)
            .takes(&["from", "to", "zone", "contains"].map(text))
            .takes(&[number("n")]),
        get("/usage", Read, usage::usage).or_own(Own::Listed).takes(&[text("topic")]),
        get("/policies", Read, policies::list).or_own(Own::Listed).takes(&[text("topic"), text("channel")]),
        get("/policies/losses", Screen, policies::losses)
            .or_own(Own::Pattern("pattern"))
            .takes(&["pattern", "key", "value"].map(text))
            .takes(&[flag("force")]),
        get("/routes", Read, routes::list).or_own(Own::Listed).takes(&[text("topic")]),
        post("/routes/explain", Read, routes::explain).or_own(Own::Part).takes(&[text("topic")]),
        get("/mesh/keys", Read, keys::offer).lenient().takes(&[]),
        post("/mesh/keys", Admin, keys::change).lenient().reading_body().takes(&[]),
        get("/mesh/members", Read, mesh::members).lenient().takes(&[]),
        get("/mesh/entrances", Token, entrances::entrances).takes(&[text("zone"), flag("tls")]).cheap(),
        get("/mesh/topics", Read, mesh::topics).lenient().takes(&[]),
        get("/mesh/queues", Read, queues::queues).or_own(Own::Listed).takes(&[
            text("topic"),
            flag("waiting"),
            text("known"),
        ]),
        get("/mesh/copies", Read, mesh::copies).takes(&[]),
        get("/mesh/unauthorized", Read, unauthorized::unauthorized).takes(&[]),
        get("/mesh/ping", Read, ping::ping).takes(&[]).cheap(),
        get("/mesh/stats", Read, mesh::stats).lenient().takes(&[]),
        post("/mesh/join", Admin, mesh::join).takes(&[text("peer")]),
        post("/mesh/leave", Admin, mesh::leave).takes(&[flag("for_good"), flag("if_safe")]),
        post("/mesh/forget", Admin, mesh::forget).takes(&[text("node")]),
        post("/mesh/dismiss", Admin, dismiss::dismiss).or_own(Own::Listed).takes(&[text("node")]),
        get("/mesh/buffers", Read, buffers::list).or_own(Own::Listed).takes(&[]),
        // It names no topic, so any valid token will do. `Token` would ask for none where reading is open.
        post("/mesh/buffers", Publish, buffers::report).takes(&[]),
        get("/mesh/drain", Read, mesh::handover).at_any_node(),
        post("/mesh/drain", Admin, mesh::drain).takes(&[flag("cancel")]).at_any_node(),
        get("/mesh/settings", Read, mesh::settings).at_any_node(),
        get("/mesh/log", Read, mesh::log).at_any_node(),
        post("/mesh/log_level", Admin, mesh::log_level).takes(&[text("level")]).at_any_node(),
        post("/mesh/disconnect", Admin, mesh::disconnect).takes(&[text("client")]).at_any_node(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_known_to_be_harmless_needs_the_highest_scope() {
        for route in [nsqd(), changes(), workers(), discovery(), nsqlookupd(), health(), messages(), bruit()]
            .iter()
            .flatten()
        {
            let expected = match route.path {
                "/ping" | "/ui/" | "/ui/{*file}" | "/ui/login" | "/ui/logout" => Anyone,
                path if probes::is_probe(path) => Anyone,
                "/info" | "/openapi.json" | "/mesh/entrances" => Token,
                "/pub" | "/mpub" | "/publish" | "/publish/batch" | "/publish/check" => Publish,
                "/mesh/buffers" if route.method == "POST" => Publish,
                "/lookup" => LookUp,
                "/messages" | "/messages/find" | "/messages/errors" | "/mesh/messages" | "/pull" | "/ack"
                | "/nack" | "/extend" | "/unsubscribe" | "/read" => Consume,
                "/ui/data" | "/policies/losses" => Screen,
                "/routes/explain" => Read,
                _ if route.method == "GET" => Read,
                _ => Admin,
            };
            assert_eq!(route.right, expected, "{} {}", route.method, route.path);
        }
    }

    #[test]
    fn the_openapi_document_describes_every_endpoint_and_parameter() {
        let document = openapi::document(&routes());
        for route in routes().iter().filter(|route| !route.path.starts_with("/ui/")) {
            let operation = &document["paths"][route.path][route.method.as_str().to_lowercase()];
            let summary = operation["summary"].as_str().unwrap();
            assert!(!summary.is_empty() && !summary.contains(".md"), "{}: {summary}", route.path);
            for parameter in
                operation["parameters"].as_array().unwrap().iter().filter(|it| it["in"] == "query")
            {
                assert!(parameter["description"].is_string(), "describe {parameter} in openapi.json");
            }
        }
    }

    /// A row of the manual's reference. What the table does not know stays as the page has it.
    fn row(route: &Route, written_parameters: &str, text: &str) -> String {
        let right = match route.right {
            Anyone => "none",
            Token => "any token",
            Publish => "publish",
            Consume => "consume",
            LookUp => "consume or read",
            Read | Screen => "read",
            Admin => "admin",
        };
        let names = route
            .parameters
            .as_ref()
            .map(|known| Vec::from_iter(known.iter().map(|it| format!("`{}`", it.name))));
        let parameters = names.map_or_else(|| written_parameters.to_owned(), |names| names.join(", "));
        format!("| `{} {}` | {right} | {parameters} | {text} |", route.method, route.path)
            .replace("|  |", "| |")
    }

    #[test]
    fn the_manual_has_every_endpoint_with_its_right_and_parameters() {
        let path = &std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../manual/http.md");
        let page = std::fs::read_to_string(path).unwrap();
        let mut routes = Vec::from_iter(
            [nsqd(), changes(), workers(), discovery(), health(), messages(), bruit()].into_iter().flatten(),
        );
        let name = |route: &Route| format!("`{} {}`", route.method, route.path);

        let mut expected = String::new();
        for line in page.lines() {
            match Vec::from_iter(line.split('|').map(str::trim))[..] {
                [_, request, _, parameters, text, _] if request.contains(" /") => {
                    let at = routes.iter().position(|route| name(route) == request);
                    let route = routes
                        .remove(at.unwrap_or_else(|| panic!("{request} is no endpoint, or has two rows")));
                    expected += &row(&route, parameters, text);
                }
                _ => expected += line,
            }
            expected.push('\n');
        }
        assert_eq!(
            Vec::from_iter(routes.iter().map(name)),
            [""; 0],
            "these need a row in node/manual/http.md"
        );

        if std::env::var_os("UPDATE_MANUAL").is_some() {
            return std::fs::write(path, expected).unwrap();
        }
        for (written, expected) in page.lines().zip(expected.lines()) {
            assert_eq!(written, expected, "to write the rows anew: UPDATE_MANUAL=1 tests/run one manual");
        }
    }
}
