//! The admin port: console, status, metrics and profiles over HTTP, one request per connection.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use squall_hook::spawn_named;
use squall_profile::flame::{self, Subject};
use squall_profile::stacks::{Expand, Stacks};
use squall_raft::core::ProgressState;
use squall_rpc::RpcMetrics;
use squall_rpc::tls::{Admission, Stream};

use super::admin_slots::{Slot, Slots};
use super::check::Check;
use super::comparison::Comparisons;
use super::executor::Executor;
use super::http::{self, Request, Response};
use super::members::peer_role_name;
use super::metrics::to_text_format;
use super::monitor::Monitor;
use super::repair::Repair;
use super::{clock, console, role_name};
use crate::config::{ClusterConfig, NodeConfig, Password};
use crate::frontend::{FrontEnd, protected_mode_refusal};
use crate::latency::{Histogram, Latencies};

/// The time that a client has to send its request, and again to read the response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
const PROFILE_SECONDS_MAX: u64 = 600;
const PROFILE_RATE_HZ_MAX: u64 = 1000;
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// The parts of a node that the admin port reports on.
pub(super) struct Admin {
    pub config: ClusterConfig,
    pub node: NodeConfig,
    pub executor: Executor,
    pub front_end: Arc<FrontEnd>,
    pub rpc_metrics: Arc<RpcMetrics>,
    pub monitor: Arc<Monitor>,
    pub comparisons: Comparisons,
    pub repair: Arc<Repair>,
    pub dir: PathBuf,
    pub started: Instant,
}

pub(super) struct AdminServer {
    address: SocketAddr,
    stopping: Arc<AtomicBool>,
}

impl AdminServer {
    pub fn start(listener: TcpListener, admin: Arc<Admin>) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let stopping = Arc::new(AtomicBool::new(false));
        let stop = stopping.clone();
        spawn_named("admin-accept", move || {
            let slots = Arc::<Slots>::default();
            for id in 0..u64::MAX {
                let accepted = listener.accept();
                if stop.load(Ordering::Relaxed) {
                    return;
                }
                let Ok((stream, peer)) = accepted else {
                    std::thread::sleep(ACCEPT_RETRY);
                    continue;
                };
                let (admin, stream) = (admin.clone(), Arc::new(Stream::new(stream)));
                let slot = slots.admit(id, stream.clone(), peer.ip());
                spawn_named("admin-request", move || {
                    if let Err(error) = admin.serve(&stream, peer, &slot) {
                        log::debug!("admin client {peer}: {error}");
                    }
                });
                // A request that has arrived is read before later connections can displace it.
                std::thread::yield_now();
            }
        });
        Ok(Self { address, stopping })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting. Requests in progress run to completion.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        // Wakes `accept`. A failure means that the listener is already closed.
        let _ = TcpStream::connect_timeout(&self.address, Duration::from_secs(1));
    }
}

const HELP: &str = "\
/         the console, for a browser
/status   this node and its view of the cluster, as JSON
/metrics  counters and gauges, in Prometheus' text format or, if accepted, OpenMetrics
/checks   the latest checksums of the state, which the nodes compare, as JSON
/latency  the duration of each stage of the writes that this node led, as JSON
/trace?id=HEX   what this node did with a traced request (`kvctl trace`), as JSON
/fibers   the live fibers, what each waits for, and its worker; ?backtraces=1 adds their stacks

Flame graphs, taken while you wait; &folded=1 gives text, &expand=runtime the runtime's frames:
/debug/profile?seconds=10   what fibers compute
/debug/offcpu?seconds=10    where fibers wait, for what, and for how long
";

impl Admin {
    fn serve(&self, stream: &Arc<Stream>, peer: SocketAddr, slot: &Slot) -> io::Result<()> {
        let request = http::within(CLIENT_TIMEOUT, stream, |stream| {
            if let Some(tls) = &self.config.settings.tls {
                stream.accept(tls, Admission::Anybody, Instant::now() + CLIENT_TIMEOUT)?;
            }
            http::read_request(stream, |bytes| slot.reserve(bytes))
        })?;
        let respond = |request: &Request| match &request.body {
            None => Some(self.page(&request.path, request.wants_open_metrics)),
            Some(body) => console::serve(self, stream, peer, body).unwrap_or_else(Some),
        };
        let response = match request {
            Ok(request) => match self.refusal(peer.ip(), &request) {
                Some(refusal) => Some(refusal),
                None if is_probe(&request.path) => respond(&request),
                None => slot.busy(|| respond(&request)).unwrap_or_else(|| Some(Response::busy())),
            },
            Err(problem) => Some(problem),
        };
        // A backup has been written already.
        let Some(response) = response else { return stream.end() };
        http::within(CLIENT_TIMEOUT, stream, |stream| response.write_to(stream))
    }

    fn refusal(&self, peer: IpAddr, request: &Request) -> Option<Response> {
        let settings = &self.config.settings;
        if protected_mode_refusal(peer, settings.password.is_some()).is_some() {
            return Some(Response::text(
                "403 Forbidden",
                "without a password only this machine may connect\n",
            ));
        }
        let knows = |password: &Password| {
            request.bearer.as_ref().is_some_and(|presented| password.matches(presented))
        };
        if settings.password.as_ref().is_some_and(knows) {
            return None;
        }
        if !peer.to_canonical().is_loopback() {
            // The console's page has no data, and its requests name a user.
            if request.path == "/" || request.body.is_some() {
                return None;
            }
            let remedy = "from another machine send `Authorization: Bearer …` with the password\n";
            return Some(Response::text("401 Unauthorized", remedy));
        }
        // A web page whose name points at this machine could read the response (DNS rebinding).
        let name = request.host_name.as_ref()?.trim_end_matches('.');
        let own = settings.admin_hosts.iter().chain(settings.host_names.get(&self.node.id));
        let is_own = own
            .map(|own| own.trim_end_matches('.'))
            .chain(["localhost"])
            .any(|own| own.eq_ignore_ascii_case(name));
        let remedy =
            "Host is not a name of this node; use its address, or add the name to admin_hosts\n";
        (!is_own).then(|| Response::text("403 Forbidden", remedy))
    }

    pub(super) fn page(&self, path: &str, wants_open_metrics: bool) -> Response {
        match path.split('?').next().unwrap_or(path) {
            "/" => console::page(),
            "/help" => Response::text("200 OK", HELP),
            "/status" => Response::json(&self.status()),
            "/metrics" => match self.metrics() {
                Ok(body) if !wants_open_metrics => Response {
                    status: "200 OK",
                    content_type: "text/plain; version=0.0.4; charset=utf-8",
                    body: to_text_format(&body),
                },
                Ok(body) => Response {
                    status: "200 OK",
                    content_type: "application/openmetrics-text; version=1.0.0; charset=utf-8",
                    body,
                },
                Err(error) => Response::text("500 Internal Server Error", format!("{error}\n")),
            },
            "/checks" => {
                let checks = self.executor.gauges.checks.recent();
                Response::json(&checks.into_iter().map(Check::to_json).collect())
            }
            "/latency" => Response::json(&latencies(&self.executor.latencies)),
            "/trace" => {
                let id = query_value(path, "id").and_then(|id| u64::from_str_radix(id, 16).ok());
                match id.and_then(NonZeroU64::new) {
                    Some(id) => Response::json(&self.executor.traces.to_json(id)),
                    None => Response::text(
                        "400 Bad Request",
                        "id is the hexadecimal number of a trace\n",
                    ),
                }
            }
            "/fibers" => Response::text("200 OK", fibers(query_has(path, "backtraces"))),
            "/debug/profile" => self.profile(path, Subject::OnCpu),
            "/debug/offcpu" => self.profile(path, Subject::OffCpu),
            _ => Response::text("404 Not Found", HELP),
        }
    }

    /// Samples the fibers and draws a flame graph.
    fn profile(&self, path: &str, subject: Subject) -> Response {
        let rate_default = if subject == Subject::OffCpu { 20 } else { 99 };
        let (seconds, rate_hz) = match (
            query_number(path, "seconds", 10, PROFILE_SECONDS_MAX),
            query_number(path, "rate", rate_default, PROFILE_RATE_HZ_MAX),
        ) {
            (Ok(seconds), Ok(rate)) => (seconds, rate as u32),
            (Err(problem), _) | (_, Err(problem)) => {
                return Response::text("400 Bad Request", problem);
            }
        };
        // The node's sampler does not see the kernel.
        let parts = query_value(path, "expand").unwrap_or("");
        let runtime = parts.split(',').any(|part| part == "runtime");
        let duration = Duration::from_secs(seconds);
        let mut profile = match subject {
            Subject::OffCpu => squall_fiber::profile_off_cpu(duration, rate_hz),
            _ => squall_fiber::profile_on_cpu(duration, rate_hz),
        };
        let title = match subject {
            Subject::OffCpu => format!("node {}: where fibers wait, {seconds} s", self.node.id),
            _ => format!("node {}: on the CPU, {seconds} s", self.node.id),
        };
        let as_text = query_has(path, "folded");
        // Symbolization needs too much time and stack for a fiber, and parsing reads source files.
        let drawn = squall_fiber::run_blocking(move || {
            let expand = Expand { runtime, kernel: false };
            let stacks = Stacks::parse(&profile.folded_with_sources(), expand)?;
            Ok(if as_text { stacks.to_string() } else { stacks.graph(subject, &title) })
        });
        match drawn {
            Err(flame::Error::Empty) if as_text => Response::text("200 OK", ""),
            Ok(body) if as_text => Response::text("200 OK", body),
            Ok(body) => Response { status: "200 OK", content_type: "image/svg+xml", body },
            Err(error) => Response::text("503 Service Unavailable", format!("{error}\n")),
        }
    }

    pub(super) fn status(&self) -> Value {
        let Executor { clock, gauges, group, peers, .. } = &self.executor;
        let machine = gauges.stats();
        let settings = &self.config.settings;
        let derived_id =
            settings.cluster_id_is_derived.then(|| format!("{:032x}", settings.cluster_id));
        let clock_offset_ms = clock.offset_ms(gauges.skew_ms());
        let own = peers.address(self.node.id).map_or_else(|| self.node.clone(), |own| own.node);
        let mut status = json!({
            "cluster_id": self.config.settings.cluster_id_short(),
            "node_id": self.node.id,
            "version": env!("CARGO_PKG_VERSION"),
            "process_id": std::process::id(),
            "uptime_seconds": self.started.elapsed().as_secs(),
            "addresses": {
                "rpc": own.rpc_address(),
                "redis": own.redis_address(),
                "admin": own.admin_address(),
            },
            "clients": self.front_end.clients().connected(),
            "keys": machine.keys,
            "expiring_keys": machine.expiring_keys,
            "store_bytes": machine.store_bytes,
            "sessions": machine.sessions,
            "feature_level": machine.level,
            "feature_level_max": self.config.settings.feature_level_max,
            "derived_cluster_id": derived_id,
            "clock_offset_ms": clock_offset_ms,
            "clock_is_off": clock::is_off(clock_offset_ms),
            "clock_jumps": clock.jumps(),
            "scrubs": group.scrubs(),
            "damaged_files": group.damaged_files(),
            "role": "stopped",
            "check": gauges.checks.requested().map(Check::to_json),
        });
        status["comparison"] = self.comparisons.to_json();
        status["repaired"] = self.repair.has_discarded.into();
        status["origin"] = peers.origins.own().map(|origin| origin.to_string()).into();
        status["refused_nodes"] = peers.origins.refused().into();
        if let Some(state) = group.status() {
            let raft = state.raft;
            let progress = raft.peers.iter().map(|peer| {
                json!({
                    "node_id": peer.id,
                    "matched": peer.matched,
                    "next": peer.next,
                    "state": progress_name(peer.state),
                    "recently_active": peer.recent_active,
                })
            });
            let members = raft.membership.iter().map(|(id, member, role)| {
                let (node, host) = peers.address(id).map(|known| (known.node, known.name)).unzip();
                json!({
                    "node_id": id,
                    "peer_role": peer_role_name(role),
                    "part": peer_role_name(role), // The old name.
                    "incarnation": format!("{:016x}", member.incarnation),
                    "host": host,
                    "rpc": node.as_ref().map(NodeConfig::rpc_address),
                    "redis": node.as_ref().map(NodeConfig::redis_address),
                    "admin": node.as_ref().map(NodeConfig::admin_address),
                })
            });
            let raft_fields = json!({
                "role": role_name(raft.role),
                "term": raft.term,
                "leader": raft.leader,
                "commit": raft.committed,
                "applied": raft.applied,
                "persisted": raft.persisted,
                "first_index": raft.first_index,
                "last_index": raft.last_index,
                "snapshot_index": raft.snapshot.index,
                "snapshot_running": state.snapshot_running,
                "log_bytes": state.log_disk_bytes,
                "snapshot_bytes": group.snapshot_disk_bytes(),
                "disk_full": state.disk_full,
                "proposal_bytes": state.proposal_bytes,
                "peers": progress.collect::<Value>(),
                "members": members.collect::<Value>(),
                "transfer_to": raft.transfer,
            });
            if let (Value::Object(fields), Value::Object(raft_fields)) = (&mut status, raft_fields)
            {
                fields.extend(raft_fields);
            }
        }
        status
    }
}

/// Whether health checks and scrapes request this page, which takes no time.
fn is_probe(path: &str) -> bool {
    matches!(path.split('?').next(), Some("/status" | "/metrics"))
}

fn latencies(latencies: &Latencies) -> Value {
    let stage = |(name, histogram): (&str, &Histogram)| {
        let counted = histogram.counted();
        let us = |share: f64| counted.quantile(share).as_nanos() as f64 / 1000.0;
        let mean_us = counted.sum.as_micros() as u64 / counted.count().max(1);
        json!({
            "stage": name,
            "writes": counted.count(),
            "mean_us": mean_us,
            "p50_us": us(0.5),
            "p90_us": us(0.9),
            "p99_us": us(0.99),
            "p99.9_us": us(0.999),
            "max_us": us(1.0),
        })
    };
    latencies.iter().map(stage).collect()
}

/// Returns the value of a query parameter; empty if it has no `=`.
fn query_value<'a>(path: &'a str, key: &str) -> Option<&'a str> {
    let query = path.split_once('?').map_or("", |(_, query)| query);
    let mut pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.find(|(name, _)| *name == key).map(|(_, value)| value)
}

/// Whether a query parameter is present and not 0.
fn query_has(path: &str, key: &str) -> bool {
    query_value(path, key).is_some_and(|value| value != "0")
}

/// Returns a peer's `state` in `/status`. Scripts depend on the text.
fn progress_name(state: ProgressState) -> String {
    match state {
        ProgressState::Probe => "probe".into(),
        ProgressState::Replicate => "replicate".into(),
        ProgressState::Snapshot { index } => format!("snapshot {{ index: {index} }}"),
    }
}

/// Parses a query parameter from 1 to `max`. The error is the response body.
fn query_number(path: &str, key: &str, default: u64, max: u64) -> Result<u64, String> {
    let Some(text) = query_value(path, key) else { return Ok(default) };
    let number = text.parse().ok().filter(|number| (1..=max).contains(number));
    number.ok_or_else(|| {
        format!("{key} is a number from 1 to {max}, not \"{}\"\n", text.escape_debug())
    })
}

fn fibers(with_backtraces: bool) -> String {
    if with_backtraces {
        // Symbolization needs too much time and stack for a fiber.
        return squall_fiber::run_blocking(|| squall_fiber::dump().to_string());
    }
    let fibers = squall_fiber::fibers();
    let mut text = format!("{} fibers\n", fibers.len());
    for fiber in fibers {
        text += &format!("{fiber}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_a_query_are_found() {
        for (path, wanted) in [
            ("/fibers", false),
            ("/fibers?backtraces", true),
            ("/fibers?backtraces=1", true),
            ("/fibers?x=1&backtraces=yes", true),
            ("/fibers?backtraces=0", false),
            ("/fibers?nobacktraces=1", false),
        ] {
            assert_eq!(query_has(path, "backtraces"), wanted, "{path}");
        }
    }

    #[test]
    fn numbers_of_a_query_are_checked() {
        let seconds =
            |query: &str| query_number(&format!("/debug/profile{query}"), "seconds", 10, 600);
        assert_eq!(seconds(""), Ok(10));
        assert_eq!(seconds("?folded=1&seconds=600"), Ok(600));
        for wrong in ["?seconds=0", "?seconds=601", "?seconds", "?seconds=-1", "?seconds=1e3"] {
            assert!(
                seconds(wrong).is_err_and(|problem| problem.contains("from 1 to 600")),
                "{wrong}"
            );
        }
    }
}
