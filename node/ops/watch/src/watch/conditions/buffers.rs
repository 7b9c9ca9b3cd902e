//! The condition that buffering sidecars report, and get their messages into the mesh.

use std::{cmp::Reverse, collections::BTreeMap};

use bruit_wire::human::{bytes, counted, span};

use super::Outcome;
use crate::watch::{
    buffer_row::{BufferRow, BufferState, Contents},
    findings::{Finding, Severity},
    snapshot::Snapshot,
};

/// Most findings for one team and state. A broken line silences a whole fleet.
const NAMED_MAX: usize = 10;

pub(super) fn forwarding(mesh: &Snapshot, outcome: &mut Outcome) {
    let mut groups: BTreeMap<_, Vec<&BufferRow>> = BTreeMap::new();
    for row in mesh.nodes.iter().flat_map(|node| &node.buffers) {
        // It may only be restarting.
        let is_brief = row.state == BufferState::Stopped && row.ago_ms < outcome.patience_ms;
        groups.entry((&row.owner, row.state, is_brief)).or_default().push(row);
    }

    for ((.., is_brief), mut rows) in groups {
        rows.sort_by_key(|row| Reverse(row.contents.waiting));
        let mut findings = Vec::from_iter(rows.iter().take(NAMED_MAX).map(|row| finding(row)));
        if let (Some(last), more @ 1..) = (findings.last_mut(), rows.len().saturating_sub(NAMED_MAX)) {
            last.says += &format!(" The web UI lists {more} more like it under Clients.");
        }
        if is_brief { &mut outcome.pending } else { &mut outcome.findings }.extend(findings);
    }
}

fn finding(row: &BufferRow) -> Finding {
    let Contents { waiting, bytes: used, limit_bytes, oldest_ms, dead_letters, refusal, damaged } =
        &row.contents;
    let dead = counted(*dead_letters, "dead letter");
    let held = match (waiting, dead_letters) {
        (_, 0) => counted(*waiting, "message"),
        (0, _) => dead,
        _ => format!("{} and {dead}", counted(*waiting, "message")),
    };
    let says = match row.state {
        BufferState::Stopped if *damaged => {
            format!("has stopped with {held} in its buffer, which is damaged. Start it again.")
        }
        BufferState::Stopped => format!("has stopped with {held} in its buffer. Start it again."),
        BufferState::Silent => {
            format!("is silent: it is cut off or down, or its token is refused. Its buffer last had {held}.")
        }
        BufferState::Damaged => format!("may have lost messages: {}.", refusal.trim_end_matches('.')),
        BufferState::Refused => {
            format!("is refused, with {held} in its buffer: {}.", refusal.trim_end_matches('.'))
        }
        BufferState::Behind => {
            let (lag, used, limit) = (span(*oldest_ms), bytes(*used), bytes(*limit_bytes));
            format!("is {lag} behind, with {held} in its buffer: {used} of {limit}.")
        }
        _ => format!("has {held} in its buffer. Run `bruit dead --buffer` on that host."),
    };
    let is_stuck = matches!(row.state, BufferState::Stopped | BufferState::Damaged | BufferState::Refused);
    let team = row.owner.identity().map(|it| format!(" ({it})")).unwrap_or_default();
    Finding {
        severity: if is_stuck { Severity::Bad } else { Severity::Warn },
        kind: format!("buffer_{}", row.state.name()),
        at: vec!["clients".to_owned(), row.id.clone()],
        what: format!("sidecar {}{team}", row.name),
        says,
        for_ms: row.state.is_away().then_some(row.ago_ms),
        dismissible: row.state.is_away(),
        ..Finding::default()
    }
}
