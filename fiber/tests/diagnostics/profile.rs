//! On-CPU and off-CPU profiles.

use squall_fiber::{Builder, Scheduler, SchedulerConfig, profile_off_cpu, profile_on_cpu};
use std::hint::black_box;
use std::mem::ManuallyDrop;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

#[inline(never)]
fn function_that_computes(until: &AtomicBool) {
    while !until.load(Ordering::Relaxed) {
        std::hint::spin_loop();
    }
    black_box(());
}

#[inline(never)]
fn function_that_yields(until: &AtomicBool) {
    while !until.load(Ordering::Relaxed) {
        squall_fiber::yield_now();
    }
    black_box(());
}

#[inline(never)]
fn function_that_waits() {
    squall_fiber::park();
    black_box(());
}

/// The weight of the lines that have all of these parts.
fn weight_us(folded: &str, parts: &[&str]) -> u64 {
    let lines = folded.lines().filter(|line| parts.iter().all(|part| line.contains(part)));
    lines.filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok()).sum()
}

/// Retries until such a line appears: on a busy host a thread may get no CPU.
fn until_seen(mut profile: impl FnMut() -> String, parts: &[&str]) -> String {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let folded = profile();
        if weight_us(&folded, parts) > 0 {
            return folded;
        }
        assert!(Instant::now() < deadline, "no {parts:?}: {folded}");
    }
}

/// One worker has a running, a ready and a waiting fiber.
#[test]
fn each_fiber_is_in_the_profile_that_it_belongs_to() {
    crate::isolated(|| {
        squall_fiber::set_spare_threads(0);
        let scheduler = Scheduler::new(SchedulerConfig { threads: 1, ..Default::default() })
            .expect("a scheduler");
        let done = Arc::new(AtomicBool::new(false));
        let [yielder_over, spinner_over] = [done.clone(), done.clone()];
        let (spinner_began, began) = mpsc::channel();
        let waiter = scheduler.spawn(Builder::new().name("waiter 1"), function_that_waits);
        let yielder = scheduler
            .spawn(Builder::new().name("yielder 2"), move || function_that_yields(&yielder_over));
        let spinner = scheduler.spawn(Builder::new().name("spinner 3"), move || {
            spinner_began.send(()).expect("the test waits for it");
            function_that_computes(&spinner_over);
        });
        // From here on it blocks the worker.
        began.recv().expect("it is spawned");

        let on_cpu = || profile_on_cpu(Duration::from_millis(300), 99).folded();
        let folded = until_seen(on_cpu, &["spinner #;", "function_that_computes"]);
        for other in ["waiter", "yielder"] {
            assert_eq!(weight_us(&folded, &[other]), 0, "{folded}");
        }

        let off_cpu = || profile_off_cpu(Duration::from_millis(300), 50).folded();
        let folded = until_seen(off_cpu, &["waiter #;", "function_that_waits", ";[parked] "]);
        assert!(
            weight_us(&folded, &["yielder #;", "function_that_yields", ";[ready] "]) > 0,
            "{folded}"
        );
        assert_eq!(weight_us(&folded, &["spinner"]), 0, "{folded}");
        // The same rounds sampled both, so their weights are equal.
        assert_eq!(weight_us(&folded, &["waiter"]), weight_us(&folded, &["yielder"]), "{folded}");

        done.store(true, Ordering::Relaxed);
        waiter.fiber().unpark();
        for fiber in [waiter, yielder, spinner] {
            fiber.join().expect("it does not panic");
        }
    });
}

/// Confines this thread, and those that it starts, to one core.
fn use_one_core() {
    // SAFETY: zeroes are an empty set, and its size is passed.
    unsafe {
        let mut cores: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(libc::sched_getcpu() as usize, &mut cores);
        assert_eq!(libc::sched_setaffinity(0, size_of_val(&cores), &cores), 0);
    }
}

/// Keeps this thread from preempting another when it wakes, as on a busy host.
fn wait_for_the_core_after_waking() {
    // SAFETY: zeroes are the parameters of this policy.
    assert_eq!(unsafe { libc::sched_setscheduler(0, libc::SCHED_BATCH, &std::mem::zeroed()) }, 0);
}

fn compute(duration: Duration) {
    let end = Instant::now() + duration;
    while Instant::now() < end {}
}

/// The worker computes in its fiber, but spends more time between two fibers, waiting for the core.
#[test]
fn waiting_for_a_core_is_not_the_schedulers_time() {
    crate::isolated(|| {
        use_one_core();
        // Its `drop` would wait for the fiber, which never ends.
        let scheduler = ManuallyDrop::new(crate::workers(1));
        let (done, is_done) = mpsc::channel();
        let bursts = scheduler.spawn(Builder::new().name("bursts"), move || {
            wait_for_the_core_after_waking();
            while done.send(()).is_ok() {
                squall_fiber::park();
                compute(Duration::from_micros(900));
            }
        });
        std::thread::spawn(move || {
            for () in is_done {
                // The worker falls asleep.
                std::thread::sleep(Duration::from_micros(200));
                bursts.fiber().unpark();
                compute(Duration::from_millis(2));
            }
        });
        let (mut samples, mut folded) = (0, String::new());
        let deadline = Instant::now() + Duration::from_secs(60);
        while samples < 40 {
            assert!(Instant::now() < deadline, "only {samples} samples");
            let mut profile = profile_on_cpu(Duration::from_secs(1), 199);
            samples += profile.samples();
            folded += &profile.folded();
        }
        let [own, fibers] = ["[scheduler]", "bursts"].map(|root| weight_us(&folded, &[root]));
        assert!(2 * own < fibers, "{own} µs in the scheduler, {fibers} µs in the fiber");
    });
}

/// The handler must not take the value of such a signal for one of its own pointers.
#[test]
fn timer_of_the_program_may_send_the_sampling_signal() {
    crate::isolated(|| {
        // Its `drop` would wait for the fiber, which never ends.
        let scheduler = ManuallyDrop::new(crate::workers(1));
        let compute = || function_that_computes(&AtomicBool::new(false));
        scheduler.spawn(Builder::new().name("computer"), compute);
        let period = libc::timespec { tv_sec: 0, tv_nsec: 1_000_000 };
        let setting = libc::itimerspec { it_interval: period, it_value: period };
        let mut timer = std::ptr::null_mut();
        // SAFETY: zeroes are a valid event, and the calls get live values.
        unsafe {
            let mut event: libc::sigevent = std::mem::zeroed();
            event.sigev_notify = libc::SIGEV_SIGNAL;
            event.sigev_signo = squall_fiber::sampling_signal().expect("a free signal");
            event.sigev_value.sival_ptr = std::ptr::dangling_mut::<u64>().cast();
            assert_eq!(libc::timer_create(libc::CLOCK_MONOTONIC, &mut event, &mut timer), 0);
            assert_eq!(libc::timer_settime(timer, 0, &setting, std::ptr::null_mut()), 0);
        }
        let profile = || profile_on_cpu(Duration::from_millis(200), 199).folded();
        until_seen(profile, &["computer;", "function_that_computes"]);
        // std's `exit` unmaps the main thread's signal stack, so a later signal would kill it.
        // SAFETY: the timer exists.
        assert_eq!(unsafe { libc::timer_delete(timer) }, 0);
    });
}

#[test]
fn a_fiber_that_profiles_is_itself_in_it() {
    crate::isolated(|| {
        let scheduler = Scheduler::new(SchedulerConfig { threads: 1, ..Default::default() })
            .expect("a scheduler");
        let profile = || profile_off_cpu(Duration::from_millis(100), 50).folded();
        let folded = scheduler
            .spawn(Builder::new().name("profiler"), profile)
            .join()
            .expect("it does not panic");
        assert!(weight_us(&folded, &["profiler;", ";[blocking-pool] "]) > 0, "{folded}");
    });
}
