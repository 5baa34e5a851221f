//! Logs that a certificate expires: when it is loaded, once a day, and when it has happened.

use std::time::{Duration, Instant};

use squall_health::certificates::{Certificate, days, wall_ms};
use squall_raft::core::types::NodeId;

const INTERVAL: Duration = Duration::from_secs(24 * 3600);

pub(super) struct Reminder {
    certificate: Certificate,
    /// The earliest time of the next line.
    due: Instant,
}

impl Reminder {
    pub fn new(certificate: Certificate) -> Self {
        Self { certificate, due: Instant::now() }
    }

    pub fn check(&mut self, id: NodeId, current: Certificate) {
        if current != self.certificate {
            *self = Self::new(current);
        }
        let now = Instant::now();
        let Some(left) = self.certificate.expires_soon(wall_ms()) else { return };
        if now < self.due {
            return;
        }
        let key = &self.certificate.key;
        let remedy = "replace the file with a renewed one";
        if left.is_zero() {
            log::error!("node {id}: the certificate in {key} has expired; {remedy}");
            self.due = now + INTERVAL;
        } else {
            let days = days(left);
            log::warn!("node {id}: the certificate in {key} expires in {days} days; {remedy}");
            self.due = now + INTERVAL.min(left);
        }
    }
}
