//! The settings of both ends. The constructors of server and client validate them.

use std::sync::Arc;
use std::time::Duration;

use crate::error::RpcError;
use crate::metrics::RpcMetrics;
use crate::runtime::Rounded;
use crate::tls::Tls;

/// The longest body by default: 64 MiB.
pub const BODY_BYTES_MAX_DEFAULT: usize = 64 << 20;
/// The upper bound of `body_bytes_max`: lengths must fit the header's 32 bits.
const BODY_BYTES_CEILING: usize = 1 << 30;
const QUEUE_BYTES_MAX_DEFAULT: usize = 2 * BODY_BYTES_MAX_DEFAULT;
/// The longest timeout that the header can carry: 49 days.
pub(crate) const TIMEOUT_CEILING: Duration = Duration::from_millis(u32::MAX as u64);

/// The settings of a [`Server`](crate::Server).
#[derive(Debug, Clone)]
pub struct ServerConfig {
    /// Concurrent connections; more are refused. Default 10,000.
    pub connections_max: usize,
    /// Concurrent requests per connection. At the limit, reading pauses. Default 1,024.
    pub requests_in_flight_max: usize,
    /// The same limit in body bytes. A single request always passes. Default 128 MiB.
    pub bytes_in_flight_max: usize,
    /// The longest body, in bytes, read or written; at most 1 GiB. Default 64 MiB.
    pub body_bytes_max: usize,
    /// Queued response bytes per connection; at least one frame. Default 128 MiB.
    pub queue_bytes_max: usize,
    /// Time limit of the handshake. Default 5 s.
    pub handshake_timeout: Duration,
    /// A silent connection closes after this time. Peers adapt their heartbeats. Default 10 s.
    pub idle_timeout: Duration,
    /// A connection whose peer accepts no byte for this long is closed. Default 30 s.
    pub write_stall_timeout: Duration,
    /// How long [`shutdown`](crate::Server::shutdown) waits for peers to finish. Default 2 s.
    pub drain_timeout: Duration,
    /// Encrypts connections and requires a client certificate from the CA. Default none.
    pub tls: Option<Tls>,
    /// Counters, which several servers and clients may share.
    pub metrics: Arc<RpcMetrics>,
}

impl Default for ServerConfig {
    fn default() -> ServerConfig {
        ServerConfig {
            connections_max: 10_000,
            requests_in_flight_max: 1_024,
            bytes_in_flight_max: QUEUE_BYTES_MAX_DEFAULT,
            body_bytes_max: BODY_BYTES_MAX_DEFAULT,
            queue_bytes_max: QUEUE_BYTES_MAX_DEFAULT,
            handshake_timeout: Duration::from_secs(5),
            idle_timeout: Duration::from_secs(10),
            write_stall_timeout: Duration::from_secs(30),
            drain_timeout: Duration::from_secs(2),
            tls: None,
            metrics: Arc::default(),
        }
    }
}

impl ServerConfig {
    pub(crate) fn validate(&self) -> Result<(), RpcError> {
        check_at_least_one("connections_max", self.connections_max)?;
        check_at_least_one("requests_in_flight_max", self.requests_in_flight_max)?;
        check_body_limit(self.body_bytes_max)?;
        RpcError::check_queue("queue_bytes_max", self.queue_bytes_max, self.body_bytes_max)?;
        check_timeout("handshake_timeout", self.handshake_timeout)?;
        check_timeout("idle_timeout", self.idle_timeout)?;
        check_timeout("write_stall_timeout", self.write_stall_timeout)
    }
}

/// The settings of a [`Client`](crate::Client).
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// Connections to the peer. Default 1. With more, the first carries only one-way messages, so
    /// that a heartbeat never queues behind a large call.
    pub connections: usize,
    /// The longest body, in bytes, sent or accepted; at most 1 GiB. Default 64 MiB.
    pub body_bytes_max: usize,
    /// Bytes that may wait to be written to one connection. At least one frame. Default 128 MiB.
    pub queue_bytes_max: usize,
    /// How long the peer may take to accept a connection. Default 2 s.
    pub connect_timeout: Duration,
    /// Time limit of the handshake. Default 2 s.
    pub handshake_timeout: Duration,
    /// A silent connection closes after this time. Peers adapt their heartbeats. Default 10 s.
    pub idle_timeout: Duration,
    /// A connection whose peer accepts no byte for this long is closed. Default 30 s.
    pub write_stall_timeout: Duration,
    /// The first backoff. Each failure doubles it; jitter takes off up to half. Default 20 ms.
    pub backoff_min: Duration,
    /// The longest backoff. Default 1 s.
    pub backoff_max: Duration,
    /// Calls wait out a backoff instead of failing with [`RpcError::Unavailable`]. Default false.
    pub wait_while_unavailable: bool,
    /// Refuses a peer with another node id. Default: any.
    pub expected_node_id: Option<u64>,
    /// Encrypts connections and verifies the server's certificate. Default none.
    pub tls: Option<Tls>,
    /// Counters, which several servers and clients may share.
    pub metrics: Arc<RpcMetrics>,
}

impl Default for ClientConfig {
    fn default() -> ClientConfig {
        ClientConfig {
            connections: 1,
            body_bytes_max: BODY_BYTES_MAX_DEFAULT,
            queue_bytes_max: QUEUE_BYTES_MAX_DEFAULT,
            connect_timeout: Duration::from_secs(2),
            handshake_timeout: Duration::from_secs(2),
            idle_timeout: Duration::from_secs(10),
            write_stall_timeout: Duration::from_secs(30),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_secs(1),
            wait_while_unavailable: false,
            expected_node_id: None,
            tls: None,
            metrics: Arc::default(),
        }
    }
}

impl ClientConfig {
    pub(crate) fn validate(&self) -> Result<(), RpcError> {
        check_at_least_one("connections", self.connections)?;
        check_body_limit(self.body_bytes_max)?;
        RpcError::check_queue("queue_bytes_max", self.queue_bytes_max, self.body_bytes_max)?;
        check_timeout("connect_timeout", self.connect_timeout)?;
        check_timeout("handshake_timeout", self.handshake_timeout)?;
        check_timeout("idle_timeout", self.idle_timeout)?;
        check_timeout("write_stall_timeout", self.write_stall_timeout)?;
        check_timeout("backoff_min", self.backoff_min)?;
        check_timeout("backoff_max", self.backoff_max)?;
        if self.backoff_min > self.backoff_max {
            let min = Rounded(self.backoff_min);
            let max = Rounded(self.backoff_max);
            let problem = format!("{min} is more than backoff_max, {max}");
            return Err(RpcError::BadConfig { setting: "backoff_min", problem });
        }
        Ok(())
    }
}

fn check_at_least_one(setting: &'static str, value: usize) -> Result<(), RpcError> {
    if value == 0 {
        return Err(RpcError::BadConfig { setting, problem: "must be at least 1".into() });
    }
    Ok(())
}

fn check_body_limit(bytes: usize) -> Result<(), RpcError> {
    if bytes == 0 || bytes > BODY_BYTES_CEILING {
        let problem = format!("{bytes} is not between 1 and {BODY_BYTES_CEILING}");
        return Err(RpcError::BadConfig { setting: "body_bytes_max", problem });
    }
    Ok(())
}

fn check_timeout(setting: &'static str, timeout: Duration) -> Result<(), RpcError> {
    if timeout < Duration::from_millis(1) || timeout > TIMEOUT_CEILING {
        let problem =
            format!("{} is not between 1 ms and {}", Rounded(timeout), Rounded(TIMEOUT_CEILING));
        return Err(RpcError::BadConfig { setting, problem });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn setting_at_fault(result: Result<(), RpcError>) -> &'static str {
        match result {
            Err(RpcError::BadConfig { setting, .. }) => setting,
            other => panic!("accepted: {other:?}"),
        }
    }

    #[test]
    fn defaults_are_valid() {
        assert_eq!(ServerConfig::default().validate(), Ok(()));
        assert_eq!(ClientConfig::default().validate(), Ok(()));
    }

    #[test]
    fn impossible_values_are_refused_by_name() {
        let server = ServerConfig::default;
        let client = ClientConfig::default;
        let results = [
            ("connections_max", ServerConfig { connections_max: 0, ..server() }.validate()),
            (
                "requests_in_flight_max",
                ServerConfig { requests_in_flight_max: 0, ..server() }.validate(),
            ),
            ("body_bytes_max", ServerConfig { body_bytes_max: usize::MAX, ..server() }.validate()),
            ("queue_bytes_max", ServerConfig { queue_bytes_max: 1_000, ..server() }.validate()),
            ("idle_timeout", ServerConfig { idle_timeout: Duration::ZERO, ..server() }.validate()),
            ("connections", ClientConfig { connections: 0, ..client() }.validate()),
            (
                "connect_timeout",
                ClientConfig { connect_timeout: Duration::MAX, ..client() }.validate(),
            ),
            (
                "backoff_min",
                ClientConfig { backoff_min: Duration::from_secs(9), ..client() }.validate(),
            ),
        ];
        for (setting, result) in results {
            assert_eq!(setting_at_fault(result), setting);
        }
    }
}
