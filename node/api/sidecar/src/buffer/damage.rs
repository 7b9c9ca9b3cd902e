//! Remembers that the buffer's disk has damaged records, until somebody dismisses that.
//!
//! The journal counts them from each start on, and their segment may soon be gone. So a file stands for earlier finds.

use std::{
    io,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use bruit_http::local::DAMAGED;

use super::Buffer;

pub(crate) const FINDING: &str = "the buffer has damaged records (to give up their messages, run `bruit doctor --dismiss buffer` on its host)";

pub(super) struct Damage {
    /// Whether the file exists.
    is_saved: AtomicBool,
    /// The journal's count at the last dismissal.
    dismissed: AtomicU64,
    /// Held while the file changes.
    turn: tokio::sync::Mutex<()>,
}

impl Damage {
    pub(super) fn new(is_saved: bool) -> Self {
        Self { is_saved: is_saved.into(), dismissed: 0.into(), turn: tokio::sync::Mutex::default() }
    }
}

impl Buffer {
    pub(super) fn is_damaged(&self) -> bool {
        self.damage.is_saved.load(Relaxed)
            || self.broker.journal_stats().damaged_records > self.damage.dismissed.load(Relaxed)
            // More messages can turn up in a bad block that was dismissed before.
            || self.broker.repairs().unreadable_messages() > 0
    }

    /// Have the next start know of any damage. If that fails, the next survey tries again.
    pub(super) async fn save_damage(&self) {
        let _turn = self.damage.turn.lock().await;
        if !self.damage.is_saved.load(Relaxed) && self.is_damaged() {
            let saved = self.env.disk.replace_small(self.dir(), DAMAGED, b"").await;
            self.damage.is_saved.store(saved.is_ok(), Relaxed);
        }
    }

    /// End the finding, and give up the messages in bad blocks. Return whether there was one.
    pub(super) async fn dismiss_damage(&self) -> io::Result<bool> {
        let _turn = self.damage.turn.lock().await;
        let (was_damaged, found) = (self.is_damaged(), self.broker.journal_stats().damaged_records);
        match self.env.disk.remove(&self.dir().join(DAMAGED)).await {
            Ok(()) => self.env.disk.sync_dir(self.dir()).await?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        self.broker.repairs().give_up_unreadable();
        self.damage.dismissed.store(found, Relaxed);
        self.damage.is_saved.store(false, Relaxed);
        Ok(was_damaged)
    }
}
