//! Formats the result of a run of the load generator.

use hdrhistogram::Histogram;
use serde_json::{Value, json};
use squall_client::load_generator::{OPERATIONS, Operation, Report};

use crate::cli::output::{Column, OutputFormat, Table, say, us_as_ms};

const PERCENTILES: [(&str, f64); 6] = [
    ("p50", 50.0),
    ("p90", 90.0),
    ("p99", 99.0),
    ("p99.9", 99.9),
    ("p99.99", 99.99),
    ("max", 100.0),
];

/// Has a column for each of [`PERCENTILES`].
const LATENCIES: Table<8> = Table([
    Column::left("ms", 8),
    Column::right("requests", 10).gap(0),
    Column::right("p50", 10).gap(0),
    Column::right("p90", 10).gap(0),
    Column::right("p99", 10).gap(0),
    Column::right("p99.9", 10).gap(0),
    Column::right("p99.99", 10).gap(0),
    Column::right("max", 10).gap(0),
]);

/// The length of the histogram's longest bar, in characters.
const BAR_WIDTH_MAX: f64 = 50.0;

pub fn print(report: &Report, format: OutputFormat) {
    match format {
        OutputFormat::Text => say!("{}", to_text(report).trim_end()),
        OutputFormat::Json => say!("{:#}", to_json(report)),
    }
}

/// Returns the latencies of each operation that the run has completed at least once.
fn measured_operations(report: &Report) -> impl Iterator<Item = (Operation, &Histogram<u64>)> {
    OPERATIONS.into_iter().zip(&report.latency_us).filter(|(_, latency_us)| !latency_us.is_empty())
}

fn to_json(report: &Report) -> Value {
    let timeline = report.timeline.iter().map(|second| [second.requests, second.latency_us_max]);
    let mut value = json!({
        "seconds": report.elapsed.as_secs_f64(),
        "requests_per_s": report.rate(),
        "errors": report.errors,
        "first_error": report.first_error,
        "all": latency_json(&report.all_latency_us()),
        "timeline": timeline.collect::<Value>(),
    });
    for (operation, latency_us) in measured_operations(report) {
        value[operation.name()] = latency_json(latency_us);
    }
    value
}

fn latency_json(latency_us: &Histogram<u64>) -> Value {
    let mut value = json!({ "requests": latency_us.len(), "mean_us": latency_us.mean() });
    for (name, percentile) in PERCENTILES {
        value[format!("{name}_us")] = json!(latency_us.value_at_percentile(percentile));
    }
    value
}

fn to_text(report: &Report) -> String {
    let summary = format!(
        "{} requests in {:.1} s: {:.0} per second, {} errors",
        report.requests(),
        report.elapsed.as_secs_f64(),
        report.rate(),
        report.errors,
    );
    let mut table = vec![LATENCIES.header()];
    for (operation, latency_us) in measured_operations(report) {
        table.push(latency_row(operation, latency_us));
    }
    [summary, table.join("\n"), bars(&report.all_latency_us())].join("\n\n")
}

fn latency_row(operation: Operation, latency_us: &Histogram<u64>) -> String {
    let [p50, p90, p99, p999, p9999, max] = &PERCENTILES
        .map(|(_, percentile)| us_as_ms(latency_us.value_at_percentile(percentile) as f64));
    LATENCIES.row([&operation.name(), &latency_us.len(), p50, p90, p99, p999, p9999, max])
}

/// Draws a histogram with one bar per power of two, from the first that has a request.
fn bars(latency_us: &Histogram<u64>) -> String {
    let buckets: Vec<_> = latency_us.iter_log(1, 2.0).collect();
    let counts = || buckets.iter().map(|bucket| bucket.count_since_last_iteration());
    let count_max = counts().max().unwrap_or(0).max(1);
    let first = counts().position(|count| count > 0).unwrap_or(0);
    let mut text = String::new();
    for bucket in &buckets[first..] {
        let count = bucket.count_since_last_iteration();
        let up_to_ms = us_as_ms((bucket.value_iterated_to() + 1) as f64);
        let bar = "█".repeat((count as f64 / count_max as f64 * BAR_WIDTH_MAX).ceil() as usize);
        text += &format!("up to {up_to_ms:>10} ms {count:>10} {bar}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_count_every_request_once() {
        let mut latency_us = Histogram::new_with_bounds(1, 1_000_000, 3).unwrap();
        for value in [1, 3, 100, 100, 900_000] {
            latency_us.record(value).unwrap();
        }
        let text = bars(&latency_us);
        let counts = text
            .lines()
            .map(|line| line.split_whitespace().nth(4).unwrap().parse::<u64>().unwrap());
        assert_eq!(counts.sum::<u64>(), 5);
    }
}
