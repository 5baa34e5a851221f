//! Estimates when a partition had a revision, for the policies that evict by the last change.

/// Beyond this, the older half of the points is thinned out.
const POINTS_MAX: usize = 256;

/// Revisions, each with the time at which this node first saw it. Invariant: the revisions ascend.
#[derive(Default)]
pub(super) struct RevisionTimes(Vec<(u64, u64)>);

impl RevisionTimes {
    pub fn record(&mut self, revision: u64, now_ms: u64) {
        if self.0.last().is_some_and(|(last, _)| *last >= revision) || revision == 0 {
            return;
        }
        if self.0.len() == POINTS_MAX {
            let mut positions = 0..;
            self.0
                .retain(|_| positions.next().is_some_and(|at| at >= POINTS_MAX / 2 || at % 2 == 0));
        }
        self.0.push((revision, now_ms));
    }

    /// Returns `None` for a revision that is newer than all. Those from before the first point are
    /// spread evenly over all earlier time.
    pub fn time_of(&self, revision: u64) -> Option<u64> {
        let at = self.0.partition_point(|(known, _)| *known < revision);
        let (seen, seen_ms) = *self.0.get(at)?;
        Some(match at {
            0 => (u128::from(seen_ms) * u128::from(revision) / u128::from(seen)) as u64,
            _ => seen_ms,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_revisions_keep_their_times_and_old_ones_their_order() {
        let mut times = RevisionTimes::default();
        (1..=10_000).for_each(|round| times.record(100 * round, 5000 + round));
        assert!(times.0.len() <= POINTS_MAX);
        let found = [50, 100, 999_850, 1_000_001].map(|revision| times.time_of(revision));
        assert_eq!(found, [Some(2500), Some(5001), Some(14_999), None]);
        assert!((1..1000).map(|step| times.time_of(1000 * step)).is_sorted());
    }
}
