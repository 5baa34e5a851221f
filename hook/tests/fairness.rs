//! A fiber whose calls never wait still lets its worker serve timers and sockets.

use squall_hook as _;
use squall_iomanager::IoManager;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

#[path = "common/without_spare_threads.rs"]
mod without_spare_threads;

/// Repeats `call` on the only worker until another fiber has got a timer and a socket event.
fn assert_shares_worker(mut call: impl FnMut() + Send + 'static) {
    let manager = IoManager::new(1, false).unwrap();
    let busy = manager.spawn(move || {
        let (mut near, mut far) = UnixStream::pair().unwrap();
        let other = squall_hook::spawn(move || {
            near.read_exact(&mut [0]).unwrap();
            std::thread::sleep(Duration::from_millis(1));
        });
        squall_hook::yield_now();
        far.write_all(b"x").unwrap();
        let started = Instant::now();
        while !other.is_finished() {
            assert!(started.elapsed() < Duration::from_secs(20), "the other fiber starves");
            call();
        }
    });
    busy.join().unwrap();
}

#[test]
fn poll_of_a_writable_socket_yields() {
    let pair = UnixStream::pair().unwrap();
    assert_shares_worker(move || {
        let mut entry = libc::pollfd { fd: pair.0.as_raw_fd(), events: libc::POLLOUT, revents: 0 };
        // SAFETY: one live entry.
        assert_eq!(unsafe { libc::poll(&mut entry, 1, -1) }, 1);
    });
}

#[test]
fn nonblocking_receive_yields() {
    let (mut near, _far) = UnixStream::pair().unwrap();
    near.set_nonblocking(true).unwrap();
    assert_shares_worker(move || assert!(near.read(&mut [0]).is_err()));
}

#[test]
fn files_and_devices_yield() {
    let [mut zero, program] = ["/dev/zero", "/proc/self/exe"].map(|path| File::open(path).unwrap());
    let mut null = File::create("/dev/null").unwrap();
    assert_shares_worker(move || zero.read_exact(&mut [0]).unwrap());
    assert_shares_worker(move || program.read_exact_at(&mut [0], 0).unwrap());
    assert_shares_worker(move || null.write_all(b"x").unwrap());
}

#[test]
fn free_pthread_mutex_yields() {
    let mut mutex = libc::PTHREAD_MUTEX_INITIALIZER;
    // SAFETY: the mutex is initialised, and does not move while it is locked.
    assert_shares_worker(move || unsafe {
        libc::pthread_mutex_lock(&mut mutex);
        libc::pthread_mutex_unlock(&mut mutex);
    });
}

#[test]
fn turn_does_not_end_under_the_dynamic_linkers_lock() {
    extern "C" fn poll_for_a_while(
        _: *mut libc::dl_phdr_info,
        _: usize,
        _: *mut libc::c_void,
    ) -> i32 {
        let (other, started) = (squall_hook::spawn(|| ()), Instant::now());
        while started.elapsed() < Duration::from_millis(20) {
            // SAFETY: no entries.
            unsafe { libc::poll([].as_mut_ptr(), 0, 0) };
        }
        1 + i32::from(other.is_finished())
    }
    // SAFETY: the callback ignores its arguments.
    let visit = || unsafe { libc::dl_iterate_phdr(Some(poll_for_a_while), std::ptr::null_mut()) };
    assert_eq!(IoManager::new(1, false).unwrap().spawn(visit).join().unwrap(), 1);
}
