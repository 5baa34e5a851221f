//! Delivers an export to an OpenTelemetry collector, with the retries that OTLP/HTTP specifies.
//!
//! Only the exporting task calls it, so a collector that is slow or down delays no request.

use std::time::{Duration, Instant, SystemTime};

use serde_json::Value;
use ureq::Agent;
use ureq::http::StatusCode;

/// The timeout of each step of a request. A timeout for the whole request would start a thread for
/// each request.
const TIMEOUT: Option<Duration> = Some(Duration::from_secs(2));
const ATTEMPTS: u32 = 7;
/// The first pause. It doubles with each attempt.
const BACKOFF: Duration = Duration::from_millis(250);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);
const RESPONSE_BYTES_MAX: u64 = 64 << 10;
const RETRYABLE: [StatusCode; 4] = [
    StatusCode::TOO_MANY_REQUESTS,
    StatusCode::BAD_GATEWAY,
    StatusCode::SERVICE_UNAVAILABLE,
    StatusCode::GATEWAY_TIMEOUT,
];

#[derive(Debug, thiserror::Error)]
pub(super) enum ExportError {
    #[error(transparent)]
    Transport(#[from] ureq::Error),
    #[error("status {status}: {message:.200}")]
    Status { status: StatusCode, message: String, retry_after: Option<Duration> },
    /// The collector has kept the other spans.
    #[error("the collector has rejected some spans: {0:.200}")]
    Partial(String),
}

impl ExportError {
    /// Returns the pause before the next attempt; `None` if there must be none.
    fn pause(&self, backoff: Duration) -> Option<Duration> {
        match self {
            Self::Transport(_) => Some(backoff),
            Self::Status { status, retry_after, .. } if RETRYABLE.contains(status) => {
                Some(retry_after.map_or(backoff, |time| time.clamp(BACKOFF, RETRY_AFTER_MAX)))
            }
            Self::Status { .. } | Self::Partial(_) => None,
        }
    }
}

pub(super) struct Collector {
    agent: Agent,
    pub url: String,
}

impl Collector {
    pub fn new(host: &str, path: &str) -> Self {
        let config = Agent::config_builder()
            .http_status_as_error(false)
            // Traces go only where the configuration says.
            .proxy(None)
            .max_redirects(0)
            .user_agent(concat!("squall/", env!("CARGO_PKG_VERSION")))
            .timeout_connect(TIMEOUT)
            .timeout_send_request(TIMEOUT)
            .timeout_send_body(TIMEOUT)
            .timeout_recv_response(TIMEOUT)
            .timeout_recv_body(TIMEOUT);
        Self { agent: config.build().into(), url: format!("http://{host}{path}") }
    }

    /// Sends `body` until it is accepted or refused, the attempts are used up, or the node stops.
    pub fn export(&self, body: &str, is_running: impl Fn() -> bool) -> Result<(), ExportError> {
        let mut attempt = 0;
        loop {
            let Err(error) = self.post(body) else { return Ok(()) };
            let Some(pause) = error.pause(backoff(attempt)) else { return Err(error) };
            // Also after the last attempt: the next export must not come earlier either.
            let until = Instant::now() + pause;
            while is_running() && Instant::now() < until {
                std::thread::sleep(BACKOFF.min(until.saturating_duration_since(Instant::now())));
            }
            attempt += 1;
            if attempt == ATTEMPTS || !is_running() {
                return Err(error);
            }
        }
    }

    fn post(&self, body: &str) -> Result<(), ExportError> {
        let mut response =
            self.agent.post(&self.url).content_type("application/json").send(body)?;
        // The status decides: a body that cannot be read must not cause a second export.
        let text = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
        let reply: Value = serde_json::from_slice(&text.unwrap_or_default()).unwrap_or_default();
        let message = |value: &Value| value.as_str().unwrap_or_default().escape_debug().to_string();
        let status = response.status();
        if !status.is_success() {
            let header = response.headers().get("retry-after");
            let retry_after = header.and_then(|value| retry_after(value.to_str().ok()?));
            return Err(ExportError::Status {
                status,
                message: message(&reply["message"]),
                retry_after,
            });
        }
        let partial = &reply["partialSuccess"];
        // The count is a number or a string.
        match &partial["rejectedSpans"] {
            count if count.is_null() || *count == 0 || *count == "0" => Ok(()),
            _ => Err(ExportError::Partial(message(&partial["errorMessage"]))),
        }
    }
}

/// Returns the pause after an attempt, ±25 %: the jitter keeps the nodes from returning together.
fn backoff(attempt: u32) -> Duration {
    let jitter = 0.75 + f64::from(getrandom::u32().unwrap_or_default() % 500) / 1000.0;
    (BACKOFF * (1 << attempt)).mul_f64(jitter)
}

/// Parses seconds, or a date.
fn retry_after(text: &str) -> Option<Duration> {
    let until_date =
        || httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok();
    text.parse().ok().map(Duration::from_secs).or_else(until_date)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_follows_the_status_and_retry_after() {
        let backoff = Duration::from_secs(4);
        let pause = |status, header| {
            let status = StatusCode::from_u16(status).unwrap();
            let retry_after = retry_after(header);
            let error = ExportError::Status { status, message: String::new(), retry_after };
            error.pause(backoff).map(|pause| pause.as_secs())
        };
        assert_eq!([429, 502, 503, 504].map(|status| pause(status, "")), [Some(4); 4]);
        assert_eq!([307, 400, 413, 500].map(|status| pause(status, "1")), [None; 4]);
        assert_eq!(pause(429, "7"), Some(7));
        assert_eq!(pause(503, "Fri, 31 Dec 9999 23:59:59 GMT"), Some(600));
        assert_eq!(pause(503, "Sun, 06 Nov 1994 08:49:37 GMT"), Some(4));
    }
}
