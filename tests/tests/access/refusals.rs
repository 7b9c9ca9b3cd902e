//! Nobody is locked out by surprise: what `config check`, the log, `doctor` and a rollout say of refused clients.

use std::{fs, path::Path};

use bruit_tests::{
    Node, Options,
    command::{bruit, bruit_with},
    health::{doctor_says, wait_for},
    releases::unpack,
};

/// A node on the directory that 0.7.0 has left.
fn upgraded(directory: &Path) -> Options {
    unpack("00aabd7", directory);
    Options::new().data_path(directory)
}

fn is_unprepared(node: &Node) -> bool {
    node.http().get("/health/safe").text().contains("unprepared")
}

#[test]
fn an_unprepared_upgrade_serves_its_own_host_and_stops_the_rollout_until_trust_is_written() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = upgraded(&directory.path().join("data")).arg("--tcp-address=0.0.0.0:0").start();
    for _ in 0..2 {
        node.client().publish("orders", "x");
        wait_for(&node, "ready", &[]);
        assert!(is_unprepared(&node));
        doctor_says(&node, 5, "Name them in --trust");
        node.terminate();
        node.start_again();
    }

    // To take it out again is no surprise.
    for trust in ["--trust=localhost", "--trust="] {
        node.terminate();
        node.start_again_with(trust);
        assert!(!is_unprepared(&node), "{trust}");
    }
}

#[test]
fn a_new_node_and_one_that_nobody_else_could_reach_need_no_trust() {
    let directory = tempfile::tempdir().unwrap();
    assert!(!is_unprepared(&upgraded(&directory.path().join("local")).start()));
    let prepared =
        upgraded(&directory.path().join("prepared")).variable("BRUIT_TRUST", "10.0.0.0/8".to_owned());
    assert!(!is_unprepared(&prepared.arg("--tcp-address=0.0.0.0:0").start()));

    let mut new = Options::new().arg("--tcp-address=0.0.0.0:0").start();
    new.terminate();
    new.start_again();
    wait_for(&new, "safe", &[]);
}

#[test]
fn one_check_lists_all_that_a_former_set_up_needs() {
    let directory = tempfile::tempdir().unwrap();
    let (tokens, settings) = (directory.path().join("tokens.toml"), directory.path().join("bruit.toml"));
    fs::write(
        &tokens,
        "[[tokens]]\ntoken = 'a'\nauthorizations = [{ topic = 'orders', permissions = ['publish'] }]",
    )
    .unwrap();
    let content = format!(
        "auth_tokens_file = {tokens:?}\nhttp_auth = 'off'\nauth_optional = 'all'\njoin = ['127.0.0.1:1']\n\
         lookupd_listen_tcp_address = ':4160'\ntls_client_auth_policy = 'require'"
    );
    fs::write(&settings, content).unwrap();

    let checked = bruit(&["config", "check", &format!("--config={}", settings.display())]);
    let said = format!("{}{}", checked.stdout, checked.stderr);
    assert_eq!(checked.code, Some(2), "{said}");
    for words in [
        "bruit.toml:2) = off no longer exists",
        "bruit.toml:3) = all no longer exists: write --trust any",
        "tokens.toml:3",
        "HTTP, SQS, lookups and /metrics need a token",
        "no nsqd can register",
        "--cluster-secret-file",
        "--tls-client-auth-policy",
    ] {
        assert!(said.contains(words), "{words}: {said}");
    }

    let plain = bruit(&["config", "check"]);
    assert!(
        plain.code == Some(0) && plain.stdout.contains("clients on other hosts are refused"),
        "{plain:?}"
    );
    let prepared =
        bruit_with(&["config", "check", "--http-address=:0"], &[("BRUIT_TRUST", "localhost")], b"");
    assert!(prepared.code == Some(0) && !prepared.stdout.contains("warn"), "{prepared:?}");
}

#[test]
fn a_start_with_a_removed_option_names_its_replacement() {
    for words in [
        &["--auth-optional=all"][..],
        &["--http-auth=off"],
        &["sidecar", "--node=127.0.0.1:1", "--allow-remote"],
    ] {
        let ended = bruit(words);
        assert!(ended.code == Some(2) && ended.stderr.contains("--trust"), "{ended:?}");
    }
}

#[test]
fn the_log_and_the_doctor_name_a_refused_caller_without_repeating_themselves() {
    let directory = tempfile::tempdir().unwrap();
    let tokens = directory.path().join("tokens.toml");
    fs::write(&tokens, "[[tokens]]\ntoken = 'a'\nscopes = ['read']").unwrap();
    let node = Options::new().arg(format!("--auth-tokens-file={}", tokens.display())).start();
    for _ in 0..200 {
        assert_eq!(node.http().get("/stats").status, 401);
    }

    let address = format!("--node={}", node.http_address());
    let doctor = bruit_with(&["doctor", "-o", "table", &address], &[("BRUIT_TOKEN", "a")], b"");
    assert!(
        doctor.code == Some(0) && doctor.stdout.contains("in the last hour, from 127.0.0.1."),
        "{doctor:?}"
    );
    let lines = node
        .log()
        .matches("127.0.0.1 needs a token, unless this node is started with --trust localhost")
        .count();
    assert!((1..50).contains(&lines), "{}", node.log());
}
