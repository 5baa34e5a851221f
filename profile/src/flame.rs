//! Draws flame graphs. `stacks.rs` prepares the stacks, and `svg.rs` lays out the picture.

use crate::stacks::{Expand, Stacks};
use crate::svg;
use std::io;

/// The kind of profile, which selects the unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// CPU time in microseconds.
    OnCpu,
    /// CPU time in `perf` samples.
    OnCpuSamples,
    /// Waiting time of fibers in microseconds.
    OffCpu,
    /// Weights of an unknown unit.
    Unknown,
}

impl Subject {
    pub(crate) fn unit(self) -> &'static str {
        match self {
            Subject::OnCpu | Subject::OffCpu => "microseconds",
            Subject::OnCpuSamples => "samples",
            Subject::Unknown => "counts",
        }
    }
}

/// A failure to draw a graph.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The total weight of the stacks is 0.
    #[error("no samples: nothing ran, or nothing waited, during sampling")]
    Empty,
    /// A line is not a folded stack.
    #[error("line {number} is not a folded stack, `outer;inner NUMBER`: {line:?}")]
    NotFolded {
        /// Counted from 1.
        number: usize,
        /// The text of the line.
        line: String,
    },
    /// The output cannot be written.
    #[error("cannot draw the flame graph: {0}")]
    Drawing(#[from] io::Error),
}

/// Draws folded stacks as an SVG, which a browser makes searchable and zoomable. Folds the frames
/// of the runtime and the kernel; [`Stacks::graph`] can show them.
///
/// ```
/// use squall_profile::flame::{Subject, graph};
///
/// let svg = graph("main;parse 30\nmain;answer 70\n", Subject::OnCpu, "a server").unwrap();
/// assert!(svg.contains("answer") && svg.contains("</svg>"));
/// ```
///
/// # Errors
/// The text has no samples or is not in the folded format.
pub fn graph(folded: &str, subject: Subject, title: &str) -> Result<String, Error> {
    Ok(Stacks::parse(folded, Expand::default())?.graph(subject, title))
}

/// Draws the change from `before` to `after`, as [`Stacks::graph_since`] does.
///
/// # Errors
/// As for [`graph`], for either.
pub fn difference(
    before: &str,
    after: &str,
    subject: Subject,
    title: &str,
) -> Result<String, Error> {
    let parse = |folded| Stacks::parse(folded, Expand::default());
    let before = parse(before)?;
    Ok(parse(after)?.graph_since(&before, subject, title))
}

impl Stacks {
    /// Draws an SVG: the most expensive functions, then each fiber above the functions it calls.
    pub fn graph(&self, subject: Subject, title: &str) -> String {
        svg::draw(self, None, subject, title)
    }

    /// Draws an SVG with growth in red and shrinkage in blue. It compares shares, so the length of
    /// the runs does not matter. A frame's width is the mean of its two shares, so a function that
    /// has vanished stays visible.
    pub fn graph_since(&self, before: &Self, subject: Subject, title: &str) -> String {
        svg::draw(self, Some(before), subject, title)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_graph_names_every_function_and_its_unit() {
        let svg =
            graph("a;b 10\na;c d 20\n", Subject::OffCpu, "<title & more>").expect("two stacks");
        assert!(svg.starts_with("<?xml") && svg.trim_end().ends_with("</svg>"));
        for wanted in ["c d (20 microseconds", "b (10 microseconds", "&lt;title &amp; more&gt;"] {
            assert!(svg.contains(wanted), "{wanted}: {svg}");
        }
    }

    #[test]
    fn a_difference_shows_what_has_changed() {
        // Twice as long, and `b` has grown from a half to three quarters.
        let svg = difference("a;b 50\na;c 50\n", "a;b 150\na;c 50\n", Subject::OnCpu, "diff")
            .expect("stacks");
        assert!(svg.contains("b (150 microseconds, 75.00%; +25.00%)"), "{svg}");
        assert!(svg.contains("c (50 microseconds, 25.00%; -25.00%)"), "{svg}");
    }

    #[test]
    fn a_difference_shows_what_has_vanished() {
        let svg = difference("a;b 1\na;c 1\n", "a;b 1\n", Subject::OnCpu, "").expect("stacks");
        assert!(svg.contains("c (0 microseconds, 0.00%; -50.00%)"), "{svg}");
    }

    #[test]
    fn invalid_profile_is_an_error() {
        for empty in ["", "a;b 0\n"] {
            assert!(matches!(graph(empty, Subject::OnCpu, ""), Err(Error::Empty)), "{empty:?}");
        }
        let wrong = graph("a;b 10\nno number\n", Subject::OnCpu, "");
        assert!(matches!(wrong, Err(Error::NotFolded { number: 2, .. })), "{wrong:?}");
        assert!(difference("a 1\n", "x\n", Subject::OnCpu, "").is_err());
    }
}
