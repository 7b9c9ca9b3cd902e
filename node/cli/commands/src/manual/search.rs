//! Finds pages of the manual by the words that people use. Pure.

use std::collections::BTreeSet;

use super::pages::{PAGES, Page};

/// Most sections that a search lists.
const HITS_MAX: usize = 20;

/// What the subjects of pages are called elsewhere.
const SYNONYMS: [(&str, &str); 30] = [
    ("changes", "purge, create queue, delete queue"),
    ("choosing", "kafka, rabbitmq, redis, amqp, comparison"),
    ("concepts", "consumer group, pub sub, pubsub, fan out, fanout, glossary"),
    ("dead-letters", "dlq, dlx, dead letter queue, deadletter, poison message, redrive"),
    ("event-log", "audit, audit log"),
    ("filtering", "filter, selector"),
    ("guarantees", "at least once, data loss, known issues"),
    ("headers", "tracing, opentelemetry, metadata"),
    ("history", "retention, ttl, expiry, expiration, rewind"),
    ("installing", "install, docker"),
    ("kubernetes", "k8s, helm"),
    ("mesh", "cluster, clustering, firewall, split brain"),
    ("metrics", "prometheus, grafana, alerting, observability"),
    ("operating", "decommission, scale down, remove node"),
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
    (
        "security",
        "tls, mtls, ssl, auth, authentication, authorization, authorisation, acl, rbac, permission, user",
    ),
    ("tutorial", "quickstart, quick start, getting started, go, golang"),
    ("typescript", "javascript, nodejs, js"),
    ("upgrading", "upgrade, downgrade, rollback"),
];

/// A section of a page.
pub(super) struct Hit {
    pub(super) page: &'static Page,
    pub(super) heading: &'static str,
}

/// The page with such a name or synonym. Otherwise those that one of the words names, and the sections that have all words in
/// their heading, or else in their text.
pub(super) fn search(query: &str) -> Vec<Hit> {
    let wanted = words(query);
    if wanted.is_empty() {
        return Vec::new();
    }
    if let Some(hit) = named(&wanted) {
        return vec![hit];
    }

    let has_all = |text: &str| {
        let present = words(text);
        wanted.iter().all(|word| present.iter().any(|other| other.starts_with(word)))
    };
    let mut found = Vec::from_iter(PAGES.iter().flat_map(sections).filter(|(_, text)| has_all(text)));
    if found.iter().any(|(hit, _)| has_all(hit.heading)) {
        found.retain(|(hit, _)| has_all(hit.heading));
    }

    let mut hits = Vec::from_iter(wanted.chunks(1).filter_map(named));
    hits.extend(found.into_iter().map(|(hit, _)| hit));
    let mut seen = BTreeSet::new();
    hits.retain(|hit| seen.insert((hit.page.name, hit.heading)));
    hits.truncate(HITS_MAX);
    hits
}

/// The beginning of the page that has these words as its name, or as a synonym.
fn named(wanted: &[String]) -> Option<Hit> {
    let is_named = |page: &&Page| {
        let synonyms =
            SYNONYMS.iter().filter(|(name, _)| *name == page.name).flat_map(|(_, all)| all.split(','));
        synonyms.chain([page.name]).any(|name| words(name) == wanted)
    };
    sections(PAGES.iter().find(is_named)?).into_iter().map(|(hit, _)| hit).next()
}

/// In lower case and in the singular, as far as the ending tells.
fn words(text: &str) -> Vec<String> {
    let singular = |word: &str| match (word.strip_suffix("ies"), word.strip_suffix('s')) {
        (Some(stem), _) => format!("{stem}y"),
        (_, Some(stem)) if stem.len() > 2 => stem.to_owned(),
        _ => word.to_owned(),
    };
    text.to_lowercase()
        .split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.is_empty())
        .map(singular)
        .collect()
}

/// Each section with its text, the heading included.
fn sections(page: &'static Page) -> Vec<(Hit, String)> {
    let mut sections = Vec::new();
    let mut is_code = false;
    for line in page.text.lines() {
        is_code ^= line.starts_with("```");
        if !is_code && line.starts_with('#') {
            sections.push((Hit { page, heading: line.trim_start_matches(['#', ' ']) }, String::new()));
        }
        if let Some((_, text)) = sections.last_mut() {
            text.extend([line, "\n"]);
        }
    }
    sections
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pages(query: &str) -> Vec<&'static str> {
        search(query).iter().map(|hit| hit.page.name).collect()
    }

    #[test]
    fn every_synonym_leads_to_its_page() {
        for (page, synonyms) in SYNONYMS {
            synonyms.split(',').for_each(|synonym| assert_eq!(pages(synonym), [page], "{synonym}"));
        }
    }

    #[test]
    fn names_come_before_headings_and_headings_before_text() {
        assert_eq!(
            [pages("Rate limit"), pages("retry"), pages("DLQs")],
            [["rate-limits"], ["retries"], ["dead-letters"]]
        );
        assert_eq!(pages("known weakness")[0], "guarantees");
        assert_eq!(pages("quorum cluster")[..2], ["replication", "mesh"]);
        assert!(pages("E_REQ_FAILED").contains(&"limits"));
        assert!(pages("xyzzy").is_empty() && pages("?").is_empty());
    }
}
