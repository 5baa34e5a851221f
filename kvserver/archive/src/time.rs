//! Times as messages show them.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

/// Displays milliseconds since the Unix epoch as in RFC 3339, which `--at` accepts.
#[derive(Clone, Copy, Debug)]
pub struct Utc(pub u64);

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        /// In the year 6429. A name may have any time, and the format ends with the year 9999.
        const TIME_MS_MAX: u64 = 1 << 47;
        let time = UNIX_EPOCH + Duration::from_millis(self.0.min(TIME_MS_MAX));
        write!(f, "{}", humantime::format_rfc3339_millis(time))
    }
}
