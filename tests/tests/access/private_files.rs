//! Other users of a host read neither what commands write, nor a password in their command line.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use bruit_tests::{
    Answer, AuthServer, Options, binary,
    command::{bruit, run, started},
    sidecars::token_file,
    teams::{ask, guarded},
    wait,
};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("the file is there").permissions().mode() & 0o777
}

/// A shell in `folder` that runs `script` under a umask which hides nothing. `$0` is the binary.
fn shell(folder: &Path, script: &str) -> Command {
    let mut command = Command::new("sh");
    command.arg("-c").arg(format!("umask 0; {script}")).arg(binary::bruit()).current_dir(folder);
    command
}

fn files_in(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

#[test]
fn archives_are_closed_to_other_users() {
    let node = Options::new().start();
    for (topic, flags) in [("plain", ""), ("packed", "--gzip")] {
        let folder = tempfile::tempdir().unwrap();
        node.client().publish(topic, "body");
        let script = format!(
            "\"$0\" to-file --topic={topic} {flags} --work-dir=work --output-dir=done --nsqd-tcp-address={} &
             until [ -n \"$(ls work 2>/dev/null)\" ] || ! kill -0 $!; do sleep 0.1; done; ls -l work; kill $!; wait $!",
            node.tcp_address()
        );
        let ended = run(shell(folder.path(), &script), b"");
        assert!(ended.stdout.contains("-rw-r-----"), "{ended:?}");
        let archives = files_in(&folder.path().join("done"));
        assert_eq!(Vec::from_iter(archives.iter().map(|it| mode(it))), [0o640], "{ended:?}");
        assert_eq!(["work", "done"].map(|it| mode(&folder.path().join(it))), [0o750; 2]);
    }
}

#[test]
fn secrets_dumps_and_reports_are_closed_to_other_users() {
    let folder = tempfile::tempdir().unwrap();
    let node = Options::new().data_path(folder.path().join("data")).start();
    node.client().publish("t", "body");
    let plan = "length = '2s'\ntopics.t.channels = ['c']\nproducers.p = { topic = 't', rate = '1/s' }\nconsumers.c.channel = 't/c'";
    fs::write(folder.path().join("plan.toml"), plan).unwrap();
    let bundle = format!("debug bundle - --node={} > out.json", node.http_address());

    let file = folder.path().join("out.json");
    for (words, expected) in [
        ("key generate > out.json", 0o600),
        ("journal dump --bodies data > out.json", 0o640),
        (&bundle, 0o600),
        ("simulate plan.toml --report out.json", 0o640),
        // What another program writes is not bruit's to change.
        ("key generate | cat > out.json", 0o666),
    ] {
        let ended = run(shell(folder.path(), &format!("\"$0\" {words}")), b"");
        assert_eq!(ended.code, Some(0), "{words}: {ended:?}");
        assert!(
            mode(&file) == expected && !fs::read(&file).unwrap().is_empty(),
            "{words}: {:o}",
            mode(&file)
        );
        fs::remove_file(&file).unwrap();
    }
}

#[test]
fn tools_take_their_passwords_from_files() {
    let (options, folder) = guarded(Options::new());
    let (node, server) = (options.start(), AuthServer::start(Answer::Status(200, String::new())));
    let in_file = |flag: &str, value: &str| {
        let path = folder.path().join(flag);
        fs::write(&path, format!("{value}\n")).unwrap();
        format!("--{flag}=@{}", path.display())
    };
    assert_eq!(ask(node.http(), "shop", "POST /pub?topic=shop.a", "", "body").status, 200);

    // Each token is good for only one of the two topics.
    let source = format!("--nsqd-tcp-address={}", node.tcp_address());
    let flags = [
        source.clone(),
        format!("--destination-nsqd-tcp-address={}", node.tcp_address()),
        in_file("consumer-opt", "auth_secret,shop"),
        in_file("producer-opt", "auth_secret,pay"),
    ];
    let forwarding = started(&["to-mesh", "--topic=shop.a", "--destination-topic=pay.a"], &flags);
    let flags = [
        source,
        in_file("post", &format!("http://{}/hook?key=S3CRET", server.address())),
        in_file("header", "X-Key: S3CRET"),
        token_file(&folder, "pay"),
    ];
    let posting = started(&["to-http", "--topic=pay.a"], &flags);
    wait::until("the message is posted", || !server.requests().is_empty());
    let request = server.requests().concat().to_lowercase();
    assert!(
        request.starts_with("post /hook?key=s3cret ") && request.contains("x-key: s3cret\r\n"),
        "{request}"
    );
    for tool in [forwarding, posting] {
        tool.signal("TERM");
        assert_eq!(tool.end().code, Some(0));
    }

    for (flag, why) in
        [("--post=@/no/such/file".to_owned(), "cannot read"), (in_file("post", "a\nb"), "has 2 lines")]
    {
        let refused = bruit(&["to-http", "--topic=t", &flag]);
        assert!(refused.code == Some(2) && refused.stderr.contains(why), "{refused:?}");
    }
}
