//! The store benchmarks: loads and targets (`plan`), and the measured processes (`servers`).

pub mod plan;
pub mod servers;
