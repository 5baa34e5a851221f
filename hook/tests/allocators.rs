//! The runtime under an allocator that waits. `make allocators` runs all tests with real ones too.

use squall_fiber::{Builder, lock, sync};
use squall_hook as _;
use squall_iomanager::{Event, IoManager};
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::hint::black_box;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Barrier, mpsc};
use std::time::Duration;

/// Aborts under a lock of the runtime, and waits on every call of a fiber that asks for it.
struct Hostile;

#[global_allocator]
static HOSTILE: Hostile = Hostile;

thread_local!(static WAITS: Cell<bool> = const { Cell::new(false) });

fn interfere() {
    if lock::is_held() {
        std::process::abort();
    }
    if WAITS.get() {
        squall_fiber::sleep(Duration::from_nanos(1));
    }
}

// SAFETY: the system's allocator does the work.
unsafe impl GlobalAlloc for Hostile {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        interfere();
        // SAFETY: the caller's own argument.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, piece: *mut u8, layout: Layout) {
        interfere();
        // SAFETY: the caller's own arguments.
        unsafe { System.dealloc(piece, layout) }
    }
}

/// Runs `body` in `count` fibers that are alive together.
fn many(manager: &IoManager, count: usize, body: impl Fn(usize) + Send + Sync + 'static) {
    let shared = Arc::new((Barrier::new(count), body));
    let spawn = |number| {
        let shared = Arc::clone(&shared);
        manager.spawn(move || {
            shared.0.wait();
            shared.1(number);
            shared.0.wait();
        })
    };
    (0..count).map(spawn).collect::<Vec<_>>().into_iter().for_each(|fiber| fiber.join().unwrap());
}

#[test]
fn every_queue_grows_without_the_programs_allocator() {
    const FIBERS: usize = 600;
    static mut ONCE: libc::pthread_once_t = libc::PTHREAD_ONCE_INIT;
    static mut MUTEX: libc::pthread_mutex_t = libc::PTHREAD_MUTEX_INITIALIZER;
    static mut CONDITION: libc::pthread_cond_t = libc::PTHREAD_COND_INITIALIZER;
    extern "C" fn initialise() {
        std::thread::sleep(Duration::from_millis(5));
    }
    for workers in [1, 2] {
        let manager = IoManager::new(workers, false).unwrap();
        let (near, far) = UnixStream::pair().unwrap();
        let (called, calls) = mpsc::channel();
        manager
            .add_event(near.as_raw_fd(), Event::WRITE, move || called.send(()).unwrap())
            .unwrap();
        let (sender, receiver) = sync::unbounded();
        many(&manager, FIBERS, move |number| {
            WAITS.set(true);
            if number == 0 {
                std::thread::sleep(Duration::from_millis(20));
                assert!(
                    squall_fiber::fibers().len() >= FIBERS
                        && !squall_fiber::metrics().schedulers.is_empty()
                );
                (&far).write_all(&[0; FIBERS]).unwrap();
            }
            (&near).read_exact(&mut [0]).unwrap();
            // SAFETY: the objects are initialised and static.
            unsafe {
                libc::pthread_once(&raw mut ONCE, initialise);
                libc::pthread_mutex_lock(&raw mut MUTEX);
                libc::pthread_cond_timedwait(
                    &raw mut CONDITION,
                    &raw mut MUTEX,
                    &std::mem::zeroed(),
                );
                libc::pthread_mutex_unlock(&raw mut MUTEX);
            }
            let child = Builder::new().name(format!("child {number}")).spawn(move || number);
            sender.send(squall_fiber::run_blocking(|| number) + child.join().unwrap()).unwrap();
        });
        assert_eq!(receiver.into_iter().sum::<usize>(), FIBERS * (FIBERS - 1));
        calls.recv().unwrap();
    }
}

#[test]
fn ended_fibers_keep_no_malloc_cache() {
    const FIBERS: usize = 2000;
    squall_test_support::in_own_process(|| {
        // SAFETY: only reads statistics.
        let used_bytes = || unsafe { libc::mallinfo2() }.uordblks;
        let (manager, before) = (IoManager::new(2, false).unwrap(), used_bytes());
        many(&manager, FIBERS, |_| {
            drop(black_box((0..200).map(|size| vec![1u8; 5 * size]).collect::<Vec<_>>()))
        });
        let kept_bytes = used_bytes().saturating_sub(before) / FIBERS;
        eprintln!("{kept_bytes} bytes for each fiber");
        assert!(kept_bytes <= 8 << 10);
    });
}
