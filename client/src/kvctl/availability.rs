//! Prints the cluster's availability, for `status --since`.

use std::cmp::Reverse;
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;
use serde_json::json;
use squall_health::{Availability, InspectRequest, Span, Totals};

use super::Cluster;
use super::output::say;

const OUTAGES_SHOWN: usize = 10;

pub fn run(cluster: &Cluster, period: Duration) -> anyhow::Result<ExitCode> {
    let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
    let mut records = Vec::new();
    for (id, spans) in
        cluster.admin().inspect::<Vec<Span>>(&InspectRequest::Availability(period_ms))
    {
        match spans {
            Ok(spans) => records.push((id, spans)),
            Err(error) => eprintln!("kvctl: the figures lack node {id}: {error}"),
        }
    }
    let ends = records.iter().filter_map(|(_, spans)| Some(spans.last()?.end_ms));
    let end_ms = ends.min().context("no node that responds has a record yet")?;
    let start_ms = end_ms.saturating_sub(period_ms);
    let spans: Vec<_> = records.iter().flat_map(|(_, spans)| spans).copied().collect();
    let mut whole = Availability::of(&spans, start_ms, end_ms);
    let nodes = records.iter().map(|(id, spans)| {
        let within = spans.iter().filter_map(|span| span.since(start_ms));
        (id, within.fold(Totals::default(), |sum, span| sum.plus(&span)))
    });
    if cluster.json {
        let mut report = json!(whole);
        report["availability"] = whole.share().into();
        report["nodes"] = nodes.map(|(id, totals)| (id.to_string(), json!(totals))).collect();
        say!("{report:#}");
        return Ok(ExitCode::SUCCESS);
    }
    // Rounded down, so that an outage never shows as 100 %.
    let percent = (whole.share() * 1e6).floor() / 1e4;
    say!("available    {percent:.4} % of the {} on record", length(whole.recorded_ms));
    say!(
        "unavailable  {}, on all nodes together {}",
        length(whole.unavailable_ms),
        length(whole.down_ms)
    );
    say!("\nnode      running  unavailable        commands    unanswered");
    for (id, Totals { running_ms, unavailable_ms, commands, unanswered }) in nodes {
        let [running, unavailable] = [running_ms, unavailable_ms].map(length);
        say!("{id:<5} {running:>11} {unavailable:>12} {commands:>15} {unanswered:>13}");
    }
    if !whole.outages_ms.is_empty() {
        say!("\noutages: {}, the longest first", whole.outages_ms.len());
    }
    whole.outages_ms.sort_by_key(|[start_ms, end_ms]| Reverse(end_ms - start_ms));
    for [start_ms, end_ms] in whole.outages_ms.iter().take(OUTAGES_SHOWN) {
        say!("{} {:>9}", utc(*start_ms), length(end_ms - start_ms));
    }
    Ok(ExitCode::SUCCESS)
}

fn length(ms: u64) -> String {
    squall_hook::Rounded(Duration::from_millis(ms)).to_string()
}

pub fn utc(at_ms: u64) -> String {
    // The format ends with the year 9999.
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms.min(1 << 47)))
        .to_string()
}
