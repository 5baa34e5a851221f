//! The reports of a deadlock and of the time limit.

use squall_sim::{Check, Simulation};
use std::net::TcpListener;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

#[inline(never)]
fn lock_both(first: &Mutex<()>, second: &Mutex<()>) {
    let _first = first.lock();
    thread::sleep(Duration::from_secs(1));
    drop(second.lock());
}

#[test]
fn deadlock_names_hosts_fibers_waits_and_places() {
    let outcome = Simulation::new(1).run(|world| {
        world
            .add_host("web")
            .start("listen", || drop(TcpListener::bind("0.0.0.0:80").unwrap().accept()));
        let bank = world.add_host("bank").start("main", || {
            let (a, b) = (Mutex::new(()), Mutex::new(()));
            thread::scope(|scope| {
                let teller = thread::Builder::new().name("teller".into());
                teller.spawn_scoped(scope, || lock_both(&a, &b)).unwrap();
                lock_both(&b, &a);
            });
        });
        bank.wait();
    });
    let report = outcome.result.unwrap_err();
    println!("{report}");
    for expected in [
        "deadlock at 1.0",
        "'scenario' on outside waits for",
        "'listen' on web waits to read from the listener at 0.0.0.0:80",
        "'main' on bank waits for a lock",
        "'teller' on bank waits for a lock",
        "stalls::lock_both",
    ] {
        assert!(report.contains(expected), "{expected}: {report}");
    }
    assert_eq!(report.matches(" on ").count(), 4, "{report}");
}

#[test]
fn time_limit_names_what_still_runs() {
    let scenario = |world: &squall_sim::World| {
        let beat = || {
            loop {
                thread::sleep(Duration::from_secs(60));
            }
        };
        world.add_host("node").start("heartbeat", beat).wait();
    };
    let report = Check::new().find_failure(scenario).unwrap().report;
    assert!(
        report.contains("within 3600s") && report.contains("'heartbeat' on node sleeps"),
        "{report}"
    );

    let outcome = Simulation::new(1).time_limit(Duration::from_secs(90)).run(scenario);
    assert!(outcome.result.unwrap_err().contains("within 90s"));
    assert_eq!(outcome.simulated.as_secs(), 60);
}
