//! The condition that topics have room: no quota is nearly used up, nor the memory for keys of `dedupe`, and no full channel keeps refusing publishes.

use std::{cmp::Reverse, collections::BTreeSet};

use bruit_broker::{KeyUsage, QuotaUsage};
use bruit_wire::human::counted;

use super::Outcome;
use crate::watch::{
    findings::{Finding, Severity},
    snapshot::{NodeRow, Snapshot},
};

/// Each quota and channel is named once, with the node on which it is worst.
pub(super) fn left(mesh: &Snapshot, outcome: &mut Outcome) {
    let mut quotas = Vec::new();
    let mut channels = Vec::new();
    for node in mesh.answering() {
        quotas.extend(node.figures.tight_quotas.iter().map(|quota| (quota, &node.host)));
        channels.extend(&node.figures.full_channels);
        outcome.findings.extend(node.figures.tight_keys.as_ref().map(|usage| of_keys(usage, node)));
    }

    quotas.sort_by_key(|(quota, _)| Reverse((quota.refusing, quota.unfinished)));
    let mut named = BTreeSet::new();
    quotas.retain(|(quota, _)| named.insert(&quota.pattern));
    outcome.findings.extend(quotas.into_iter().filter_map(|(quota, host)| of_quota(quota, host)));

    channels.sort_by_key(|(topic, channel, for_ms)| (topic, channel, Reverse(for_ms)));
    channels.dedup_by_key(|(topic, channel, _)| (topic, channel));
    for (topic, channel, for_ms) in channels {
        // A channel that is full now and then only slows its publishers down, as it should.
        outcome.lapse(Finding {
            severity: Severity::Bad,
            kind: "full".to_owned(),
            at: vec!["topics".to_owned(), topic.clone(), channel.clone()],
            what: format!("{topic} / {channel}"),
            says: format!("is full, so {topic} refuses publishes. Consume it, or raise its max-depth."),
            for_ms: Some(*for_ms),
            ..Finding::default()
        });
    }
}

fn of_keys(KeyUsage { keys, limit, largest }: &KeyUsage, node: &NodeRow) -> Finding {
    // At the limit, each key that expires lets one publish through.
    let (severity, kind, then) = match *keys >= limit - limit / 100 {
        true => (Severity::Bad, "dedupe_full", "Publishes are refused until some expire"),
        false => (Severity::Warn, "dedupe_low", "Publishes will be refused then"),
    };
    let most = largest.as_ref().map(|topic| format!(", most of them in {topic}")).unwrap_or_default();
    let (keys, limit) = (counted(*keys as u64, "key"), counted(*limit as u64, "key"));
    let says = format!(
        "remembers {keys} for dedupe{most}, and is full at {limit}. {then}: shorten the window, or raise --max-memory."
    );
    node.finding(severity, kind, says, None)
}

fn of_quota(quota: &QuotaUsage, host: &str) -> Option<Finding> {
    let topic = quota.largest.as_ref()?.to_string();
    let (severity, kind, then) = match quota.refusing {
        true => (
            Severity::Bad,
            "quota_full",
            "Publishes are refused: consume or delete messages, or have it raised.",
        ),
        false => (Severity::Warn, "quota_low", "Publishes are refused once unfinished messages fill it."),
    };
    let pattern = &quota.pattern;
    let says =
        format!("takes most of the quota {pattern}, which is at {}% on {host}. {then}", quota.percent());
    let at = vec!["topics".to_owned(), topic.clone()];
    Some(Finding { severity, kind: kind.to_owned(), at, what: topic, says, ..Finding::default() })
}
