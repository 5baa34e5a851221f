//! Keeps a standby node's snapshot from getting ahead of the other partitions at its site.
//!
//! A takeover may have to rewind a log, which it cannot do past a snapshot. So the snapshot of a
//! partition with transactions ends only once the site has all that was committed before its start.

use std::io::{self, Write};
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use squall_kvserver_core::cross::Position;
use squall_raft::group::SnapshotView;

use super::gauges::Gauges;

/// After this long a snapshot no longer waits for a site that lags: the log must not fill the disk.
const WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Whether the node's site has the writes up to some moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SiteProgress {
    /// It has, or the node is no standby node.
    Complete,
    Lagging,
    /// The node has no contact with the root's leader.
    CutOff,
}

pub(crate) type SiteProbe = Arc<dyn Fn(Instant) -> SiteProgress + Send + Sync>;

/// A view with the needs of its state.
pub(super) struct Saving {
    pub view: Box<dyn SnapshotView>,
    pub needs: Vec<Position>,
    pub taken_at: Instant,
    pub site: SiteProbe,
    pub gauges: Arc<Gauges>,
}

impl SnapshotView for Saving {
    fn write_to(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        self.view.write_to(out)?;
        let written_at = Instant::now();
        let (mut log_time_ms, mut grew_at) = (self.gauges.log_time_ms(), self.taken_at);
        loop {
            if mem::replace(&mut log_time_ms, self.gauges.log_time_ms()) != log_time_ms {
                grew_at = Instant::now();
            }
            match (self.site)(self.taken_at) {
                SiteProgress::Complete => break,
                _ if written_at.elapsed() < WAIT_MAX => std::thread::sleep(POLL_INTERVAL),
                SiteProgress::Lagging => break,
                SiteProgress::CutOff if grew_at.elapsed() < WAIT_MAX / 2 => break,
                SiteProgress::CutOff => {
                    return Err(io::Error::other("the node keeps its older one for a takeover"));
                }
            }
            // This fails once the group stops.
            _ = out.write(&[])?;
        }
        *self.gauges.saved_needs.lock() = self.needs;
        Ok(())
    }
}
