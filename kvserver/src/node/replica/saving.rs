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

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use squall_api::partitions::GroupId;

    use super::*;

    struct Empty;

    impl SnapshotView for Empty {
        fn write_to(self: Box<Self>, _: &mut dyn Write) -> io::Result<()> {
            Ok(())
        }
    }

    /// Returns whether the snapshot has ended well.
    fn save(site: SiteProbe) -> bool {
        let needs = vec![Position { group: GroupId::ROOT, term: 1, index: 1 }];
        let (gauges, taken_at) = (Arc::<Gauges>::default(), Instant::now());
        let saving =
            Saving { view: Box::new(Empty), needs, taken_at, site, gauges: gauges.clone() };
        let is_saved = Box::new(saving).write_to(&mut io::sink()).is_ok();
        assert_eq!(gauges.saved_needs.lock().len(), usize::from(is_saved));
        is_saved
    }

    #[test]
    fn snapshot_ends_once_the_site_is_complete() {
        use SiteProgress::{Complete, CutOff, Lagging};
        let answers = Arc::new(Mutex::new([Lagging, CutOff, Complete].into_iter()));
        let site = answers.clone();
        assert!(save(Arc::new(move |_| site.lock().next().unwrap())));
        assert_eq!(answers.lock().next(), None);
    }

    #[test]
    fn snapshot_fails_without_the_active_site() {
        assert!(!save(Arc::new(|_| SiteProgress::CutOff)));
    }
}
