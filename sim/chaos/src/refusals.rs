//! Tells the refusals that a producer of the plan has to wait out from those that it will never get past. Pure.
//!
//! A producer retries until it gets `OK`. So one message that cannot pass ends the load, and the rest of the run tests nothing.

use std::collections::{BTreeMap, BTreeSet};

use bruit_client::response;
use bruit_wire::refusal::{Code, Refusal};
use bytes::Bytes;
use http::Response;

use crate::plan::{Plan, Producer, SQS_CHANNEL};

/// A response that is not `OK`, as opposed to none.
#[derive(Debug, thiserror::Error)]
#[error("{sentence}")]
pub(crate) struct Refused {
    code: Code,
    /// Whether it is about the size or content of what was sent, which no retry changes.
    is_about_message: bool,
    sentence: String,
    /// The number of the message, if it was sent alone.
    number: Option<usize>,
}

impl Refused {
    fn new(code: Code, sentence: String) -> Self {
        let is_about_message =
            matches!(code, Code::MessageTooLarge | Code::BodyTooLarge | Code::TooManyCopies);
        Self { code, is_about_message, sentence, number: None }
    }

    pub(crate) fn of_frame(frame: &[u8]) -> Self {
        let sentence = String::from_utf8_lossy(frame).into_owned();
        Self::new(Refusal::of_frame(&sentence).code, sentence)
    }

    pub(crate) fn of_response(answer: Response<Vec<u8>>, number: usize) -> Self {
        let answer = answer.map(Bytes::from);
        let code = response::refusal(&answer).map_or(Code::Other, |it| it.code);
        let hint = answer.headers().get("x-bruit-hint").and_then(|hint| hint.to_str().ok());
        let hint = hint.map(|hint| format!(": {hint}")).unwrap_or_default();

        let mut refused =
            Self::new(code, format!("{} {}{hint}", answer.status().as_u16(), response::message(&answer)));
        refused.is_about_message |= response::sqs_code(&answer) == Some("InvalidMessageContents");
        Self { number: Some(number), ..refused }
    }
}

/// One attempt to publish some messages.
pub(crate) struct Attempt<'a> {
    pub(crate) node: usize,
    pub(crate) numbers: &'a [usize],
    pub(crate) bodies: &'a [Vec<u8>],
    /// Whether it has ended before the first fault, which therefore cannot be the cause of a refusal.
    pub(crate) is_before_faults: bool,
}

impl Attempt<'_> {
    /// The number of the message that is refused, and the problem in words.
    fn blame(&self, plan: &Plan, producer: &Producer, refused: &Refused) -> (usize, String) {
        // An error frame does not say which message of an MPUB it means.
        let largest = self.numbers.iter().zip(self.bodies).rev().max_by_key(|(_, body)| body.len());
        let largest = largest.filter(|_| refused.code == Code::MessageTooLarge).map(|(number, _)| *number);
        let culprit = refused.number.or(largest);
        let number = culprit.unwrap_or(self.numbers[0]);

        let what = producer.name_batch(number, if culprit.is_some() { 1 } else { self.numbers.len() });
        let who = if producer.is_behind_sidecar() { "its sidecar" } else { &plan.nodes[self.node].0 };
        (number, format!("{} cannot publish {what}: {who} responds {:?}", producer.name, refused.sentence))
    }
}

/// What one producer has been told.
#[derive(Default)]
pub(crate) struct Refusals {
    /// The nodes that will never take a message, by its number.
    rejecting: BTreeMap<usize, BTreeSet<usize>>,
    /// The problems of the messages that pass only if the mesh changes.
    stuck: BTreeMap<usize, String>,
    has_published: bool,
}

impl Refusals {
    pub(crate) fn note_accepted(&mut self, numbers: &[usize]) {
        self.has_published = true;
        self.rejecting.retain(|number, _| !numbers.contains(number));
        self.stuck.retain(|number, _| self.rejecting.contains_key(number));
    }

    /// Fails if the producer cannot go on, whatever happens in the rest of the run.
    pub(crate) fn note_refused(
        &mut self,
        plan: &Plan,
        producer: &Producer,
        attempt: &Attempt<'_>,
        refused: &Refused,
    ) -> Result<(), String> {
        let (number, problem) = attempt.blame(plan, producer, refused);
        let is_invalid = attempt.is_before_faults && matches!(refused.code, Code::Invalid | Code::Forbidden);
        if !refused.is_about_message && !is_invalid {
            // A plan may well be about a queue or a disk that is full from the start.
            let is_full = matches!(refused.code, Code::Full | Code::DiskFull);
            // Or about an SQS queue that only a fault creates.
            let is_yet_to_come = refused.code == Code::NotFound
                && !plan.begins_with(&format!("{}/{SQS_CHANNEL}", producer.topic));
            if attempt.is_before_faults && !self.has_published && !is_full && !is_yet_to_come {
                self.stuck.insert(number, problem);
            }
            return Ok(());
        }

        let rejecting = self.rejecting.entry(number).or_default();
        rejecting.insert(attempt.node);
        let would_reject = |node| rejecting.iter().any(|other| is_as_strict(plan, node, *other));
        if !plan.entrances_of(producer).into_iter().all(would_reject) {
            return Ok(());
        }

        // A sidecar or a home may yet move to a node with higher limits, and a route may be removed.
        let is_uniform =
            (0..plan.nodes.len()).all(|node| is_as_strict(plan, node, 0) && is_as_strict(plan, 0, node));
        if is_uniform && plan.changes().next().is_none() {
            return Err(problem);
        }
        self.stuck.insert(number, problem);
        Ok(())
    }

    /// What the producer has not got past when the plan ends.
    pub(crate) fn last_obstacle(&self) -> Option<&String> {
        self.stuck.values().next()
    }
}

/// Whether a node rejects all that the `other` one does.
fn is_as_strict(plan: &Plan, node: usize, other: usize) -> bool {
    let [own, others] = [node, other].map(|node| &plan.config_of(node).limits);
    let is_same_version = node == other || plan.binaries().all(|it| it != node && it != other);
    is_same_version && own.max_msg_size <= others.max_msg_size && own.max_body_size <= others.max_body_size
}
