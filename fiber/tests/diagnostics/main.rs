//! Tests that inspect, measure or end a whole process. A test that other fibers would disturb, or
//! that changes a global setting, runs in a child.

mod blocking_pool;
mod dump;
mod fatal_errors;
mod gdb;
mod memory;
mod perf;
mod profile;
mod stalls;
mod warnings;
mod watchdog;

use squall_fiber::{Scheduler, SchedulerConfig};
use std::process::{Command, Output};

const CHILD: &str = "SQUALL_TEST_CHILD";
/// Distinguishes a finished body from a child that found no test to run.
const FINISHED: i32 = 42;

fn workers(threads: usize) -> Scheduler {
    Scheduler::new(SchedulerConfig { threads, ..Default::default() }).expect("a scheduler")
}

/// Runs the calling test again in a child and returns its output. The child runs `body` and exits.
fn in_child(body: fn()) -> Output {
    if std::env::var_os(CHILD).is_some() {
        body();
        std::process::exit(FINISHED);
    }
    Command::new(std::env::current_exe().unwrap())
        .arg(std::thread::current().name().expect("libtest names a thread after its test"))
        .args(["--exact", "--nocapture"])
        .env(CHILD, "1")
        .output()
        .unwrap()
}

/// Runs `body` in a process of its own, where it must succeed.
fn isolated(body: fn()) {
    let output = in_child(body);
    assert_eq!(output.status.code(), Some(FINISHED), "{}", String::from_utf8_lossy(&output.stderr));
}
