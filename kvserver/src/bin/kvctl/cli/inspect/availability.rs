//! `kvctl status --since`: prints the cluster's availability over a period.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use serde_json::{Value, json};
use squall_health::{Availability, InspectRequest, Span, Summary, Totals};

use crate::cli::Cluster;
use crate::cli::output::{Column, OutputFormat, Table, say, utc};

const OUTAGES_SHOWN_MAX: usize = 10;

const NODES: Table<5> = Table([
    Column::left("node", 5),
    Column::right("running", 11),
    Column::right("unavailable", 12),
    Column::right("commands", 15),
    Column::right("unanswered", 13),
]);

pub fn run(cluster: &Cluster, period: Duration) -> anyhow::Result<ExitCode> {
    let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
    let records = fetch_records(cluster, period_ms);
    let records = records.iter().map(|(id, spans)| (*id, &spans[..])).collect();
    let Summary { availability, nodes, .. } = Summary::of(&records, period_ms)
        .context("no reachable node has recorded its availability yet")?;
    match cluster.format {
        OutputFormat::Text => {
            print_summary(&availability);
            print_nodes(&nodes);
            print_outages(availability);
        }
        OutputFormat::Json => say!("{:#}", to_json(&availability, &nodes)),
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the spans of each node that responds, by its id.
fn fetch_records(cluster: &Cluster, period_ms: u64) -> BTreeMap<u64, Vec<Span>> {
    let mut records = BTreeMap::new();
    for (id, response) in cluster.admin().inspect(&InspectRequest::Availability(period_ms)) {
        match response {
            Ok(spans) => {
                records.insert(id, spans);
            }
            Err(error) => eprintln!("kvctl: the figures lack node {id}: {error}"),
        }
    }
    records
}

fn to_json(availability: &Availability, nodes: &BTreeMap<u64, Totals>) -> Value {
    let mut report = json!(availability);
    report["availability"] = availability.share().into();
    report["nodes"] = json!(nodes);
    report
}

fn print_summary(availability: &Availability) {
    // Rounded down to four decimals, so that an outage never shows as 100 %.
    let percent = (availability.share() * 1e6).floor() / 1e4;
    say!("available    {percent:.4} % of the {} on record", duration(availability.recorded_ms));
    say!(
        "unavailable  {}, on all nodes together {}",
        duration(availability.unavailable_ms),
        duration(availability.down_ms)
    );
}

fn print_nodes(nodes: &BTreeMap<u64, Totals>) {
    say!("\n{}", NODES.header());
    for (id, totals) in nodes {
        let running = duration(totals.running_ms);
        let unavailable = duration(totals.unavailable_ms);
        say!("{}", NODES.row([id, &running, &unavailable, &totals.commands, &totals.unanswered]));
    }
}

fn print_outages(availability: Availability) {
    let mut outages = availability.outages;
    if outages.is_empty() {
        return;
    }
    say!("\noutages: {}, the longest first", outages.len());
    outages.sort_by_key(|outage| Reverse(outage.length_ms()));
    for outage in outages.into_iter().take(OUTAGES_SHOWN_MAX) {
        say!("{} {:>9}", utc(outage.start_ms), duration(outage.length_ms()));
    }
}

fn duration(ms: u64) -> String {
    squall_hook::Rounded(Duration::from_millis(ms)).to_string()
}
