//! Lets the jobs that end at the same moment share one request for their acks. None waits for a job that still runs.

use std::{collections::BTreeMap, sync::Arc};

use bruit_env::Rising;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::task::yield_now;

use super::BATCH_MAX;
use crate::job::Job;

/// The digits of an id that tell which node stores the message.
const NODE_DIGITS: usize = 4;

/// The groups whose requests have yet to begin, one for each node. An ack waits for a node that has just died, and must not hold up
/// those of other nodes' messages.
#[derive(Default)]
pub(super) struct AckGroups(Mutex<BTreeMap<String, Group>>);

#[derive(Default)]
struct Group {
    jobs: Vec<Job>,
    /// 1 once its request has ended.
    ended: Arc<Rising>,
}

impl AckGroups {
    /// Finish a job, and wait until its request has ended. The first of a group sends that, so none may be cancelled alone.
    pub(super) async fn ack(&self, job: &Job) {
        let node = job.id().get(..NODE_DIGITS).unwrap_or_default();
        let (is_first, ended) = {
            let mut groups = self.0.lock();
            let group = groups.entry(node.to_owned()).or_default();
            group.jobs.push(job.clone());
            (group.jobs.len() == 1, Arc::clone(&group.ended))
        };
        if is_first {
            // The others that are ready join meanwhile.
            yield_now().await;
            let jobs = self.0.lock().remove(node).unwrap_or_default().jobs;
            join_all(jobs.chunks(BATCH_MAX).map(|jobs| Job::ack_all(jobs.to_vec()))).await;
            ended.raise(1);
        }
        ended.reaches(1).await;
    }
}
