//! The structure of the repository: which dependencies are allowed, what pure code may not name, how long files
//! may be. Each rule's message says what to do instead.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use bruit_tests::{
    imports::{Modules, circles, upwards},
    target,
    tree::{self, code},
};

/// Fail with all findings at once.
fn assert_none(findings: &[String], rule: &str) {
    assert!(findings.is_empty(), "{rule}:\n  {}", findings.join("\n  "));
}

/// Places in the code below `folders` that contain any of `words`, except in files that are `allowed`.
fn mentions(folders: &[&str], words: &[&str], allowed: impl Fn(&str) -> bool) -> Vec<String> {
    let mut findings = Vec::new();
    for folder in folders {
        for (path, text) in tree::sources(folder) {
            if allowed(&path) {
                continue;
            }
            for (number, line) in code(&text) {
                for word in words.iter().filter(|word| occurs(&line, word)) {
                    findings.push(format!("{path}:{number} names `{word}`"));
                }
            }
        }
    }
    findings
}

/// Whether `word` occurs in `line`, other than as the end of a longer name.
fn occurs(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        !before.is_some_and(|c| c.is_alphanumeric() || c == '_') || !word.starts_with(char::is_alphanumeric)
    })
}

/// The output of `cargo tree`: a line for each package, with its features.
fn cargo_tree(arguments: &[&str]) -> String {
    let mut command = target::cargo();
    command.args(["tree", "--locked", "--prefix=none", "--format={p} [{f}]"]).args(arguments);
    let output = command.output().expect("cargo can be started");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).replace(" (*)", "")
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn every_crate_is_tested_with_the_same_features() {
    let whole = cargo_tree(&["--workspace"]);
    let members = cargo_tree(&["--workspace", "--depth=0"]);
    // The macros have no tests. If they used `bruit-features`, `cargo test --doc` would build its crates again for the host.
    let members = members.lines().filter(|line| !line.contains("(proc-macro)"));
    let members = members.filter_map(|line| Some(format!("--package={}", line.split_once(' ')?.0)));

    let mut findings = Vec::new();
    // The last is what `cargo build` and `cargo run` see.
    for selection in members.chain(["--edges=no-dev".to_owned()]) {
        let part = cargo_tree(&[&selection]);
        for line in BTreeSet::from_iter(part.lines().filter(|line| !whole.contains(line))) {
            let (package, _) = line.rsplit_once('[').expect("a line ends with features");
            let wanted = whole.lines().find(|it| it.starts_with(package)).unwrap_or_default();
            findings.push(format!("{selection} has {line}, the workspace {wanted}"));
        }
    }
    assert_none(
        &findings,
        "add the features to tests/features/Cargo.toml, and that crate to the dev-dependencies",
    );
}

#[test]
fn users_do_not_get_the_features_of_the_tests() {
    let binary = cargo_tree(&["--package=bruit", "--package=bruit-turmoil", "--edges=no-dev"]);
    assert!(!binary.contains("bruit-features"), "it may only be a dev-dependency");

    let client = cargo_tree(&["--package=bruit-client", "--edges=no-dev"]);
    let tokio = client.lines().find(|line| line.starts_with("tokio v")).expect("the client uses tokio");
    assert!(
        !tokio.contains("test-util") && !tokio.contains("signal") && !client.contains("clap"),
        "{client}"
    );
}

#[test]
fn wire_and_gossip_depend_on_nothing_that_does_io() {
    let text = cargo_tree(&["--package=bruit-wire", "--package=bruit-gossip", "--edges=normal"]);
    assert!(text.contains("bruit-wire v"), "cargo tree shows something else: {text}");
    let io = ["tokio", "mio", "socket2", "quinn", "hyper", "async-std", "smol", "rustix", "turmoil"];
    let found = text.lines().filter_map(|line| line.split(' ').next()).filter(|name| io.contains(name));
    assert_none(
        &found.map(str::to_owned).collect::<Vec<_>>(),
        "bytes and facts need no IO; move it to the node",
    );
}

#[test]
fn wire_and_gossip_name_neither_runtime_nor_clock_nor_socket() {
    let words =
        ["tokio", ".await", "Instant::now", "SystemTime", "std::net::Tcp", "std::net::Udp", "std::fs"];
    let fuzz = |path: &str| path.contains("/fuzz/");
    assert_none(&mentions(&["wire/", "gossip/"], &words, fuzz), "take what you need as an argument");
}

/// The crates that only test bruit.
const TESTING: [&str; 6] = ["sim", "sim/model", "sim/swarm", "sim/sweep", "sim/wide", "tests"];

/// The folders of the crates that users get: those of the binary, and the libraries.
fn crates() -> Vec<String> {
    let files = tree::files();
    let folders = files.iter().filter_map(|path| path.strip_suffix("/src/lib.rs"));
    folders.filter(|folder| !TESTING.contains(folder)).map(str::to_owned).collect()
}

/// The crates of this workspace that the one in `folder` depends on, without their prefix.
fn dependencies(folder: &str) -> BTreeSet<String> {
    let manifest = tree::text(&format!("{folder}/Cargo.toml"));
    assert!(
        ["sim", "sim/turmoil"].contains(&folder) || !manifest.contains("turmoil"),
        "only the simulation names turmoil, not {folder}"
    );
    // What only a crate's tests use is no part of the architecture. The black-box tests are nothing but tests.
    let counts = |table: &&str| folder == "tests" || !table.starts_with("dev-dependencies]");
    let lines = manifest.split("\n[").filter(counts).flat_map(str::lines);
    let names =
        lines.filter_map(|line| line.split(['.', ' ']).next()).filter(|name| name.starts_with("bruit"));
    names.map(|name| name.trim_start_matches("bruit-").to_owned()).collect()
}

/// The name of the package in `folder`, without its prefix.
fn package(folder: &str) -> String {
    let manifest = tree::text(&format!("{folder}/Cargo.toml"));
    let name = manifest.lines().find_map(|line| line.strip_prefix("name = ")).expect("a package has a name");
    name.trim_matches('"').trim_start_matches("bruit-").to_owned()
}

#[test]
fn a_crate_is_called_what_its_folder_is_called() {
    let folders = crates().into_iter();
    let misnamed = folders.filter(|folder| folder.rsplit('/').next() != Some(&package(folder)));
    assert_none(&Vec::from_iter(misnamed), "name the package `bruit-` and its folder");
}

/// The direct dependencies of each crate.
fn graph() -> BTreeMap<String, BTreeSet<String>> {
    crates().iter().map(|folder| (package(folder), dependencies(folder))).collect()
}

/// Everything that `name` depends on, directly or not.
fn below<'a>(name: &str, graph: &'a BTreeMap<String, BTreeSet<String>>) -> BTreeSet<&'a String> {
    graph[name].iter().flat_map(|next| below(next, graph).into_iter().chain([next])).collect()
}

/// The folders of each layer, from the bottom up. A crate belongs to the innermost folder that contains it.
const LAYERS: [&[&str]; 11] = [
    &["wire", "gossip"],
    &["node/base"],
    &["node/client"],
    &["node/core"],
    &["node/mesh"],
    &["node/ops"],
    &["node/api"],
    &["node"],
    &["node/settings"],
    &["sim"],
    &["node/cli", "node/manual", "benches"],
];

/// The position in [`LAYERS`] of the crate in `folder`.
fn layer(folder: &str) -> usize {
    let position =
        |folder: &Path| LAYERS.iter().position(|layer| layer.iter().any(|it| folder == Path::new(it)));
    Path::new(folder).ancestors().find_map(position).unwrap_or_else(|| panic!("{folder} is in no layer"))
}

#[test]
fn imports_go_only_downwards() {
    let mut folders = crates();
    folders.extend(TESTING.into_iter().filter(|folder| *folder != "tests").map(str::to_owned));
    let layers = BTreeMap::from_iter(folders.iter().map(|folder| (package(folder), layer(folder))));
    let mut findings = Vec::new();
    for folder in &folders {
        let above = dependencies(folder).into_iter().filter(|other| layers[other] > layer(folder));
        findings.extend(above.map(|other| format!("{folder} depends on {other}")));
    }
    assert_none(&findings, "move what it needs to its own layer or below");
    assert!(dependencies("tests").iter().eq(["features"]), "black-box tests share no code with bruit");
}

#[test]
fn an_item_is_imported_from_the_crate_that_defines_it() {
    // Users name only the public crates, and a macro needs a crate of its own.
    let passes_on = ["node/src/lib.rs", "sim/simulate/src/lib.rs", "node/base/env/src/lib.rs"];
    let found =
        mentions(&["gossip/", "node/", "sim/"], &["pub use bruit_"], |path| passes_on.contains(&path));
    assert_none(&found, "have its users depend on that crate");
}

#[test]
fn only_the_client_hides_items_from_its_documentation() {
    let found = mentions(&PRODUCT, &["doc(hidden)"], |path| path.starts_with("node/client/"));
    assert_none(&found, "the manual says which items stay; change the others in place");
}

#[test]
fn no_test_file_imports_from_another() {
    let words = [concat!("crate", "::"), concat!("super", "::")];
    assert_none(&mentions(&["tests/tests/"], &words, |_| false), "move what they share to tests/src");
}

#[test]
fn no_protocol_imports_another() {
    const PROTOCOLS: [&str; 5] = ["amqp", "nsq", "nsqadmin", "rest", "sqs"];
    let graph = graph();
    let mut findings = Vec::new();
    for protocol in PROTOCOLS {
        let others = below(protocol, &graph).into_iter().filter(|name| PROTOCOLS.contains(&name.as_str()));
        findings.extend(others.map(|other| format!("{protocol} depends on {other}")));
    }
    assert_none(&findings, "move what they share to node/ops/queues or node/api/http");
}

/// Crates whose `lib.rs` only puts parts together.
const ORDERED: [&str; 10] = [
    "node",
    "node/core/access",
    "node/api/rest",
    "node/core/broker",
    "node/api/http",
    "node/core/journal",
    "node/base/layers",
    "node/ops/monitor",
    "node/ops/queues",
    "node/ops/watch",
];

#[test]
fn modules_do_not_import_in_circles() {
    for folder in crates().iter().filter(|it| {
        (it.starts_with("node") || ["sim/chaos", "sim/plans"].contains(&it.as_str()))
            && !["node/cli/bench", "node/settings"].contains(&it.as_str())
    }) {
        let imports = Modules::of(&format!("{folder}/src")).imports();
        let found = circles(&imports);
        assert_none(&found, &format!("in {folder}, move what these modules share below both of them"));
        if !ORDERED.contains(&folder.as_str()) {
            continue;
        }
        let upwards = imports.iter().filter(|(_, named)| named.is_empty());
        let upwards: Vec<String> = upwards.map(|(module, _)| module.join("::")).collect();
        assert_none(
            &upwards,
            &format!("{folder}/src/lib.rs puts parts together: import from the module that defines"),
        );
    }
}

/// The modules of the cluster, from the bottom up.
const CLUSTER: [&str; 9] =
    ["transport", "core", "membership", "changes", "unused", "tasks", "handle", "policies", "wiring"];

#[test]
fn the_clusters_imports_go_only_downwards() {
    let found = upwards(&Modules::of("node/mesh/cluster/src").imports(), &CLUSTER);
    assert_none(&found, "import from the module that defines, and move that down if it is above");
}

/// A method needs no import, so it could hide a call upwards.
#[test]
fn the_clusters_shared_types_keep_their_methods_together() {
    let homes = [
        ("impl Core ", "/src/core"),
        ("impl Membership ", "/src/membership"),
        ("impl Changes ", "/src/changes"),
        ("impl Unused ", "/src/unused"),
        ("impl MeshHandle ", "/src/handle"),
    ];
    for (block, module) in homes {
        let found = mentions(&["node/mesh/cluster/"], &[block], |path| path.contains(module));
        assert_none(&found, &format!("write a function, or move the method to {module}"));
    }
}

/// The code that also runs on real hosts.
const PRODUCT: [&str; 5] = ["wire/", "gossip/", "node/", "sim/chaos/", "sim/plans/"];

#[test]
fn only_the_simulation_names_turmoil() {
    let found = mentions(&[&PRODUCT[..], &["benches/"]].concat(), &["turmoil"], |_| false);
    assert_none(&found, "the node must not know that it is simulated; use the traits of bruit_env");
}

#[test]
fn only_the_real_environment_and_the_clients_of_the_command_line_open_sockets_and_files() {
    let words = [
        "std::fs",
        "fs::",
        "tokio::net",
        "TcpStream",
        "TcpListener",
        "TcpSocket",
        "UdpSocket",
        "OpenOptions",
    ];
    let outside = |path: &str| {
        let tests = path.ends_with("/tests.rs") || path.contains("/tests/");
        ["node/base/env/", "node/cli/", "node/settings/"].iter().any(|folder| path.starts_with(folder))
            || tests
    };
    let found = mentions(&["node/"], &words, outside);
    assert_none(&found, "use Env, or the simulation cannot see it");
}

#[test]
fn only_the_command_line_reads_environment_variables() {
    let programs = [
        "node/cli/commands/src/",
        "node/cli/commit/",
        "node/cli/log/",
        "node/cli/tools/",
        "node/manual/examples/",
    ];
    let found = mentions(&PRODUCT, &["std::env::var", "env::var(", "env::vars"], |path| {
        programs.iter().any(|it| path.starts_with(it))
    });
    assert_none(&found, "settings come in through bruit_node::Config");
}

#[test]
fn only_the_environment_knows_the_operating_system() {
    let words = ["target_os", "os::linux", "\"/proc", "\"/sys", "rustix::fs", "rustix::thread"];
    let found = mentions(&PRODUCT, &words, |path| path.starts_with("node/base/env/"));
    assert_none(&found, "add it to bruit_env::real::Platform, with a way for macOS");
}

#[test]
fn one_function_names_the_node_in_suggested_commands() {
    let is_its_source = |path: &str| path.ends_with("client/http.rs") || path.ends_with("client/node.rs");
    assert_none(
        &mentions(&["node/cli/tools/"], &["--node {", "--node={", "\"--node\""], |path| {
            is_its_source(path) || path.ends_with("tests.rs")
        }),
        "write the command without it, and print it as a remark, as an error, or through `advice::pastable`",
    );
}

#[test]
fn every_select_is_biased() {
    let mut findings = Vec::new();
    for (path, text) in tree::sources("") {
        let lines = code(&text);
        for (at, (number, line)) in lines.iter().enumerate() {
            if occurs(line, concat!("select", "! {")) {
                let next = lines[at + 1..].iter().find(|(_, line)| !line.trim().is_empty());
                if next.is_none_or(|(_, line)| line.trim() != "biased;") {
                    findings.push(format!("{path}:{number}"));
                }
            }
        }
    }
    assert_none(&findings, "begin every select! with `biased;`: a random choice differs from run to run");
}

#[test]
fn files_are_named_after_what_they_hold() {
    let vague = ["util", "utils", "common", "helper", "helpers", "manager", "types", "misc"];
    let found = tree::files().into_iter().filter(|path| {
        let name = path.rsplit('/').next().unwrap_or_default();
        let folder = path.rsplit('/').nth(1).unwrap_or_default();
        vague.contains(&name.split('.').next().unwrap_or_default()) || vague.contains(&folder)
    });
    assert_none(&found.collect::<Vec<_>>(), "name it after the noun that it holds");
}

#[test]
fn files_stay_short_or_say_why_not() {
    let mut findings = Vec::new();
    for (path, text) in tree::sources("") {
        let lines = text.lines().count();
        let header = text.lines().take_while(|line| line.starts_with("//!") || line.is_empty());
        let explained = header.into_iter().any(|line| line.contains("long because"));
        if lines > 1000 {
            findings.push(format!("{path} has {lines} lines: split it"));
        } else if lines > 600 && !explained {
            findings
                .push(format!("{path} has {lines} lines: split it, or say `long because ...` in its header"));
        }
    }
    assert_none(&findings, "files aim for 150 to 400 lines");
}

#[test]
fn accessors_are_named_after_what_they_return() {
    let mut findings = Vec::new();
    for (path, text) in tree::sources("") {
        let lines = code(&text).into_iter();
        let found = lines.filter(|(_, line)| line.contains(concat!("fn ", "get_")) && line.contains("self"));
        findings.extend(found.map(|(number, line)| format!("{path}:{number} {}", line.trim())));
    }
    assert_none(&findings, "leave the `get_` out");
}

#[test]
fn the_top_level_holds_only_what_belongs_there() {
    let allowed = [
        "Cargo.toml",
        "Cargo.lock",
        "README.md",
        "ARCHITECTURE.md",
        "CHANGELOG.md",
        "LICENSE-APACHE",
        "LICENSE-MIT",
        "benches",
        "gossip",
        "node",
        "sim",
        "tests",
        "wire",
    ];
    let mut top: Vec<String> =
        tree::files().into_iter().map(|path| path.split('/').next().unwrap_or_default().to_owned()).collect();
    top.dedup();
    top.retain(|name| !name.starts_with('.') && !allowed.contains(&name.as_str()));
    assert_none(&top, "keep the top level to the six packages and the papers");
}

#[test]
fn the_architecture_names_files_that_exist() {
    let layers =
        ["api", "ops", "mesh", "core", "base"].map(|layer| tree::text(&format!("node/{layer}/README.md")));
    let paper = tree::text("ARCHITECTURE.md") + &layers.concat();
    let is_from_the_top = |path: &&str| ["node/", "gossip/", "sim/"].iter().any(|it| path.starts_with(it));
    let paths = paper.split(['`', '(', ')']).filter(|path| path.ends_with(".rs")).filter(is_from_the_top);
    let missing = paths.filter(|path| !tree::root().join(path).exists()).map(str::to_owned);
    assert_none(&Vec::from_iter(missing), "ARCHITECTURE.md names files that have moved");
}

#[test]
fn the_picture_on_the_front_page_stays_small() {
    let picture = tree::root().join("node/manual/map.png");
    let size = std::fs::metadata(picture).expect("the picture of the web UI").len();
    assert!(size <= 150_000, "the picture in README.md has {size} bytes; it is to have at most 150,000");
}

#[test]
fn every_paper_that_is_cited_exists() {
    let files = tree::files();
    let mut findings = Vec::new();
    for path in files.iter().filter(|path| path.ends_with(".rs") || path.ends_with(".md")) {
        for (at, line) in tree::text(path).lines().enumerate() {
            let words = line.split(|c: char| !c.is_ascii_alphanumeric() && !"._-/".contains(c));
            for word in words.map(|word| word.trim_end_matches('.')).filter(|word| word.ends_with(".md")) {
                let name = format!("/{}", word.trim_start_matches("../").trim_start_matches('/'));
                if name != "/.md"
                    && !word.starts_with("target/")
                    && !files.iter().any(|file| format!("/{file}").ends_with(&name))
                {
                    findings.push(format!("{path}:{} cites {word}", at + 1));
                }
            }
        }
    }
    assert_none(&findings, "cite what a reader can open");
}

#[test]
fn every_section_of_the_protocols_that_is_cited_exists() {
    let paper = tree::text("node/manual/protocol.md");
    let mut citations = 0;
    for (path, text) in tree::sources("") {
        // A citation may contain a line break.
        let text = text.replace("\n//! ", " ").replace("\n    /// ", " ").replace("\n/// ", " ");
        for rest in text.split(concat!("protocol", ".md, \"")).skip(1) {
            let section = rest.split('"').next().unwrap_or_default();
            assert!(
                paper.contains(&format!("\n## {section}\n")),
                "{path}: node/manual/protocol.md has no section {section:?}"
            );
            citations += 1;
        }
    }
    assert!(citations > 20, "only {citations} citations found");
}

#[test]
fn the_invariants_say_why_each_excuse_is_sound() {
    let source = tree::text("sim/plans/src/excuse.rs");
    let table = tree::text("sim/INVARIANTS.md");
    let variants =
        source.lines().skip_while(|line| *line != "pub enum Excuse {").take_while(|line| *line != "}");
    let names = variants.filter(|line| !line.contains("//")).filter_map(|line| line.trim().strip_suffix(','));
    let (listed, missing): (Vec<_>, Vec<_>) =
        names.map(str::to_owned).partition(|name| table.contains(&format!("\n| `{name}` |")));
    assert!(!listed.is_empty());
    assert_none(&missing, "add a row to sim/INVARIANTS.md");
}
