//! Memory use of many fibers.

use squall_fiber::{Builder, Scheduler, SchedulerConfig, Tls};
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("/proc is mounted");
    let pages: usize = statm.split(' ').nth(1).expect("a second field").parse().expect("a number");
    // SAFETY: sysconf only reads.
    pages * unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize
}

#[test]
fn a_hundred_thousand_fibers_sleep_at_once() {
    crate::isolated(|| {
        const SHARED: usize = 95_000;
        const PRIVATE: usize = 5_000;
        let scheduler =
            Scheduler::new(SchedulerConfig { threads: 2, ..Default::default() }).unwrap();
        let (asleep, woken) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let fibers: Vec<_> = (0..SHARED + PRIVATE)
            .map(|number| {
                let (asleep, woken) = (Arc::clone(&asleep), Arc::clone(&woken));
                let tls = if number < SHARED { Tls::Shared } else { Tls::Private };
                scheduler.spawn(Builder::new().stack_bytes(16 * 1024).tls(tls), move || {
                    asleep.fetch_add(1, Ordering::SeqCst);
                    squall_fiber::park();
                    squall_fiber::sleep(Duration::from_millis(100));
                    woken.fetch_add(1, Ordering::SeqCst);
                })
            })
            .collect();
        while asleep.load(Ordering::SeqCst) < SHARED + PRIVATE {
            std::thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(scheduler.metrics().fibers_live, SHARED + PRIVATE);
        for fiber in &fibers {
            fiber.fiber().unpark();
        }
        for fiber in fibers {
            fiber.join().unwrap();
        }
        assert_eq!(woken.load(Ordering::SeqCst), SHARED + PRIVATE);
    });
}

#[test]
fn fibers_that_come_and_go_leave_nothing_behind() {
    crate::isolated(|| {
        let scheduler =
            Scheduler::new(SchedulerConfig { threads: 1, ..Default::default() }).unwrap();
        let run = |count: usize| {
            scheduler
                .spawn(Builder::new(), move || {
                    for _ in 0..count {
                        // Allocates, so that a malloc cache that went with its fiber would show.
                        let sum = squall_fiber::spawn(|| {
                            let blocks: Vec<Box<[u8; 64]>> =
                                (0..32).map(|_| Box::new([1; 64])).collect();
                            squall_fiber::yield_now();
                            blocks.iter().map(|block| block[7] as usize).sum::<usize>()
                        });
                        assert_eq!(sum.join().unwrap(), 32);
                    }
                })
                .join()
                .unwrap();
        };
        run(1_000);
        let before = resident_bytes();
        run(50_000);
        let growth = resident_bytes().saturating_sub(before);
        // 100 bytes lost per fiber would be 5 MB; a fresh TLS block per fiber costs a hundred times
        // that.
        assert!(growth < 4 << 20, "{growth} bytes more after 50,000 fibers");
    });
}

/// Runs `count` fibers at once that each touch `DEPTH` bytes of stack. Returns after the resident
/// set has shrunk to at most 40 MiB above its size before.
fn stacks_return_to_the_kernel<const DEPTH: usize>(count: usize, stack_bytes: usize) {
    let scheduler = Scheduler::new(SchedulerConfig { threads: 2, ..Default::default() }).unwrap();
    let limit = resident_bytes() + (40 << 20);
    let all_started = Arc::new(squall_fiber::sync::Barrier::new(count));
    let start = |_| {
        let all_started = Arc::clone(&all_started);
        scheduler.spawn(Builder::new().stack_bytes(stack_bytes), move || {
            thread_local!(static FRESH: Cell<bool> = const { Cell::new(true) });
            assert!(FRESH.replace(false));
            std::hint::black_box(&mut [1u8; DEPTH]);
            all_started.wait().unwrap();
        })
    };
    (0..count).map(start).collect::<Vec<_>>().into_iter().for_each(|fiber| fiber.join().unwrap());
    let deadline = Instant::now() + Duration::from_secs(20);
    while resident_bytes() > limit {
        assert!(Instant::now() < deadline, "{} bytes above the limit", resident_bytes() - limit);
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn deep_stacks_of_ended_fibers_are_freed() {
    crate::isolated(|| {
        stacks_return_to_the_kernel::<{ 2 << 20 }>(50, 8 << 20);
        stacks_return_to_the_kernel::<{ 200 << 10 }>(500, 256 << 10);
    });
}

#[test]
fn memory_of_many_shallow_fibers_is_freed_and_used_again() {
    crate::isolated(|| (0..2).for_each(|_| stacks_return_to_the_kernel::<64>(12_000, 256 << 10)));
}
