//! What nodes report about their health, and the conclusions from it.
//!
//! Nodes fill in these types. `kvctl doctor`, `kvctl status --since` and the console read them.
//! Times named `*_ms` are the cluster's time, in milliseconds since the Unix epoch.
//!
//! The crate is internal to Squall: its items may change in any release. Their JSON must not,
//! because nodes of different releases exchange it.

#![doc(hidden)]
#![forbid(unsafe_code)]

mod advice;
mod archives;
mod availability;
pub mod certificates;
mod finding;
mod inspect;
mod locks;
mod partitions;
mod placement;
mod replicas;
mod report;
mod settings;
mod sites;
mod tiers;
mod workload;

pub use advice::{examine, examine_own_certificates};
pub use archives::{describe_archive, latest_archives};
pub use availability::{Availability, Outage, Record, Service, Span, Summary, Totals};
pub use finding::{Finding, Kind, Language, Severity, rough_period};
pub use inspect::{InspectError, InspectRequest};
pub use placement::{newest_overview, rack_dependent_partitions};
pub use report::{HISTORY_MS, PartitionsReport, Report, Reports, Sample, Window};
pub use sites::standby_lag_ms;
pub use tiers::describe_tiers;
pub use workload::{SlowRequests, Tally, Workload};
