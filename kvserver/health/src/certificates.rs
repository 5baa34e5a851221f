//! When certificates expire, and from when on the log and the doctor warn of it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use squall_rpc::tls::Tls;

const DAY_MS: u64 = 24 * 3_600_000;
/// `monitoring/alerts.yml` has the same period.
const WARNING_MS: u64 = 30 * DAY_MS;

/// A certificate that a process has loaded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Certificate {
    /// The key of the configuration that names its file.
    pub key: String,
    pub expires_at_ms: u64,
}

impl Certificate {
    /// Returns the local certificate and that of the CA; `None` without TLS.
    pub fn both(tls: Option<&Tls>) -> Option<[Certificate; 2]> {
        let expiry = tls?.expiry()?;
        let certificate =
            |key: &str, at| Certificate { key: key.into(), expires_at_ms: unix_ms(at) };
        Some([
            certificate("tls_certificate", expiry.certificate),
            certificate("tls_ca_certificate", expiry.authority),
        ])
    }

    /// Returns the time that is left if it is short, and zero after the expiry.
    pub fn expires_soon(&self, now_ms: u64) -> Option<Duration> {
        let left_ms = self.expires_at_ms.saturating_sub(now_ms);
        (left_ms < WARNING_MS).then(|| Duration::from_millis(left_ms))
    }
}

/// Returns the time by which TLS judges certificates: that of the wall clock.
pub fn wall_ms() -> u64 {
    unix_ms(SystemTime::now())
}

/// Formats the time that is left in days, rounded down to a tenth.
pub fn days(left: Duration) -> String {
    let tenths = 10 * left.as_millis() as u64 / DAY_MS;
    format!("{}.{}", tenths / 10, tenths % 10)
}

fn unix_ms(at: SystemTime) -> u64 {
    at.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}
