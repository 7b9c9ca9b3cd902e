//! One run of a buffering sidecar, as nodes send, save and list it. Pure.

use bruit_broker::millis;
use bruit_config::Alarms;
use bruit_wire::auth::Grant;
use serde::{Deserialize, Serialize};

/// What a sidecar says of its buffer.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Contents {
    pub waiting: u64,
    pub bytes: u64,
    pub limit_bytes: u64,
    /// For how long the oldest message has waited.
    pub oldest_ms: u64,
    pub dead_letters: u64,
    /// What the mesh refuses and why; empty if nothing. If it is `damaged`, this tells of the damage.
    pub refusal: String,
    /// Whether it has found damage on its disk that nobody has dismissed.
    pub damaged: bool,
}

/// If several apply, the first one counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BufferState {
    /// It has stopped with nothing left, was restarted, or was dismissed. The row only outdates earlier ones.
    Gone,
    Stopped,
    Silent,
    Damaged,
    Refused,
    Behind,
    DeadLetters,
    #[default]
    #[serde(other)]
    Ok,
}

impl BufferState {
    pub const LISTED: [Self; 7] = [
        Self::Stopped,
        Self::Silent,
        Self::Damaged,
        Self::Refused,
        Self::Behind,
        Self::DeadLetters,
        Self::Ok,
    ];

    /// The state of a sidecar that has just reported.
    pub fn of(contents: &Contents, has_stopped: bool, alarms: &Alarms) -> Self {
        let Contents { waiting, bytes, limit_bytes, oldest_ms, dead_letters, refusal, damaged } = contents;
        let is_nearly_full = *limit_bytes > 0 && *bytes >= limit_bytes - limit_bytes / 5;
        match has_stopped {
            true if *waiting == 0 && *dead_letters == 0 && !damaged => Self::Gone,
            true => Self::Stopped,
            _ if *damaged => Self::Damaged,
            _ if !refusal.is_empty() => Self::Refused,
            _ if *waiting > 0 && (*oldest_ms > millis(alarms.behind) || is_nearly_full) => Self::Behind,
            _ if *dead_letters > 0 => Self::DeadLetters,
            _ => Self::Ok,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Gone => "gone",
            Self::Stopped => "stopped",
            Self::Silent => "silent",
            Self::Damaged => "damaged",
            Self::Refused => "refused",
            Self::Behind => "behind",
            Self::DeadLetters => "dead_letters",
            Self::Ok => "ok",
        }
    }

    pub(crate) const fn is_trouble(self) -> bool {
        !matches!(self, Self::Gone | Self::Ok)
    }

    /// Whether it may never report again, and so can be dismissed.
    pub(crate) const fn is_away(self) -> bool {
        matches!(self, Self::Stopped | Self::Silent)
    }
}

/// Whose a sidecar is: its token's identity, or `#` and a hash of its permissions if it has none. Empty without a token.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Owner(pub(super) String);

impl Owner {
    /// Longest identity that is kept as it is, bytes.
    const IDENTITY_MAX: usize = 256;

    pub fn of(grant: &Grant) -> Self {
        let text = match grant.identity.len() {
            0 => grant.permissions_text(),
            1..=Self::IDENTITY_MAX => return Self(grant.identity.clone()),
            _ => grant.identity.clone(),
        };
        // FNV-1a, so that all nodes get the same. Only administrators choose its input.
        let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        Self(format!("#{:016x}", text.bytes().fold(0xcbf2_9ce4_8422_2325, step)))
    }

    pub(crate) fn identity(&self) -> Option<&str> {
        Some(self.0.as_str()).filter(|it| !it.is_empty() && !it.starts_with('#'))
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BufferRow {
    pub id: String,
    pub name: String,
    #[serde(rename = "team")]
    pub owner: Owner,
    pub state: BufferState,
    /// The number of the report, and how long ago it came.
    pub sequence: u64,
    pub ago_ms: u64,
    /// How often it was asked to report.
    pub interval_ms: u64,
    pub contents: Contents,
}

impl BufferRow {
    /// Of two rows with one id, that with the higher version counts. What nodes conclude outdates the report that they went by.
    pub(super) const fn version(&self) -> (u64, std::cmp::Reverse<BufferState>) {
        (self.sequence, std::cmp::Reverse(self.state))
    }

    pub(super) fn older_by(&self, ms: u64) -> Self {
        Self { ago_ms: self.ago_ms.saturating_add(ms), ..self.clone() }
    }
}
