//! The files in `node/deploy`, checked by the programs that read them. `tests/deploy/run` installs and runs a release.

use std::{env, fs, process::Command, sync::LazyLock};

use bruit_tests::{
    Node, Options, binary,
    command::{Ended, bruit, run},
    deploy_tools,
    needs::{self, Need, is_left_to_all, skip},
    sidecars::{beside, ready},
    tree,
};
use serde_json::{Value, json};

const UNIT: &str = "node/deploy/systemd/bruit.service";
const SIDECAR_UNIT: &str = "node/deploy/systemd/bruit-sidecar.service";
const ALERTS: &str = "node/deploy/chart/monitoring/alerts.yaml";
const DASHBOARD: &str = "node/deploy/chart/monitoring/dashboard.json";

static PATH: LazyLock<String> =
    LazyLock::new(|| format!("{}/bin:{}", deploy_tools().display(), env::var("PATH").unwrap()));

/// Run a shell command, in which `$1` is a file with this name and content.
fn shell(line: &str, name: &str, content: &str) -> Ended {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join(name);
    fs::write(&file, content).unwrap();
    let mut command = Command::new("sh");
    command.args(["-c", line, "sh"]).arg(file).env("PATH", &*PATH).current_dir(tree::root());
    run(command, b"")
}

/// As [`shell`], for a command that has to succeed. Returns all its output.
fn check(line: &str, name: &str, content: &str) -> String {
    let Ended { code, stdout, stderr } = shell(line, name, content);
    assert_eq!(code, Some(0), "{line}\n{stdout}{stderr}");
    stdout + &stderr
}

/// Whether the running test is skipped for lack of one of these programs.
fn lacks(programs: &[&str]) -> bool {
    let is_missing = |program: &&&str| shell(&format!("command -v {program}"), "unused", "").code != Some(0);
    is_left_to_all()
        || programs.iter().find(is_missing).inspect(|program| skip(&format!("it needs {program}"))).is_some()
}

/// Run a file of tests in `tests/deploy`, with the Python that can read YAML.
fn python(file: &str) {
    let mut command = Command::new(deploy_tools().join("py/bin/python"));
    command.arg("-B").arg(format!("tests/deploy/{file}")).env("PATH", &*PATH).current_dir(tree::root());
    command.env("BRUIT_BIN", binary::bruit());
    // Each wait in there has its own time limit.
    let ended = command.output().unwrap();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
}

#[test]
fn the_unit_does_not_wait_for_the_network() {
    let unit = tree::text(UNIT) + &tree::text(SIDECAR_UNIT);
    assert!(unit.lines().all(|line| line.starts_with('#') || !line.contains("network-online")), "{unit}");
}

#[test]
fn the_unit_is_valid_and_hardened() {
    if lacks(&["systemd-analyze"]) {
        return;
    }
    for file in [UNIT, SIDECAR_UNIT] {
        let unit =
            tree::text(file).replace("ExecStart=bruit", &format!("ExecStart={}", binary::bruit().display()));
        let complaints = check("systemd-analyze verify --man=no $1", "bruit.service", &unit);
        assert!(!complaints.contains("bruit"), "{complaints}");
        check("systemd-analyze security --offline=yes --threshold=20 $1", "bruit.service", &unit);
    }
    let settings = tree::root().join("node/deploy/systemd/bruit.toml");
    let shown = bruit(&["config", "show", "--config", settings.to_str().unwrap()]);
    assert_eq!((shown.code, shown.stderr.as_str()), (Some(0), ""));
}

#[test]
fn the_unit_restarts_after_every_failure_and_not_after_retirement() {
    let unit = tree::text(UNIT);
    let rules = unit.lines().filter(|line| line.starts_with("Restart") || line.starts_with("StartLimit"));
    assert_eq!(rules.collect::<Vec<_>>(), ["StartLimitIntervalSec=0", "Restart=on-failure", "RestartSec=2s"]);
}

#[test]
fn every_alert_fires_when_it_should() {
    if lacks(&["promtool"]) {
        return;
    }
    let (alerts, tests) = (tree::text(ALERTS), tree::text("tests/deploy/alerts.yaml"));
    check("promtool check rules $1 && promtool test rules tests/deploy/alerts.yaml", "alerts.yaml", &alerts);
    for (_, name) in alerts.lines().filter_map(|line| line.split_once("- alert: ")) {
        assert!(tests.contains(name), "{name} has no test");
    }
}

#[test]
fn every_query_of_the_dashboard_is_valid() {
    if lacks(&["promtool"]) {
        return;
    }
    let dashboard: Value =
        serde_json::from_str(&tree::text(DASHBOARD).replace("$__rate_interval", "1m")).unwrap();
    let targets =
        dashboard["panels"].as_array().unwrap().iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    let rules: Vec<_> = targets
        .zip(0..)
        .map(|(target, n)| json!({ "record": format!("query{n}"), "expr": target["expr"] }))
        .collect();
    check(
        "promtool check rules $1",
        "rules.json",
        &json!({ "groups": [{ "name": "g", "rules": rules }] }).to_string(),
    );
}

#[test]
fn alerts_and_dashboard_use_only_metrics_that_a_node_or_sidecar_exports() {
    let node = Node::start();
    let _consumer = node.consumer("t", "c", 1);
    // No client and no message comes, so nothing is sent to this address.
    let unused = node.http_address();
    let guarded =
        Options::new().arg(format!("--auth-http-address={unused}")).arg("--http-auth=changes").start();
    let sidecar = ready(beside(&node).arg(format!("--push=t/pushed=http://{unused}/")));
    let metrics = [&node, &guarded, &sidecar].map(|it| it.http().get("/metrics").text()).concat();
    for file in [ALERTS, DASHBOARD] {
        let text = tree::text(file);
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let names: Vec<_> =
            words.filter(|word| word.starts_with("bruit_") || word.starts_with("nsq_")).collect();
        assert!(names.len() > 5, "{names:?}");
        for name in names {
            assert!(metrics.contains(&format!("# TYPE {name} ")), "{file} uses {name}");
        }
    }
}

const RENDER: &str = "helm template queue node/deploy/chart --values $1";

#[test]
fn the_chart_fits_the_schema_of_kubernetes_and_the_flags_of_a_node() {
    if lacks(&["helm", "kubernetes-validate"]) {
        return;
    }
    let mut all = String::new();
    for (mode, kind) in
        [("statefulset", "StatefulSet"), ("daemonset", "DaemonSet"), ("sidecar", "Deployment")]
    {
        let mut values = json!({
            "mode": mode,
            "settings": { "max_msg_size": 2_097_152, "ui-host": ["a", "b"], "snappy": false, "trust": "any" },
            "app": { "podSpec": { "containers": [{ "name": "app", "image": "app" }] } },
            "monitoring": { "dashboard": true },
        });
        let rendered = check(RENDER, "values.yaml", &values.to_string());
        assert!(rendered.contains(&format!("\nkind: {kind}\n")), "{rendered}");
        // A DaemonSet restarts a node that has retired, which then has to stay away.
        assert_eq!(rendered.contains("--remember-drain=false"), mode != "daemonset");
        all += &rendered;
        values["monitoring"]["prometheus"] = true.into();
        check("helm lint --strict node/deploy/chart --values $1", "values.yaml", &values.to_string());
    }
    check("kubernetes-validate --strict $1", "all.yaml", &all);

    let (_directory, secret) = bruit_tests::mesh::secret_file('1');
    let all = all.replace("/secret/secret", secret.to_str().unwrap()).replace("$(POD_IP)", "fd00::5");
    let items = all.lines().filter_map(|line| Some(line.trim().strip_prefix("- ")?.trim_matches('"')));
    let words: Vec<_> =
        ["config", "show"].into_iter().chain(items.filter(|item| item.starts_with("--"))).collect();
    let shown = bruit(&words);
    assert!(shown.stdout.contains("[fd00::5]:4161") && shown.stdout.contains(" 2MiB "), "{shown:?}");
}

#[test]
fn the_chart_with_a_buffer_fits_the_schema_and_the_flags_of_a_sidecar() {
    if lacks(&["helm", "kubernetes-validate"]) {
        return;
    }
    let values = json!({ "mode": "sidecar", "settings": { "trust": "any" }, "app": {
        "tokenSecretName": "shop",
        "tls": false,
        "buffer": { "enabled": true, "size": 20_000_000 },
        "podSpec": { "containers": [{ "name": "app", "image": "app" }] },
    } });
    let rendered = check(&format!("{RENDER} -s templates/sidecar.yaml"), "values.yaml", &values.to_string());
    check("kubernetes-validate --strict $1", "all.yaml", &rendered);

    let (node, dir) = (Node::start(), tempfile::tempdir().unwrap());
    let items = rendered.lines().filter_map(|line| line.trim().strip_prefix("- --"));
    let flags = items.filter(|flag| !flag.starts_with("node=") && !flag.starts_with("token-file="));
    let here = |flag: &str| format!("--{}", flag.replace("/buffer", dir.path().to_str().unwrap()));
    let sidecar = ready(flags.map(here).fold(beside(&node), Options::arg));
    assert_eq!(sidecar.http().get("/buffer").json()["limit_bytes"], 20_000_000);
}

#[test]
fn the_chart_keeps_nodes_reachable_and_meshes_whole_and_apart() {
    if !lacks(&["helm", "kubernetes-validate"]) {
        python("chart.py");
    }
}

#[test]
fn the_chart_gives_teams_the_tokens_of_their_service_accounts() {
    if !lacks(&["helm", "kubernetes-validate"]) {
        python("chart_teams.py");
    }
}

#[test]
fn the_chart_demands_a_choice_of_who_gets_in() {
    if !lacks(&["helm", "kubernetes-validate"]) {
        python("chart_access.py");
    }
}

#[test]
fn the_charts_containers_serve_only_those_that_were_let_in() {
    if !lacks(&["helm", "kubernetes-validate", "curl"]) && !needs::lacks(&[Need::Namespaces]) {
        python("chart_nodes.py");
    }
}

#[test]
fn every_supervisor_gives_the_node_its_time_to_stop() {
    if !lacks(&["helm", "kubernetes-validate"]) {
        python("grace_periods.py");
    }
}

#[test]
fn rollouts_and_services_allow_for_dead_hosts_under_the_real_controllers() {
    let programs = ["helm", "kubernetes-validate", "kube-controller-manager", "curl", "openssl"];
    if !lacks(&programs) && !needs::lacks(&[Need::Namespaces]) {
        python("controllers.py");
    }
}

#[test]
fn the_manuals_fleet_loses_nothing_and_raises_no_alert_in_scale_ins() {
    if !lacks(&["prometheus", "kubernetes-validate", "openssl"]) && !needs::lacks(&[Need::Namespaces]) {
        python("fleet.py");
    }
}

#[test]
fn the_packages_follow_the_rules_of_their_formats() {
    if !lacks(&["dpkg-deb", "kubernetes-validate"]) {
        python("formats.py");
    }
}

#[test]
fn the_image_takes_the_commands_of_nsqs_image() {
    for program in ["/nsqd", "/usr/local/bin/nsqlookupd", "nsqadmin", "/nsq_to_file", "to_nsq"] {
        let (ended, name) = (bruit(&[program, "--version"]), program.rsplit('/').next().unwrap());
        assert!(ended.stdout.starts_with(&format!("{name} v1.3.0 ")), "{ended:?}");
    }
}

#[test]
fn new_directories_are_synced_into_their_parents() {
    if lacks(&["strace"]) {
        return;
    }
    // The node ends right after it has opened its directory, since it cannot read this certificate.
    let node = format!(
        "{} --data-path $1.d/a/b --tcp-address 127.0.0.1:0 --gossip-address= --tls-cert $1 --tls-key $1",
        binary::bruit().display()
    );
    let traced = format!("mkdir $1.d; strace -f -y -e trace=fsync {node}");
    let calls = shell(&traced, "file", "").stderr;
    for directory in ["file.d>", "file.d/a>", "file.d/a/b>"] {
        assert!(calls.contains(directory), "{directory} is not in {calls}");
    }
}

#[test]
fn the_chart_explains_wrong_values() {
    if lacks(&["helm"]) {
        return;
    }
    for (values, advice) in [("mode: cluster", "mode must be"), ("mode: sidecar", "app.podSpec.containers")] {
        let ended = shell(RENDER, "values.yaml", values);
        assert!(ended.code == Some(1) && ended.stderr.contains(advice), "{ended:?}");
    }
}

#[test]
fn completions_and_man_pages_cover_the_commands() {
    let script = bruit(&["generate", "completions", "bash"]).stdout
        + "COMP_WORDS=(bruit drain --can) COMP_CWORD=2; _bruit bruit --can drain; echo $COMPREPLY";
    assert_eq!(check("bash $1", "script", &script), "--cancel\n");
    let directory = tempfile::tempdir().unwrap();
    assert_eq!(bruit(&["generate", "man", directory.path().to_str().unwrap()]).code, Some(0));
    assert!(fs::read_to_string(directory.path().join("bruit-serve.1")).unwrap().contains(r"\-\-data\-path"));
    for page in fs::read_dir(directory.path()).unwrap() {
        let path = page.unwrap().path();
        // An option is this macro, a line with its name, and its text.
        for option in fs::read_to_string(&path).unwrap().split("\n.TP\n").skip(1) {
            assert!(option.lines().nth(1).is_some_and(|text| !text.is_empty()), "{path:?}: {option}");
        }
    }
}

#[test]
fn the_changelog_has_this_version_and_leads_to_what_has_changed() {
    let (changelog, version) = (tree::text("CHANGELOG.md"), env!("CARGO_PKG_VERSION"));
    assert!(changelog.contains(&format!("\n## {version}\n")));
    assert!(changelog.contains("(node/manual/upgrading.md#before-you-upgrade)"));
    assert!(tree::text("node/manual/installing.md").contains(&format!("bruit:{version}")));
}
