//! What the test programs in `src/bin/` share.
//!
//! This package depends on the runtime only, so that `test_hook` builds quickly. A program that
//! needs the store runs `kvserver` and `kvctl` as processes.

#![forbid(unsafe_code)]

pub mod milestones;
