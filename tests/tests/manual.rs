//! The tables of the manual match the code: they are generated from a running node and from the sources.
//!
//! With `UPDATE_MANUAL` set, these tests write the tables instead of checking them.

use std::{collections::BTreeMap, fs, path::Path};

use bruit_tests::{Options, command::bruit, tree};

const UPDATE: &str = "UPDATE_MANUAL=1 cargo test --workspace --test black_box manual::";

/// Limits without a setting: the name in `limits.md`, and the constant after the name of its file.
const FIXED: &[(&str, &str)] = &[
    ("headers of a message", "headers::HEADERS_MAX"),
    ("their names and values, and 6 bytes for each", "headers::HEADER_BLOCK_MAX bytes"),
    ("a header's name", "headers::HEADER_NAME_MAX bytes"),
    ("topic or channel name", "name::NAME_LEN_MAX bytes"),
    ("each name in IDENTIFY, such as `user_agent`", "identify::CLIENT_TEXT_MAX bytes"),
    ("delayed messages of a channel, for REQ", "config::DEFERRED_MAX"),
    ("delayed messages of a channel, for publishes", "config::DEFERRED_PUBLISHES_MAX"),
    (
        "[keys of `dedupe`](topics-reference.md#which-keys-dedupe-remembers), all topics",
        "config::DEDUPE_KEYS_MAX",
    ),
    ("messages waiting for one client to read them", "connection::OUTPUT_MAX bytes"),
    ("responses owed to a client", "connection::OWED_MAX"),
    ("a publish's wait for the [home](ordering.md#a-topics-home) of its topic", "messages::HOME_WAIT"),
    ("priorities or keys that a channel tells apart", "tracks::TRACKS_MAX"),
    ("gaps in the backlog of a channel with `priority` or `fair`", "sorted::RANGES_MAX"),
    ("topics that the [routes](routes.md) of a message reach", "table::TARGETS_MAX"),
    ("all copies that routes make of one publish", "config::ROUTED_MAX bytes"),
    ("publishes on their way to homes", "node::UNANSWERED_MAX bytes"),
    ("buffering sidecars that the mesh lists, for each team", "table::TEAM_BUFFERS_MAX"),
    ("those of all teams", "table::BUFFERS_MAX"),
    ("messages of a channel that wait behind others of their key", "key_order::BEHIND_MAX"),
    ("those of a channel of an `#ephemeral` topic", "key_order::BEHIND_IN_MEMORY_MAX"),
    ("publishes waiting for a sync, all topics", "config::STAGED_MAX bytes"),
    ("seconds over which a replay with a rate is spread", "picked::SPREAD_MAX"),
    ("a TLS handshake", "shell::HANDSHAKE_MAX"),
    ("decompressed bytes waiting, each connection", "stack::OUT_MAX bytes"),
    ("a chunk of snappy, uncompressed", "snappy::PLAIN_MAX bytes"),
    ("a body from a client that must AUTH first", "session::STRANGER_BODY_MAX bytes"),
    ("a secret in AUTH", "auth::SECRET_MAX bytes"),
    ("the file of tokens", "tokens::FILE_MAX bytes"),
    ("callers that a node lists for lack of a token", "tolerated::CALLERS_MAX"),
    ("an authorisation server's response", "auth::REPLY_MAX bytes"),
    ("requests to authorisation servers at once", "server::QUESTIONS_MAX"),
    ("bodies in memory, all requests", "config::BODIES_MAX bytes"),
    ("responses in memory, all requests", "config::ANSWERS_MAX bytes"),
    ("the head of a request", "timeouts::HEAD_MAX"),
    ("a pause in a body", "body::STALL_MAX"),
    ("a whole body", "body::READ_TIME_MAX"),
    ("a pause in reading the reply", "timeouts::WRITE_STALL_MAX"),
    ("the wait of a pull", "pull::WAIT_MAX"),
    ("messages in a pull, and receipts in a request", "leases::BATCH_MAX"),
    ("leases of a channel at one node", "consumer::LEASES_MAX"),
    ("channels that a node serves over HTTP", "lib::CONSUMERS_MAX"),
    (
        "conditions of a command or search; all `!=`, `<` and `>` of one key count as one",
        "conditions::CONDITIONS_MAX",
    ),
    ("levels of a field in the filter of a live tail", "filter::DEPTH_MAX"),
    ("histories for charts, each queue has up to two", "charts::SERIES_MAX"),
    ("responses to the web UI that are kept for 2 s", "data::KEPT_MAX"),
    ("events that wait to be written", "log::UNWRITTEN_MAX"),
    ("a request to the SQS API", "dispatch::REQUEST_MAX bytes"),
    ("move tasks of a node", "task_list::TASKS_MAX"),
    ("responses kept for ReceiveRequestAttemptId", "api::ATTEMPTS_MAX bytes"),
    ("first receives, and used receipts of FIFO queues, that a node remembers", "api::REMEMBERED_MAX"),
    ("nodes whose messages a node keeps copies of", "inbound::INBOUND_MAX"),
    ("new messages waiting for one node that keeps copies", "config::REPLICA_LAG_MAX bytes"),
    ("new messages whose copies are not confirmed", "config::UNCONFIRMED_MAX bytes"),
    ("nodes whose topics are known", "digest::OWNERS_MAX"),
    ("topics and channels that one node announces", "fact::ITEMS_MAX"),
    ("names that the mesh knows", "names::NAMES_MAX"),
    ("paused topics and channels", "orders::PAUSES_MAX"),
    ("policies", "policies::POLICIES_MAX"),
    (
        "pauses, policies, past changes and the last week's retirements that the mesh remembers for absent nodes",
        "notes::NOTES_MAX",
    ),
    ("nodes to join", "seeds::SEEDS_MAX"),
    ("secrets that a node has", "keyring::KEYS_MAX"),
    ("links to other nodes", "config::LINKS_MAX"),
    ("links from other nodes", "config::LINKS_MAX"),
    ("old nsqds that register at a node", "event::REGISTRANTS_MAX"),
];

/// Fail if the page differs from `expected`, or update it if `UPDATE_MANUAL` is set.
fn hold(page: &str, expected: &str) {
    let path = format!("node/manual/{page}.md");
    let text = tree::text(&path);
    if text == expected {
        return;
    }
    if std::env::var_os("UPDATE_MANUAL").is_some() {
        fs::write(tree::root().join(&path), expected).expect("the manual can be written");
        return;
    }
    let differs = text.lines().zip(expected.lines()).find(|(old, new)| old != new);
    let (old, new) = differs.unwrap_or(("fewer or more lines", ""));
    panic!("{path} is out of date:\n- {old}\n+ {new}\nTo write its tables anew, run\n  {UPDATE}");
}

/// The page with everything below its last heading replaced by `rows`.
fn with_last_table(page: &str, rows: impl Iterator<Item = String>) -> String {
    let text = tree::text(&format!("node/manual/{page}.md"));
    let at = text.rfind("\n## ").expect("the page has headings") + 1;
    let heading = text[at..].lines().next().unwrap_or_default();
    format!("{}{heading}\n\n{}", &text[..at], rows.collect::<String>())
}

/// The default settings of a node, in the order of `bruit config show`.
fn settings() -> Vec<(String, serde_json::Value)> {
    let table = bruit(&["config", "show"]).stdout;
    let json: serde_json::Value =
        serde_json::from_str(&bruit(&["config", "show", "-o", "json"]).stdout).expect("it is JSON");
    let names = table.lines().skip(1).filter_map(|line| line.split(' ').next());
    names.map(|name| (name.to_owned(), json[name].clone())).collect()
}

fn text<'a>(setting: &'a serde_json::Value, key: &str) -> &'a str {
    setting[key].as_str().unwrap_or_else(|| panic!("no {key} in {setting}"))
}

#[test]
fn every_setting_is_listed_with_its_default() {
    let rows = settings().into_iter().map(|(name, setting)| {
        let default = match text(&setting, "value") {
            "" => String::new(),
            value => format!("`{value}`"),
        };
        format!("| `--{name}` | {default} | {} |\n", text(&setting, "help"))
    });
    let head = "| setting | default | |\n|---|---|---|\n".to_owned();
    hold("settings", &with_last_table("settings", [head].into_iter().chain(rows)));
}

#[test]
fn every_limit_is_the_one_that_holds() {
    let defaults: BTreeMap<String, String> = settings()
        .into_iter()
        .map(|(name, setting)| (format!("`--{name}`"), spaced(text(&setting, "value"))))
        .collect();
    let mut fixed: BTreeMap<&str, &str> = FIXED.iter().copied().collect();
    let sources = tree::sources("");
    let page = tree::text("node/manual/limits.md");
    let lines = page.lines().map(|line| {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let [_, what, _, setting, answer, _] = cells.as_slice() else { return format!("{line}\n") };
        let limit = match fixed.remove(what) {
            Some(constant) => constant_of(&sources, constant),
            None => match defaults.get(*setting) {
                Some(default) => default.clone(),
                None => return format!("{line}\n"),
            },
        };
        format!("| {what} | {limit} | {setting} | {answer} |\n").replace("|  |", "| |")
    });
    let expected: String = lines.collect();
    assert!(fixed.is_empty(), "limits.md lacks rows for {fixed:?}");
    hold("limits", &expected);
}

/// Format the value of a setting for people: `1MiB` as `1 MiB`, `10000` as `10,000`.
fn spaced(value: &str) -> String {
    let digits = value.len() - value.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, unit) = value.split_at(digits);
    match (number.parse(), unit) {
        (Ok(number), "") => grouped(number),
        (Ok(number), "m") => format!("{} min", grouped(number)),
        (Ok(number), unit) => format!("{} {unit}", grouped(number)),
        _ => value.to_owned(),
    }
}

fn grouped(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1000), number % 1000),
    }
}

/// Read the value of `file::NAME`, or `file::NAME bytes`, from the sources.
fn constant_of(sources: &[(String, String)], wanted: &str) -> String {
    let (wanted, is_size) = wanted.strip_suffix(" bytes").map_or((wanted, false), |wanted| (wanted, true));
    let (file, name) = wanted.split_once("::").expect("a file and a name");
    let is_file = |path: &str| {
        let path = Path::new(path.trim_end_matches("/mod.rs").trim_end_matches(".rs"));
        path.file_name().is_some_and(|stem| stem == file)
    };
    let lines = sources.iter().filter(|(path, _)| is_file(path)).flat_map(|(_, text)| text.lines());
    let definition = format!("const {name}: ");
    let mut found = lines.filter_map(|line| line.split_once(&definition)?.1.split_once(" = "));
    let (Some((_, value)), None) = (found.next(), found.next()) else {
        panic!("not one constant {name} in a file {file}.rs: correct the list in tests/tests/manual.rs");
    };
    let value = value.trim_end_matches(';');
    if let Some(seconds) = value.strip_prefix("Duration::from_secs(") {
        return format!("{} s", seconds.trim_end_matches(')'));
    }
    let factors = value.split(" * ").map(|factor| factor.replace('_', "").parse::<u64>());
    let number = factors.product::<Result<u64, _>>().unwrap_or_else(|_| panic!("{name} is {value}"));
    match number {
        _ if !is_size => grouped(number),
        0..1024 => format!("{number} bytes"),
        1024..1_048_576 => format!("{} KiB", number / 1024),
        _ => format!("{} MiB", number / 1_048_576),
    }
}

#[test]
fn every_metric_is_listed_with_what_it_means() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let tokens = directory.path().join("tokens.toml");
    fs::write(&tokens, "[[tokens]]\ntoken = \"x\"\nscopes = [\"admin\"]\n").expect("a file can be written");
    let node = Options::new()
        .arg(format!("--auth-tokens-file={}", tokens.display()))
        .arg("--trust=localhost")
        .arg("--e2e-processing-latency-percentile=0.99")
        .start();
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok("/channel/create?topic=t&channel=c", "");
    let metrics = node.http().get("/metrics").text();
    let mut kinds = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    let rows = metrics.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' ')).map(
        |(name, help)| {
            let kind = kinds.find(|(typed, _)| *typed == name).map_or("", |(_, kind)| kind);
            format!("| `{name}` | {kind} | {help} |\n")
        },
    );
    let head = "| metric | type | |\n|---|---|---|\n".to_owned();
    hold("metrics", &with_last_table("metrics", [head].into_iter().chain(rows)));
}

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

#[test]
fn every_link_between_pages_leads_to_its_heading() {
    let mut broken = Vec::new();
    for path in tree::files().iter().filter(|path| path.ends_with(".md")) {
        let text = tree::text(path);
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, wanted) = link.split_once('#').unwrap_or((link, ""));
            let here = tree::root().join(path);
            let target = if file.is_empty() { here } else { here.with_file_name(file) };
            let has_heading = |text: String| {
                text.lines()
                    .any(|line| line.starts_with('#') && anchor(line.trim_start_matches('#')) == wanted)
            };
            if !target.exists() || !(wanted.is_empty() || fs::read_to_string(&target).is_ok_and(has_heading))
            {
                broken.push(format!("{path}: {link}"));
            }
        }
    }
    assert_eq!(broken, [""; 0]);
}

#[test]
fn no_link_leaves_the_manual() {
    // The binary and the packages have nothing else of the source.
    let manual = tree::root().join("node/manual").canonicalize().unwrap();
    let is_page =
        |path: &&String| path.starts_with("node/manual/") && path.ends_with(".md") || *path == "CHANGELOG.md";
    let mut outside = Vec::new();
    for path in tree::files().iter().filter(is_page) {
        let text = tree::text(path);
        let files = text.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());
        let files = files.filter(|file| !["", "../../CHANGELOG.md"].contains(file));
        let is_outside = |file: &&str| {
            tree::root()
                .join(path)
                .with_file_name(file)
                .canonicalize()
                .is_ok_and(|it| !it.starts_with(&manual))
        };
        outside.extend(files.filter(is_outside).map(|file| format!("{path}: {file}")));
    }
    assert_eq!(outside, [""; 0]);
}
