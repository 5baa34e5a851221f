//! Statistics over the rounds of a benchmark.

use crate::page::Table;
use crate::report::{as_printed, number, progress};
use serde::Serialize;
use std::ops::RangeInclusive;

#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Summary {
    pub median: f64,
    pub min: f64,
    pub max: f64,
}

impl Summary {
    pub fn range(&self) -> String {
        format!("{}-{}", number(self.min), number(self.max))
    }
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

/// Divides the two medians as the tables print them, so that a reader gets the same result. This is
/// the only definition of a ratio. `min` and `max` are of the ratios within a round, and show the
/// noise. Returns `None` if a side has no rounds, or if the baseline is 0.
pub fn ratio(rounds: &[f64], baseline: &[f64]) -> Option<Summary> {
    let divide = |ours: f64, theirs: f64| {
        Some(as_printed(ours) / as_printed(theirs)).filter(|ratio| ratio.is_finite())
    };
    let median = divide(summarize(rounds)?.median, summarize(baseline)?.median)?;
    let each = rounds.iter().zip(baseline).filter_map(|(ours, theirs)| divide(*ours, *theirs));
    Some(Summary { median, ..summarize(&Vec::from_iter(each))? })
}

/// Works like [`ratio`], with one baseline for all rounds.
pub fn ratio_to_figure(rounds: &[f64], baseline: f64) -> Option<Summary> {
    ratio(rounds, &vec![baseline; rounds.len()])
}

/// A row of a page's table of ratios.
#[derive(Debug, Serialize)]
pub struct Ratio {
    pub what: String,
    pub measured: Summary,
}

impl Ratio {
    pub fn new(what: &str, measured: Option<Summary>) -> Option<Self> {
        Some(Self { what: what.into(), measured: measured? })
    }

    pub fn table(all: &[Self]) -> Table {
        let row = |Self { what, measured }: &Self| {
            vec![what.clone(), number(measured.median), measured.range()]
        };
        Table::new(&["comparison", "of the medians", "min-max of the rounds"], all.iter().map(row))
    }
}

/// The results of one contender.
#[derive(Debug, Clone)]
pub struct Rounds<T> {
    pub label: String,
    pub rounds: Vec<T>,
    /// The error that ended the rounds; `-` if the contender does not support the test.
    pub failure: Option<String>,
}

impl<T> Rounds<T> {
    pub fn new(label: String) -> Self {
        Self { label, rounds: Vec::new(), failure: None }
    }

    /// Records a round if it `counts` (warm-up rounds do not). Always records a failure.
    pub fn add(&mut self, outcome: anyhow::Result<Option<T>>, counts: bool) {
        match outcome {
            Ok(Some(figures)) if counts => self.rounds.push(figures),
            Ok(Some(_)) => {}
            Ok(None) => self.failure = Some("-".into()),
            Err(error) => self.failure = Some(format!("{error:#}")),
        }
    }

    pub fn select(&self, figure: impl Fn(&T) -> f64) -> Vec<f64> {
        self.rounds.iter().map(figure).collect()
    }

    pub fn summary(&self, figure: impl Fn(&T) -> f64) -> Option<Summary> {
        summarize(&self.select(figure))
    }

    /// Formats the median of a figure; `-` if there are no rounds.
    pub fn median(&self, figure: impl Fn(&T) -> f64) -> String {
        self.summary(figure).map_or("-".into(), |summary| number(summary.median))
    }

    /// Returns the first cells of a table row: the label, and the median and range of a figure.
    pub fn row(&self, figure: impl Fn(&T) -> f64) -> Vec<String> {
        let range = self.summary(&figure).map_or("-".into(), |summary| summary.range());
        vec![self.label.clone(), self.median(figure), range]
    }

    pub fn ratio_to(&self, baseline: &Self, figure: impl Fn(&T) -> f64) -> Option<Summary> {
        ratio(&self.select(&figure), &baseline.select(&figure))
    }
}

/// Measures the contenders in turn, round by round; `measure` gets a contender's index. Round 0
/// only warms up. A contender that has failed is not measured again.
pub fn alternate<T>(
    title: &str,
    labels: impl Iterator<Item = String>,
    rounds: RangeInclusive<u16>,
    mut measure: impl FnMut(usize) -> anyhow::Result<Option<T>>,
) -> Vec<Rounds<T>> {
    let mut results: Vec<_> = labels.map(Rounds::new).collect();
    for round in rounds.clone() {
        for (index, result) in results.iter_mut().enumerate() {
            progress(&format!("{title}: round {round} of {}, {}", rounds.end(), result.label));
            if result.failure.is_none() {
                result.add(measure(index), round > 0);
            }
        }
    }
    progress("");
    results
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
    fn ratio_is_that_of_the_medians() {
        // The median of the rounds' ratios would be 2.
        let (ours, theirs) = ([10.0, 20.0, 80.0], [5.0, 50.0, 40.0]);
        assert_eq!(ratio(&ours, &theirs), Some(Summary { median: 0.5, min: 0.4, max: 2.0 }));
        assert_eq!(ratio(&[], &[1.0]), None);
        assert_eq!(ratio(&[1.0], &[0.0]), None);
    }

    #[test]
    fn ratio_is_that_of_the_printed_figures() {
        let (ours, theirs) = (3.874, 0.476);
        assert_eq!([ours, theirs].map(number), ["3.87", "0.48"]);
        assert_eq!(number(ratio(&[ours], &[theirs]).unwrap().median), number(3.87 / 0.48));
    }
}
