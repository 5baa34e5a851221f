//! The pages of the admin port, by their paths. Other nodes request them, too (`inspect.rs`).

use std::num::NonZeroU64;

use serde_json::{Value, json};
use squall_api::partitions::GroupId;
use squall_client::latency::Counted;
use squall_profile::flame::Subject;

use super::http::{MetricsFormat, Response, Status};
use super::parts::Admin;
use super::query::Query;
use super::{console, metrics, profile, status, totals};

const HELP: &str = "\
/         the console, for a browser
/status   this node and its view of the cluster, as JSON
/livez    200 if this node works, 503 if it needs a restart; ?verbose lists the checks
/readyz   200 if it can serve clients, 503 if not; ?exclude=CHECK omits one, /readyz/CHECK runs one
/metrics  counters and gauges, in Prometheus' text format or, if accepted, OpenMetrics
/checks   the latest checksums of the state, which the nodes compare, as JSON
/latency  the duration of each stage of the writes that this node led, as JSON
/trace?id=HEX   what this node did with a traced request (`kvctl trace`), as JSON
/fibers   the live fibers, what each waits for, and its worker; ?backtraces=1 adds their stacks

Flame graphs, taken while you wait; &folded=1 gives text, &expand=runtime the runtime's frames:
/debug/profile?seconds=10   what fibers compute
/debug/offcpu?seconds=10    where fibers wait, for what, and for how long
";

/// Builds a page. Blocks for as long as a profile takes.
pub(super) fn get(admin: &Admin, path: &str, metrics_format: MetricsFormat) -> Response {
    let (page, query) = Query::split(path);
    match page {
        "/" => console::page(),
        "/help" => Response::text(Status::Ok, HELP),
        "/status" => Response::json(&status::collect(admin)),
        "/metrics" => metrics::page(admin, metrics_format),
        "/checks" => checks(admin, query),
        "/latency" => Response::json(&stage_latencies(admin)),
        "/trace" => trace(admin, query),
        "/fibers" => profile::fibers(query),
        "/debug/profile" => profile::flame_graph(admin.node.id, Subject::OnCpu, query),
        "/debug/offcpu" => profile::flame_graph(admin.node.id, Subject::OffCpu, query),
        _ => Response::text(Status::NotFound, HELP),
    }
}

/// Whether health checks and scrapes request this page, which takes no time.
pub(super) fn is_probe(path: &str) -> bool {
    matches!(Query::split(path), ("/status" | "/metrics", _))
}

fn checks(admin: &Admin, query: Query) -> Response {
    let group = query.value("group").map_or(Some(0), |number| number.parse().ok());
    match group.and_then(GroupId::new).and_then(|group| admin.partitions.table.replica(group)) {
        Some(replica) => Response::json(&replica.shared.gauges.checks.recent()),
        None => Response::text(Status::NotFound, "this node has no such group\n"),
    }
}

fn trace(admin: &Admin, query: Query) -> Response {
    let id = query.value("id").and_then(|hex| u64::from_str_radix(hex, 16).ok());
    match id.and_then(NonZeroU64::new) {
        Some(id) => Response::json(&admin.trace(id)),
        None => Response::text(Status::BadRequest, "id is the hexadecimal number of a trace\n"),
    }
}

fn stage_latencies(admin: &Admin) -> Value {
    let stage = |(name, counted): (&str, Counted)| {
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
    totals::write_latencies(&admin.partitions.table).into_iter().map(stage).collect()
}
