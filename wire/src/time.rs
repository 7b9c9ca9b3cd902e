//! Points in time, with a type for each of a node's three clocks.
//!
//! On a healthy host wall and mesh time are equal, so code that mixes them passes most tests. Therefore a conversion is named
//! after what it assumes. Spans belong to no clock, and are plain ms or a `Duration`. A time may come from a peer or a file, so
//! no arithmetic overflows.
//!
//! ```
//! bruit_wire::WallMs(2).since(bruit_wire::MeshMs(1).as_wall_assuming_no_skew());
//! ```
//! ```compile_fail,E0308
//! bruit_wire::WallMs(2).since(bruit_wire::MeshMs(1));
//! ```

use serde::{Deserialize, Serialize};

macro_rules! time {
    ($name:ident, $doc:literal) => {
        #[doc = $doc]
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl $name {
            /// Before everything.
            pub const ZERO: Self = Self(0);

            /// The time that is `span_ms` later.
            #[must_use]
            pub const fn plus(self, span_ms: u64) -> Self {
                Self(self.0.saturating_add(span_ms))
            }

            /// The time that is `span_ms` earlier.
            #[must_use]
            pub const fn minus(self, span_ms: u64) -> Self {
                Self(self.0.saturating_sub(span_ms))
            }

            /// The ms since an `earlier` time of the same clock. 0 if that is in fact later.
            pub const fn since(self, earlier: Self) -> u64 {
                self.0.saturating_sub(earlier.0)
            }

            /// The ms since an `earlier` time of the same clock. `None` if that is in fact later.
            pub const fn checked_since(self, earlier: Self) -> Option<u64> {
                self.0.checked_sub(earlier.0)
            }

            /// The ms between two times of the same clock, whichever is first.
            pub const fn abs_diff(self, other: Self) -> u64 {
                self.0.abs_diff(other.0)
            }

            pub const fn to_le_bytes(self) -> [u8; 8] {
                self.0.to_le_bytes()
            }

            pub const fn from_le_bytes(bytes: [u8; 8]) -> Self {
                Self(u64::from_le_bytes(bytes))
            }
        }
    };
}
time!(NodeMs, "Node time: ms since the broker's start. It is monotonic, and means nothing to another node.");
time!(WallMs, "Wall time: ms since 1970, by one host's clock, which may be skewed or stepped.");
time!(MeshMs, "Mesh time: ms since 1970, by the clocks of most nodes.");

impl WallMs {
    /// The same number as mesh time. It is off by the host's skew.
    pub const fn as_mesh_assuming_no_skew(self) -> MeshMs {
        MeshMs(self.0)
    }
}

impl MeshMs {
    /// The same number as wall time. It is off by the host's skew.
    pub const fn as_wall_assuming_no_skew(self) -> WallMs {
        WallMs(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_from_outside_overflow_nothing() {
        assert_eq!([WallMs(u64::MAX).plus(1), WallMs(1).minus(2)], [WallMs(u64::MAX), WallMs::ZERO]);
        assert_eq!((WallMs(1).since(WallMs(3)), WallMs(1).checked_since(WallMs(3))), (0, None));
        assert_eq!((WallMs(3).since(WallMs(1)), WallMs(3).checked_since(WallMs(1))), (2, Some(2)));
    }
}
