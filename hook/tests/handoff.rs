//! A worker that a fiber stalls continues on another thread.

use squall_fiber::sync::{self, oneshot};
use squall_fiber::sys::raw_syscall;
use squall_fiber::{Builder, FiberState, Tls, current_metrics, spawn, spawn_local, with_current};
use squall_hook as _;
use squall_iomanager::IoManager;
use std::cell::Cell;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

/// Several times as long as a handoff takes.
const LONG: Duration = Duration::from_millis(60);

fn kernel_thread() -> i64 {
    // SAFETY: takes nothing and changes nothing.
    unsafe { raw_syscall(libc::SYS_gettid, [0; 6]) }
}

fn on_workers(workers: usize, test: impl FnOnce() + Send + 'static) {
    let manager = IoManager::new(workers, false).unwrap();
    let fiber = manager.spawn(test);
    manager.stop();
    fiber.join().unwrap();
}

fn compute_for(time: Duration) {
    let start = Instant::now();
    while start.elapsed() < time {}
}

#[inline(never)]
fn compute_until(flag: &AtomicBool) {
    while !flag.load(SeqCst) {}
}

/// Returns on a thread that the worker has left.
fn lose_worker() {
    let has_run = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&has_run);
    spawn(move || flag.store(true, SeqCst));
    compute_until(&has_run);
}

/// Blocks the thread until the socket has a byte.
fn read_without_hook(socket: &TcpStream) -> u8 {
    let mut byte = 0;
    let arguments = [socket.as_raw_fd().into(), &raw mut byte as i64, 1, 0, 0, 0];
    // SAFETY: fills the live byte.
    while unsafe { raw_syscall(libc::SYS_read, arguments) } < 0 {}
    byte
}

#[test]
fn timers_sockets_and_malloc_work_while_the_previous_thread_is_blocked() {
    on_workers(1, || {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        // More rounds than a thread can register rings for `accept`.
        for round in 1..=40 {
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (mut server, _) = listener.accept().unwrap();
            let reader = spawn(move || (&client).write_all(&[read_without_hook(&client)]));
            let mut texts = Vec::new();
            thread::sleep(Duration::from_millis(1));
            let mut echo = [0];
            server.write_all(&[round]).and_then(|()| server.read_exact(&mut echo)).unwrap();
            assert_eq!(echo, [round]);
            texts.extend((0..1000).map(|index| index.to_string()));
            reader.join().unwrap().unwrap();
            assert!(texts.iter().enumerate().all(|(index, text)| *text == index.to_string()));
        }
        assert!(current_metrics().stalls >= 20);
    });
}

#[test]
fn fiber_that_has_lost_its_worker_can_do_everything() {
    static EXTENSION: u8 = 7;
    thread_local!(static OWN: Cell<u8> = const { Cell::new(0) });
    let extension = || with_current(|it| it.unwrap().extension()?.downcast_ref::<u8>().copied());
    let steps: [fn(); 7] = [
        squall_fiber::yield_now,
        || thread::sleep(Duration::from_millis(1)),
        || assert_eq!(squall_fiber::run_blocking(|| 7), 7),
        || assert!(squall_fiber::with_driver(|_| ()).is_some()),
        || {
            let (_peer, mut socket) = std::os::unix::net::UnixStream::pair().unwrap();
            let read =
                squall_fiber::with_deadline(Duration::from_millis(1), || socket.read(&mut [0]));
            assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::TimedOut);
        },
        || assert_eq!(spawn_local(|| 7).join().unwrap(), 7),
        || with_current(|current| current.unwrap().dedicate_thread()).unwrap(),
    ];
    for step in steps {
        let manager = IoManager::new(1, false).unwrap();
        let fiber = manager.spawn_with(Builder::new().extension(&EXTENSION), move || {
            OWN.set(7);
            lose_worker();
            assert_eq!(current_metrics().fibers_stalling, 1);
            let child = spawn(extension);
            step();
            (OWN.get(), child.join().unwrap())
        });
        assert_eq!(fiber.join().unwrap(), (7, Some(7)));
        // The end of a fiber, too.
        manager.spawn(lose_worker).join().unwrap();
        manager.stop();
    }
}

#[test]
fn many_fibers_that_compute_and_communicate_lose_no_message() {
    on_workers(2, || {
        let (sender, receiver) = sync::bounded(4);
        let total = Arc::new(sync::Mutex::new(0));
        for number in 0..16 {
            let (sender, total) = (sender.clone(), Arc::clone(&total));
            spawn(move || {
                for round in 0..2000 {
                    if (round + number) % 500 == 0 {
                        compute_for(Duration::from_millis(6));
                    }
                    let text = spawn(move || round.to_string()).join().unwrap();
                    *total.lock() += 1;
                    sender.send(text).unwrap();
                }
            });
        }
        drop(sender);
        let sum: u64 = receiver.iter().map(|text| text.parse::<u64>().unwrap()).sum();
        assert_eq!((sum, *total.lock()), (16 * (0..2000).sum::<u64>(), 16 * 2000));
    });
}

#[test]
fn dump_shows_where_a_fiber_without_a_worker_computes() {
    on_workers(1, || {
        let is_done = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_done);
        let fiber = spawn(move || compute_until(&flag));
        squall_fiber::yield_now();
        let dump = squall_fiber::dump();
        is_done.store(true, SeqCst);
        let info = dump.fibers.iter().find(|info| info.id == fiber.fiber().id()).unwrap();
        assert_eq!(info.state, FiberState::Running);
        assert!(info.backtrace.as_ref().unwrap().to_string().contains("compute_until"));
    });
}

#[test]
fn local_fibers_never_run_in_parallel_but_others_leave_them_the_worker() {
    on_workers(1, || {
        let is_busy = Rc::new(Cell::new(false));
        // The first turn keeps the worker in another way than the later ones.
        let turns = |is_busy: Rc<Cell<bool>>| {
            move || {
                for _ in 0..2 {
                    assert!(!is_busy.replace(true));
                    compute_for(LONG);
                    is_busy.set(false);
                    squall_fiber::yield_now();
                }
            }
        };
        let fibers = [(); 2].map(|()| spawn_local(turns(Rc::clone(&is_busy))));
        fibers.into_iter().for_each(|fiber| fiber.join().unwrap());
        spawn(lose_worker).join().unwrap();
    });
}

#[test]
fn worker_keeps_its_thread_while_a_fiber_relies_on_that() {
    let stay = || with_current(|current| current.unwrap().stay_on_worker());
    let bindings: [(Tls, fn()); 2] = [(Tls::Shared, || ()), (Tls::Private, stay)];
    for (tls, bind) in bindings {
        on_workers(1, move || {
            let (release, released) = oneshot::<()>();
            let bound = Builder::new().tls(tls).spawn(move || {
                bind();
                let thread = kernel_thread();
                spawn(move || {
                    assert!(!with_current(|it| it.unwrap().prepare_to_block_worker()));
                    compute_for(LONG);
                    drop(release);
                });
                released.recv().unwrap_err();
                assert_eq!(kernel_thread(), thread);
            });
            bound.join().unwrap();
            lose_worker();
        });
    }
}

#[test]
fn caller_that_works_returns_from_stop_after_a_handoff() {
    let manager = IoManager::new(1, true).unwrap();
    let rounds = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&rounds);
    manager.spawn(move || {
        for _ in 0..3 {
            lose_worker();
            thread::sleep(Duration::from_millis(1));
            counter.fetch_add(1, SeqCst);
        }
    });
    let name = || std::fs::read_to_string("/proc/thread-self/comm").unwrap();
    let before = name();
    manager.stop();
    assert_eq!((rounds.load(SeqCst), name()), (3, before));
}
