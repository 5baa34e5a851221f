//! Statistics over the rounds of a benchmark.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    pub median: f64,
    pub min: f64,
    pub max: f64,
}

/// Returns `None` if there are no rounds.
pub fn summarize(rounds: &[f64]) -> Option<Summary> {
    let mut sorted = rounds.to_vec();
    sorted.sort_by(f64::total_cmp);
    let (min, max) = (*sorted.first()?, *sorted.last()?);
    let half = sorted.len() / 2;
    let median =
        if sorted.len() % 2 == 1 { sorted[half] } else { (sorted[half - 1] + sorted[half]) / 2.0 };
    Some(Summary { median, min, max })
}

/// Summarizes the per-round ratios, so that noise which affects a whole round cancels out. Skips
/// rounds that one side lacks.
pub fn ratio(rounds: &[Option<f64>], baseline: &[Option<f64>]) -> Option<Summary> {
    let ratios: Vec<f64> = rounds
        .iter()
        .zip(baseline)
        .filter_map(|(ours, theirs)| Some((*ours)? / (*theirs)?))
        .filter(|ratio| ratio.is_finite())
        .collect();
    summarize(&ratios)
}

/// The results of one contender.
#[derive(Debug, Clone)]
pub struct Rounds<T> {
    pub label: String,
    pub rounds: Vec<Option<T>>,
    /// The error that ended the rounds; `-` if the contender does not support the test.
    pub failure: Option<String>,
}

impl<T> Rounds<T> {
    pub fn new(label: String) -> Self {
        Self { label, rounds: Vec::new(), failure: None }
    }

    pub fn goes_on(&self) -> bool {
        self.failure.is_none()
    }

    /// Records a round if it `counts` (warm-up rounds do not). Always records a failure.
    pub fn add(&mut self, outcome: anyhow::Result<Option<T>>, counts: bool) {
        match outcome {
            Ok(Some(figures)) if counts => self.rounds.push(Some(figures)),
            Ok(Some(_)) => {}
            Ok(None) => self.failure = Some("-".into()),
            Err(error) => self.failure = Some(format!("{error:#}")),
        }
    }

    pub fn select(&self, figure: impl Fn(&T) -> f64) -> Vec<Option<f64>> {
        self.rounds.iter().map(|round| round.as_ref().map(&figure)).collect()
    }

    pub fn summary(&self, figure: impl Fn(&T) -> f64) -> Option<Summary> {
        summarize(&self.select(figure).into_iter().flatten().collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_the_middle() {
        assert_eq!(summarize(&[5.0, 1.0, 3.0]), Some(Summary { median: 3.0, min: 1.0, max: 5.0 }));
        assert_eq!(summarize(&[4.0, 2.0]), Some(Summary { median: 3.0, min: 2.0, max: 4.0 }));
        assert_eq!(summarize(&[]), None);
    }

    #[test]
    fn ratios_are_taken_within_a_round() {
        // Noise slowed both sides in the second round; one side failed in the third.
        let ours = [Some(10.0), Some(100.0), None];
        let theirs = [Some(20.0), Some(200.0), Some(20.0)];
        assert_eq!(ratio(&ours, &theirs), Some(Summary { median: 0.5, min: 0.5, max: 0.5 }));
        assert_eq!(ratio(&[None], &[Some(1.0)]), None);
        assert_eq!(ratio(&[Some(1.0)], &[Some(0.0)]), None);
    }
}
