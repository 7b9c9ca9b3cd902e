//! What can be wrong with a disk, and for how long.

use std::{io, time::Duration};

use crate::dice::Dice;

/// How often an operation fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Failing {
    /// Not at all.
    #[default]
    Never,
    /// The next time only.
    Once,
    /// Until told otherwise.
    Always,
    /// This many times in a thousand.
    PerMille(u64),
}

impl Failing {
    /// Whether the operation fails this time.
    pub fn roll(&mut self, dice: &mut Dice) -> bool {
        match *self {
            Self::Never => false,
            Self::Once => {
                *self = Self::Never;
                true
            }
            Self::Always => true,
            Self::PerMille(times) => dice.chance(times),
        }
    }
}

/// How long operations take, in simulated milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    /// Of a thousand operations, how many take any time at all.
    pub per_mille: u64,
    /// The longest that a read or write takes.
    pub transfer_millis: u64,
    /// The longest that a sync takes.
    pub sync_millis: u64,
}

impl Pace {
    /// An ordinary disk. An operation sometimes takes a little time, so that other tasks run in between.
    pub const USUAL: Self = Self { per_mille: 300, transfer_millis: 1, sync_millis: 2 };

    /// Whether a publish may have to wait noticeably long for the disk.
    #[must_use]
    pub fn is_slow(self) -> bool {
        self.transfer_millis.max(self.sync_millis) > 20
    }

    pub(super) fn transfer(self, dice: &mut Dice) -> Duration {
        self.delay(dice, self.transfer_millis)
    }

    pub(super) fn sync(self, dice: &mut Dice) -> Duration {
        self.delay(dice, self.sync_millis)
    }

    fn delay(self, dice: &mut Dice, longest: u64) -> Duration {
        if dice.chance(self.per_mille) { dice.millis(1, longest) } else { Duration::ZERO }
    }
}

/// The current faults of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Faults {
    /// Which syncs of files and directories fail.
    pub sync: Failing,
    /// Which writes fail.
    pub write: Failing,
    /// Which reads fail.
    pub read: Failing,
    /// Room for files, bytes. `None` means plenty.
    pub capacity: Option<u64>,
    /// How long operations take.
    pub pace: Pace,
}

impl Default for Faults {
    fn default() -> Self {
        Self {
            sync: Failing::Never,
            write: Failing::Never,
            read: Failing::Never,
            capacity: None,
            pace: Pace::USUAL,
        }
    }
}

/// Return `EIO`, as the kernel reports it.
pub(super) fn input_output_error() -> io::Error {
    io::Error::from_raw_os_error(5)
}

/// Return `ENOSPC`, whose kind is [`io::ErrorKind::StorageFull`].
pub(super) fn storage_full() -> io::Error {
    io::Error::from_raw_os_error(28)
}

/// Return `ESTALE`, for handles of a process that has ended. Nothing can observe it.
pub(super) fn stale_handle() -> io::Error {
    // Unlike the others here, its number differs between systems.
    io::ErrorKind::StaleNetworkFileHandle.into()
}
