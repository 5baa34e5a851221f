//! Prints the latency of each stage, for the writes that each node has led.

use std::process::ExitCode;

use serde_json::{Value, json};

use super::output::say;
use super::{Cluster, FAILED};

const COLUMNS: [&str; 6] = ["mean_us", "p50_us", "p90_us", "p99_us", "p99.9_us", "max_us"];

pub fn run(cluster: &Cluster) -> anyhow::Result<ExitCode> {
    let mut nodes = Vec::new();
    for node in cluster.members() {
        match cluster.get_json(&node, "/latency") {
            Ok(stages) => nodes.push((node.id, stages)),
            Err(error) => {
                eprintln!("kvctl: node {}: {}", node.id, crate::explain(&error))
            }
        }
    }
    if cluster.json {
        let node = |(id, stages): &(u64, Value)| json!({ "node_id": id, "stages": stages });
        say!("{:#}", nodes.iter().map(node).collect::<Value>());
    } else {
        let writes = |stages: &Value| stages[0]["writes"].as_u64().unwrap_or(0);
        for (id, stages) in nodes.iter().filter(|(_, stages)| writes(stages) > 0) {
            let headings = COLUMNS.map(|column| format!("{:>10}", column.trim_end_matches("_us")));
            say!(
                "node {id} has led {} writes since its start; ms:\n{:8}{}",
                writes(stages),
                "",
                headings.concat()
            );
            for stage in stages.as_array().into_iter().flatten() {
                let ms = |column: &str| {
                    format!("{:>10.3}", stage[column].as_f64().unwrap_or(0.0) / 1000.0)
                };
                say!(
                    "{:8}{}",
                    stage["stage"].as_str().unwrap_or_default(),
                    COLUMNS.map(ms).concat()
                );
            }
            say!();
        }
        if nodes.is_empty() {
            // The errors are printed above.
        } else if nodes.iter().all(|(_, stages)| writes(stages) == 0) {
            say!("Nothing was written since the nodes were started.");
        } else {
            say!("wal and quorum begin together: a write waits only for quorum.");
        }
    }
    Ok(if nodes.is_empty() { ExitCode::from(FAILED) } else { ExitCode::SUCCESS })
}
