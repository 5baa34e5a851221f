//! What the clients and the nodes of a Squall cluster must agree on.
//!
//! Programs get these items from `squall-client` or `squall-kvserver`.

#![forbid(unsafe_code)]

mod archive;
#[doc(hidden)]
pub mod cost;
pub mod features;
pub mod limits;
#[doc(hidden)]
#[allow(missing_docs, reason = "hidden; what a name does not say has a comment")]
pub mod partitions;
mod session;
#[doc(hidden)]
pub mod sites;
#[doc(hidden)]
pub mod status;

pub use archive::ArchiveReport;
#[doc(hidden)]
pub use archive::ArchiveRequest;
pub use session::SessionError;

/// Returns the exclusive upper bound of the keys with `prefix`; `None` if there is none.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}
