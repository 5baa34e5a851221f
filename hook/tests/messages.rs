//! Mistakes get a message on standard error, and programs that only look alike get none.

use squall_fiber::{Builder, sync};
use squall_hook::{set_workers, spawn, spawn_named};
use squall_test_support::in_own_process;
use std::io::Read;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Barrier, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

const CASE: &str = "SQUALL_TEST_CASE";
const HOUR: Duration = Duration::from_secs(3600);
/// Longer than the runtime takes to find a deadlock.
const LONG: Duration = Duration::from_secs(3);

/// Runs one case of a test in a child whose harness waits without a timeout. Returns the child's
/// first message, which ends it, or nothing if the body returns.
fn first_message(test: &str, case: usize) -> String {
    let mut child = Command::new("timeout")
        .arg("100")
        .arg(std::env::current_exe().unwrap())
        .args([test, "--exact", "--nocapture", "--test-threads=1"])
        .envs([(CASE, &*case.to_string()), ("SQUALL_WATCHDOG_MS", "60000")])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut message = vec![0; 1 << 16];
    let length = child.stderr.as_mut().unwrap().read(&mut message).unwrap();
    if length != 0 {
        // SAFETY: the process is this test's child. It passes the signal on.
        unsafe { libc::kill(child.id() as i32, libc::SIGTERM) };
    }
    assert!(child.wait().unwrap().success() || length != 0, "case {case} has failed");
    String::from_utf8_lossy(&message[..length]).into_owned()
}

/// Returns the first message of each body. They run at the same time.
fn first_messages<const N: usize>(bodies: [fn(); N]) -> [String; N] {
    if let Ok(case) = std::env::var(CASE) {
        bodies[case.parse::<usize>().unwrap()]();
        std::process::exit(0);
    }
    let test = thread::current().name().unwrap().to_owned();
    let start = |(case, test): (usize, String)| thread::spawn(move || first_message(&test, case));
    let children: [_; N] = std::array::from_fn(|case| start((case, test.clone())));
    children.map(|child| child.join().unwrap())
}

#[track_caller]
fn assert_has(message: &str, words: &[&str]) {
    assert!(words.iter().all(|word| message.contains(word)), "{words:?}: {message}");
}

#[inline(never)]
fn lock_both(first: usize) {
    static LOCKS: [Mutex<()>; 2] = [const { Mutex::new(()) }; 2];
    static BOTH_HOLD_ONE: Barrier = Barrier::new(2);
    let _first = LOCKS[first].lock();
    BOTH_HOLD_ONE.wait();
    let _second = LOCKS[1 - first].lock();
}

#[test]
fn deadlock_names_its_fibers() {
    let [mutexes, channel, own_channel] = first_messages([
        || {
            spawn_named("left", || lock_both(0));
            spawn_named("right", || lock_both(1)).join().unwrap();
        },
        || {
            let (_sender, receiver) = mpsc::channel::<()>();
            let fiber = spawn_named("left", move || receiver.recv());
            // The deadlock begins when no worker notices.
            thread::sleep(Duration::from_millis(1500));
            fiber.join().unwrap().unwrap();
        },
        || {
            let (_sender, receiver) = sync::bounded::<()>(0);
            let manager = squall_iomanager::IoManager::new(1, true).unwrap();
            manager.spawn(move || {
                // Leaves an idle thread in the pool.
                squall_fiber::run_blocking(|| ());
                receiver.recv()
            });
            manager.stop();
        },
    ]);
    assert_has(&mutexes, &["squall: deadlock", "'left'", "'right'", "lock_both"]);
    assert_has(&channel, &["squall: deadlock", "'left'", "recv"]);
    assert_has(&own_channel, &["squall: deadlock", "waits to receive"]);
}

/// Keeps the process from being a deadlock as a whole: a handler, a pool with a timer, a listener.
fn live_like_a_service() {
    extern "C" fn ignore(_: i32) {}
    // SAFETY: the handler does nothing.
    unsafe { libc::signal(libc::SIGINT, ignore as *const () as usize) };
    thread::spawn(|| thread::park_timeout(HOUR));
    spawn(|| std::net::TcpListener::bind("127.0.0.1:0").unwrap().accept());
}

/// Lets two fibers take their own lock and then the other's. `with(index, f)` calls `f` under one.
fn cross(with: impl Fn(usize, &dyn Fn()) + Send + Sync + 'static) {
    live_like_a_service();
    let shared = std::sync::Arc::new((with, Barrier::new(2)));
    let fibers = [(0, "left"), (1, "right")].map(|(own, name)| {
        let shared = std::sync::Arc::clone(&shared);
        spawn_named(name, move || {
            let (with, both_hold_one) = &*shared;
            with(own, &|| {
                both_hold_one.wait();
                with(1 - own, &|| ());
            });
        })
    });
    fibers.into_iter().for_each(|fiber| fiber.join().unwrap());
}

fn under<G>(_guard: G, f: &dyn Fn()) {
    f();
}

#[test]
fn cycle_in_a_live_service_names_who_holds_what() {
    static mut PTHREAD: [libc::pthread_mutex_t; 2] = [libc::PTHREAD_MUTEX_INITIALIZER; 2];
    let [own, pthread, join, of_std, read_write] = first_messages([
        || {
            let locks = [sync::Mutex::new(()), sync::Mutex::new(())];
            cross(move |index, f| under(locks[index].lock(), f));
        },
        // SAFETY: the mutexes are initialised, and do not move.
        || cross(|index, f| under(unsafe { libc::pthread_mutex_lock(&raw mut PTHREAD[index]) }, f)),
        || {
            static LOCK: sync::RwLock<()> = sync::RwLock::new(());
            live_like_a_service();
            let join = || spawn_named("right", || drop(LOCK.read())).join().unwrap();
            spawn_named("left", move || under(LOCK.write(), &join)).join().unwrap();
        },
        || {
            let locks = [Mutex::new(()), Mutex::new(())];
            cross(move |index, f| under(locks[index].lock(), f));
        },
        || {
            let (mutex, lock) = (Mutex::new(()), std::sync::RwLock::new(()));
            cross(
                move |index, f| {
                    if index == 0 { under(mutex.lock(), f) } else { under(lock.write(), f) }
                },
            );
        },
    ]);
    for message in [own, pthread] {
        assert_has(&message, &["deadlock: these fibers wait", "'left' holds", "'right' holds"]);
    }
    assert_has(&join, &["'left' waits for fiber", "'right' to end", "'left' holds"]);
    for message in [of_std, read_write] {
        assert_has(
            &message,
            &["'left' probably holds", "'right' probably holds", "messages::cross"],
        );
    }
}

/// The workers of two pools wait for their queue's lock, whose holder waits for a job.
#[test]
fn idle_pools_are_no_cycle() {
    fn work(queue: &Mutex<mpsc::Receiver<()>>) {
        while queue.lock().unwrap().recv().is_ok() {}
    }
    let [message] = first_messages([|| {
        let (senders, queues): (Vec<_>, Vec<_>) = (0..2).map(|_| mpsc::channel()).unzip();
        let queues = &*Vec::from_iter(queues.into_iter().map(Mutex::new)).leak();
        let workers = Vec::from_iter((0..6).map(|index| spawn(move || work(&queues[index % 2]))));
        thread::sleep(2 * LONG);
        drop(senders);
        workers.into_iter().for_each(|worker| worker.join().unwrap());
    }]);
    assert_eq!(message, "");
}

#[test]
fn fibers_that_only_know_a_lock_are_no_cycle() {
    // Each waits for the lock that the other has had, while a third fiber holds both.
    let crossed = || {
        let (locks, barrier) = (&[Mutex::new(()), Mutex::new(())], &std::sync::Barrier::new(3));
        squall_fiber::scope(|scope| {
            for [first, second] in [[&locks[0], &locks[1]], [&locks[1], &locks[0]]] {
                scope.spawn(move || {
                    drop(first.lock());
                    let _ = (barrier.wait(), barrier.wait(), second.lock());
                });
            }
            scope.spawn(move || {
                let _held = (barrier.wait(), locks[0].lock(), locks[1].lock(), barrier.wait());
                thread::sleep(2 * LONG);
            });
        });
    };
    // The parent's stack has the lock's address, but one of its children holds the lock.
    let lent = || {
        let parent = spawn(|| {
            let lock = Mutex::new(());
            squall_fiber::scope(|scope| {
                scope.spawn(|| under(lock.lock(), &|| thread::sleep(2 * LONG)));
                while lock.try_lock().is_ok() {
                    squall_fiber::yield_now();
                }
                scope.spawn(|| drop(lock.lock())).join().unwrap();
            });
        });
        parent.join().unwrap();
    };
    assert_eq!(first_messages([crossed, lent]), ["", ""]);
}

/// Waits in a fiber until the closure that `start` receives is called.
fn wait_for(start: impl FnOnce(Box<dyn FnOnce() + Send>)) {
    let (sender, receiver) = mpsc::channel();
    let fiber = spawn(move || receiver.recv());
    start(Box::new(move || sender.send(()).unwrap()));
    fiber.join().unwrap().unwrap();
}

#[test]
fn waits_that_can_end_are_no_deadlock() {
    fn later(wake: impl FnOnce()) {
        thread::sleep(LONG);
        wake();
    }
    let messages = first_messages([
        || wait_for(|wake| drop(thread::spawn(|| later(wake)))),
        || wait_for(|wake| drop(spawn(|| later(wake)))),
        || wait_for(|wake| drop(spawn(|| squall_fiber::run_blocking(|| later(wake))))),
        || {
            wait_for(|wake| {
                thread::spawn(|| {
                    thread::park_timeout(LONG);
                    wake();
                });
            })
        },
        || {
            let other = squall_iomanager::IoManager::new(1, false).unwrap();
            wait_for(|wake| drop(other.spawn(|| later(wake))));
        },
        || {
            let (mut reader, writer) = UnixStream::pair().unwrap();
            let mut sleep = Command::new("sleep");
            sleep.arg(LONG.as_secs().to_string()).stdout(std::os::fd::OwnedFd::from(writer));
            let mut child = sleep.spawn().unwrap();
            drop(sleep);
            spawn(move || reader.read(&mut [0])).join().unwrap().unwrap();
            child.wait().unwrap();
        },
    ]);
    assert_eq!(messages, [""; 6]);
}

#[inline(never)]
fn retry(wait: impl Fn()) {
    loop {
        wait();
    }
}

#[test]
fn retry_loop_is_reported_with_its_place() {
    fn cancelled(wait: impl Fn() + Send + 'static) {
        let fiber = spawn_named("eager", || retry(wait));
        fiber.cancel();
        fiber.join().unwrap();
    }
    let [expired, own, read, finite] = first_messages([
        || {
            let sleep = || retry(|| thread::sleep(HOUR));
            spawn_named("eager", move || squall_fiber::with_deadline(Duration::ZERO, sleep))
                .join()
                .unwrap();
        },
        || cancelled(|| squall_fiber::sleep(HOUR)),
        || {
            let (reader, _writer) = UnixStream::pair().unwrap();
            cancelled(move || drop((&reader).read(&mut [0])));
        },
        || {
            let fiber = spawn(|| (0..1000).for_each(|_| thread::sleep(HOUR)));
            fiber.cancel();
            fiber.join().unwrap();
        },
    ]);
    assert_has(&expired, &["'eager' spins: its deadline has passed", "messages::retry"]);
    assert_has(&own, &["'eager' spins: it is cancelled", "check_interrupt", "messages::retry"]);
    assert_has(&read, &["'eager' spins: it is cancelled"]);
    assert_eq!(finite, "");
}

#[test]
fn retry_loop_is_reported_once_and_then_sleeps() {
    static RETRIES: AtomicU64 = AtomicU64::new(0);
    let errors = in_own_process(|| {
        let sleep = || {
            RETRIES.fetch_add(1, Ordering::Relaxed);
            thread::sleep(HOUR);
        };
        spawn(move || retry(sleep)).cancel();
        // A fiber that only yields never has a timer.
        let (start, mut pauses) = (Instant::now(), std::collections::HashSet::new());
        while pauses.len() < 5 {
            assert!(start.elapsed() < Duration::from_secs(100), "it never sleeps");
            if squall_fiber::dump().fibers[0].deadline_in.is_some() {
                pauses.insert(RETRIES.load(Ordering::Relaxed));
            }
            thread::sleep(Duration::from_millis(3));
        }
    });
    assert_eq!(errors.matches("spins").count(), 1, "{errors}");
}

#[test]
fn watchdog_needs_no_logger() {
    let [message] = first_messages([|| {
        squall_fiber::set_watchdog(Duration::from_millis(20));
        spawn_named("busy", || retry(std::hint::spin_loop)).join().unwrap();
    }]);
    assert_has(&message, &["squall: fiber 1 'busy' blocks worker"]);
}

fn misconfigure() {
    set_workers(1);
    spawn(|| ()).join().unwrap();
    set_workers(1);
    (0..100).for_each(|_| set_workers(3));
    Builder::new().stack_bytes(usize::MAX);
}

#[test]
fn ignored_settings_are_reported_a_few_times() {
    let errors = in_own_process(misconfigure);
    assert_has(&errors, &["set_workers(3) has no effect", "the fiber gets 1 GiB"]);
    assert_eq!(errors.matches("set_workers").count(), 5, "{errors}");
}

#[test]
fn scheduler_refuses_absurd_numbers_of_workers() {
    for workers in [0, usize::MAX] {
        let error = squall_iomanager::IoManager::new(workers, false).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::InvalidInput);
    }
}

#[test]
fn pthread_exit_in_a_rust_fiber_aborts_with_the_reason() {
    let [message] = first_messages([|| {
        // SAFETY: the hook aborts before anything is unwound. No core file is wanted.
        let exit = || unsafe {
            libc::prctl(libc::PR_SET_DUMPABLE, 0);
            libc::pthread_exit(std::ptr::null_mut())
        };
        let _: thread::Result<()> = spawn_named("leaver", exit).join();
    }]);
    assert_has(&message, &["'leaver' called pthread_exit", "run this code on a thread"]);
}
