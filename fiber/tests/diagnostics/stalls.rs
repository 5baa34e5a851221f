//! The limit of spare threads, what works without them, and the metrics of scheduling.

use crate::{isolated, workers};
use squall_fiber::sync::{Semaphore, broadcast, select, unbounded};
use squall_fiber::{Builder, set_spare_threads, sleep, spawn, yield_now};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

fn compute_for(time: Duration) {
    let start = Instant::now();
    while start.elapsed() < time {}
}

fn eventually(condition: impl Fn() -> bool) {
    let end = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < end);
        thread::sleep(Duration::from_millis(1));
    }
}

fn threads() -> usize {
    std::fs::read_dir("/proc/self/task").unwrap().count()
}

#[test]
fn beyond_the_limit_a_fiber_keeps_its_worker_and_all_threads_end_with_the_scheduler() {
    static STARTED: AtomicUsize = AtomicUsize::new(0);
    static IS_DONE: AtomicBool = AtomicBool::new(false);
    isolated(|| {
        squall_fiber::set_watchdog(Duration::ZERO);
        set_spare_threads(3);
        drop(workers(1));
        let scheduler = workers(1);
        for _ in 0..10 {
            scheduler.spawn(Builder::new(), || {
                STARTED.fetch_add(1, SeqCst);
                while !IS_DONE.load(SeqCst) {
                    std::hint::spin_loop();
                }
            });
        }
        eventually(|| STARTED.load(SeqCst) == 4);
        thread::sleep(Duration::from_millis(100));
        let (metrics, most) = (scheduler.metrics(), threads());
        assert_eq!((STARTED.load(SeqCst), metrics.fibers_stalling, metrics.stalls), (4, 3, 3));
        IS_DONE.store(true, SeqCst);
        scheduler.stop();
        assert_eq!(STARTED.load(SeqCst), 10);
        eventually(|| threads() <= most - 4);
    });
}

/// Counts the calls of `step` until a fiber that sleeps for 1 ms has ended.
fn steps_until_timer(mut step: impl FnMut()) -> usize {
    let sleeper = spawn(|| sleep(Duration::from_millis(1)));
    yield_now();
    (0..).take_while(|_| !sleeper.is_finished()).map(|_| step()).count()
}

#[test]
fn yields_and_ready_channels_let_timers_through_without_a_spare_thread() {
    isolated(|| {
        set_spare_threads(0);
        let test = || {
            sleep(Duration::from_millis(1));
            let slow_step = || {
                compute_for(Duration::from_millis(2));
                yield_now();
            };
            assert!(steps_until_timer(slow_step) <= 5);
            let ((sender, queue), (publisher, mut feed)) = (unbounded(), broadcast::channel(1));
            steps_until_timer(|| sender.send(()).ok().and(queue.recv().ok()).unwrap());
            steps_until_timer(|| {
                sender.send(()).unwrap();
                select! { recv(queue) -> value => value.unwrap() }.unwrap();
            });
            steps_until_timer(|| {
                publisher.send(());
                feed.recv().unwrap();
            });
            let semaphore = Semaphore::new(1);
            steps_until_timer(|| drop(semaphore.acquire()));
        };
        workers(1).spawn(Builder::new(), test).join().unwrap();
    });
}

#[test]
fn metrics_show_the_delay_behind_a_long_turn_and_the_busy_time() {
    const TURN: Duration = Duration::from_millis(31);
    isolated(|| {
        set_spare_threads(0);
        let scheduler = workers(1);
        let test = || {
            let fibers = Vec::from_iter((0..10 * 61).map(|_| spawn(|| ())));
            compute_for(TURN);
            drop(fibers);
        };
        scheduler.spawn(Builder::new(), test);
        scheduler.stop();
        let metrics = scheduler.metrics();
        let delay = &metrics.scheduling_delay;
        let (_, short) = delay.buckets().filter(|(bound, _)| *bound < TURN).last().unwrap();
        assert!(delay.count() - short >= 10 && delay.sum() >= 10 * TURN, "{delay:?}");
        assert!(metrics.busy_time >= TURN);
        thread::sleep(TURN);
        assert_eq!(scheduler.metrics().busy_time, metrics.busy_time);
        let page = squall_fiber::metrics().to_prometheus();
        let last = format!("_bucket{{scheduler=\"0\",le=\"+Inf\"}} {}\n", delay.count());
        assert!(page.contains(&last) && page.contains("le=\"0.00001\""), "{page}");
    });
}

#[test]
fn each_long_turn_of_a_burst_is_an_incident() {
    static IS_DONE: AtomicBool = AtomicBool::new(false);
    isolated(|| {
        let scheduler = workers(1);
        for _ in 0..20 {
            // This program has no hooks, so the sleeps block their threads.
            scheduler.spawn(Builder::new(), || {
                while !IS_DONE.load(SeqCst) {
                    thread::sleep(Duration::from_millis(50));
                }
            });
        }
        eventually(|| scheduler.metrics().watchdog_incidents == 20);
        eventually(|| scheduler.metrics().fibers_stalling == 20);
        IS_DONE.store(true, SeqCst);
    });
}
