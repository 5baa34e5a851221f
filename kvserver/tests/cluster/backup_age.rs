//! What the nodes show of an archive: in `/status`, the metrics, `kvctl status` and the doctor.
//!
//! The tests send the reports themselves, so that they choose the age.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use squall_client::{AdminClient, ArchiveReport};

use crate::harness::{Cluster, eventually, http_get};

const HOUR_MS: u64 = 3_600_000;

fn admin(cluster: &Cluster) -> AdminClient {
    AdminClient::new(&cluster.config(), Duration::from_secs(5))
}

pub fn report_of(location: &str, age_ms: u64) -> ArchiveReport {
    let mut report = ArchiveReport::new(location.into(), Duration::from_secs(10));
    report.newest_unix_ms = Some(UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 - age_ms);
    report
}

fn archives(cluster: &Cluster, id: u64) -> Value {
    eventually("the node responds", || cluster.status(id))["archives"].clone()
}

/// Repeats a report until every running node has it.
pub fn deliver(cluster: &Cluster, report: &ArchiveReport) {
    let mut admin = admin(cluster);
    let is_it = |archive: &Value| {
        archive["location"] == report.location
            && archive["newest_unix_ms"] == json!(report.newest_unix_ms)
    };
    eventually("the nodes have the report", || {
        admin.report_archive(report);
        let has_it = |id| archives(cluster, id).as_array().unwrap().iter().any(is_it);
        cluster.running().into_iter().all(has_it).then_some(())
    });
}

fn doctor(cluster: &Cluster) -> String {
    String::from_utf8(cluster.kvctl(&["doctor", "--since", "1s"]).stdout).unwrap()
}

#[test]
fn age_and_failure_reach_the_metrics_the_status_and_the_doctor() {
    let cluster = Cluster::start(&[]);
    let metrics = || http_get(cluster.admin_address(1), "/metrics").unwrap().1;
    assert!(!metrics().contains("squall_archive_age_seconds{"));
    assert!(!cluster.kvctl_ok(&["status"]).contains("archive"));

    let mut failing = report_of(r#"file:///a "b"\"#, 3 * HOUR_MS + 60_000);
    failing.failure = Some("503 SlowDown\n{age}".into());
    deliver(&cluster, &failing);
    deliver(&cluster, &report_of("s3://good", 0));

    let text = metrics();
    let labels = r#"{location="file:///a \"b\"\\"} "#;
    let value = |name: &str| -> f64 {
        let start = format!("squall_archive_{name}{labels}");
        text.lines().find_map(|line| line.strip_prefix(&start)).expect(&text).parse().unwrap()
    };
    assert!((10_800.0..14_400.0).contains(&value("age_seconds")));
    assert_eq!((value("age_limit_seconds"), value("failing")), (90.0, 1.0));

    let status = cluster.kvctl_ok(&["status"]);
    let has_row =
        |start, part| status.lines().any(|row| row.starts_with(start) && row.contains(part));
    assert!(has_row("failing", " 3 h ") && has_row("current", "s3://good"), "{status}");
    let text = doctor(&cluster);
    for part in ["is 3 h old. The backup process reports: 503 SlowDown {age}", "in s3://good is"] {
        assert!(text.contains(part), "{text}");
    }

    deliver(&cluster, &report_of(&failing.location, 0));
    eventually("it is healthy", || doctor(&cluster).contains("is healthy").then_some(()));
}

#[test]
fn age_grows_through_a_crash_of_all_nodes_and_damage_loses_only_one_copy() {
    let mut cluster = Cluster::start(&[]);
    let report = report_of("s3://bucket", HOUR_MS);
    deliver(&cluster, &report);
    let files = [1, 2, 3].map(|id| cluster.node_dir(id).join("archives.json"));
    eventually("it is saved", || files.iter().all(|file| file.exists()).then_some(()));
    let before_ms = archives(&cluster, 1)[0]["age_ms"].as_u64();
    cluster.kill_all();
    std::fs::write(&files[2], "{\"s3:").unwrap();
    cluster.start_all();

    assert_eq!(archives(&cluster, 2)[0]["newest_unix_ms"], json!(report.newest_unix_ms));
    assert_eq!(archives(&cluster, 3), json!([]));
    eventually("it grows", || {
        (archives(&cluster, 1)[0]["age_ms"].as_u64() > before_ms).then_some(())
    });
    let text = doctor(&cluster);
    assert!(text.contains("warning  The newest backup in s3://bucket is 6"), "{text}");
}

#[test]
fn reports_need_no_leader_and_reach_members_that_the_file_lacks() {
    let mut cluster = Cluster::start(&[]);
    cluster.kill_node(3);
    cluster.write_config_of(1, &[]);
    let mut config = cluster.config();
    cluster.write_config_of(3, &[]);
    config.settings = cluster.config().settings;
    let mut admin = AdminClient::new(&config, Duration::from_secs(5));
    eventually("node 2 has the report", || {
        admin.report_archive(&report_of("s3://a", 0));
        archives(&cluster, 2).get(0).map(drop)
    });
    cluster.kill_node(2);
    deliver(&cluster, &report_of("s3://b", 0));
}

#[test]
fn forgetting_is_durable_and_names_the_members_that_it_misses() {
    let mut cluster = Cluster::start(&[]);
    for location in ["s3://old/", "s3://new"] {
        deliver(&cluster, &report_of(location, 0));
    }
    let forget = |cluster: &Cluster, words: &[&str]| {
        let output = cluster.kvctl(&[&["--json", "backup", "forget"], words].concat());
        (output.status.code().unwrap(), serde_json::from_slice::<Value>(&output.stdout).unwrap())
    };
    assert_eq!(forget(&cluster, &["s3://other"]).0, 1);
    cluster.stop_node(3);
    let result = json!({ "forgotten": ["s3://old/"], "failed_nodes": [3] });
    assert_eq!(forget(&cluster, &["s3://old"]), (2, result));

    cluster.kill_all();
    cluster.start_all();
    let counts = |cluster| [1, 2, 3].map(|id| archives(cluster, id).as_array().unwrap().len());
    assert_eq!(counts(&cluster), [1, 1, 2]);
    let result = json!({ "forgotten": ["s3://new", "s3://old/"], "failed_nodes": [] });
    assert_eq!(forget(&cluster, &[]), (0, result));
    assert_eq!(counts(&cluster), [0; 3]);
}
