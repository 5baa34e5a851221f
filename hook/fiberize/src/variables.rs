//! The environment variables by which the launcher or a service manager configures the library.

/// From 1 to [`WORKERS_MAX`].
pub(crate) const WORKERS: &str = "FIBERIZE_WORKERS";
pub(crate) const WORKERS_MAX: u16 = 1024;
/// Parts of file names, separated by commas.
pub(crate) const KEEP_THREADS: &str = "FIBERIZE_KEEP_THREADS";
/// `1` turns the report on.
pub(crate) const REPORT: &str = "FIBERIZE_REPORT";
/// `1` names each worker after the fiber that it runs.
pub(crate) const NAME_WORKERS: &str = "FIBERIZE_NAME_WORKERS";
