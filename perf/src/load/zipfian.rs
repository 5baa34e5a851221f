//! YCSB's scrambled Zipfian distribution. `kvctl bench` has the same weights, but this program must
//! not link its crate.

const EXPONENT: f64 = 0.99;
/// A prime, so multiplying by it permutes the keys. Otherwise the hot keys would be neighbours, and
/// share the blocks of a store that sorts them.
const SCRAMBLE: u64 = 4_294_967_311;

pub struct Zipfian {
    /// Cumulative weights, by rank. Never empty.
    sums: Vec<f64>,
}

impl Zipfian {
    pub fn new(keys: u32) -> Self {
        let add = |sum: &mut f64, rank: u32| {
            *sum += f64::from(rank).powf(-EXPONENT);
            Some(*sum)
        };
        Self { sums: (1..=keys.max(1)).scan(0.0, add).collect() }
    }

    /// Returns a number below the count of keys.
    pub fn choose(&self) -> u32 {
        let count = self.sums.len() as u64;
        let point = fastrand::f64() * self.sums[self.sums.len() - 1];
        let rank = self.sums.partition_point(|sum| *sum <= point) as u64;
        (rank * (SCRAMBLE % count) % count) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hottest_key_has_its_share_and_all_keys_occur() {
        fastrand::seed(7);
        let (zipfian, mut counts) = (Zipfian::new(100), [0_u32; 100]);
        (0..100_000).for_each(|_| counts[zipfian.choose() as usize] += 1);
        let expected = 100_000.0 / zipfian.sums[99];
        assert!((f64::from(counts[0]) / expected - 1.0).abs() < 0.05, "{counts:?}");
        assert!(counts[(SCRAMBLE % 100) as usize] > 5 * counts[1], "{counts:?}");
        assert!(!counts.contains(&0), "{counts:?}");
    }
}
