//! What the `kvctl` program needs of the server: the command table, and the store for backups.
//!
//! `squall-kvserver` implements these traits. With the feature `kvctl`, the function `main` runs
//! the program with any implementation.

#[doc(hidden)]
pub mod replayer;
mod server;
#[allow(missing_docs, reason = "only the `kvctl` executable uses these")]
mod undo;

#[cfg(all(feature = "kvctl", fuzzing))]
pub use crate::cli::follow_stream;
#[cfg(feature = "kvctl")]
pub use crate::cli::main;
pub use server::{Backup, BackupContent, CommandKind, ScratchStore, Server};
#[doc(hidden)]
pub use server::{Exported, INCOMPLETE_NAME, RebuildSource, RebuildState};
