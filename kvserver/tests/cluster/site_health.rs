//! What the nodes show of sites and of a standby: in `/status`, the metrics, `kvctl status` and the
//! doctor.

use nix::sys::signal::Signal;

use crate::harness::{Cluster, eventually};

/// Starts three voters at the site `east`, and node 4 as a standby at `west`.
pub fn start_with_standby() -> Cluster {
    let sites = ["node0site=east", "node1site=east", "node2site=east", "node3site=west"];
    let mut cluster =
        Cluster::prepare_to_grow(4, 4, &[&sites[..], &["standby_site=west"]].concat());
    cluster.start_all();
    cluster.wait_for_all_features();
    cluster
}

fn lag_seconds(cluster: &Cluster, id: u64) -> Option<f64> {
    cluster.metric(id, r#"squall_standby_lag_seconds{node="4",site="west"}"#)
}

fn wait_for_doctor(cluster: &Cluster, part: &str) -> String {
    eventually(part, || {
        let output = cluster.kvctl(&["doctor", "--since", "1s", "--timeout", "1"]);
        String::from_utf8(output.stdout).ok().filter(|text| text.contains(part))
    })
}

#[test]
fn standby_is_healthy_and_its_lag_grows_while_it_is_frozen() {
    let cluster = start_with_standby();
    wait_for_doctor(&cluster, "The cluster is healthy");
    assert_eq!(cluster.status(4).unwrap()["site"], "west");
    assert_eq!(cluster.metric(1, r#"squall_site{site="east"}"#), Some(1.0));
    assert_eq!(cluster.metric(4, r#"squall_site_voters{site="east"}"#), Some(3.0));
    assert_eq!([1, 4].map(|id| cluster.metric(id, "squall_standby")), [Some(0.0), Some(1.0)]);
    let status = cluster.kvctl_ok(&["status"]);
    let row = Vec::from_iter(status.lines().last().unwrap().split_whitespace());
    assert!(matches!(row[..], ["4", "standby", lag, "west"] if lag.contains('.')), "{status}");

    let lag_at_leader = || lag_seconds(&cluster, cluster.leader()?);
    let leader = cluster.wait_for_leader();
    cluster.signal(4, Signal::SIGSTOP);
    assert_eq!(cluster.redis(leader).run("SET a 1"), "OK");
    eventually("the lag grows", || lag_seconds(&cluster, leader).filter(|lag| *lag > 1.0));
    cluster.signal(4, Signal::SIGCONT);
    eventually("the lag ends", || lag_at_leader().filter(|lag| *lag < 1.0));
}

#[test]
fn standby_shows_the_loss_of_the_other_site() {
    let mut cluster = start_with_standby();
    eventually("it follows", || cluster.status(4)?["leader"].as_u64());
    for id in 1..=3 {
        cluster.kill_node(id);
    }
    eventually("it has no leader, and counts the outage", || {
        let unavailable = cluster.metric(4, "squall_unavailable_seconds_total")?;
        (cluster.metric(4, "squall_raft_has_leader")? == 0.0 && unavailable > 0.0).then_some(())
    });
    assert!(cluster.status(4).unwrap()["leader"].is_null());
    eventually("the lag grows", || lag_seconds(&cluster, 4).filter(|lag| *lag > 1.0));
    wait_for_doctor(&cluster, "Only the standby site west responds");
}

#[test]
fn doctor_warns_of_voters_at_two_sites() {
    let cluster = Cluster::start(&["node0site=east", "node1site=west", "node2site=west"]);
    wait_for_doctor(&cluster, "Site west has 2 of the 3 voters");
}
