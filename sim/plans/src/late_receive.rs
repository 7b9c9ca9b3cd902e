//! Which receives of the user's program outlast the leases of the jobs that it already holds. Pure.

use std::time::Duration;

use crate::{ledger::Ledger, outside::Ending};

impl Ledger {
    /// The program asks a `topic/channel` for more messages. Return the leases that are to end before a node hears of that.
    pub fn outlasted_leases(&mut self, queue: &str) -> Vec<Ending> {
        let outside = &mut self.outside;
        let Some(workload) = outside.workloads.get(queue) else { return Vec::new() };
        let leases = outside.leases.iter().filter(|(_, of)| *of == queue);
        let held = leases.filter_map(|(receipt, _)| Some((receipt, *self.receipts.get(receipt)?)));
        let new_jobs = Vec::from_iter(held.filter(|(_, id)| workload.open.contains_key(id)));
        if new_jobs.is_empty() {
            return Vec::new();
        }

        outside.timing.asked_ahead.insert(queue.to_owned());
        if !outside.timing.receives_to_delay.remove(queue) {
            return Vec::new();
        }
        outside.timing.outlasted.extend(new_jobs.iter().map(|(_, id)| *id));
        let end = |receipt: &String| Ending {
            receipt: receipt.clone(),
            queue: queue.to_owned(),
            delay: Duration::ZERO,
        };
        new_jobs.into_iter().map(|(receipt, _)| end(receipt)).collect()
    }
}

#[cfg(test)]
mod tests {
    use crate::{scene::Scene, timing::Moment};

    const BILLING: &str = "orders/billing";

    #[test]
    fn a_receive_is_late_only_if_a_job_comes_again_that_the_program_still_holds() {
        for is_held in [false, true] {
            let mut scene = Scene::new("");
            scene.ledger.outside.timing.receives_to_delay.insert(BILLING.to_owned());
            assert!(scene.ledger.outlasted_leases(BILLING).is_empty());

            let (id, _) = scene.deliver(BILLING, "a");
            scene.ledger.receipts.insert("r".to_owned(), id);
            scene.ledger.outside.note_lease(BILLING, "r", 0);
            assert_eq!([(); 2].map(|()| scene.ledger.outlasted_leases(BILLING).len()), [1, 0]);

            if !is_held {
                scene.finish(BILLING, "a");
            }
            scene.deliver(BILLING, "a");
            assert_eq!(scene.ledger.outside.timing.made.contains(&Moment::LateReceive), is_held);
        }
    }
}
