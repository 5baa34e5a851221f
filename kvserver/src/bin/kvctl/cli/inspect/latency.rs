//! `kvctl latency`: prints the latency of each stage, for the writes that each node has led.

use std::process::ExitCode;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::cli::output::{Column, OutputFormat, Table, say, us_as_ms, warn_about_node};
use crate::cli::{Cluster, FAILED};

const STAGES: Table<7> = Table([
    Column::left("", 8),
    Column::right("mean", 10).gap(0),
    Column::right("p50", 10).gap(0),
    Column::right("p90", 10).gap(0),
    Column::right("p99", 10).gap(0),
    Column::right("p99.9", 10).gap(0),
    Column::right("max", 10).gap(0),
]);

/// One item of the admin port's `/latency`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct StageLatency {
    stage: String,
    writes: u64,
    mean_us: f64,
    p50_us: f64,
    p90_us: f64,
    p99_us: f64,
    #[serde(rename = "p99.9_us")]
    p999_us: f64,
    max_us: f64,
}

/// A node's `/latency`. It stays JSON, so that `--json` also prints what a later release adds.
struct Page {
    node_id: u64,
    stages: Value,
}

pub fn run(cluster: &Cluster) -> anyhow::Result<ExitCode> {
    let mut pages = Vec::new();
    for node in cluster.members() {
        match cluster.get_json(&node, "/latency") {
            Ok(stages) => pages.push(Page { node_id: node.id, stages }),
            Err(error) => warn_about_node(node.id, &error),
        }
    }
    match cluster.format {
        OutputFormat::Text if pages.is_empty() => {}
        OutputFormat::Text => print_pages(&pages),
        OutputFormat::Json => {
            let to_json = |page: &Page| json!({ "node_id": page.node_id, "stages": page.stages });
            say!("{:#}", pages.iter().map(to_json).collect::<Value>());
        }
    }
    Ok(if pages.is_empty() { ExitCode::from(FAILED) } else { ExitCode::SUCCESS })
}

fn print_pages(pages: &[Page]) {
    let mut has_writes = false;
    for page in pages {
        let stages = Vec::<StageLatency>::deserialize(&page.stages).unwrap_or_default();
        let writes = stages.first().map_or(0, |stage| stage.writes);
        if writes > 0 {
            has_writes = true;
            say!("node {} has led {writes} writes since its start; ms:", page.node_id);
            print_stages(&stages);
        }
    }
    if has_writes {
        say!("wal and quorum begin together: a write waits only for quorum.");
    } else {
        say!("Nothing was written since the nodes were started.");
    }
}

fn print_stages(stages: &[StageLatency]) {
    say!("{}", STAGES.header());
    for stage in stages {
        let row = STAGES.row([
            &stage.stage,
            &us_as_ms(stage.mean_us),
            &us_as_ms(stage.p50_us),
            &us_as_ms(stage.p90_us),
            &us_as_ms(stage.p99_us),
            &us_as_ms(stage.p999_us),
            &us_as_ms(stage.max_us),
        ]);
        say!("{row}");
    }
    say!();
}
