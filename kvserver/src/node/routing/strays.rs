//! Remembers which scripts have left the partition of their declared keys.
//!
//! The parts of a pipeline run in parallel. Such a script could then miss an earlier command, or a
//! later one could miss the script. So it runs alone, as does a script that the node does not know.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use squall_kvserver_core::command::Call;

/// A script replaces an earlier one with the same place, which then counts as unknown.
const PLACES: usize = 4096;
const HAS_STRAYED: u32 = 1;

/// Each place has the checksum of a script's text, digest or name, and [`HAS_STRAYED`].
pub(crate) struct Strays(Box<[AtomicU32]>);

impl Default for Strays {
    fn default() -> Self {
        Self((0..PLACES).map(|_| AtomicU32::new(0)).collect())
    }
}

impl Strays {
    pub(super) fn record(&self, call: &Call) {
        for (place, checksum) in self.places_of(call) {
            place.store(checksum | HAS_STRAYED, Relaxed);
        }
    }

    pub fn has(&self, call: &Call) -> bool {
        self.places_of(call).any(|(place, checksum)| place.load(Relaxed) == checksum | HAS_STRAYED)
    }

    /// Returns the position of the first call of a pipeline that must run alone.
    #[inline]
    pub(super) fn first_alone(&self, calls: &[Call]) -> Option<usize> {
        let may_stray =
            |call| self.places_of(call).any(|(it, checksum)| it.load(Relaxed) != checksum);
        let position = calls.iter().position(may_stray)?;
        // It runs next, which shows whether it strays.
        if position == 0 && !self.has(&calls[0]) {
            self.places_of(&calls[0]).for_each(|(place, checksum)| place.store(checksum, Relaxed));
        }
        Some(position)
    }

    #[inline]
    fn places_of(&self, call: &Call) -> impl Iterator<Item = (&AtomicU32, u32)> {
        call.all().filter(|call| call.runs_script()).map(|script| {
            let checksum = crc32c::crc32c(&script.args[1]);
            (&self.0[checksum as usize % PLACES], checksum & !HAS_STRAYED)
        })
    }
}
