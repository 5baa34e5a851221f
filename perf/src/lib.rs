//! Benchmarks against peers: of the runtime (`plan` says what is run) and of the store (`store`);
//! how programs are run (`program`), on what (`machine`), and how the figures are condensed, shown
//! and kept (`figures`, `report`, `plot`, `record`, `history`).
//!
//! The figures of a program come from a process of its own. The processes of all contenders
//! alternate, round by round, on the same processor, so that a machine that becomes slower does so
//! for all of them; ratios are taken round by round.

#![forbid(unsafe_code)]

pub mod figures;
pub mod history;
pub mod http;
pub mod machine;
pub mod plan;
pub mod plot;
pub mod program;
pub mod record;
pub mod report;
pub mod store;
