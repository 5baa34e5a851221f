//! What `Check` reports, and how a seed is replayed.

use squall_sim::{Check, World};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

/// Its digest depends on every switch.
fn contend_and_fail_at_seed_5(world: &World) {
    let order = Arc::new((Mutex::new(Vec::new()), parking_lot::Mutex::new(())));
    let threads = [0, 1, 2].map(|number| {
        let order = Arc::clone(&order);
        thread::spawn(move || {
            for _ in 0..3 {
                let _outer = order.1.lock();
                order.0.lock().unwrap().push(number);
            }
        })
    });
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    println!("printed by seed {}", world.seed());
    assert_ne!(world.seed(), 5, "{order:?}");
}

#[test]
fn printed_command_replays_the_run() {
    // An earlier check must not disturb the replay.
    assert_eq!(Check::new().find_failure(|world| assert!(world.seed() < 2)).unwrap().seed, 2);
    let failure = Check::new().find_failure(contend_and_fail_at_seed_5).unwrap();
    assert_eq!((failure.seed, &*failure.output), (5, "printed by seed 5\n"));
    let digest = failure.report.lines().last().unwrap();
    assert!(digest.contains("digest"));
    if std::env::var_os("SQUALL_SIM_SEED").is_some() {
        return println!("replayed: {digest}");
    }
    let replay = Command::new("sh").args(["-c", &failure.replay]).output().unwrap();
    let output = String::from_utf8_lossy(&replay.stdout);
    assert!(output.contains(&format!("replayed: {digest}")), "{failure}\n{replay:?}");
}

#[test]
fn seeds_share_no_statics_and_stop_at_their_number() {
    static RUNS: AtomicU32 = AtomicU32::new(0);
    Check::new().seeds(3).run(|world| {
        assert_eq!(RUNS.fetch_add(1, Ordering::Relaxed), 0);
        assert!((1..=3).contains(&world.seed()));
    });
}

#[test]
fn panic_in_a_detached_thread_fails_the_seed() {
    let failure = Check::new().find_failure(|world| {
        world.add_host("node").start("main", || {
            thread::spawn(|| panic!("on purpose"));
            thread::park();
        });
        thread::sleep(Duration::from_secs(1));
    });
    let text = failure.unwrap().to_string();
    assert!(text.contains("node: panicked at") && text.contains("on purpose"), "{text}");
}

#[test]
fn exit_fails_the_seed() {
    let report = Check::new().find_failure(|_| std::process::exit(0)).unwrap().report;
    assert!(report.contains("exit status: 0"), "{report}");
}

#[test]
fn endless_loop_fails_the_seed() {
    let check = Check::new().real_time_limit(Duration::from_millis(200));
    let failure = check.find_failure(|_| while std::hint::black_box(true) {}).unwrap();
    assert!(failure.report.contains("200ms of real time"), "{failure}");
}
