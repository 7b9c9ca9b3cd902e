//! A node takes new tokens and certificates while it runs, never takes bad ones, and says what is wrong with them.

use std::fs;

use bruit_tests::{
    Node, Options,
    certificates::{Authority, Certified},
    command,
    command::bruit,
    events::wait_for,
    health::doctor_says,
    wait,
};
use rcgen::BasicConstraints::{Constrained, Unconstrained};

fn tokens(names: &[&str]) -> String {
    let entry = |name| {
        format!(
            "[[tokens]]\ntoken = '{name}'\nidentity = '{name}'\nauthorizations = [{{ topic = '.*', permissions = ['publish'] }}]\n"
        )
    };
    names.iter().map(entry).collect()
}

fn admits(node: &Node, token: &str) -> bool {
    let mut client = node.client();
    client.send(command("AUTH", token.as_bytes()));
    String::from_utf8_lossy(&client.frame().body).contains(&format!(r#""identity":"{token}""#))
}

fn install(new: &Certified, old: &Certified) {
    fs::copy(&new.cert_file, &old.cert_file).unwrap();
    fs::copy(&new.key_file, &old.key_file).unwrap();
}

#[test]
fn an_emptied_file_of_tokens_locks_nobody_out_and_nodes_compare_their_tokens() {
    let folder = tempfile::tempdir().unwrap();
    let paths = ["one", "two"].map(|name| folder.path().join(name));
    fs::write(&paths[0], tokens(&["shop", "pay"])).unwrap();
    fs::write(&paths[1], tokens(&["pay", "shop"])).unwrap();
    let flag = |at: usize| format!("--auth-tokens-file={}", paths[at].display());
    let options = Options::new().shared_secret().arg("--trust=localhost");
    let first = options.clone().arg("--warn-after=0s").arg(flag(0)).start();
    let second = options.arg(flag(1)).join(&first).start();
    first.wait_for_state(&second.id(), "alive");
    doctor_says(&first, 0, "");

    fs::write(&paths[0], "\n").unwrap();
    doctor_says(&second, 5, "has rejected the new files for --auth-tokens-file");
    assert!(admits(&first, "shop"));
    assert_eq!(second.http().get("/health/safe").status, 503);
    assert_eq!([0, 1].map(|at| bruit(&["config", "check", &flag(at)]).code), [Some(1), Some(0)]);

    fs::write(&paths[0], tokens(&["shop", "data"])).unwrap();
    doctor_says(&first, 5, "has other tokens than");
    wait_for(&first, "added+for+data,+removed+for+pay");

    fs::write(&paths[0], "tokens = []").unwrap();
    wait::until("all are revoked", || !admits(&first, "shop"));
    assert_eq!(bruit(&["config", "check", &flag(0)]).code, Some(0));
}

#[test]
fn commenting_out_the_last_token_revokes_it() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, tokens(&["shop"])).unwrap();
    let node = Options::new().arg(format!("--auth-tokens-file={}", file.path().display())).start();
    assert!(admits(&node, "shop"));

    fs::write(&file, format!("# {}", tokens(&["shop"]).replace('\n', "\n# "))).unwrap();
    wait::until("it is revoked", || !admits(&node, "shop"));
}

#[test]
fn an_expired_certificate_is_reported_and_never_replaces_a_valid_one() {
    let authority = Authority::new("ca");
    let files = authority.certify_expired("node");
    let node = files.options().start();
    let check = || {
        let [cert, key] = [&files.cert_file, &files.key_file].map(|path| path.to_str().unwrap());
        bruit(&["config", "check", "--tls-cert", cert, "--tls-key", key])
    };
    doctor_says(&node, 5, "has a certificate that expired");
    assert!(check().stdout.contains("it has expired"));

    let valid = authority.certify("valid");
    install(&valid, &files);
    assert_eq!(check().code, Some(0));
    doctor_says(&node, 0, "");

    install(&authority.certify_expired("old"), &files);
    doctor_says(&node, 5, "has rejected the new files for --tls-cert");
    let mut client = node.client();
    client.negotiate(Some(&authority.client(None)), bruit_tests::Packing::None);
    assert_eq!(client.certificate().as_deref(), Some(&*valid.certificate));
}

#[test]
fn a_chain_is_as_valid_as_the_intermediates_that_clients_need() {
    let [older, root, issuing] = ["older", "root", "issuing"].map(Authority::new);
    let [expired, valid] = [2001, 4000].map(|until| root.endorse(&issuing, until, Unconstrained));
    let files = issuing.certify("node");
    let own = fs::read_to_string(&files.cert_file).unwrap();
    let check = |rest: &[&str]| {
        fs::write(&files.cert_file, own.clone() + &rest.concat()).unwrap();
        let [cert, key] = [&files.cert_file, &files.key_file].map(|path| path.to_str().unwrap());
        bruit(&["config", "check", "--tls-cert", cert, "--tls-key", key])
    };
    assert!(
        check(&[&valid, &older.endorse(&root, 2001, Constrained(1))]).stdout.contains("CN=root has expired")
    );
    assert!(check(&[&expired]).stdout.contains("its intermediate certificate CN=issuing has expired"));
    let node = files.options().start();
    doctor_says(&node, 5, "has a certificate that expired");

    // Clients need neither what was renewed, nor another's signature of their root.
    assert_eq!(check(&[&expired, &valid, &older.endorse(&root, 2001, Unconstrained)]).code, Some(0));
    doctor_says(&node, 0, "");

    assert_eq!(check(&[&expired]).code, Some(1));
    doctor_says(&node, 5, "has rejected the new files for --tls-cert");
    node.client().negotiate(Some(&root.client(None)), bruit_tests::Packing::None);
}
