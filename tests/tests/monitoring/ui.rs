//! The web UI from outside: its files and what they may do, requests of other sites' pages, signing in, and every screen in a
//! real browser.

use std::{
    io::{BufRead as _, BufReader},
    net::SocketAddr,
    process::{Child, Command, Stdio},
};

use bruit_tests::{
    Http, Mesh, Node, Options, Reply, binary,
    certificates::Authority,
    command::run_in_steps,
    libraries,
    mesh::secret_file,
    needs::{Need, lacks},
    pull::receipt,
    tree, wait,
};

fn ask(node: &Node, method: &str, target: &str, headers: &str) -> Reply {
    ask_at(node.http_address(), method, target, headers)
}

fn ask_at(host: SocketAddr, method: &str, target: &str, headers: &str) -> Reply {
    Http::new(host).exchange(
        format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\n{headers}Connection: close\r\nContent-Length: 0\r\n\r\n")
            .as_bytes(),
    )
}

#[test]
fn a_browser_is_led_to_the_page_and_its_files_are_kept_for_good() {
    let node = Node::start();
    assert_eq!(ask(&node, "GET", "/", "").status, 404, "as nsqd answers to everybody else");
    let led = ask(&node, "GET", "/", "Accept: text/html,*/*;q=0.8\r\n");
    assert_eq!((led.status, led.header("location")), (302, Some("ui/")));
    let page = ask(&node, "GET", "/ui/", "");
    assert_eq!((page.status, page.header("cache-control")), (200, Some("no-store")));
    let text = page.text();
    let script = text.split("src=\"").nth(1).and_then(|rest| rest.split('"').next()).expect("a script");
    let script = ask(&node, "GET", &format!("/ui/{script}"), "");
    assert_eq!(script.header("content-type"), Some("text/javascript; charset=utf-8"));
    assert!(script.header("cache-control").is_some_and(|cache| cache.contains("immutable")));
    for answer in [page, script, ask(&node, "GET", "/ui/data", "")] {
        let policy = answer.header("content-security-policy").expect("a policy");
        assert!(policy.contains("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
        assert_eq!(answer.header("x-content-type-options"), Some("nosniff"));
    }
    assert!(node.log().contains(&format!("web UI: http://{}/", node.http_address())));
}

#[test]
fn pages_of_other_sites_may_not_change_anything() {
    let node = Options::new().arg("--ui-host=queues.shop").start();
    let own = format!("Origin: http://{}\r\n", node.http_address());
    for (origin, expected) in [
        ("Origin: http://evil.example\r\n", 403),
        ("Origin: null\r\n", 403),
        ("Origin: http://127.0.0.1:1\r\n", 403),
        ("Origin: https://queues.shop\r\n", 200),
        (own.as_str(), 200),
        ("", 200),
    ] {
        assert_eq!(ask(&node, "POST", "/topic/create?topic=t", origin).status, expected, "{origin}");
        assert_eq!(ask(&node, "GET", "/stats", origin).status, 200, "{origin}");
    }
}

/// Options of a node that wants a token for everything, and knows `reader` and the team `shop`.
fn guarded(dir: &tempfile::TempDir) -> Options {
    with_tokens(Options::new(), dir)
}

fn with_tokens(options: Options, dir: &tempfile::TempDir) -> Options {
    let path = dir.path().join("tokens.toml");
    let tokens = r#"tokens = [
        { token = "reader", identity = "mara", scopes = ["read"] },
        { token = "shop", identity = "shop", authorizations = [{ topic = "^shop", permissions = ["publish", "subscribe", "manage"] }] },
    ]"#;
    std::fs::write(&path, tokens).expect("a file can be written");
    options.arg(format!("--auth-tokens-file={}", path.display())).arg("--http-auth=all")
}

/// Sign in as `reader`, and return the header that a browser sends from then on.
fn sign_in(node: &Node) -> String {
    sign_in_as(node, "reader")
}

fn sign_in_as(node: &Node, token: &str) -> String {
    let login = node.http().post("/ui/login", token);
    let cookie = login.header("set-cookie").expect("a cookie");
    assert!(cookie.contains("HttpOnly") && cookie.contains("SameSite=Strict"), "{cookie}");
    format!("Cookie: {}\r\n", cookie.split(';').next().unwrap_or_default())
}

#[test]
fn a_token_signs_in_and_its_rights_hold_for_the_browser() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let node = guarded(&dir).start();
    assert_eq!(ask(&node, "GET", "/ui/", "").status, 200);
    assert_eq!(ask(&node, "GET", "/ui/data", "").status, 401);
    assert_eq!(node.http().post("/ui/login", "wrong").status, 401);
    let cookie = sign_in(&node);
    let told = ask(&node, "GET", "/ui/data", &cookie);
    assert_eq!(told.status, 200);
    assert_eq!((&told.json()["who"]["name"], &told.json()["who"]["admin"]), (&"mara".into(), &false.into()));
    assert_eq!(ask(&node, "POST", "/topic/create?topic=t", &cookie).status, 403);
    // Whoever may see figures may not read messages.
    assert_eq!(ask(&node, "GET", "/mesh/messages?topic=t&last=1", &cookie).status, 403);
}

#[test]
fn whoever_signs_in_at_one_node_is_known_to_all_until_the_token_is_taken_back() {
    let (dir, (_secret, secret)) = (tempfile::tempdir().expect("a temporary directory"), secret_file('a'));
    let first = guarded(&dir).secret(&secret).start();
    let second = guarded(&dir).secret(&secret).join(&first).start();
    let cookie = sign_in(&first);
    assert_eq!(ask(&second, "GET", "/ui/data", &cookie).json()["who"]["name"], "mara");
    let stranger = guarded(&dir).start();
    assert_eq!(ask(&stranger, "GET", "/ui/data", &cookie).status, 401);

    let others = "[[tokens]]\ntoken = \"other\"\nscopes = [\"read\"]\n";
    std::fs::write(dir.path().join("tokens.toml"), others).expect("a file can be written");
    for node in [first, second] {
        wait::until("the token is taken back", || ask(&node, "GET", "/ui/data", &cookie).status == 401);
    }
}

#[test]
fn a_session_that_was_ended_stays_so_at_all_nodes() {
    let (dir, (_secret, secret)) = (tempfile::tempdir().expect("a temporary directory"), secret_file('a'));
    let mut first = guarded(&dir).secret(&secret).start();
    let mut second = guarded(&dir).secret(&secret).join(&first).start();
    let status = |node: &Node, cookie: &str| ask(node, "GET", "/ui/data?states=1", cookie).status;
    let [ended, missed, kept] = [(); 3].map(|()| sign_in(&first));
    wait::until("both nodes respond", || {
        let told = ask(&first, "GET", "/ui/data?fresh=1", &kept).json();
        told["nodes"].as_array().is_some_and(|all| all.iter().filter(|node| node["why"] == "").count() == 2)
    });

    assert_eq!(ask(&first, "POST", "/ui/logout", &ended).status, 200);
    assert_eq!(status(&first, &ended), 401);
    wait::until("the other node knows", || status(&second, &ended) == 401);
    assert_eq!(ask(&second, "POST", "/ui/logout", &ended).status, 200, "it may be repeated");

    second.kill();
    assert_eq!(ask(&first, "POST", "/ui/logout", &missed).status, 200);
    first.crash();
    assert_eq!([&ended, &missed, &kept].map(|cookie| status(&first, cookie)), [401, 401, 200]);
    second.start_again_with(format!("--join={}", first.gossip_address()));
    wait::until("the node that was away knows", || status(&second, &missed) == 401);
    assert_eq!(status(&second, &kept), 200);
}

#[test]
fn a_pull_that_waits_ends_with_its_session() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let node = guarded(&dir).start();
    let (cookie, reader, address) = (sign_in_as(&node, "shop"), sign_in(&node), node.http_address());
    std::thread::scope(|scope| {
        let pull = scope.spawn(|| ask_at(address, "POST", "/pull?topic=shop&channel=c&wait=60s", &cookie));
        wait::until("it waits", || {
            ask(&node, "GET", "/channels?topic=shop", &reader).text().contains("\"c\"")
        });
        assert_eq!(ask(&node, "POST", "/ui/logout", &cookie).status, 200);
        assert_eq!(pull.join().expect("it ends").status, 401);
    });
}

/// A program that ends with the test.
struct Program(Child);

impl Drop for Program {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_link_named_nsqadmin_serves_the_page_and_goes_on_with_another_node() {
    let (mut mesh, dir) = (Mesh::start(2), tempfile::tempdir().expect("a temporary directory"));
    mesh[1].http().post_ok("/topic/create?topic=orders", "");
    mesh.wait_for_producers("orders", &[1]);
    let mut program = Command::new(binary::linked("nsqadmin", dir.path()));
    program.args(["-http-address=127.0.0.1:0", "-graphite-url=x", "-base-path=/queues"]);
    program.arg(format!("-lookupd-http-address={}", mesh[0].http_address()));
    let mut program = Program(program.stderr(Stdio::piped()).spawn().expect("the binary runs"));
    let mut log = BufReader::new(program.0.stderr.take().expect("standard error is piped")).lines();
    let address = |line: String| line.split_once("HTTP: listening on ")?.1.trim().parse().ok();
    let admin: SocketAddr = log.by_ref().map_while(Result::ok).find_map(address).expect("it says where");

    assert_eq!(ask_at(admin, "GET", "/ui/", "").status, 404);
    let page = ask_at(admin, "GET", "/queues/ui/", "");
    assert!(page.text().contains("app.js") && page.header("content-security-policy").is_some());
    let pause = "/queues/topic/pause?topic=orders";
    assert_eq!(ask_at(admin, "POST", pause, "Origin: http://evil.example\r\n").status, 403);
    assert_eq!(ask_at(admin, "POST", pause, &format!("Origin: http://{admin}\r\n")).status, 200);
    assert_eq!(mesh[1].topic_stats("orders").expect("the topic")["paused"], true);
    mesh[0].kill();
    assert_eq!(ask_at(admin, "GET", "/queues/ui/data", "").status, 200);
}

#[test]
fn a_node_that_hangs_is_named_until_it_goes_on() {
    let mesh = Mesh::start(3);
    let silent = || {
        let told = ask(&mesh[0], "GET", "/ui/data?fresh=1", "").json();
        let nodes = told["nodes"].as_array().expect("the nodes").clone();
        assert_eq!(nodes.len(), 3);
        nodes.iter().filter(|node| node["why"] != "").count()
    };
    wait::until("all nodes answer", || silent() == 0);
    mesh[2].signal("STOP");
    wait::until("the node is named", || silent() == 1);
    assert_eq!(silent(), 1);
    mesh[2].signal("CONT");
    wait::until("it answers again", || silent() == 0);
}

fn program(name: &str) -> Command {
    let mut command = Command::new("node");
    command.arg(tree::root().join("tests/ui").join(name)).env("UI_MODULES", libraries().join("ui"));
    command
}

fn run_script(name: &str, args: impl IntoIterator<Item = impl ToString>) {
    if lacks(&[Need::Browser]) {
        return;
    }
    let mut browser = program(name);
    browser.args(args.into_iter().map(|arg| arg.to_string())).env("BRUIT_BIN", binary::bruit());
    let ended = run_in_steps(browser);
    assert_eq!(ended.code, Some(0), "{}\n{}", ended.stderr, ended.stdout);
}

/// Run a part of `tests/ui/browser.mjs` against three nodes under load.
fn browse_under_load(part: &str) {
    if lacks(&[Need::Browser]) {
        return;
    }
    let mesh = Mesh::start(3);
    let mut load = program("load.mjs");
    load.args(mesh.iter().map(|node| node.tcp_address().to_string())).stdout(Stdio::null());
    let _load = Program(load.spawn().expect("node runs"));
    browse(part, &mesh.iter().collect::<Vec<_>>());
}

fn browse(part: &str, nodes: &[&Node]) {
    let pid = nodes.last().map(|node| node.pid().to_string()).unwrap_or_default();
    let addresses = nodes.iter().map(|node| node.http_address().to_string());
    run_script("browser.mjs", [part.to_owned(), pid].into_iter().chain(addresses));
}

#[test]
fn every_screen_works_in_a_browser() {
    browse_under_load("looks");
}

#[test]
fn what_is_done_in_a_browser_is_done_on_all_nodes() {
    browse_under_load("acts");
}

#[test]
fn a_bad_deploy_shows_on_the_page_and_an_order_is_found_there() {
    run_script("bad_deploy.mjs", Mesh::start(2).iter().map(Node::http_address));
}

#[test]
fn long_and_foreign_names_can_be_read_on_the_page() {
    let node = Node::start();
    run_script("names.mjs", [node.http_address(), node.tcp_address()]);
}

#[test]
fn a_browser_signs_in_with_a_token() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    browse("enters", &[&guarded(&dir).start()]);
}

#[test]
fn a_session_ends_in_a_browser_behind_a_proxy_and_over_tls() {
    let (dir, authority) = (tempfile::tempdir().expect("a temporary directory"), Authority::new("authority"));
    let node = with_tokens(authority.options(), &dir).start();
    run_script("sessions.mjs", [node.http_address(), node.https_address()]);
}

#[test]
fn the_page_explains_mistakes_and_past_changes() {
    let node = Node::start();
    run_script("words.mjs", [node.http_address()]);
}

#[test]
fn each_dialog_counts_the_messages_that_it_then_changes() {
    browse_fleet("dialogs.mjs", "");
}

/// Run a script against the address that `bruit dev` prints behind these `words`.
fn browse_dev(args: &[&str], words: &str, script: &str) {
    if lacks(&[Need::Browser]) {
        return;
    }
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut dev = Command::new(binary::bruit());
    dev.args(["dev", "--log-level=fatal"]).env("TMPDIR", dir.path()).args(args).stdout(Stdio::piped());
    let mut dev = Program(dev.spawn().expect("the binary runs"));
    let mut told = BufReader::new(dev.0.stdout.take().expect("standard output is piped")).lines();
    let address = |line: String| Some(line.strip_prefix(words)?.split(' ').next()?.to_owned());
    let address = told.by_ref().map_while(Result::ok).find_map(address).expect("it names the web UI");
    run_script(script, [address]);
}

#[test]
fn a_new_user_breaks_a_consumer_and_mends_it_on_the_page() {
    browse_dev(&[], "Open ", "begins.mjs");
}

#[test]
fn a_new_user_watches_a_takeover_on_the_map() {
    browse_dev(&["--chaos=demo"], "The map of the mesh is at ", "demo.mjs");
}

/// Run a script that starts its own nodes.
fn browse_fleet(script: &str, part: &str) {
    if !lacks(&[Need::Browser, Need::Namespaces]) {
        run_script(script, [part]);
    }
}

#[test]
fn the_map_shows_a_death_a_takeover_and_a_return() {
    browse_fleet("map.mjs", "few");
}

#[test]
fn the_map_keeps_hosts_in_their_zones() {
    browse_fleet("map.mjs", "zones");
}

#[test]
#[ignore = "takes a hundred nodes"]
fn the_map_names_what_is_unusual_among_a_hundred_hosts() {
    browse_fleet("map.mjs", "many");
}

#[test]
fn the_wall_outlasts_its_node_and_its_cookie() {
    browse_fleet("wall.mjs", "");
}

#[test]
fn the_wall_stays_calm_and_its_count_whole_through_restarts_and_a_retirement() {
    browse_fleet("today.mjs", "");
}

#[test]
fn the_wall_the_map_and_a_flow_can_be_read_on_every_screen() {
    browse_fleet("sizes.mjs", "");
}

#[test]
fn a_worker_is_counted_once_in_a_failover() {
    let mut mesh = Mesh::start(2);
    ["work", "unread"]
        .iter()
        .for_each(|it| mesh[0].http().post_ok(&format!("/declare?topic=t&channel={it}"), ""));
    mesh[1].client().publish("t", "m");
    let taken = |mesh: &Mesh| {
        let told = mesh[0].http().get("/ui/data?fresh=1&topic=t&channel=work").json();
        let clients = told["topics"][0]["channels"][0]["clients"].as_array().cloned().unwrap_or_default();
        clients.iter().filter(|it| it["via"] == "HTTP").filter_map(|it| it["taken"].as_u64()).sum::<u64>()
    };
    mesh[0].http().post_ok("/pull?topic=t&channel=work&wait=30s", "");
    wait::until("the message is copied", || {
        mesh[0].http().get("/mesh/copies").text().contains("\"messages\":1")
    });
    mesh[1].kill();
    wait::until("the failover", || mesh[0].http().get("/mesh/copies").text().contains("\"handed_out\":true"));
    assert_eq!(taken(&mesh), 1);
}

#[test]
fn what_was_finished_in_a_failover_is_not_counted_again_by_its_owner() {
    let mut mesh = Mesh::start(2);
    mesh[0].http().post_ok("/declare?topic=t&channel=c", "");
    mesh[1].http().post_ok("/mpub?topic=t", "1\n2\n3");
    let tile = |mesh: &Mesh| {
        mesh[0].http().get("/ui/data?fresh=1&queues=t/c").json()["tiles"]["queues"]["t/c"].clone()
    };
    let finish_one = |mesh: &Mesh| {
        let pulled = mesh[0].http().post("/pull?topic=t&channel=c&wait=30s", "").json();
        mesh[0]
            .http()
            .post_ok(&format!("/ack?topic=t&channel=c&receipt={}", receipt(&pulled["messages"][0])), "");
    };
    wait::until("they are copied", || mesh[0].http().get("/mesh/copies").text().contains("\"messages\":3"));
    mesh[1].kill();
    let is_served = |mesh: &Mesh| mesh[0].http().get("/mesh/copies").text().contains("\"handed_out\":true");
    wait::until("the failover", || is_served(&mesh));
    finish_one(&mesh);
    let today = |mesh: &Mesh| {
        tile(mesh)["counts"].as_object().map(|it| it.values().filter_map(|count| count.as_u64()).sum::<u64>())
    };
    wait::until("it is counted", || today(&mesh) == Some(1));

    mesh[1].start_again();
    wait::until("the owner has taken over", || !is_served(&mesh) && tile(&mesh)["waiting"] == 2);
    assert_eq!(today(&mesh), Some(1));
    finish_one(&mesh);
    wait::until("its own are counted", || today(&mesh) == Some(2));
}

#[test]
fn ten_thousand_channels_do_not_slow_the_page() {
    browse("many", &[&Node::start()]);
}
