//! Stores a publish of which some parts go to homes, so that a full topic leaves no copy in the others.
//!
//! 1. If there are several such parts, each home is sent an empty batch. A full topic refuses that like any other.
//! 2. The homes get their parts.
//! 3. Once they have stored them, the local topics get theirs. They were asked before, and may no longer say that they are full.
//!
//! The publishes of a pipeline overlap. Each takes steps 2 and 3 only after the one before it has, and fails if that has failed.

use std::{iter, sync::Arc};

use bruit_broker::Admit;
use bruit_homes::{Forwarded, Mode, Sequence, Stored};
use bruit_journal::admission::Refused;
use tokio::sync::watch;

use super::{
    Accepted, Context, Message, Pending, Pipeline, PublishRouter,
    owned::Owned,
    plan::{Part, Plan, Role},
};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    #[default]
    Begun,
    SentToHomes,
    StagedHere,
}

/// How far a publish has got, as the next one of its pipeline sees it.
pub(super) struct Turn(watch::Receiver<Progress>);

/// Where a publish stands in its pipeline. The default is for one that has none.
#[derive(Default)]
pub(super) struct InLine {
    before: Option<Turn>,
    progress: watch::Sender<Progress>,
    sequence: Option<Sequence>,
}

impl PublishRouter {
    /// Take the steps in a task, since nobody may be polling the response. Also return how much memory that takes.
    pub(super) fn spawn_steps(
        self: &Arc<Self>,
        plan: Plan,
        messages: &[Message<'_>],
        timestamp: i64,
        pipeline: Option<&mut Pipeline>,
    ) -> (Forwarded, usize) {
        let mut in_line = InLine::default();
        if let Some(pipeline) = pipeline {
            in_line.before = pipeline.latest.replace(Turn(in_line.progress.subscribe()));
            in_line.sequence = Some(pipeline.sequence.clone());
        }
        let owned = Owned::of(messages);
        let bytes = owned.bytes() * plan.parts.len().max(1);

        let was_unsure = self.broker.is_unsure();
        let router = Arc::clone(self);
        let (respond, response) = Forwarded::channel();
        self.env.spawn.spawn(Box::pin(async move {
            let outcome = router.take_steps(&plan.parts, &owned.messages(), Admit::Checked, in_line).await;
            if outcome.is_ok() && (was_unsure || router.broker.is_unsure()) {
                router.remember(plan, owned, timestamp);
            }
            let outcome = outcome.map(Stored::from);
            // The publisher may have hung up.
            let _ = respond.send(outcome);
        }));
        (response, bytes)
    }

    /// Store all parts, and wait until they are durable.
    pub(super) async fn take_steps(
        &self,
        parts: &[Part],
        messages: &[Message<'_>],
        admit: Admit,
        mut in_line: InLine,
    ) -> Result<Accepted, Refused> {
        let (homed, local): (Vec<&Part>, Vec<&Part>) = parts.iter().partition(|part| part.has_home());
        let context = || Context::new(self.broker.clock().timestamp(), admit, None);

        if homed.len() > 1 {
            let asked = send_each(&homed, |part, pending| {
                // A unit would be written even if it is empty.
                let mode = if part.mode == Mode::Together { Mode::Each } else { part.mode };
                self.store(
                    &part.destination,
                    mode,
                    iter::empty(),
                    Context { charge: part.charge, ..context() },
                    pending,
                )
            })?;
            self.responses(&homed, asked).await?;
        }

        in_line.wait_for(Progress::SentToHomes).await?;
        let in_sequence = Context { sequence: in_line.sequence.as_ref(), ..context() };
        let sent = send_each(&homed, |part, pending| self.store_part(part, messages, in_sequence, pending))?;
        in_line.advance(Progress::SentToHomes);
        let published = self.responses(&homed, sent).await?;

        in_line.wait_for(Progress::StagedHere).await?;
        self.broker.intake().wait_to_publish().await;
        let mut pending = Pending { published, ..Pending::default() };
        let context = context();
        local.iter().try_for_each(|part| self.store_part(part, messages, context, &mut pending))?;
        in_line.advance(Progress::StagedHere);
        pending.durable(&self.broker).await
    }

    /// Wait for the homes, which were each `sent` one of the `parts`.
    async fn responses(&self, parts: &[&Part], sent: Vec<Pending>) -> Result<Accepted, Refused> {
        debug_assert_eq!(parts.len(), sent.len());
        let mut all = Accepted::default();
        for (part, pending) in parts.iter().zip(sent) {
            let published = pending.durable(&self.broker).await.map_err(|why| part.explain(why))?;
            all.note_copies(published.too_few_copies);
            if part.role == Role::Own {
                all.places = published.places;
            }
        }
        Ok(all)
    }
}

fn send_each<E>(
    parts: &[&Part],
    send: impl Fn(&Part, &mut Pending) -> Result<(), E>,
) -> Result<Vec<Pending>, E> {
    let send_one = |part: &&Part| {
        let mut pending = Pending::default();
        send(part, &mut pending).map(|()| pending)
    };
    parts.iter().map(send_one).collect()
}

impl Turn {
    /// Whether every part of the publish has its place in its topic.
    pub(super) fn is_over(&self) -> bool {
        *self.0.borrow() == Progress::StagedHere
    }
}

impl InLine {
    /// Wait until the publish before this one has got so far.
    async fn wait_for(&mut self, wanted: Progress) -> Result<(), Refused> {
        let Some(Turn(before)) = &mut self.before else { return Ok(()) };
        #[expect(clippy::disallowed_methods, reason = "there is one receiver, so no order among them")]
        let reached = before.wait_for(|progress| *progress >= wanted).await;
        reached.map(drop).map_err(|_| Refused::Failed("an earlier publish has failed".into()))
    }

    fn advance(&self, progress: Progress) {
        debug_assert!(self.before.as_ref().is_none_or(|it| *it.0.borrow() >= progress), "it has overtaken");
        self.progress.send_replace(progress);
    }
}
