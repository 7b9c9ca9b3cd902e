//! Whether the user's program has done the work of each message once. Pure.

use std::collections::BTreeSet;

use bruit_wire::human::counted;

use crate::{ledger::Messages, report::Report};

impl Report {
    /// Compare the work that the program has logged with the messages that it has finished.
    pub(super) fn judge_work(&mut self, queue: &str, ids: &[&str], messages: &Messages) {
        if let Some(id) = ids.iter().find(|id| !messages.contains_key(id.as_bytes())) {
            let finding = format!(
                "CHAOS_DONE_FILE has the line \"{queue} {id}\", which is not \"topic/channel ID\" of a delivered message"
            );
            return self.fail("work", &finding);
        }
        let mut once = BTreeSet::new();
        let twice = BTreeSet::from_iter(ids.iter().map(|id| id.as_bytes()).filter(|id| !once.insert(*id)));
        // A retried publish has a new id, and a consumer may rightly skip it.
        let worked = BTreeSet::from_iter(once.iter().map(|id| messages[*id].body));
        let skipped = messages.iter().filter(|(_, it)| it.finished.is_some() && !worked.contains(&it.body));
        let skipped = BTreeSet::from_iter(skipped.map(|(id, _)| &id[..]));
        for (ids, what) in [(twice, "worked on twice"), (skipped, "finished without the work being done")] {
            if let Some(first) = ids.first() {
                let (many, first) = (counted(ids.len() as u64, "message"), String::from_utf8_lossy(first));
                self.fail("work", &format!("{queue}: {many} {what}, such as {first}"));
            }
        }
    }
}
