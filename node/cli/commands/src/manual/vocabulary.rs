//! The words that people ask with, and the terms that a search compares. Pure.

use rust_stemmers::{Algorithm, Stemmer};

/// What the subjects of pages are called elsewhere.
pub(super) const SUBJECTS: &[(&str, &str)] = &[
    ("changes", "purge, create queue, delete queue"),
    ("choosing", "kafka, rabbitmq, redis, amqp, comparison"),
    (
        "concepts",
        "consumer group, pub sub, pubsub, fan out, fanout, glossary, topic and a channel, topics and channels",
    ),
    (
        "dead-letters",
        "dlq, dlx, dead letter queue, deadletter, poison message, redrive, failed job, failed message, failed task, keep failing, too many times",
    ),
    ("event-log", "audit, audit log"),
    ("filtering", "filter, selector"),
    ("guarantees", "at least once, data loss, known issues"),
    ("headers", "tracing, opentelemetry, metadata"),
    ("history", "retention, ttl, expiry, expiration, rewind, replay messages, messages again, reprocess"),
    ("installing", "install, docker"),
    ("kubernetes", "k8s, helm"),
    ("limits", "message size, biggest message, largest message"),
    ("memory", "ram, oom, out of memory"),
    ("mesh", "cluster, firewall, split brain, network split"),
    ("metrics", "prometheus, grafana, alerting, observability"),
    ("operating", "decommission, scale down, remove node, dead node, dead server, node died, server died"),
    ("ordering", "order, fifo, dedupe, dedup, deduplication, duplicates, idempotency, partition key"),
    ("policies", "declare"),
    ("pull", "worker, ack, nack, long polling"),
    ("push", "webhook"),
    ("quotas", "multi tenancy, tenant, vhost, noisy neighbour, noisy neighbor"),
    ("rate-limits", "rate limiting, throttle, priority, priority queue, max length, qos"),
    ("reading", "offset, stream, event sourcing"),
    ("recipes", "cron, rpc, sse, websocket, hpa, exactly once"),
    ("replication", "ha, high availability, quorum, fsync, persistence, publisher confirms"),
    ("retries", "backoff, redelivery, visibility timeout"),
    ("routes", "exchange, binding, routing key"),
    ("scheduling", "schedule, delay, delayed message, defer"),
    ("security", "tls, mtls, ssl, auth, authentication, authorization, authorisation, acl, rbac, user"),
    ("tutorial", "quickstart, quick start, getting started, go, golang"),
    ("typescript", "javascript, nodejs, js"),
    ("sqs", "aws, amazon, boto3"),
    ("troubleshooting", "not working, stuck, debug"),
    ("ui", "dashboard, gui"),
    ("upgrading", "upgrade, downgrade, rollback"),
];

/// Those of them that mean the page only if they are the whole question.
pub(super) const AMBIGUOUS: [&str; 6] = ["cluster", "go", "node died", "server died", "user", "worker"];

/// Words that people use, and what the manual says for them.
const SYNONYMS: &[(&str, &str)] = &[
    ("abort", "cancel"),
    ("add", "join"),
    ("app service", "application program"),
    ("behind lag grow pile", "backlog"),
    ("big bigger biggest large larger largest huge", "size max"),
    ("boto3 aws", "sqs"),
    ("box machine server instance broker vm", "node host"),
    ("cluster", "mesh"),
    ("config configure option", "setting"),
    ("copy", "replica"),
    ("customer", "tenant key"),
    ("dashboard gui console", "ui"),
    ("datacenter dc az", "region zone"),
    ("die outage", "crash dead down"),
    ("discard throw", "drop"),
    ("downtime", "rolling"),
    ("duplicate twice double", "duplicate twice dedupe repeat"),
    ("encrypt ssl https", "tls"),
    ("enqueue send submit produce", "publish"),
    ("env", "environment"),
    ("erase remove clear wipe flush purge", "delete empty"),
    ("fast performance speed", "throughput latency"),
    ("fill", "full"),
    ("hang stuck freeze", "hang hung stuck stall"),
    ("hog starve", "fair"),
    ("inspect browse view look", "peek"),
    ("job task event", "message job"),
    ("keep kept", "keep kept retention"),
    ("later future postpone", "delay schedule"),
    ("locally laptop development", "dev"),
    ("login password credential", "token"),
    ("lose lost loss disappear vanish", "lose lost loss missing"),
    ("lot bulk", "batch"),
    ("max maximum", "max maximum limit"),
    ("monitor", "metrics alert"),
    ("night nightly daily hourly weekly periodic", "recurring cron"),
    ("old stale", "expire"),
    ("parallel simultaneously", "concurrency"),
    ("payload", "body message"),
    ("percent", "progress"),
    ("postgres mysql sql db", "database postgresql"),
    ("queue", "channel topic"),
    ("ram oom", "memory"),
    ("reboot", "restart"),
    ("reprocess rerun resend", "replay redrive"),
    ("scale autoscale", "scale autoscale keda"),
    ("split netsplit", "partition"),
    ("unique", "dedupe"),
    ("update version", "upgrade release"),
    ("urgent important", "priority"),
    ("var", "variable"),
    ("wildcard", "pattern"),
    ("worker subscriber consumer", "worker consumer"),
];

/// The same for phrases, whose words say little one by one.
pub(super) const PHRASES: &[(&str, &str)] = &[
    ("a second, per second, a minute, per minute, per hour", "rate throughput"),
    ("at once, at a time, same time", "concurrency"),
    ("back up", "backup"),
    ("each other", "join"),
    ("give up, put back, retry all", "redrive dlq"),
    ("long running, takes long, too long, job takes, task takes, another worker", "long-running lease"),
    ("minutes from now, hours from now, in an hour, specific time", "delay defer"),
    ("own copy, every consumer, all consumers, every service, multiple services", "fan-out"),
    ("read again, messages again, from the beginning", "replay"),
    ("return value", "result"),
    ("shut down, before stopping, before exiting", "shutdown"),
];

/// Pages that go over many subjects again, for one kind of reader, with the words by which such a reader is known.
pub(super) const SPECIAL_PAGES: &[(&str, &str)] = &[
    ("buffering", "buffer sidecar offline edge cut disconnected"),
    ("chaos", "chaos test fault plan survive"),
    ("django", "django"),
    ("kubernetes", "kubernetes k8s helm pod chart istio linkerd"),
    ("plans", "chaos simulate fault plan"),
    ("protocol", "protocol nsq wire tcp"),
    ("reports", "chaos simulate report"),
    ("rust", "rust tokio crate cargo"),
    ("sidecars", "sidecar"),
    ("simulating", "simulate predict deterministic"),
    ("sqs", "sqs"),
    ("upgrading", "upgrade downgrade update version release rollback roll 0"),
];

/// Words that make a question, and say nothing of its subject.
const STOP_WORDS: &str = "\
    a about actually after all almost already also am an and another any anything are aren as at be because been before \
    being between bruit bunch but by can cannot could d did didn do does doesn doing don during each else ever \
    everything for from get gets getting go goes got had halfway happen happens has have how hundred i if in instead \
    into is isn it its just let like ll m make many me much my need now of on one onto or our out please possible re \
    really right s should so some somehow someone something still such support supported sure t ten than that the their \
    them then there these they thing things this those through to today too under us use using ve very want was way we \
    went were what whats when where whether which while who why will with without won would yesterday you your";

/// The stem of a word, a whole name such as `max-attempts`, or two of those with a space between.
pub(super) type Term = String;

/// The words of a text, in lower case. A name such as `max_attempts` gives its parts.
pub(super) fn words(text: &str) -> Vec<String> {
    text.split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.is_empty())
        .map(str::to_lowercase)
        .collect()
}

/// The names of several words in a text, as of flags, keys and errors. `_` and `-` count as the same.
pub(super) fn names(text: &str) -> impl Iterator<Item = Term> {
    let tokens = text.split(|c: char| !c.is_alphanumeric() && c != '_' && c != '-');
    let parted = tokens.filter(|token| token.contains(['_', '-'])).map(words);
    parted.filter(|parts| parts.len() > 1).map(|parts| parts.join("-"))
}

pub(super) fn stem(word: &str) -> Term {
    let stem = Stemmer::create(Algorithm::English).stem(word);
    // The stemmer leaves the plural of an abbreviation without vowels, such as "DLQs".
    stem.strip_suffix('s')
        .filter(|rest| rest.len() > 2 && !rest.contains(['a', 'e', 'i', 'o', 'u']))
        .unwrap_or(&stem)
        .to_owned()
}

pub(super) fn stems(text: &str) -> Vec<Term> {
    words(text).iter().map(|word| stem(word)).collect()
}

pub(super) fn stop_words() -> impl Iterator<Item = &'static str> {
    STOP_WORDS.split(' ')
}

/// The manual's terms for what somebody has typed.
pub(super) fn synonyms(term: &Term) -> impl Iterator<Item = Term> {
    SYNONYMS
        .iter()
        .filter(move |(typed, _)| stems(typed).contains(term))
        .flat_map(|(_, ours)| stems(ours))
        .filter(move |ours| ours != term)
}
