//! The kinds of faults, and what each has in common with others. Pure.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Restart,
    Kill,
    PowerOff,
    Destroy,
    Partition,
    Disconnect,
    Delay,
    SlowDisk,
    FillDisk,
    FailDisk,
    HangDisk,
    Damage,
    Stall,
    Clock,
    Drain,
    Add,
    Backup,
    Restore,
    Clone,
    Replay,
    Empty,
    Delete,
    Create,
    Redrive,
    Expire,
    Publish,
    Pause,
    Import,
    Skip,
    Cancel,
    Declare,
    Set,
    Promote,
    Throttle,
    SlowCpu,
    /// A `destroy` after SIGTERM.
    Replace,
}

/// Every verb of a plan's faults.
pub(crate) const KINDS: [(&str, Kind); 36] = [
    ("restart", Kind::Restart),
    ("kill", Kind::Kill),
    ("power-off", Kind::PowerOff),
    ("destroy", Kind::Destroy),
    ("partition", Kind::Partition),
    ("disconnect", Kind::Disconnect),
    ("delay", Kind::Delay),
    ("slow-disk", Kind::SlowDisk),
    ("fill-disk", Kind::FillDisk),
    ("fail-disk", Kind::FailDisk),
    ("hang-disk", Kind::HangDisk),
    ("damage", Kind::Damage),
    ("stall", Kind::Stall),
    ("clock", Kind::Clock),
    ("drain", Kind::Drain),
    ("add", Kind::Add),
    ("backup", Kind::Backup),
    ("restore", Kind::Restore),
    ("clone", Kind::Clone),
    ("replay", Kind::Replay),
    ("empty", Kind::Empty),
    ("delete", Kind::Delete),
    ("create", Kind::Create),
    ("redrive", Kind::Redrive),
    ("expire", Kind::Expire),
    ("publish", Kind::Publish),
    ("pause", Kind::Pause),
    ("import", Kind::Import),
    ("skip", Kind::Skip),
    ("cancel", Kind::Cancel),
    ("declare", Kind::Declare),
    ("set", Kind::Set),
    ("promote", Kind::Promote),
    ("throttle", Kind::Throttle),
    ("slow-cpu", Kind::SlowCpu),
    ("replace", Kind::Replace),
];

impl Kind {
    pub fn verb(self) -> &'static str {
        KINDS.iter().find(|(_, kind)| *kind == self).map_or("", |(verb, _)| verb)
    }

    /// Whether a host goes for good without a drain, and an empty one follows it.
    pub const fn destroys(self) -> bool {
        matches!(self, Self::Destroy | Self::Replace)
    }

    /// Whether the packets of its target come late.
    pub const fn delays(self) -> bool {
        matches!(self, Self::Delay | Self::Throttle | Self::SlowCpu)
    }

    /// Whether the fault ends a process.
    pub const fn stops(self) -> bool {
        self.destroys()
            || matches!(self, Self::Restart | Self::Kill | Self::PowerOff | Self::Drain | Self::Restore)
    }

    pub(crate) const fn slows(self) -> bool {
        matches!(self, Self::Delay | Self::SlowDisk)
    }

    /// Whether a node loses some or all of what is on its disk.
    pub const fn harms_disk(self) -> bool {
        self.destroys() || matches!(self, Self::Restore | Self::Damage | Self::Drain)
    }

    /// Whether the fault is a request about a topic or a channel.
    pub const fn is_of_queues(self) -> bool {
        matches!(
            self,
            Self::Replay
                | Self::Empty
                | Self::Delete
                | Self::Create
                | Self::Redrive
                | Self::Expire
                | Self::Publish
                | Self::Pause
                | Self::Import
                | Self::Skip
                | Self::Cancel
                | Self::Declare
                | Self::Set
                | Self::Promote
        )
    }

    /// Whether the fault is over at once, unless it says otherwise.
    pub(super) const fn is_brief(self) -> bool {
        matches!(self, Self::Restart | Self::Kill | Self::Restore | Self::Delete | Self::Replace)
            || !self.takes_for()
    }

    pub(super) const fn takes_for(self) -> bool {
        match self {
            Self::Delete | Self::Pause => true,
            Self::Disconnect | Self::Damage | Self::Add | Self::Backup => false,
            _ => !self.is_of_queues(),
        }
    }

    pub(super) const fn takes_by(self) -> bool {
        self.slows() || matches!(self, Self::Clock)
    }
}
