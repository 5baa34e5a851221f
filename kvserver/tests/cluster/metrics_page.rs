//! docs/metrics.md lists exactly the metrics that a node exports, with their types. The files in
//! monitoring/ use no others.

use std::collections::BTreeSet;

use crate::backup_age::{deliver, report_of};
use crate::harness::{Cluster, Reply, eventually, http_get};
use crate::site_health::start_with_standby;

/// Returns the name and the type in a table row about a metric.
fn parse_row(line: &str) -> Option<(&str, &str)> {
    let mut cells = line.strip_prefix('|')?.split('|').map(|cell| cell.trim().trim_matches('`'));
    let (name, kind) = (cells.next()?, cells.next()?);
    (name.starts_with("squall_") || ["counter", "gauge", "histogram"].contains(&kind))
        .then_some((name, kind))
}

#[test]
fn page_matches_the_metrics_of_a_node() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/metrics.md"))
        .unwrap();
    let documented: BTreeSet<_> = page.lines().filter_map(parse_row).collect();

    // Metrics with labels may be absent until they have a sample.
    let cluster = start_with_standby();
    deliver(&cluster, &report_of("s3://bucket", 0));
    let mut metrics = String::new();
    for id in cluster.ids() {
        assert_eq!(cluster.redis(id).call(&["SET", "a", "1"]), Reply::ok());
        metrics += &http_get(cluster.admin_address(id), "/metrics").unwrap().1;
    }
    let mut divided = Cluster::prepare_to_grow(1, 1, &["partitions=2", "hot_bytes_max=64mb"]);
    divided.start_all();
    metrics += &eventually("the balancer knows the partitions", || {
        let page = http_get(divided.admin_address(1), "/metrics").ok()?.1;
        page.contains("squall_partition_database{").then_some(page)
    });
    let exported: BTreeSet<_> =
        metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();

    for file in ["alerts.yml", "dashboard.json"] {
        let path = format!("{}/../monitoring/{file}", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(path).unwrap();
        let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
        let used = Vec::from_iter(words.filter(|word| word.starts_with("squall_")));
        assert!(used.len() > 10, "{file}: {used:?}");
        for name in used {
            let is_sample = |line: &str| line.split([' ', '{']).next() == Some(name);
            assert!(metrics.lines().any(is_sample), "{file} uses {name}, which no node exports");
        }
    }

    let (missing, stale) = (&exported - &documented, &documented - &exported);
    assert!(!exported.is_empty(), "{metrics}");
    assert!(
        missing.is_empty() && stale.is_empty(),
        "undocumented: {missing:?}\nnot exported: {stale:?}"
    );
}
