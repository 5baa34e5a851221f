//! Draws the numbers of keys from a distribution.

use super::Distribution;

const ZIPF_EXPONENT: f64 = 0.99;

pub(super) enum Keys {
    /// The number of keys.
    Uniform(u64),
    /// Cumulative weights, by rank.
    Zipfian(Vec<f64>),
}

impl Keys {
    pub fn new(keys: u64, distribution: Distribution) -> Self {
        let keys = keys.max(1);
        match distribution {
            Distribution::Uniform => Keys::Uniform(keys),
            Distribution::Zipfian => {
                let mut sum = 0.0;
                let mut sums = Vec::with_capacity(keys as usize);
                for rank in 1..=keys {
                    sum += (rank as f64).powf(-ZIPF_EXPONENT);
                    sums.push(sum);
                }
                Keys::Zipfian(sums)
            }
        }
    }

    pub fn choose(&self, random: &mut fastrand::Rng) -> u64 {
        match self {
            Keys::Uniform(keys) => random.u64(0..*keys),
            Keys::Zipfian(sums) => {
                let point = random.f64() * sums.last().copied().unwrap_or_default();
                sums.partition_point(|sum| *sum <= point).min(sums.len() - 1) as u64
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_follow_their_distribution() {
        let mut random = fastrand::Rng::with_seed(7);
        let keys = Keys::new(1000, Distribution::Zipfian);
        let mut counts = vec![0_u32; 1000];
        for _ in 0..200_000 {
            counts[keys.choose(&mut random) as usize] += 1;
        }
        let sum: f64 = (1..=1000).map(|rank| f64::from(rank).powf(-ZIPF_EXPONENT)).sum();
        let expected = 200_000.0 / sum;
        assert!(
            (f64::from(counts[0]) / expected - 1.0).abs() < 0.05,
            "{} of {expected}",
            counts[0]
        );
        assert!(counts[0] > counts[9] && counts[9] > counts[99]);
        let uniform = Keys::new(3, Distribution::Uniform);
        let mut seen = [false; 3];
        for _ in 0..200 {
            seen[uniform.choose(&mut random) as usize] = true;
        }
        assert_eq!(seen, [true; 3]);
    }
}
