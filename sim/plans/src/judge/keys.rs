//! A worker over AMQP is told no ids, so its log names messages by their keys. This finds the ids. Pure.

use std::collections::BTreeMap;

use super::{
    Run, jobs,
    work::{Log, Work},
};
use crate::{id::short_id, ledger::Delivered, outside::Via};

impl<'a> Log<'a> {
    /// Put ids in the place of keys. A word that is no key stays as it is.
    pub(super) fn resolve_keys(&mut self, run: &Run<'a>) {
        let consumed = &run.ledger.outside.consumed;
        for (queue, work) in
            self.work.iter_mut().filter(|(queue, _)| consumed.get(**queue) == Some(&Via::Amqp))
        {
            for (key, chances) in chances(run, queue) {
                if let Some(lines) = work.remove(key.as_bytes()) {
                    share_out(work, &chances, lines);
                }
            }
        }
    }
}

/// By key: a message for each of its deliveries to the program. A key may be that of several jobs, so each job that was finished
/// comes once before any comes again.
fn chances<'a>(run: &Run<'a>, queue: &str) -> BTreeMap<&'a str, Vec<&'a Delivered>> {
    let mut ranked = BTreeMap::<&str, Vec<_>>::new();
    for job in jobs::of(run, queue) {
        let is_open = job.iter().all(|it| it.finished.is_none());
        let deliveries =
            job.iter().flat_map(|message| jobs::deliveries(message).map(|step| (*message, step.place)));
        for (number, (message, place)) in deliveries.enumerate() {
            if let Some(key) = &message.key {
                ranked.entry(short_id(key)).or_default().push(((number > 0, is_open, place), message));
            }
        }
    }
    let in_order = |(key, mut all): (&'a str, Vec<(_, &'a Delivered)>)| {
        all.sort_by_key(|(rank, _)| *rank);
        (key, all.into_iter().map(|(_, message)| message).collect())
    };
    ranked.into_iter().map(in_order).collect()
}

/// `lines` is 0 if all say `idempotent`.
fn share_out<'a>(work: &mut Work<'a>, chances: &[&'a Delivered], lines: usize) {
    work.extend(chances.first().map(|first| (&first.id[..], 0)));
    for message in chances.iter().cycle().take(lines) {
        *work.entry(&message.id[..]).or_default() += 1;
    }
}
