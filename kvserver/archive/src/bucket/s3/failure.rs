//! Why a request failed, whether a repetition may help, and how long to repeat it.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};
use std::{io, thread};

use percent_encoding::percent_decode_str;
use rusty_s3::Credentials;

use crate::bucket::BucketError;

const REASON_CHARS_MAX: usize = 600;
const FIRST_DELAY: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Passing,
    NoSuchKey,
    NoSuchUpload,
    NotImplemented,
    Cold,
    Refused,
}

pub(super) struct Failure {
    pub(super) kind: Kind,
    pub(super) reason: String,
}

impl Failure {
    pub(super) fn passing(reason: impl ToString) -> Self {
        Self { kind: Kind::Passing, reason: reason.to_string() }
    }

    pub(super) fn refused(reason: impl ToString) -> Self {
        Self { kind: Kind::Refused, reason: reason.to_string() }
    }

    pub(super) fn not_s3(fault: &str) -> Self {
        Self::refused(format!("the response {fault}; is the endpoint that of an S3 service?"))
    }

    /// Classifies an error response. Its body may have no `code`, as that of a proxy.
    pub(super) fn from_response(status: u16, code: &str, message: &str) -> Self {
        let kind = match (status, code) {
            (_, "NoSuchKey") => Kind::NoSuchKey,
            (_, "NoSuchUpload") => Kind::NoSuchUpload,
            (_, "InvalidObjectState") => Kind::Cold,
            (501, _) => Kind::NotImplemented,
            (307 | 408 | 429 | 500.., _)
            | (_, "InternalError" | "ServiceUnavailable" | "SlowDown" | "OperationAborted")
            | (_, "RequestTimeout" | "IncompleteBody" | "BadDigest") => Kind::Passing,
            _ => Kind::Refused,
        };
        let advice = match (status, code) {
            (_, "ExpiredToken" | "TokenRefreshRequired") => {
                " (renew the temporary keys; a credentials file is read again for each request)"
            }
            (_, "InvalidAccessKeyId") => " (check the access key's id and the endpoint)",
            (_, "SignatureDoesNotMatch") => " (check the secret key)",
            (_, "NoSuchBucket") => " (create the bucket, or check its name and the endpoint)",
            (_, "InvalidObjectState") => " (restore the object from cold storage first)",
            (_, "IllegalLocationConstraintException") => " (name the bucket's region: ?region=)",
            (300..400, _) | (400 | 404 | 405, "") => " (check the endpoint and the region)",
            _ => "",
        };
        let separator = if message.is_empty() { "" } else { ":" };
        let reason = format!("status {status} {code}{separator} {message}{advice}");
        Self { kind, reason }
    }

    /// Removes each word with a key, a token or a signature: servers and libraries echo requests.
    pub(super) fn without_secrets(mut self, keys: &Credentials) -> Self {
        let secrets =
            [Some(keys.key()), Some(keys.secret()), keys.token(), Some("X-Amz-Signature=")];
        let is_secret = |word: &str| {
            let decoded = percent_decode_str(word).decode_utf8_lossy();
            secrets.iter().flatten().any(|text| word.contains(text) || decoded.contains(text))
                || decoded.split(|c: char| !c.is_ascii_hexdigit()).any(|hex| hex.len() >= 64)
        };
        let words = self.reason.split(|c: char| c.is_whitespace() || c.is_control());
        let words = words.filter(|word| !word.is_empty());
        let words: Vec<_> = words.map(|word| if is_secret(word) { "***" } else { word }).collect();
        self.reason = words.join(" ").chars().take(REASON_CHARS_MAX).collect();
        self
    }

    pub(super) fn into_error(self, action: &'static str, object: String) -> BucketError {
        match self.kind {
            Kind::NoSuchKey => BucketError::Missing { object },
            Kind::Cold => BucketError::Cold { object, reason: self.reason },
            // After `NoSuchUpload`, a new upload can succeed.
            Kind::Passing | Kind::NoSuchUpload => {
                BucketError::Unavailable { action, object, source: io::Error::other(self.reason) }
            }
            Kind::NotImplemented | Kind::Refused => {
                BucketError::Refused { action, object, reason: self.reason }
            }
        }
    }
}

impl From<ureq::Error> for Failure {
    fn from(error: ureq::Error) -> Self {
        let is_tls = |error: &io::Error| error.get_ref().is_some_and(|e| e.is::<rustls::Error>());
        let tls_failed = |error: &dyn std::error::Error| {
            let advice = "AWS_CA_BUNDLE names a private CA; a server without TLS needs http://";
            Self::refused(format!("TLS failed: {error} ({advice})"))
        };
        match error {
            ureq::Error::Rustls(error) => tls_failed(&error),
            ureq::Error::Io(error) if is_tls(&error) => tls_failed(&error),
            ureq::Error::Io(error) => Self::passing(error),
            ureq::Error::Timeout(_) => Self::passing("no response within the timeout"),
            ureq::Error::BadUri(_) | ureq::Error::Http(_) => Self::refused(error),
            _ => Self::passing(error),
        }
    }
}

/// Exponential backoff with jitter, for twice the timeout in all.
pub(super) struct Backoff {
    timeout: Duration,
    spent: Duration,
    delay: Duration,
    attempt_started: Instant,
}

impl Backoff {
    pub(super) fn new(timeout: Duration) -> Self {
        let delay = FIRST_DELAY.min(timeout / 16);
        Self { timeout, spent: Duration::ZERO, delay, attempt_started: Instant::now() }
    }

    /// Waits before the next attempt, or returns the failure if there is none.
    pub(super) fn wait(&mut self, failure: Failure) -> Result<(), Failure> {
        let jitter = f64::from(RandomState::new().hash_one(()) as u16) / f64::from(u16::MAX);
        let delay = self.delay.mul_f64(0.5 + jitter / 2.0);
        let level = if self.spent.is_zero() { log::Level::Info } else { log::Level::Debug };
        // A long transfer that breaks at its end is repeated, too.
        self.spent += self.attempt_started.elapsed().min(self.timeout) + delay;
        if failure.kind != Kind::Passing || self.spent >= 2 * self.timeout {
            return Err(failure);
        }
        log::log!(level, "a request to S3 failed; retrying: {}", failure.reason);
        thread::sleep(delay);
        self.delay = (2 * self.delay).min(DELAY_MAX);
        self.attempt_started = Instant::now();
        Ok(())
    }
}
