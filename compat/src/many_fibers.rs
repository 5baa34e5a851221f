//! Runs one function in many fibers and checks that no worker is blocked meanwhile.

use squall::{Builder, IoManager};
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Barrier, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// Two workers let fibers migrate, and a crate that blocks its thread still hangs the test.
pub const WORKERS: usize = 2;

/// The default number of fibers in a test.
pub const FIBERS: usize = 200;

const HANG_DEADLINE: Duration = Duration::from_secs(180);

/// The interval of a worker's heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(5);

/// One fiber of a [`run`].
#[derive(Debug)]
pub struct Member {
    /// Starts at 0.
    pub index: usize,
    barrier: Arc<Barrier>,
}

impl Member {
    /// Waits at a barrier for all fibers of the run.
    ///
    /// With more fibers than workers, a crate that blocks its thread never passes the barrier.
    ///
    /// # Blocking
    /// Suspends the fiber.
    pub fn meet(&self) {
        self.barrier.wait();
    }
}

/// Runs `act` in `fibers` fibers on two workers. All must call [`Member::meet`] equally often.
///
/// # Panics
/// If the manager cannot be created, or a worker had no heartbeat.
///
/// A panic in a fiber, or a run of over three minutes, prints all fibers and ends the process: the
/// others may be waiting for the one that failed.
///
/// # Blocking
/// Until all fibers have ended.
pub fn run(what: &str, fibers: usize, act: impl Fn(&Member) + Send + Sync + 'static) {
    let act = Arc::new(act);
    let barrier = Arc::new(Barrier::new(fibers));
    let started = Instant::now();
    // A spare thread would hide a crate that blocks its own.
    squall::set_spare_threads(0);
    let manager = IoManager::new(WORKERS, false).expect("a manager");
    let over = Arc::new(AtomicBool::new(false));
    let heartbeats: Vec<_> =
        (0..WORKERS).map(|worker| Heartbeat::start(&manager, worker, &over)).collect();

    let (sender, ended) = mpsc::channel();
    for index in 0..fibers {
        let member = Member { index, barrier: Arc::clone(&barrier) };
        let (act, sender) = (Arc::clone(&act), sender.clone());
        manager.spawn(move || {
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| act(&member)));
            let _ = sender.send(result.map_err(|_| index));
        });
    }
    for done in 0..fibers {
        match ended.recv_timeout(HANG_DEADLINE.saturating_sub(started.elapsed())) {
            Ok(Ok(())) => {}
            Ok(Err(index)) => give_up(&format_args!(
                "{what}: fiber {index} panicked, {done} of {fibers} were done"
            )),
            Err(_) => give_up(&format_args!("{what}: hangs, {done} of {fibers} fibers are done")),
        }
    }
    let took = started.elapsed();
    over.store(true, Ordering::SeqCst);
    manager.stop();
    for heartbeat in heartbeats {
        let beats = heartbeat.beats.load(Ordering::SeqCst);
        let longest = Duration::from_micros(heartbeat.longest_gap_us.load(Ordering::SeqCst));
        println!(
            "{what}: {fibers} fibers in {took:?}; worker {}: {beats} beats, max gap {longest:?}",
            heartbeat.worker
        );
        assert!(beats > 0, "{what}: worker {} was blocked", heartbeat.worker);
    }
}

fn give_up(why: &dyn Display) -> ! {
    eprintln!("FAILED: {why}");
    for fiber in squall::fibers() {
        eprintln!("  {fiber:?}");
    }
    std::process::exit(101);
}

/// A pinned fiber that counts heartbeats while its worker is not blocked.
struct Heartbeat {
    worker: usize,
    beats: Arc<AtomicU64>,
    longest_gap_us: Arc<AtomicU64>,
}

impl Heartbeat {
    fn start(manager: &IoManager, worker: usize, over: &Arc<AtomicBool>) -> Self {
        let heartbeat = Self { worker, beats: Arc::default(), longest_gap_us: Arc::default() };
        let (beats, longest_gap_us, over) =
            (Arc::clone(&heartbeat.beats), Arc::clone(&heartbeat.longest_gap_us), Arc::clone(over));
        manager.spawn_with(
            Builder::new().name(format!("heartbeat {worker}")).worker(worker),
            move || {
                let mut last = Instant::now();
                while !over.load(Ordering::SeqCst) {
                    thread::sleep(HEARTBEAT_INTERVAL);
                    let now = Instant::now();
                    longest_gap_us
                        .fetch_max(now.duration_since(last).as_micros() as u64, Ordering::SeqCst);
                    beats.fetch_add(1, Ordering::SeqCst);
                    last = now;
                }
            },
        );
        heartbeat
    }
}
