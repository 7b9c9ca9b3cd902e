//! How well this node itself is doing (Lifeguard, section IV-A): a node that misses answers may be the slow one.

/// Highest score.
const WORST: u32 = 8;

/// A score: 0 is healthy. The higher it is, the longer this node waits before it judges others.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Health {
    score: u32,
}

impl Health {
    /// Raise the score, because something suggests that this node is slow or cut off: a missing or late answer, a
    /// wrong suspicion against it or by it, or a timer that was served late.
    pub(crate) fn worsen(&mut self) {
        self.score = (self.score + 1).min(WORST);
    }

    /// Lower the score, after an answer in time or a suspicion that proved right.
    pub(crate) fn improve(&mut self) {
        self.score = self.score.saturating_sub(1);
    }

    pub(crate) const fn score(self) -> u32 {
        self.score
    }

    /// Return the factor by which timeouts are multiplied.
    pub(crate) const fn factor(self) -> u32 {
        self.score + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_score_stays_in_its_bounds() {
        let mut health = Health::default();
        health.improve();
        assert_eq!((health.score(), health.factor()), (0, 1));
        for _ in 0..20 {
            health.worsen();
        }
        assert_eq!((health.score(), health.factor()), (WORST, WORST + 1));
        health.improve();
        assert_eq!(health.score(), WORST - 1);
    }
}
