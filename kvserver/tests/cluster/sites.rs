//! A standby site: its lag, a planned switch, and the recovery after the loss of the active site.

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::harness::{Cluster, KVSERVER, Redis, eventually, free_ports};

const GET_MASTER: &str = "SENTINEL get-master-addr-by-name mymaster";
/// Keeps the leadership where it is, also on a busy machine.
const PATIENT: &str = "election_timeout_ms=1000";

/// The first nodes are at `east`, and the others at the standby site `west`.
struct Sites {
    cluster: Cluster,
    sentinel_ports: Vec<u16>,
}

impl Sites {
    fn prepare(east: usize, west: usize) -> Sites {
        let cluster = Cluster::prepare_to_grow(east + west, east, &[PATIENT]);
        Sites { cluster, sentinel_ports: free_ports(east + west) }
    }

    fn write_config(&self, east: usize) {
        let mut lines = vec!["standby_site=west".to_owned()];
        for (index, port) in self.sentinel_ports.iter().enumerate() {
            lines.push(format!("node{index}site={}", if index < east { "east" } else { "west" }));
            lines.push(format!("node{index}sentinelport={port}"));
        }
        let lines = Vec::from_iter(lines.iter().map(String::as_str).chain([PATIENT]));
        self.cluster.write_config("127.0.0.1", &lines);
    }

    fn start(east: usize, west: usize) -> Sites {
        let mut sites = Sites::prepare(east, west);
        sites.write_config(east);
        sites.cluster.start_all();
        sites.cluster.wait_for_all_features();
        sites
    }

    fn sentinel(&self, id: u64) -> Redis {
        let port = self.sentinel_ports[id as usize - 1];
        eventually("the port is open", || Redis::connect(([127, 0, 0, 1], port).into()).ok())
    }

    /// Waits until a node's Sentinel port names one of `masters`.
    fn wait_for_master(&self, id: u64, masters: &[u64]) {
        let address = |id: &u64| format!("[127.0.0.1 {}]", self.cluster.redis_address(*id).port());
        let mut sentinel = self.sentinel(id);
        eventually("Sentinel names the site", || {
            let named = sentinel.run(GET_MASTER);
            masters.iter().map(address).find(|master| *master == named)
        });
    }

    fn status(&self) -> Option<Value> {
        serde_json::from_slice(&self.cluster.kvctl(&["site", "status", "--json"]).stdout).ok()
    }

    fn wait_for_lag(&self, id: u64, is_expected: impl Fn(f64) -> bool) {
        eventually("the lag is as expected", || {
            let status = self.status()?;
            let member = status["members"].as_array()?.iter().find(|node| node["node_id"] == id)?;
            member["lag_seconds"].as_f64().filter(|lag| is_expected(*lag))
        });
    }

    /// Runs kvctl, which must fail, and returns its message.
    #[track_caller]
    fn refusal(&self, arguments: &[&str]) -> String {
        let output = self.cluster.kvctl(arguments);
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    }
}

/// Ends the writers even if the test panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
fn switch_under_load_loses_nothing_and_works_back_again() {
    let sites = Sites::start(3, 3);
    let cluster = &sites.cluster;
    sites.wait_for_master(4, &[1, 2, 3]);
    let mut subscriber = sites.sentinel(4);
    subscriber.run("SUBSCRIBE +switch-master");
    let (is_done, writes) = (AtomicBool::new(false), [AtomicU64::new(0), AtomicU64::new(0)]);
    let await_writes = || {
        for count in &writes {
            let goal = count.load(Relaxed) + 20;
            eventually("writes continue", || (count.load(Relaxed) >= goal).then_some(()));
        }
    };
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_done);
        for (id, count) in [1, 4].into_iter().zip(&writes) {
            let (mut client, is_done) = (cluster.redis(id), &is_done);
            scope.spawn(move || {
                while !is_done.load(Relaxed) {
                    // A lost, repeated or failed write gives another reply.
                    let reply = client.run(&format!("INCR at{id}"));
                    assert_eq!(reply, (count.fetch_add(1, Relaxed) + 1).to_string());
                    std::thread::sleep(Duration::from_millis(1));
                }
            });
        }
        for (site, voters, standby) in [("west", [4, 5, 6], 1), ("east", [1, 2, 3], 4)] {
            await_writes();
            for _ in 0..2 {
                let output = cluster.kvctl_ok(&["site", "switch", site]);
                assert!(output.contains(&format!("The active site is {site}.")), "{output}");
            }
            assert!(voters.contains(&cluster.wait_for_leader()));
            sites.wait_for_master(standby, &voters);
            let mut client = cluster.redis(standby);
            eventually("it is a replica", || {
                client.run("ROLE").starts_with("[slave").then_some(())
            });
            if site == "west" {
                let ends = voters.map(|id| format!(" {}]", cluster.redis_address(id).port()));
                let mut events = std::iter::repeat_with(|| subscriber.next());
                assert!(events.any(|event| ends.iter().any(|end| event.ends_with(end))));
            }
        }
        await_writes();
    });
    cluster.wait_until_replicas_agree();
}

#[test]
fn running_cluster_adds_a_standby_that_is_never_promoted_or_awaited() {
    let mut sites = Sites::prepare(1, 1);
    sites.cluster.start_all();
    sites.write_config(1);
    sites.cluster.start_node(2);
    sites.cluster.kvctl_ok(&["site", "add", "west"]);
    sites.cluster.kvctl_ok(&["site", "add", "west"]);
    // Node 1 still runs with a file that has no sites, so the log has its site.
    sites.wait_for_lag(2, |lag| lag == 0.0);
    assert!(sites.refusal(&["member", "promote", "2"]).contains("at the standby site west"));
    assert!(sites.refusal(&["site", "switch", "north"]).contains("no member is at site north"));
    sites.cluster.kvctl_ok(&["site", "switch", "west"]);
    sites.cluster.kvctl_ok(&["site", "switch", "east"]);

    let (mut client, mut subscriber) = (sites.cluster.redis(1), sites.cluster.redis(2));
    assert_eq!(subscriber.run("SUBSCRIBE news"), "[subscribe news 1]");
    assert_eq!(client.run("PUBLISH news hello"), "0", "it has awaited no count");
    assert_eq!(subscriber.next(), "[message news hello]");
    assert_eq!(client.run("SET a 1;WAIT 1 0"), "OK, 1");

    sites.cluster.stop_node(1);
    sites.wait_for_lag(2, |lag| lag > 0.5);
    sites.refusal(&["site", "status"]);
    assert_eq!(sites.status().unwrap()["leader_id"], Value::Null);
    assert!(sites.refusal(&["site", "switch", "west", "--timeout", "1"]).contains("both sites"));
    sites.cluster.start_node(1);
    sites.wait_for_lag(2, |lag| lag == 0.0);
    sites.cluster.signal(2, Signal::SIGSTOP);
    sites.wait_for_lag(2, |lag| lag > 0.5);
    let refusal = sites.refusal(&["site", "switch", "west", "--timeout", "1"]);
    assert!(refusal.contains("does not respond, so the switch has not begun"), "{refusal}");
}

#[test]
fn new_cluster_has_all_features_without_its_standby_and_keeps_its_voters() {
    let mut sites = Sites::prepare(2, 1);
    sites.write_config(2);
    sites.cluster.start_node(1);
    sites.cluster.start_node(2);
    let level = Some(squall_kvserver::features::LEVEL.into());
    let has_level = || sites.cluster.number(1, "feature_level") == level;
    eventually("the level is raised", || has_level().then_some(()));
    let refusal = sites.refusal(&["site", "switch", "west", "--timeout", "50"]);
    assert!(refusal.contains("only 1 of the 2 members"), "{refusal}");
}

#[test]
fn standby_keeps_its_data_from_an_active_site_that_has_started_empty() {
    let mut sites = Sites::start(1, 1);
    let cluster = &mut sites.cluster;
    assert_eq!(cluster.redis(1).run("SET old 1;WAITAOF 0 1 0"), "OK, [1 1]");
    cluster.kill_all();
    fs::remove_dir_all(cluster.node_dir(1)).unwrap();
    cluster.start_node(1);
    let mut client = cluster.redis(1);
    // Its log is longer than the standby's.
    (0..50).for_each(|_| drop(client.run("INCR new")));
    cluster.start_node(2);
    eventually("the doctor reports the refusal", || {
        let report = String::from_utf8(cluster.kvctl(&["doctor", "--json"]).stdout).unwrap();
        report.contains("Node 2 refuses them").then_some(())
    });
    eventually("the standby does not count", || (client.run("WAIT 1 1") == "0").then_some(()));

    cluster.kill_all();
    let (data, file) = (cluster.data_dir(), cluster.config_file());
    fs::rename(&data, data.with_file_name("old")).unwrap();
    recover(cluster, 2, &["-f", file.to_str().unwrap(), "--data-dir", data.to_str().unwrap()]);
    fs::copy(file.with_extension("recovered.conf"), &file).unwrap();
    cluster.start_node(2);
    assert_eq!(cluster.redis(2).run("KEYS *"), "[old]");
}

#[test]
fn standby_follows_a_leader_that_was_replaced_while_it_was_down() {
    let mut sites = Sites::start(2, 1);
    let cluster = &mut sites.cluster;
    assert_eq!(cluster.redis(1).run("INCR n;WAITAOF 0 2 0"), "1, [1 2]");
    cluster.kill_node(3);
    cluster.kvctl_ok(&["transfer", "2"]);
    cluster.kvctl_ok(&["member", "remove", "1"]);
    cluster.kill_node(1);
    fs::remove_dir_all(cluster.node_dir(1)).unwrap();
    cluster.start_node(1);
    for arguments in [&["member", "add", "1"][..], &["member", "promote", "1"], &["transfer", "1"]]
    {
        eventually("the step succeeds", || cluster.kvctl(arguments).status.success().then_some(()));
    }
    cluster.start_node(3);
    assert_eq!(cluster.redis(1).run("INCR n;WAIT 2 0"), "2, 2");
}

/// Runs `kvserver recover` on a node's old directory, and returns the report.
fn recover(cluster: &Cluster, id: u64, arguments: &[&str]) -> String {
    let dir = cluster.data_dir().with_file_name("old").join(format!("node-{id}"));
    let output = Command::new(KVSERVER).arg("recover").arg(dir).args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn word_after<'a>(report: &'a str, start: &str) -> &'a str {
    let rest = report.split_once(start).unwrap_or_else(|| panic!("{report}")).1;
    rest.split_whitespace().next().unwrap().trim_end_matches('.')
}

#[test]
fn lost_site_loses_only_its_lag_and_returns_only_as_the_standby() {
    /// Log time follows the wall clock, but is not read from it.
    const CLOCK_ERROR: Duration = Duration::from_millis(100);
    let mut sites = Sites::start(1, 2);
    let cluster = &mut sites.cluster;
    let mut client = cluster.redis(1);
    assert_eq!(client.run("INCR n;WAIT 2 0"), "1, 2");
    cluster.kill_node(2);
    std::thread::sleep(2 * CLOCK_ERROR);
    let replicated_from = SystemTime::now();
    assert_eq!(client.run("INCR n;WAITAOF 0 1 0"), "2, [1 1]");
    // A node records a commit with the next entry.
    assert_eq!(client.run("INCR n;WAITAOF 0 1 0"), "3, [1 1]");
    cluster.kill_node(3);
    std::thread::sleep(2 * CLOCK_ERROR);
    let lost_from = SystemTime::now();
    assert_eq!(client.run("INCR n"), "4");
    cluster.kill_node(1);

    let (data, file) = (cluster.data_dir(), cluster.config_file());
    let old_data = data.with_file_name("old");
    fs::rename(&data, &old_data).unwrap();
    let last_entry = |id| word_after(&recover(cluster, id, &["--dry-run"]), "at entry").to_owned();
    assert!(last_entry(2).parse::<u64>().unwrap() < last_entry(3).parse().unwrap());
    let arguments = ["-f", file.to_str().unwrap(), "--data-dir", data.to_str().unwrap()];
    let report = recover(cluster, 3, &arguments);
    assert!(report.contains("Created node 2 3 in"), "{report}");
    let complete = humantime::parse_rfc3339(word_after(&report, "Complete up to")).unwrap();
    assert!((replicated_from - CLOCK_ERROR..lost_from - CLOCK_ERROR).contains(&complete));

    let old_text = fs::read(&file).unwrap();
    let use_new_file = || fs::copy(file.with_extension("recovered.conf"), &file).unwrap();
    use_new_file();
    cluster.start_node(2);
    cluster.start_node(3);
    sites.wait_for_master(2, &[2, 3]);
    let cluster = &mut sites.cluster;
    assert_eq!(cluster.redis(2).run("GET n"), "3");

    let mut second = Command::new(KVSERVER);
    second.arg("recover").arg(old_data.join("node-1")).arg("-f").arg(&file);
    let output = second.arg("--data-dir").arg(data.with_file_name("second")).output().unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(message.contains("a second cluster with the same id"), "{output:?}");

    // The old site returns with its data: by the old file, and by the new one.
    fs::rename(old_data.join("node-1"), cluster.node_dir(1)).unwrap();
    fs::write(&file, old_text).unwrap();
    let (code, message) = cluster.run_node_to_exit(1);
    assert!(code == Some(3) && message.contains("has made from this one"), "{code:?} {message}");
    use_new_file();
    let (code, message) = cluster.run_node_to_exit(1);
    assert_eq!(code, Some(2), "{message}");

    fs::remove_dir_all(cluster.node_dir(1)).unwrap();
    cluster.start_node(1);
    cluster.kvctl_ok(&["site", "add", "east"]);
    cluster.kvctl_ok(&["site", "switch", "east", "--force"]);
    assert_eq!(cluster.wait_for_leader(), 1);
    assert_eq!(cluster.redis(1).run("GET n"), "3");
}
