//! Fiber dumps and profiles of a node: on the admin port, and on stderr after SIGUSR1.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::harness::{Cluster, Redis, eventually, http_get};

#[test]
fn the_admin_port_says_what_each_fiber_waits_for_and_since_when() {
    let cluster = Cluster::start(&[]);
    let idle = cluster.redis(1);
    // The connection's fiber has been idle since the connect.
    eventually("a fiber has waited for a second", || {
        let (code, fibers) = http_get(cluster.admin_address(1), "/fibers").unwrap();
        assert_eq!(code, 200, "{fibers}");
        let waits_for_seconds = |line: &str| {
            let (_, rest) = line.split_once("waits to read from descriptor")?;
            let mut words = rest.split_once(" for ")?.1.split([' ', ',', ';']);
            words.next()?.parse::<f64>().ok()?;
            (words.next() == Some("s")).then_some(())
        };
        fibers.lines().find_map(waits_for_seconds)
    });
    drop(idle);
}

#[test]
fn sigusr1_writes_all_fibers_with_backtraces_to_standard_error() {
    let cluster = Cluster::start(&[]);
    let pid = cluster.number(1, "process_id").expect("the node runs");
    kill(Pid::from_raw(pid as i32), Signal::SIGUSR1).unwrap();
    let log = eventually("the dump is in the log", || {
        let log = cluster.log("node-1");
        // The dump may be incomplete. Only the frames of the Raft loop matter.
        log.contains("src/group/raft_loop/mod.rs:").then_some(log)
    });
    let start =
        log.lines().position(|line| line.ends_with("workers")).expect("a line that says how many");
    let lines: Vec<&str> = log.lines().skip(start).collect();
    let cores = std::thread::available_parallelism().unwrap().get().min(64);
    assert!(lines[0].contains(&format!(" fibers on {cores} workers")), "{}", lines[0]);
    let owner = lines.iter().position(|line| line.contains("'raft-1-owner' on worker 0: "));
    let owner = owner.unwrap_or_else(|| panic!("no owner: {log}"));
    assert!(lines[owner].contains(" for "), "since when: {}", lines[owner]);
    let backtrace: Vec<_> =
        lines[owner + 1..].iter().take_while(|line| line.starts_with("    ")).collect();
    assert!(
        backtrace.iter().any(|line| line.contains("src/group/raft_loop/mod.rs:")),
        "{backtrace:#?}"
    );
    // The node keeps running.
    assert!(cluster.status(1).is_some());
}

#[test]
fn connections_are_separate_in_dumps_and_merged_in_profiles() {
    let cluster = Cluster::start(&["node0unixsocket=first.sock"]);
    let admin = cluster.admin_address(1);
    let get = |path| squall_profile::node::get(admin, path, Duration::from_secs(1)).unwrap();
    let unix = Redis::connect_unix(&cluster.config_file().with_file_name("first.sock")).unwrap();
    let mut clients = [(cluster.redis(1), "addr="), (unix, "fd=")];
    for (client, key) in &mut clients {
        let info = client.run("CLIENT INFO");
        let field = info.split(' ').find(|field| field.starts_with(*key)).unwrap();
        let fibers = get("/fibers");
        assert!(fibers.contains(&format!("'redis-connection {field}'")), "{field}: {fibers}");
    }
    let folded = get("/debug/offcpu?seconds=1&folded=1");
    for label in ["redis-connection;", "rpc-server;", "rpc-client;", "admin-request;"] {
        assert!(folded.lines().any(|line| line.starts_with(label)), "{label} {folded}");
    }
    assert!(folded.contains("Descriptor::read") && !folded.contains("UnixStream"), "{folded}");
}

#[test]
fn a_node_draws_flame_graphs_of_itself() {
    let cluster = Cluster::start(&[]);
    let admin = cluster.admin_address(1);
    let pid = cluster.number(1, "process_id").expect("the node runs");
    assert_eq!(squall_profile::node::admin_port_of(pid as u32).unwrap(), Some(admin));
    let get = |path: &str| squall_profile::node::get(admin, path, Duration::from_secs(2));

    let svg = get("/debug/offcpu?seconds=1").unwrap();
    assert!(svg.starts_with("<?xml") && svg.trim_end().ends_with("</svg>"), "{svg}");
    // The Raft loop waits on a std channel.
    assert!(svg.contains("raft-#-owner") && svg.contains("[futex]"), "{svg}");
    let folded = get("/debug/offcpu?seconds=1&folded=1").unwrap();
    let owner = folded.lines().find(|line| line.starts_with("raft-#-owner;")).unwrap();
    let (_, waited_us) = owner.rsplit_once(' ').unwrap();
    assert!(waited_us.parse::<u64>().unwrap() > 0, "{owner}");
    assert!(owner.contains("::RaftLoop::run;"), "{owner}");
    let runtime_frames = |folded: &str| {
        let owner = folded.lines().filter(|line| line.starts_with("raft-#-owner;"));
        owner.map(|line| line.matches("_[r]").count()).max()
    };
    assert_eq!(runtime_frames(&folded), Some(1), "{folded}");
    let expanded = get("/debug/offcpu?seconds=1&folded=1&expand=runtime").unwrap();
    assert!(runtime_frames(&expanded) > Some(1), "{expanded}");

    // Load for the CPU profile.
    let is_over = Arc::new(AtomicBool::new(false));
    let load = {
        let (is_over, mut client) = (is_over.clone(), cluster.redis(1));
        thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                client.call(&["PING"]);
            }
        })
    };
    let svg = get("/debug/profile?seconds=1");
    is_over.store(true, Ordering::Relaxed);
    load.join().unwrap();
    let svg = svg.unwrap();
    assert!(
        svg.starts_with("<?xml") && svg.contains("squall_kvserver_frontend::serve::serve"),
        "{svg}"
    );

    for wrong in
        ["/debug/profile?seconds=0", "/debug/offcpu?seconds=never", "/debug/profile?rate=1000000"]
    {
        let error = get(wrong).unwrap_err().to_string();
        assert!(
            error.contains("400") && error.contains("is a number from 1 to"),
            "{wrong}: {error}"
        );
    }
}
