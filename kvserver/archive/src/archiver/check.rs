//! Checks that the bucket still has what a restore of the latest state needs.
//!
//! A lifecycle rule or a person may delete objects, or move them to cold storage. The check stores
//! lost splits again, and makes a snapshot due. The status shows the failure until that is stored.

use std::io::Read;
use std::time::Duration;

use super::Archiver;
use crate::{ArchiveError, Point};

/// A listing costs about as much as an upload, so there are this many uploads for each.
const UPLOADS_PER_LISTING: u32 = 30;
const NAMES_PER_LISTING: u64 = 1000;
const INTERVAL_MAX: Duration = Duration::from_secs(3600);

impl Archiver {
    /// Returns the time until the next check.
    pub(super) fn check_interval(&self) -> Duration {
        let log_every = self.schedule.log_every;
        let upload_every = self.idleness.pause(log_every).unwrap_or(log_every);
        let listings = 1 + self.state().catalog.log_objects / NAMES_PER_LISTING;
        let uploads =
            u32::try_from(listings).unwrap_or(u32::MAX).saturating_mul(UPLOADS_PER_LISTING);
        upload_every.saturating_mul(uploads).min(INTERVAL_MAX)
    }

    /// Examines the catalog, which must just have been listed.
    pub(super) fn check(&self) -> Result<(), ArchiveError> {
        if self.archive.group.is_root() && !self.splits.all().is_empty() {
            self.splits.keep_stored(&self.archive.seals(self.cluster_id)?);
            self.splits.store(&self.archive, self.cluster_id)?;
        }
        let (catalog, had_snapshot) = {
            let state = self.state();
            (state.catalog.clone(), state.has_had_snapshot)
        };
        if self.end().is_some() || !had_snapshot {
            return Ok(());
        }
        let newest = match catalog.locate(Point::Latest) {
            Ok(period) => period.snapshots[period.snapshots.len() - 1].name,
            // The nodes have compacted their log, and a snapshot is due already.
            Err(error) if !error.is_damage() && !catalog.snapshots().is_empty() => return Ok(()),
            Err(error) => return Err(error),
        };
        let log = catalog.first_to_age.map(|(name, _)| name).filter(|it| it.last > newest.index);
        let result = read_start(self.archive.open(&newest))
            .and_then(|()| log.map_or(Ok(()), |name| read_start(self.archive.open(&name))));
        if result.as_ref().is_err_and(|error| error.is_damage() || error.is_cold()) {
            self.update(|state| state.unusable_snapshot = Some(newest));
        }
        result
    }
}

fn read_start(object: Result<impl Read, ArchiveError>) -> Result<(), ArchiveError> {
    Ok(object?.read_exact(&mut [0])?)
}
