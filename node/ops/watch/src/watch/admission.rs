//! Whom a node serves without a token, and whom it has refused: its report on that.

use std::sync::Arc;

use bruit_access::{
    auth::HttpGuard,
    gate::{Credentials, Gate},
};
use bruit_config::Role;

use super::{
    Watch,
    report::{AdmissionReport, Guards},
};

pub(super) struct Watched {
    gate: Arc<Gate>,
    unprepared: Vec<String>,
}

impl Watch {
    /// Report on this gate from now on. Each of the `unprepared` is the rest of a sentence about the node.
    pub fn follow_gate(&self, gate: Arc<Gate>, unprepared: Vec<String>) {
        self.admission.get_or_init(|| Watched { gate, unprepared });
    }

    pub(super) fn admission_report(&self) -> AdmissionReport {
        let Some(Watched { gate, unprepared }) = self.admission.get() else {
            return AdmissionReport::default();
        };
        AdmissionReport {
            has_tokens: gate.credentials() == Credentials::Tokens,
            trust: gate.trusted().to_string(),
            closed: gate.why_closed(),
            unprepared: unprepared.clone(),
            refused: gate.refused(),
        }
    }

    pub(super) fn guards(&self) -> Guards {
        // A node that serves nobody has no way in.
        let Some(Watched { gate, .. }) = self.admission.get().filter(|it| !it.gate.is_closed()) else {
            return Guards::default();
        };
        let view = self.mesh.view();
        let has_http =
            view.member(view.me()).and_then(|me| me.about.as_ref()).is_some_and(|it| it.http_port != 0);
        let asks_for_tokens = gate.credentials() == Credentials::Tokens && !gate.trusted().is_any();
        Guards {
            clients: (self.config.role == Role::Node).then_some(asks_for_tokens),
            changes: has_http.then_some(asks_for_tokens),
            reads: has_http.then_some(asks_for_tokens && self.config.auth.http == HttpGuard::All),
        }
    }
}
