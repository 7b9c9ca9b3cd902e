//! How long `bruit pub` waits for a node that has gone, as in a restart.

use std::time::Duration;

use tokio::time::Instant;

use crate::client::Unusable;

/// The pause between two attempts.
pub(super) const PAUSE: Duration = Duration::from_millis(250);
const PATIENCE: Duration = Duration::from_secs(60);

/// The time since an attempt has first failed. Only an acknowledgement ends it: a node may accept each connection, and drop it.
#[derive(Default)]
pub(super) struct Outage {
    began: Option<Instant>,
}

impl Outage {
    /// Note that an attempt has failed, and tell the user of the first.
    ///
    /// # Errors
    /// No further attempt is to be made.
    pub(super) fn note(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        let seconds = PATIENCE.as_secs();
        match self.began {
            _ if error.is::<Unusable>() => return Err(error),
            Some(began) if began.elapsed() >= PATIENCE => {
                return Err(error.context(format!("gave up after {seconds} s")));
            }
            Some(_) => {}
            None => {
                remark!(
                    "bruit: {error:#}; trying again for up to {seconds} s. What was on its way may be stored twice"
                );
                self.began = Some(Instant::now());
            }
        }
        Ok(())
    }

    pub(super) fn end(&mut self) {
        self.began = None;
    }
}
