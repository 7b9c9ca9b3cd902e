//! JWTs that the node verifies itself. Those of a real API server are tried in `tests/deploy`.

use std::{fs, process::Command};

use bruit_tests::{
    Answer, AuthServer, Client, FrameKind, Node, Options,
    certificates::Authority,
    command,
    command::{bruit, started},
    health::{self, doctor_says},
    jwt::{ISSUER, SigningKey, claims, encode, in_seconds, key_set, signed},
    metrics::figure,
    needs::{self, Need},
    sidecars::{beside, ready, token_file},
    sqs::sqs,
    teams::ask,
    wait::{self, Stopwatch, wait_for_log},
};
use ring::{
    hmac,
    rand::SystemRandom,
    signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair, RsaPublicKeyComponents},
};
use serde_json::{Value, json};
use tempfile::TempDir;

const TOKENS: &str = r#"
[[tokens]]
subject = "system:serviceaccount:{namespace}:*"
identity = "{namespace}"
authorizations = [{ topic = '^{namespace}[._]', permissions = ["publish", "subscribe", "manage"] }]

[[tokens]]
subject = "renewed"
authorizations = [{ topic = '^shop\.', permissions = ["publish", "subscribe"] }]

[[tokens]]
token = "static"
authorizations = [{ topic = '.*', permissions = ["publish"] }]
"#;
const USUAL: &Value = &Value::Null;
const ISSUER_UP: &str = r#"bruit_auth_source_up{source="issuer"}"#;

/// A node's files.
struct Files(TempDir);

impl Files {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a temporary directory"))
    }

    /// Write the file of a flag, and return the flag.
    fn write(&self, flag: &str, content: &str) -> String {
        let (draft, path) = (self.0.path().join("draft"), self.0.path().join(flag));
        fs::write(&draft, content)
            .and_then(|()| fs::rename(draft, &path))
            .expect("a temporary file can be written");
        format!("--{flag}={}", path.display())
    }

    fn trusting(&self, issuer: &str) -> Options {
        let options = Options::new().arg("--http-auth=changes").arg("--warn-after=1s");
        options.arg(self.write("auth-tokens-file", TOKENS)).arg(format!("--auth-jwt-issuer={issuer}"))
    }

    fn with_keys(&self, keys: &str) -> Options {
        self.trusting(ISSUER).arg(self.write("auth-jwt-keys", keys))
    }

    fn fetching(&self, issuer: &AuthServer) -> Options {
        self.trusting(ISSUER).arg(format!("--auth-jwt-keys=http://{}/keys", issuer.address()))
    }
}

fn publish(node: &Node, token: &str) -> u16 {
    ask(node.http(), token, "POST /pub?topic=shop.a", "", "m").status
}

/// A consumer with frequent heartbeats. `None` if it is refused.
fn consumer(node: &Node, token: &str) -> Option<Client> {
    let mut client = node.client();
    client.identify(r#"{"heartbeat_interval":3000}"#);
    client.send([command("AUTH", token.as_bytes()), b"SUB shop.a c\n".to_vec()].concat());
    (0..2).all(|_| client.frame().kind == FrameKind::Response).then_some(client)
}

fn expect_unauthorized(client: &mut Client, why: &str) {
    let error = String::from_utf8_lossy(&client.frame().body).into_owned();
    assert!(error.starts_with("E_UNAUTHORIZED") && error.contains(why), "{why}: {error}");
}

#[test]
fn one_entry_gives_each_namespace_its_prefix_in_every_protocol() {
    let (files, key) = (Files::new(), SigningKey::new("1"));
    let node = files.with_keys(&key_set(&[&key])).start();
    let (shop, other) = (key.token(USUAL), key.token(&json!({ "sub": "system:serviceaccount:shop-eu:web" })));
    assert_eq!([&shop, &other, "static"].map(|token| publish(&node, token)), [200, 403, 200]);
    assert_eq!(ask(node.http(), &shop, "POST /pub?topic=shop-eu.a", "", "m").status, 403);
    assert!(consumer(&node, &other).is_none());

    let sidecar = ready(beside(&node).arg(token_file(&files.0, &shop)));
    let url = &sqs(&sidecar, "CreateQueue", &json!({ "QueueName": "shop_jobs" }))["QueueUrl"];
    sqs(&sidecar, "SendMessage", &json!({ "QueueUrl": url, "MessageBody": "job" }));
    let received = sqs(&sidecar, "ReceiveMessage", &json!({ "QueueUrl": url, "WaitTimeSeconds": 20 }));
    assert_eq!(received["Messages"][0]["Body"], "job");

    let mut subscribed = consumer(&node, &format!("{shop}\n")).unwrap();
    files.write("auth-tokens-file", "tokens = []");
    expect_unauthorized(&mut subscribed, "no entry");
    assert_eq!(publish(&node, &shop), 401);
}

#[test]
fn an_invalid_token_is_told_why() {
    let (files, key) = (Files::new(), SigningKey::new("1"));
    let node = files.with_keys(&key_set(&[&key])).start();
    let valid = key.token(&json!({ "aud": "bruit", "nbf": in_seconds(30) }));
    assert_eq!(publish(&node, &valid), 200);

    let header = |algorithm| json!({ "alg": algorithm, "kid": "1" });
    let public_key = hmac::Key::new(hmac::HMAC_SHA256, key.jwk().to_string().as_bytes());
    let unsigned = signed(&header("ES256"), &claims(USUAL), |_| []);
    for (token, why) in [
        (key.token(&json!({ "aud": ["vault"] })), "audience is not 'bruit'"),
        (key.token(&json!({ "aud": null })), "audience is not"),
        (key.token(&json!({ "aud": [] })), "audience is not"),
        (key.token(&json!({ "iss": "ö\r\n" })), r"issuer '\u{f6}\r\n' is not"),
        (key.token(&json!({ "iss": null })), "issuer '' is not"),
        (key.token(&json!({ "exp": null })), "no expiry"),
        (key.token(&json!({ "exp": "tomorrow" })), "no expiry"),
        (key.token(&json!({ "exp": in_seconds(60) * 1000 })), "number of seconds"),
        (format!("{valid:?}"), "quotation marks"),
        (key.token(&json!({ "exp": in_seconds(-1) })), "expired"),
        (key.token(&json!({ "exp": -1 })), "expired"),
        (key.token(&json!({ "nbf": in_seconds(3000) })), "not valid for another"),
        (key.token(&json!({ "sub": null })), "no subject"),
        (key.token(&json!({ "sub": "system:node:a" })), "its subject 'system:node:a'"),
        (key.token(&json!({ "padding": "x".repeat(7000) })), "too large"),
        (key.token(&json!({ "padding": "x".repeat(30_000) })), "too large"),
        (signed(&header("none"), &claims(USUAL), |_| []), "no signature"),
        (key.sign(&header("none"), &claims(USUAL)), "algorithm"),
        (key.sign(&header("RS256"), &claims(USUAL)), "algorithm"),
        (signed(&header("HS256"), &claims(USUAL), |text| hmac::sign(&public_key, text)), "algorithm"),
        (SigningKey::new("1").token(USUAL), "signature does not match"),
        (SigningKey::new("2").token(USUAL), "key that the issuer does not list"),
        // It ends like a token that the node remembers.
        (unsigned + valid.rsplit('.').next().unwrap(), "signature does not match"),
    ] {
        let reply = ask(node.http(), &token, "POST /pub?topic=shop.a", "", "m");
        assert_eq!(reply.status, 401, "{why}");
        assert!(reply.header("x-bruit-hint").unwrap().contains(why), "{why}: {reply:?}");
        let mut client = node.client();
        client.send(command("AUTH", token.as_bytes()));
        expect_unauthorized(&mut client, why);
    }
    assert_eq!(publish(&node, &valid), 200);
}

#[test]
fn every_listed_algorithm_is_accepted_also_without_key_ids() {
    if needs::lacks(&[Need::Program("openssl")]) {
        return;
    }
    let pem = Command::new("openssl").args(["genpkey", "-algorithm", "RSA"]).output().unwrap().stdout;
    let rsa = RsaKeyPair::from_pkcs8(pem::parse(pem).unwrap().contents()).unwrap();
    let (random, scheme) = (SystemRandom::new(), &signature::ECDSA_P384_SHA384_FIXED_SIGNING);
    let der = EcdsaKeyPair::generate_pkcs8(scheme, &random).unwrap();
    let p384 = EcdsaKeyPair::from_pkcs8(scheme, der.as_ref(), &random).unwrap();
    let edwards = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();

    let (modulus, point) =
        (RsaPublicKeyComponents::<Vec<u8>>::from(rsa.public()).n, p384.public_key().as_ref());
    let keys = json!({ "keys": [
        { "kty": "unheard-of" },
        SigningKey::new("1").jwk(),
        { "kty": "RSA", "n": encode(modulus), "e": "AQAB" },
        { "kty": "EC", "crv": "P-384", "x": encode(&point[1..49]), "y": encode(&point[49..]) },
        { "kty": "OKP", "crv": "Ed25519", "x": encode(edwards.public_key()) },
    ] });
    let files = Files::new();
    let node = files.with_keys(&keys.to_string()).start();

    for algorithm in ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES384", "EdDSA"] {
        let token = signed(&json!({ "alg": algorithm }), &claims(USUAL), |text| {
            let padding: &dyn signature::RsaEncoding = match algorithm {
                "RS256" => &signature::RSA_PKCS1_SHA256,
                "RS384" => &signature::RSA_PKCS1_SHA384,
                "RS512" => &signature::RSA_PKCS1_SHA512,
                "PS256" => &signature::RSA_PSS_SHA256,
                "PS384" => &signature::RSA_PSS_SHA384,
                "PS512" => &signature::RSA_PSS_SHA512,
                "ES384" => return p384.sign(&random, text).unwrap().as_ref().to_vec(),
                _ => return edwards.sign(text).as_ref().to_vec(),
            };
            let mut signature = vec![0; rsa.public().modulus_len()];
            rsa.sign(padding, &random, text, &mut signature).unwrap();
            signature
        });
        assert_eq!(publish(&node, &token), 200, "{algorithm}");
    }
}

#[test]
fn keys_are_discovered_over_https_with_the_nodes_own_token() {
    let (files, key, authority) = (Files::new(), SigningKey::new("1"), Authority::new("cluster"));
    let serve = || AuthServer::start_secure(Answer::Json(key_set(&[&key])), &authority.certify("api"));
    let (issuer, keys) = (serve(), serve());
    let name = format!("https://{}", issuer.address());
    let point_to =
        |url: String| issuer.answer(Answer::Json(json!({ "issuer": name, "jwks_uri": url }).to_string()));
    point_to(format!("http://{}/jwks", keys.address()));
    let options = files.trusting(&name).arg(files.write("auth-jwt-token-file", "first\n"));
    let node = options.arg(format!("--auth-jwt-ca-file={}", authority.file().display())).start();
    wait_for_log(&node, "names no HTTPS URL");

    files.write("auth-jwt-token-file", "second\n");
    point_to(format!("https://{}/jwks", keys.address()));
    assert_eq!(publish(&node, &key.token(&json!({ "iss": name }))), 200);
    assert!(issuer.requests()[0].starts_with("GET /.well-known/openid-configuration "));
    assert!(keys.requests()[0].contains("Bearer second\r\n"));
}

#[test]
fn unknown_keys_neither_flood_the_issuer_nor_fail_a_rotation() {
    let (files, old, new) = (Files::new(), SigningKey::new("old"), SigningKey::new("new"));
    let issuer = AuthServer::start(Answer::Json(key_set(&[&old])));
    let (since_start, node) = (Stopwatch::start(), files.fetching(&issuer).start());
    let token = old.token(USUAL);
    assert_eq!(publish(&node, &token), 200);

    let mut strangers = Vec::from_iter((0..200).map(|_| node.client()));
    for (id, stranger) in strangers.iter_mut().enumerate() {
        stranger.send(command("AUTH", SigningKey::new(&id.to_string()).token(USUAL).as_bytes()));
    }
    strangers.iter_mut().for_each(|stranger| expect_unauthorized(stranger, "does not list"));
    issuer.answer(Answer::Json(key_set(&[&new])));
    assert_eq!(publish(&node, &new.token(USUAL)), 200);
    assert_eq!(publish(&node, &token), 401, "its key was removed");
    assert!(issuer.requests().len() as u64 <= since_start.elapsed().as_secs() / 2 + 1);
}

#[test]
fn known_keys_outlast_an_outage_and_a_restart() {
    let (files, old, new) = (Files::new(), SigningKey::new("old"), SigningKey::new("new"));
    let issuer = AuthServer::start(Answer::Json(key_set(&[&old])));
    let mut node = files.fetching(&issuer).start();
    assert_eq!((publish(&node, &old.token(USUAL)), figure(&node, ISSUER_UP)), (200, 1));

    let too_long = key_set(&[&new]) + &" ".repeat(256 << 10);
    for body in [key_set(&[]), key_set(&[&new; 101]), too_long] {
        issuer.answer(Answer::Json(body));
        assert_eq!([&new, &old].map(|key| publish(&node, &key.token(USUAL))), [503, 200]);
    }
    assert_eq!(figure(&node, ISSUER_UP), 0);
    doctor_says(&node, 5, "cannot fetch the keys");

    issuer.answer(Answer::Hang);
    node.crash();
    assert_eq!(publish(&node, &old.token(USUAL)), 200);
    health::wait_for(&node, "safe", &[]);
    issuer.answer(Answer::Json(key_set(&[&old, &new])));
    assert_eq!((publish(&node, &new.token(USUAL)), figure(&node, ISSUER_UP)), (200, 1));

    // The keys of one URL do not count for another.
    issuer.answer(Answer::Status(500, String::new()));
    node.kill();
    node.start_again_with(format!("--auth-jwt-keys=http://{}/other", issuer.address()));
    assert_eq!(publish(&node, &old.token(USUAL)), 503);
    health::wait_for(&node, "safe", &["tokens_unverifiable"]);
}

#[test]
fn a_node_whose_own_token_shows_wrong_keys_or_a_wrong_issuer_is_not_safe() {
    let (files, signing, other) = (Files::new(), SigningKey::new("1"), SigningKey::new("2"));
    let own = |changes: &Value| files.write("auth-jwt-token-file", &signing.token(changes));
    let node = files.with_keys(&key_set(&[&other])).arg(own(&json!({ "aud": "api" }))).start();
    let is_reported = |why| {
        doctor_says(&node, 5, why);
        health::wait_for(&node, "safe", &["tokens_unverifiable"]);
        assert_eq!(figure(&node, ISSUER_UP), 0);
    };
    is_reported("signed with none of the issuer's listed keys");

    files.write("auth-jwt-keys", &key_set(&[&signing]));
    health::wait_for(&node, "safe", &[]);
    // The token of a Secret has an issuer of its own, and no expiry.
    for harmless in [json!({ "iss": "kubernetes/serviceaccount", "exp": null }), json!({ "aud": "api" })] {
        let node = files.with_keys(&key_set(&[&signing])).arg(own(&harmless)).start();
        assert_eq!(publish(&node, &other.token(USUAL)), 401, "this waits for a fetch");
        assert_eq!(figure(&node, ISSUER_UP), 1);
    }

    assert_eq!(publish(&node, &signing.token(USUAL)), 200, "this says nothing of later tokens");
    own(&json!({ "iss": "https://real.invalid", "aud": "api" }));
    is_reported("the issuer 'https://real.invalid'");
    assert_eq!(publish(&node, &signing.token(USUAL)), 200);
    health::wait_for(&node, "safe", &[]);
}

#[test]
fn the_charts_startup_probe_passes_only_at_a_node_that_takes_valid_tokens() {
    let (files, signing, other) = (Files::new(), SigningKey::new("1"), SigningKey::new("2"));
    let options = files.with_keys(&key_set(&[&other])).arg("--http-auth=all").arg("--tls-required=true");
    files.write(
        "auth-tokens-file",
        r#"tokens = [{ subject = "system:serviceaccount:*:*", scopes = ["admin"] }]"#,
    );
    let authority = Authority::new("authority");
    let certified = authority.certify_for("node", &["bruit-consumers"]);
    let options = options.arg(format!("--tls-cert={}", certified.cert_file.display()));
    let node = options
        .arg(format!("--tls-key={}", certified.key_file.display()))
        .arg("--https-address=127.0.0.1:0")
        .start();
    let (at, token) =
        (format!("--node={}", node.http_address()), token_file(&files.0, &signing.token(USUAL)));
    let probe = || bruit(&["members", &at, &token, "--tls-insecure"]);

    let refused = probe();
    assert!(refused.code == Some(1) && refused.stderr.contains("key"), "{refused:?}");
    files.write("auth-jwt-keys", &key_set(&[&signing]));
    wait::until("the probe passes", || probe().code == Some(0));
}

#[test]
fn keys_count_as_issuers_write_them_and_skipped_ones_are_named() {
    let (files, spiffe, padded) = (Files::new(), SigningKey::new("spiffe"), SigningKey::new("padded"));
    let with = |key: &SigningKey, field: &str, value: Value| {
        let mut jwk = key.jwk();
        jwk[field] = value;
        jwk
    };
    let plain = padded.jwk()["x"].as_str().unwrap().replace('-', "+").replace('_', "/") + "=";
    let (for_encryption, broken) = (SigningKey::new("quiet"), SigningKey::new("broken"));
    let keys = json!({ "keys": [
        with(&spiffe, "use", json!("jwt-svid")),
        with(&padded, "x", json!(plain)),
        with(&for_encryption, "use", json!("enc")),
        with(&broken, "y", json!("!")),
        { "kty": "oct", "k": "c2VjcmV0" },
        { "kty": "RSA", "kid": "short", "n": encode([255; 128]), "e": "AQAB" },
        with(&SigningKey::new("long"), "crv", json!("P-521")),
    ] });
    let node = files.with_keys(&keys.to_string()).start();
    let keys = [spiffe, padded, for_encryption];
    assert_eq!(keys.map(|key| publish(&node, &key.token(USUAL))), [200, 200, 401]);
    wait_for_log(&node, "key 'broken' is skipped: it cannot be decoded");
    wait_for_log(&node, "key number 5 is skipped: it is a shared secret");
    wait_for_log(&node, "key 'short' is skipped: it has 1024 bits");
    wait_for_log(&node, "key 'long' is skipped: its curve");
    assert!(!node.log().contains("'quiet'"));

    let only_weak = json!({ "keys": [{ "kty": "RSA", "n": encode([255; 128]), "e": "AQAB" }] });
    wait_for_log(&files.with_keys(&only_weak.to_string()).start(), "key number 1 is skipped");
}

#[test]
fn no_placeholder_gives_one_queue_to_two_names_or_the_nodes_topics_to_any() {
    let (files, key) = (Files::new(), SigningKey::new("1"));
    let options = files.with_keys(&key_set(&[&key]));
    let entries = r#"
        [[tokens]]
        subject = "repo:{name}"
        authorizations = [
            { topic = '^{name}[._]', channels = ['{name}'], permissions = ["subscribe"] },
            { topic = '^jobs-{name}$', permissions = ["subscribe"] },
            { topic = '^news$', channels = ['{name}'], permissions = ["subscribe"] },
        ]
        [[tokens]]
        subject = "app:{name}"
        authorizations = [
            { topic = '^{name}$', permissions = ["subscribe"] },
            { topic = '^{name}-dlq$', permissions = ["subscribe"] },
        ]
        [[tokens]]
        subject = "admin:{name}"
        authorizations = [{ topic = '^(bruit\.events$|{name}\.)', permissions = ["subscribe"] }]
    "#;
    let checked = bruit(&["config", "check", &files.write("auth-tokens-file", entries)]);
    assert_eq!((checked.code, checked.stdout.matches("warn   '{name}' counts as").count()), (Some(0), 1));
    let node = options.start();
    wait_for_log(&node, "put ^ before each placeholder");

    for (subject, request, refusal) in [
        ("repo:shop", "pull?topic=shop.js.builds&channel=eu-shop", ""),
        ("repo:shop.js", "pull?topic=shop.js.builds&channel=shop.js", "an entry without placeholders"),
        ("repo:shop-js", "pull?topic=jobs-shop-js&channel=c", ""),
        ("repo:jobs-shop", "pull?topic=jobs-shop.js&channel=jobs-shop", ""),
        ("repo:shop.js", "pull?topic=jobs-shop.js&channel=c", "an entry without placeholders"),
        ("app:shop", "pull?topic=shop-dlq&channel=c", ""),
        ("app:shop-dlq", "pull?topic=shop-dlq&channel=c", "another pattern of that file"),
        ("app:shop-eu", "pull?topic=shop-eu&channel=c", ""),
        ("repo:shop-eu", "pull?topic=news&channel=shop-eu", ""),
        ("repo:shop", "pull?topic=news&channel=shop", ""),
        ("repo:shop", "pull?topic=news&channel=shop-eu", "put ^ before each placeholder"),
        ("admin:bruit", "pull?topic=bruit.jobs&channel=c", ""),
        ("admin:bruit", "pull?topic=bruit.events&channel=c", ""),
        ("admin:bruit", "pull?topic=bruit.errors&channel=c", "name them in an entry"),
        ("repo:bruit", "pull?topic=bruit.events&channel=bruit", "name them in an entry"),
    ] {
        let token = key.token(&json!({ "sub": subject }));
        let reply = ask(node.http(), &token, &format!("POST /{request}&wait=0"), "", "");
        let is_right = match refusal {
            "" => reply.status == 200,
            why => reply.status == 403 && reply.header("x-bruit-hint").unwrap().contains(why),
        };
        assert!(is_right, "{subject} {request}: {reply:?}");
    }

    let mut client = node.client();
    client.identify("{}");
    client.send(command("AUTH", key.token(&json!({ "sub": "repo:shop.js" })).as_bytes()));
    client.frame();
    client.send("SUB shop.js.builds shop.js\n");
    expect_unauthorized(&mut client, r#"AUTH failed for SUB on "shop.js.builds" "shop.js". A pattern in"#);
}

#[test]
fn a_running_command_takes_a_renewed_token_and_keeps_it_while_the_file_is_empty() {
    let (files, old, new) = (Files::new(), SigningKey::new("old"), SigningKey::new("new"));
    let node = files.with_keys(&key_set(&[&old, &new])).start();
    let flags = [
        format!("--nsqd-tcp-address={}", node.tcp_address()),
        format!("--output-dir={}", files.0.path().display()),
        token_file(&files.0, &old.token(USUAL)),
    ];
    let tool = started(&["to-file", "--topic=shop.a", "--channel=c"], &flags);
    node.wait_for("shop.a", "c", "client_count", 1);

    files.write("auth-jwt-keys", &key_set(&[&new]));
    for token in [new.token(USUAL), String::new()] {
        token_file(&files.0, &token);
        wait::until("the old key is gone", || publish(&node, &old.token(USUAL)) == 401);
        // This disconnects the tool, which then subscribes again.
        let deleted =
            ask(node.http(), &new.token(USUAL), "POST /channel/delete?topic=shop.a&channel=c", "", "");
        assert_eq!(deleted.status, 200);
        node.wait_for("shop.a", "c", "client_count", 1);
    }
    tool.signal("TERM");
    assert_eq!(tool.end().code, Some(0));
}

#[test]
fn open_connections_of_commands_move_to_a_renewed_token() {
    let (files, key) = (Files::new(), SigningKey::new("1"));
    let node = files.with_keys(&key_set(&[&key])).start();
    let flags =
        [format!("--nsqd-tcp-address={}", node.tcp_address()), token_file(&files.0, &key.token(USUAL))];
    let lines = format!("--file={}", files.0.path().join("lines").display());
    files.write("lines", &"line\n".repeat(10_000));
    let tail = started(&["tail", "--topic=shop.a", "--channel=c"], &flags);
    node.wait_for("shop.a", "c", "client_count", 1);
    let publisher = started(&["pub", "shop.b", "--rate=5", &lines], &flags);
    let stats = || ask(node.http(), &key.token(USUAL), "GET /stats?format=json", "", "").text();
    wait::until("both are connected", || stats().matches(r#""auth_identity":"shop""#).count() == 2);

    token_file(&files.0, &key.token(&json!({ "sub": "renewed" })));
    wait::until("both have moved", || stats().matches(r#""auth_identity":"renewed""#).count() == 2);
    for tool in [tail, publisher] {
        tool.signal("TERM");
        assert!(!tool.end().stderr.contains("E_"));
    }
}

#[test]
fn a_sidecar_keeps_its_old_token_while_the_new_key_cannot_be_fetched() {
    let (files, old, new) = (Files::new(), SigningKey::new("old"), SigningKey::new("new"));
    let issuer = AuthServer::start(Answer::Json(key_set(&[&old])));
    let node = files.fetching(&issuer).start();
    let sidecar = ready(beside(&node).arg(token_file(&files.0, &old.token(USUAL))));
    issuer.answer(Answer::Status(500, String::new()));
    token_file(&files.0, &new.token(USUAL));
    wait_for_log(&sidecar, "the token before stays in use");
    sidecar.http().post_ok("/pub?topic=shop.a", "with the old one");

    issuer.answer(Answer::Json(key_set(&[&new])));
    wait_for_log(&sidecar, "read the token again");
    sidecar.http().post_ok("/pub?topic=shop.a", "with the new one");
}

#[test]
fn a_file_of_keys_is_read_again_unless_it_is_unusable() {
    let (files, old, new) = (Files::new(), SigningKey::new("old"), SigningKey::new("new"));
    for (options, why) in [
        (files.with_keys("-----BEGIN PUBLIC KEY-----"), "not a JSON Web Key Set"),
        (files.trusting("kubernetes/serviceaccount"), "say where its keys are"),
        (Options::new().arg("--auth-jwt-issuer=a"), "--auth-tokens-file"),
    ] {
        let (status, log) = options.data_path(files.0.path().join("data")).start_refused();
        assert!(!status.success() && log.contains(why), "{log}");
    }

    let node = files.with_keys(&key_set(&[&old])).start();
    files.write("auth-jwt-keys", "");
    doctor_says(&node, 5, "--auth-jwt-keys");
    let mut subscribed = consumer(&node, &old.token(USUAL)).unwrap();
    files.write("auth-jwt-keys", &key_set(&[&new]));
    expect_unauthorized(&mut subscribed, "does not list");
    assert_eq!(publish(&node, &new.token(USUAL)), 200);
}

#[test]
fn an_expired_token_ends_its_subscriptions_unless_it_was_renewed() {
    let (files, old, new) = (Files::new(), SigningKey::new("old"), SigningKey::new("new"));
    let node = files.with_keys(&key_set(&[&old])).start();
    let sidecar = ready(beside(&node).arg(token_file(&files.0, &old.token(USUAL))));
    let (mut publisher, mut renewed) = (sidecar.client(), sidecar.consumer("shop.b", "c", 1));
    publisher.publish("shop.c", "before");
    files.write("auth-jwt-keys", &key_set(&[&old, &new]));
    token_file(&files.0, &new.token(USUAL));
    wait_for_log(&sidecar, "read the token again");

    // On a busy host, a token may expire before its first use.
    let tokens = [3, 10, 30].into_iter().map(|life| new.token(&json!({ "exp": in_seconds(life) })));
    let (mut expiring, token) = tokens.into_iter().find_map(|it| Some((consumer(&node, &it)?, it))).unwrap();
    files.write("auth-jwt-keys", &key_set(&[&new]));
    std::thread::scope(|scope| {
        let http = node.http();
        let pull =
            scope.spawn(move || ask(http, &token, "POST /pull?topic=shop.a&channel=c&wait=50s", "", ""));
        expect_unauthorized(&mut expiring, "expired");
        assert_eq!(pull.join().unwrap().status, 401);
    });

    wait::until("the old key is gone", || publish(&node, &old.token(USUAL)) == 401);
    publisher.publish("shop.b", "after");
    renewed.collect(["after"]);
}

#[test]
fn tokens_of_other_issuers_still_go_to_the_authorisation_server() {
    let (files, key, server) = (Files::new(), SigningKey::new("1"), AuthServer::allowing(r#""publish""#));
    let node =
        files.with_keys(&key_set(&[&key])).arg(format!("--auth-http-address={}", server.address())).start();
    let tokens = [json!({}), json!({ "exp": 1 }), json!({ "iss": "another" })].map(|it| key.token(&it));
    assert_eq!(tokens.map(|token| publish(&node, &token)), [200, 401, 200]);
    assert_eq!((publish(&node, "plain"), server.requests().len()), (200, 2));
}
