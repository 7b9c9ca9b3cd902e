//! Seeds that have found a bug. A test runs each of them again, and names the bug if it is back.

/// A run that once broke an invariant.
#[derive(Debug, Clone, Copy)]
pub struct Regression {
    /// What was wrong.
    pub was: &'static str,
    /// The scenario.
    pub scenario: &'static str,
    /// The seed.
    pub seed: u64,
    /// The number of nodes.
    pub nodes: usize,
}

/// All of them, oldest first.
pub const REGRESSIONS: [Regression; 6] = [
    Regression {
        was: "a node that left and rejoined probed no member, so it never noticed that others had left too",
        scenario: "leave",
        seed: 329,
        nodes: 3,
    },
    Regression {
        was: "a node short of CPU ignored its peers' reports of a death, and suspected the member long after they had marked it down",
        scenario: "all",
        seed: 868,
        nodes: 4,
    },
    Regression {
        was: "a node whose clock went back by a year gave its changes old stamps, so other nodes ignored its deletions",
        scenario: "clock",
        seed: 575,
        nodes: 4,
    },
    Regression {
        was: "after a clock went back by a year, a deleted name reappeared",
        scenario: "clock",
        seed: 592,
        nodes: 7,
    },
    Regression {
        was: "a confirmed suspicion set a timer in the past, so the node took itself for overloaded and marked no member down",
        scenario: "flood",
        seed: 72,
        nodes: 3,
    },
    Regression {
        was: "when a partition healed, nodes called members of their own side down that had only taken a new identity",
        scenario: "lost-third",
        seed: 1,
        nodes: 24,
    },
];
