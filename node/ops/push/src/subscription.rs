//! Where one pusher stands with the mesh: whether its channel is declared, and whether it is refused.
//!
//! **Invariant:** an entry with policies pulls nothing before they are declared. A pull would create the channel without them.

use std::sync::Arc;

use bruit_config::{PushDeclaration, PushTarget};
use bruit_pull::Queue;
use parking_lot::Mutex;

use crate::source::{Declare, LastDeletion, Pulled, Source, SourceError, Wanted};

pub(crate) struct Subscription {
    /// `None` if its entry has no policies. It then needs no permission to declare.
    declares: Option<(Arc<dyn Declare>, PushDeclaration)>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    has_to_declare: bool,
    last_deletion: LastDeletion,
    /// From a refusal until a pull succeeds. A mesh that is out of reach has not changed its mind.
    is_refused: bool,
}

impl Subscription {
    pub(crate) fn new(target: &PushTarget, declarer: Option<&Arc<dyn Declare>>) -> Self {
        let declarer = declarer.filter(|_| !target.declaration.policies.is_empty());
        let declares = declarer.map(|declarer| (Arc::clone(declarer), target.declaration.clone()));
        let state = State { has_to_declare: declares.is_some(), ..State::default() };
        Self { declares, state: Mutex::new(state) }
    }

    pub(crate) fn is_refused(&self) -> bool {
        self.state.lock().is_refused
    }

    /// Whether its channel may be missing, or lack its policies.
    pub(crate) fn is_pending(&self) -> bool {
        let state = self.state.lock();
        state.has_to_declare || state.is_refused
    }

    /// Declare the channel, unless that is done. Safe to cancel.
    pub(crate) async fn declare(&self, queue: &Queue) -> Result<(), SourceError> {
        let due = self.declares.as_ref().filter(|_| self.state.lock().has_to_declare);
        if let Some((declarer, declaration)) = due {
            declarer.declare(queue, declaration).await.inspect_err(|error| self.note(error))?;
            self.state.lock().has_to_declare = false;
        }
        Ok(())
    }

    /// Take messages, after [`declare`](Self::declare) has succeeded. Safe to cancel.
    pub(crate) async fn pull(
        &self,
        source: &dyn Source,
        queue: &Queue,
        wanted: Wanted,
    ) -> Result<Pulled, SourceError> {
        let known = self.declares.is_some().then(|| self.state.lock().last_deletion);
        let pulled = source.take(queue, wanted, known).await.inspect_err(|error| self.note(error))?;
        self.state.lock().is_refused = false;
        Ok(pulled)
    }

    fn note(&self, error: &SourceError) {
        let mut state = self.state.lock();
        match error {
            SourceError::Deleted(last) => (state.has_to_declare, state.last_deletion) = (true, *last),
            SourceError::Refused(_) => state.is_refused = true,
            SourceError::Failed(_) => {}
        }
    }
}
