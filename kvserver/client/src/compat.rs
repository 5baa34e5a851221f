//! Deprecated aliases of renamed items. Other modules only re-export them under their old paths.
#![allow(missing_docs, reason = "each deprecation note names the documented item")]

use crate::latency::StageTimestamps;

#[deprecated = "renamed to `StageTimestamps`"]
pub type Moments = StageTimestamps;
