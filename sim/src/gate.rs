//! A gate that opens once. Not a `watch` channel, which wakes its receivers in an order drawn from tokio's own
//! randomness.

use std::sync::Arc;

use bruit_env::Rising;

/// Closed until it is opened. Cheap to clone; all clones are the same gate.
#[derive(Debug, Clone, Default)]
pub struct Gate(Arc<Rising>);

impl Gate {
    /// Open it for good. Waiting tasks go on in the order in which they came.
    pub fn open(&self) {
        self.0.raise(1);
    }

    /// Whether it is open.
    pub fn is_open(&self) -> bool {
        self.0.now() > 0
    }

    /// Wait until it is open.
    pub async fn pass(&self) {
        self.0.reaches(1).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_gate_lets_everybody_pass_once_it_is_open() {
        let gate = Gate::default();
        assert!(!gate.is_open());
        let waiting = gate.pass();
        gate.clone().open();
        waiting.await;
        gate.pass().await;
        assert!(gate.is_open());
    }
}
