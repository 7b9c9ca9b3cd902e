//! Limits of a node. Each limit in the manual has a test that reaches it, removes the cause, and sees the node
//! serve again; [`TESTS`] lists them.

use std::{io::Read, time::Duration};

use bruit_tests::{Client, Mesh, Options, command, metrics::figure, multi_publish, tree, wait};

const SIZES: &str = "limits::documented::what_is_refused_for_its_size_is_taken_when_it_is_smaller";
const NUMBERS: &str =
    "node/core/broker/src/tests/limits.rs::topics_channels_and_consumers_beyond_the_limit_find_room";

/// Each row of `limits.md` and its test: the module or file, and the test's name or the beginning of it.
const TESTS: &[(&str, &str)] = &[
    ("message size", SIZES),
    ("body of MPUB, IDENTIFY and `/mpub`", SIZES),
    ("headers of a message", "http::headers::bad_headers_are_refused"),
    ("their names and values, and 6 bytes for each", "http::headers::bad_headers_are_refused"),
    ("a header's name", "http::headers::bad_headers_are_refused"),
    ("topic or channel name", SIZES),
    ("each name in IDENTIFY, such as `user_agent`", "limits::memory::overlong_names_are_cut"),
    ("RDY", SIZES),
    ("time for a message", "nsq::delivery::an_unanswered_message_times_out"),
    (
        "timeout that a client may ask for, and the furthest that TOUCH extends one",
        "nsq::delivery::touch_does_not_extend_beyond",
    ),
    ("delay of REQ", "nsq::delivery::a_requeue_delay_beyond_the_limit"),
    ("delay of DPUB and `defer`", SIZES),
    ("how far `at` and `delay` reach in `/publish` and `/nack`", "http::headers::bad_headers_are_refused"),
    (
        "delayed messages of a channel, for REQ",
        "node/core/broker/src/tests/limits.rs::a_message_is_not_put_back_for_later",
    ),
    (
        "delayed messages of a channel, for publishes",
        "node/core/broker/src/tests/limits.rs::deferred_publishes_are_refused",
    ),
    ("client connections", "limits::hostile_clients::connections_beyond_the_limit"),
    ("silence of a client", "limits::hostile_clients::a_client_that_leaves_heartbeats_unanswered"),
    ("silence before the first bytes of the protocol", "limits::documented::a_connection_that_says_nothing"),
    ("a command that has begun, without heartbeats", "limits::documented::a_client_without_heartbeats"),
    ("a command that has begun, with heartbeats", "limits::hostile_clients::half_a_body_and_silence"),
    ("commands received in part, all clients", "limits::documented::unfinished_commands_share_a_budget"),
    ("output waiting for all clients", "limits::documented::slow_consumers_share_a_budget"),
    ("messages waiting for one client to read them", "limits::hostile_clients::a_consumer_that_never_reads"),
    ("responses owed to a client", "limits::hostile_clients::a_publisher_that_does_not_read"),
    (
        "a publish's wait for the [home](ordering.md#a-topics-home) of its topic",
        "mesh::homes::without_a_replica_publishes_are_refused",
    ),
    (
        "topics that the [routes](routes.md) of a message reach",
        "node/core/policy/src/routes/table.rs::a_message_reaches_a_limited",
    ),
    (
        "all copies that routes make of one publish",
        "tests/tests/policies/routes.rs::a_publish_that_would_be_copied",
    ),
    ("publishes on their way to homes", "mesh::homes::publishes_that_wait_for_a_home_are_bounded"),
    ("topics", NUMBERS),
    ("channels of a topic", NUMBERS),
    (
        "priorities or keys that a channel tells apart",
        "node/core/delivery/src/tracks.rs::classes_beyond_the_limit",
    ),
    (
        "gaps in the backlog of a channel with `priority` or `fair`",
        "node/core/delivery/src/queue/tests/sorted.rs::a_channel_that_is_too_scattered",
    ),
    ("consumers of a channel", NUMBERS),
    (
        "messages of a channel that wait behind others of their key",
        "node/core/delivery/src/queue/key_order.rs::one_key_that_is_never_done",
    ),
    ("those of a channel of an `#ephemeral` topic", "policies::key_order::an_ephemeral_topic_looks_less_far"),
    (
        "[keys of `dedupe`](topics-reference.md#which-keys-dedupe-remembers), all topics",
        "node/core/broker/src/tests/keys.rs::the_topic_with_most_keys_is_refused",
    ),
    (
        "messages in line in an `#ephemeral` topic or channel",
        "nsq::queue_lifecycle::an_ephemeral_topic_forgets",
    ),
    ("messages in line in all `#ephemeral` topics", "limits::memory::ephemeral_topics_keep_the_newest"),
    (
        "their messages in flight, requeued or delayed",
        "limits::memory::publishes_are_refused_while_consumers_hold",
    ),
    ("free disk space", "storage::data_directory::a_full_disk_refuses_publishes_and_recovers"),
    (
        "idle `#ephemeral` topics without a channel",
        "node/core/broker/src/tests/ephemeral.rs::idle_topics_without_a_channel",
    ),
    ("memory for recent messages, all topics", "nsq::delivery::a_backlog_larger_than_memory"),
    (
        "memory for retries, replays and waiting keys that were read from disk, all channels",
        "node/core/delivery/src/queue/tests/reads.rs::more_keys_than_runs_fit",
    ),
    (
        "publishes waiting for a sync, all topics",
        "node/core/broker/src/tests/limits.rs::nothing_more_is_read_from_publishers",
    ),
    (
        "seconds over which a replay with a rate is spread",
        "node/core/broker/src/channel/picked.rs::what_would_take_longer",
    ),
    ("a journal file", "storage::durability::a_restart_with_many_segments"),
    ("a TLS handshake", "access::tls::a_client_that_stops_in_the_middle"),
    ("decompressed bytes waiting, each connection", "nsq::compression::a_bomb_costs_no_more"),
    ("a chunk of snappy, uncompressed", "wire/src/compress/tests.rs::what_is_no_snappy_is_refused"),
    ("a body from a client that must AUTH first", "access::auth_servers::strangers_may_not_fill"),
    ("a secret in AUTH", "access::auth_servers::strangers_may_not_fill"),
    ("the file of tokens", "access::token_file::a_node_does_not_start_with_a_mistake"),
    (
        "callers that a node lists for lack of a token",
        "node/core/access/src/auth/tolerated.rs::a_full_list_says_so",
    ),
    ("a JWT", "access::service_accounts::an_invalid_token"),
    ("verified JWTs that a node remembers", "node/core/access/src/auth/jwt/cache.rs::the_cache_is_bounded"),
    ("an issuer's keys", "access::service_accounts::known_keys_outlast"),
    ("an issuer's response", "access::service_accounts::known_keys_outlast"),
    ("an authorisation server's response", "access::auth_servers::an_answer_of_a_megabyte"),
    ("connecting to an authorisation server", "access::auth_servers::of_several_servers"),
    ("waiting for its response", "access::auth_servers::a_server_that_hangs"),
    ("requests to authorisation servers at once", "access::auth_servers::who_hangs_up_leaves_its_place"),
    ("HTTP connections", "limits::documented::one_http_connection_too_many"),
    ("connections of all ports together", "limits::hostile_clients::clients_of_all_listeners_together"),
    ("bodies in memory, all requests", "node/api/http/src/body.rs::the_budget_is_shared_and_given_back"),
    ("responses in memory, all requests", "node/api/http/src/expensive.rs::large_answers_are_refused"),
    ("the head of a request", "node/api/http/src/serve.rs::a_head_that_has_begun"),
    ("a pause in a body", "node/api/http/src/body.rs::a_body_that_stalls"),
    ("a whole body", "node/api/http/src/body.rs::a_body_that_only_trickles"),
    ("a pause in reading the reply", "node/api/http/src/serve.rs::a_reply_that_nobody_reads"),
    ("pulls that wait", "http::pull::waiting_pulls_leave_connections"),
    ("the wait of a pull", "http::pull::bad_requests_say_what_to_write"),
    ("messages in a pull, and receipts in a request", "http::pull::bad_requests_say_what_to_write"),
    ("a lease", "http::pull::bad_requests_say_what_to_write"),
    ("responses to `/read` in the making", "limits::memory::many_readers_at_once_take_turns"),
    ("leases of a channel at one node", "http::pull::pulls_wait_while_too_many"),
    ("channels that a node serves over HTTP", "http::pull::a_channel_too_many_is_refused"),
    (
        "conditions of a command or search; all `!=`, `<` and `>` of one key count as one",
        "cli::comparisons::conditions_are_limited",
    ),
    ("levels of a field in the filter of a live tail", "limits::expensive_requests::a_deep_body_is_searched"),
    ("series of topics and channels in `/metrics`", "monitoring::statsd::metrics_have_the_names"),
    (
        "histories for charts, each queue has up to two",
        "node/ops/watch/src/watch/charts.rs::the_number_of_series",
    ),
    (
        "responses to the web UI that are kept for 2 s",
        "node/api/rest/src/http/ui/data.rs::those_who_ask_the_same",
    ),
    (
        "sessions of the web UI that were ended in the last week",
        "gossip/src/catalogue/sign_outs.rs::sign_outs_are_limited",
    ),
    ("events that wait to be written", "tests/tests/monitoring/events.rs::events_that_are_not_written"),
    ("open pushes", "http::push_budgets::a_pattern_leaves_descriptors"),
    ("bodies that applications have yet to read", "http::push_budgets::an_application_that_reads_nothing"),
    ("a request to the SQS API", "sqs::scripts::sqs_requests_that_no_sdk_sends"),
    ("policies of the mesh, when a queue needs one more", "sqs::scripts::sqs_leaves_room_for_other_policies"),
    ("move tasks of a node", "node/api/sqs/src/task_list.rs::only_tasks_that_are_over_make_room"),
    (
        "responses kept for ReceiveRequestAttemptId",
        "node/api/sqs/src/recent.rs::the_oldest_entries_make_room",
    ),
    (
        "first receives, and used receipts of FIFO queues, that a node remembers",
        "node/api/sqs/src/recent.rs::the_oldest_entries_make_room",
    ),
    ("a frame", "amqp::scripts::bad_input_ends"),
    ("a message with its properties", "amqp::scripts::bad_input_ends"),
    ("channels of a connection", "amqp::scripts::bad_input_ends"),
    (
        "channels of a node, its consumers, and the bindings of its exclusive queues",
        "amqp::scripts::large_limits",
    ),
    ("exclusive queues of a node", "amqp::scripts::one_client_costs"),
    ("a publish to an exclusive queue at another node", "amqp::scripts::one_client_costs"),
    ("unacknowledged messages of a consumer", "amqp::scripts::large_limits"),
    ("time to acknowledge", "amqp::scripts::queues_are_declared"),
    ("unconfirmed publishes of a channel", "amqp::scripts::large_limits"),
    ("a full disk or [quota](quotas.md)", "amqp::scripts::a_full_disk_or_quota"),
    (
        "messages that wait for the exclusive queues of one other node",
        "node/ops/queues/src/router/handover.rs::what_does_not_fit",
    ),
    (
        "nodes whose messages a node keeps copies of",
        "node/mesh/replication/control/src/tests/owners.rs::a_server_too_many",
    ),
    ("absent nodes that one node serves", "gossip/src/catalogue/failovers.rs::owners_beyond_one_note"),
    (
        "new messages waiting for one node that keeps copies",
        "node/core/broker/src/log/outbox/tests.rs::a_replica_that_does_not_keep_up",
    ),
    ("new messages whose copies are not confirmed", "limits::memory::publishers_are_slowed_down"),
    ("nodes whose topics are known", "gossip/src/catalogue/tests/size.rs::a_node_too_many"),
    ("topics and channels that one node announces", "gossip/src/catalogue/tests/size.rs::a_name_too_many"),
    ("names that the mesh knows", "gossip/src/catalogue/tests/size.rs::a_million_names_fit"),
    ("paused topics and channels", "gossip/src/catalogue/orders.rs::pauses_up_to_their_limit"),
    ("policies", "gossip/src/catalogue/policies.rs::a_policy_too_many"),
    ("a policy's pattern, name, value and author", "policies::declarations::a_policy_has_at_most_220_bytes"),
    (
        "earlier values of a default; defaults that have any",
        "gossip/src/catalogue/defaults.rs::earlier_values_are_saved",
    ),
    (
        "pauses, policies, past changes and the last week's retirements that the mesh remembers for absent nodes",
        "gossip/src/catalogue/notes/tests.rs::a_flood_drops_the_same_notes",
    ),
    ("`--broadcast-address`", "node/settings/src/check.rs::what_is_told_to_others"),
    ("nodes to join", "node/mesh/cluster/src/membership/seeds.rs::a_node_too_many_is_joined"),
    ("secrets that a node has", "gossip/src/keyring.rs::a_full_keyring"),
    ("a gossip datagram", "gossip/src/seal/tests.rs::the_largest_datagram_fits"),
    ("links to other nodes", "node/cli/commands/src/daemon/dev/nodes.rs::limits_on_links_are_named"),
    ("links from other nodes", "node/cli/commands/src/daemon/dev/nodes.rs::limits_on_links_are_named"),
    ("TCP connections with other nodes", "mesh::trunks::a_node_that_takes_no_tcp"),
    (
        "buffering sidecars that the mesh lists, for each team",
        "node/ops/watch/src/watch/buffers/table.rs::teams_at_their_limits",
    ),
    ("those of all teams", "node/ops/watch/src/watch/buffers/table.rs::teams_at_their_limits"),
    ("old nsqds that register at a node", "nsq::registration::noise_ends_its_own_connection"),
    ("names that they register", "nsq::registration::an_nsqd_registers_as_many_names"),
    (
        "nsqlookupds to register at (`--lookupd-tcp-address`)",
        "node/settings/src/check.rs::what_is_told_to_others",
    ),
];

#[test]
fn each_limit_of_the_manual_has_a_test() {
    let page = tree::text("node/manual/limits.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let named: Vec<&str> = rows.filter(|what| *what != "what").collect();
    let tested: Vec<&str> = TESTS.iter().map(|(what, _)| *what).collect();
    assert_eq!(named, tested);
    for (what, test) in TESTS {
        let (place, name) = test.rsplit_once("::").expect("a place and a name");
        let file = if place.contains('/') {
            place.to_owned()
        } else {
            format!("tests/tests/{}.rs", place.replace("::", "/"))
        };
        assert!(tree::text(&file).contains(&format!("fn {name}")), "the test of {what:?} is not in {file}");
    }
}

#[test]
fn slow_consumers_share_a_budget_and_the_others_are_served() {
    const BUDGET: u64 = 1 << 20;
    const SLOW: usize = 12;
    let node = Options::new().arg(format!("--max-waiting-output={BUDGET}")).start();
    let mut slow: Vec<Client> = (0..SLOW).map(|at| node.consumer("t", &format!("slow{at}"), 2500)).collect();
    let mut quick = node.consumer("t", "quick", 2500);
    let body = "x".repeat(8 << 10);
    let batch = multi_publish("t", &vec![body.as_str(); 500]);
    let mut producer = node.client();
    let mut most = 0;
    // More than the kernel's buffers hold for each consumer that does not read.
    for _ in 0..10 {
        producer.send(&batch);
        producer.expect_ok();
        quick.finish_messages(500);
        most = most.max(figure(&node, "bruit_waiting_output_bytes"));
    }
    assert!(most >= BUDGET, "only {most} bytes ever waited: the test does not reach the limit");
    // Beyond the budget: what one connection may take at once, and a little for each of the others.
    let bound = BUDGET + (512 << 10) + SLOW as u64 * (32 << 10);
    assert!(most <= bound, "{most} bytes wait, and {bound} are the most");

    // A consumer that reads again gets everything.
    slow[0].finish_messages(5000);
    node.wait_for("t", "slow0", "in_flight_count", 0);
    drop(slow);
    wait::until("nothing waits any more", || figure(&node, "bruit_waiting_output_bytes") == 0);
}

#[test]
fn a_log_that_nobody_reads_stops_neither_clients_nor_http() {
    let node = Options::new().arg("--max-connections=1").start();
    let mut producer = node.client();
    producer.publish("t", "before");
    node.unread(|| {
        // Each change writes a line to the log; together they are more than the pipe holds.
        for _ in 0..1500 {
            assert_eq!(node.http().put("/config/log_level", "info").status, 200);
        }
        node.silent_client().expect_end();
        producer.publish("t", "meanwhile");
    });
    wait::until("the log says that a connection was refused", || {
        node.log().contains("connections refused: 1")
    });
}

#[test]
fn a_connection_that_says_nothing_is_closed_when_it_should_have_opened() {
    let node = Options::new().arg("--opening-timeout=200ms").start();
    node.silent_client().expect_end();
    let mut begun = node.silent_client();
    begun.send(b"  V");
    begun.expect_end();
    let mut opened = node.client();
    wait::pause(Duration::from_millis(400));
    opened.send(command("PUB t", b"x"));
    opened.expect_ok();
}

#[test]
fn a_client_without_heartbeats_has_to_end_the_commands_that_it_begins() {
    let node = Options::new().arg("--command-timeout=300ms").start();
    let silent = || {
        let mut client = node.client();
        client.send(command("IDENTIFY", br#"{"heartbeat_interval":-1}"#));
        client.expect_ok();
        client
    };
    let mut idle = silent();
    let mut stalled = silent();
    stalled.send(b"PUB t\n\0\0\0\x05ab");
    stalled.expect_fatal("E_BAD_MESSAGE PUB failed to read message body");
    let mut in_line = silent();
    in_line.send(b"PUB");
    in_line.expect_end();
    // Between commands, a client may be silent for as long as it likes.
    idle.send(command("PUB t", b"x"));
    idle.expect_ok();
}

#[test]
fn unfinished_commands_share_a_budget() {
    let node = Options::new()
        .arg("--max-msg-size=160KiB")
        .arg("--max-body-size=160KiB")
        .arg("--max-unfinished-input=200KiB")
        .start();
    let mut begun = b"PUB t\n\0\x02\x80\0".to_vec();
    begun.resize(150 << 10, b'x');
    let mut first = node.client();
    first.send(&begun);
    wait::until("the node holds it", || figure(&node, "bruit_unfinished_input_bytes") > 100 << 10);
    let mut second = node.client();
    second.send(&begun);
    second.expect_fatal("E_INVALID too many unfinished commands on this node, try again later");
    first.send(vec![b'x'; (160 << 10) + 10 - begun.len()]);
    first.expect_ok();
}

#[test]
fn one_http_connection_too_many_is_closed() {
    let node = Options::new().arg("--max-http-connections=2").start();
    let http = node.http();
    let held = [http.connect(), http.connect()];
    let mut refused = http.connect();
    let mut answer = Vec::new();
    // The node may also end the connection with a reset.
    let _ = refused.read_to_end(&mut answer);
    assert!(answer.is_empty(), "{answer:?}");
    drop(held);
    wait::until("there is room again", || {
        let reply = http.send_and_end(b"GET /info HTTP/1.0\r\n\r\n");
        reply.starts_with(b"HTTP/1.0 200")
    });
}

#[test]
fn consumers_of_other_nodes_take_no_connection() {
    let mut mesh = Mesh::start_with(1, &Options::new().arg("--max-connections=2"));
    mesh.push(Options::new().join(&mesh[0]).start());
    mesh.wait_until_whole();
    let channels = ["a", "b", "c"];
    mesh[0].http().post_ok("/topic/create?topic=t", "");
    let mut relayed = channels.map(|channel| mesh[1].consumer("t", channel, 1));
    for channel in channels {
        mesh[1].wait_for_links("t", channel, 1);
    }
    let mut own = [mesh[0].client(), mesh[0].client()];
    own[0].publish("t", "x");
    own[1].publish("t", "y");
    mesh[0].silent_client().expect_end();
    relayed.iter_mut().for_each(|consumer| consumer.collect(["x", "y"]));
}

#[test]
fn what_is_refused_for_its_size_is_taken_when_it_is_smaller() {
    let node = Options::new()
        .arg("--max-msg-size=100")
        .arg("--max-body-size=200")
        .arg("--max-rdy-count=10")
        .arg("--max-defer-timeout=1s")
        .start();
    let (message, name) = ("x".repeat(101), "n".repeat(65));
    let fits = [command("PUB t", &[b'x'; 100]), multi_publish("t", &["x".repeat(94), "x".repeat(94)])];
    let fits =
        fits.into_iter().chain([command(&format!("PUB {}", &name[1..]), b"x"), command("DPUB t 1000", b"x")]);
    let refused = [
        (command("PUB t", message.as_bytes()), "E_BAD_MESSAGE PUB message too big 101 > 100".to_owned()),
        (
            multi_publish("t", &["x".repeat(95), "x".repeat(94)]),
            "E_BAD_BODY MPUB body too big 201 > 200".to_owned(),
        ),
        (
            command(&format!("PUB {name}"), b"x"),
            format!("E_BAD_TOPIC PUB topic name \"{name}\" is not valid"),
        ),
        (command("DPUB t 1001", b"x"), "E_INVALID DPUB timeout 1001 out of range 0-1000".to_owned()),
    ];
    for (fits, (refused, error)) in fits.zip(refused) {
        let mut client = node.client();
        client.send(refused);
        client.expect_fatal(&error);
        let mut client = node.client();
        client.send(fits);
        client.expect_ok();
    }
    let mut greedy = node.consumer("t", "c", 11);
    greedy.expect_fatal("E_INVALID RDY count 11 out of range 0-10");
    assert_eq!(node.consumer("t", "c", 10).finish_messages(4).len(), 4);
    let http = node.http();
    for (target, body, status) in [
        ("/pub?topic=t", "x".repeat(101), 413),
        ("/pub?topic=t", "x".repeat(100), 200),
        ("/mpub?topic=t", "x\n".repeat(101), 413),
        ("/mpub?topic=t", "x\n".repeat(100), 200),
        ("/pub?topic=t&defer=1001", "x".to_owned(), 400),
        ("/pub?topic=t&defer=1000", "x".to_owned(), 200),
    ] {
        assert_eq!(http.post(target, &body).outcome().0, status, "{target} {}", body.len());
    }
}
