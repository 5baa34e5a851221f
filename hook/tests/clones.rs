//! A child that a fiber makes without `fork` is a plain process too. Here the only worker also runs
//! a fiber that the child talks to, and whose socket the child closes.

use core::ffi::{c_int, c_void};
use squall_fiber::{Builder, Tls};
use squall_hook as _;
use squall_iomanager::IoManager;
use std::io::{Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;

const EXIT_CODE: c_int = 7;

/// The argument is the two ends of a socket pair. Another fiber echoes on the second.
extern "C" fn child(ends: *mut c_void) -> c_int {
    // SAFETY: only async-signal-safe calls, on the child's own descriptors.
    unsafe {
        let ([near, far], mut byte) = (*ends.cast::<[RawFd; 2]>(), 0u8);
        let works = libc::close(far) == 0
            && libc::usleep(2000) == 0
            && libc::write(near, (&raw const byte).cast(), 1) == 1
            && libc::read(near, (&raw mut byte).cast(), 1) == 1;
        libc::_exit(if works { EXIT_CODE } else { 1 })
    }
}

fn check(tls: Tls, make: fn(*mut c_void) -> libc::pid_t) {
    let manager = IoManager::new(1, false).unwrap();
    check_on([&manager, &manager], tls, make);
}

/// The call blocks its worker, so another one echoes. The fiber's later waits must suspend it.
fn check_vfork(make: fn(*mut c_void) -> libc::pid_t) {
    let managers = [(); 2].map(|()| IoManager::new(1, false).unwrap());
    check_on(managers.each_ref(), Tls::Private, move |ends| {
        let pid = make(ends);
        assert!(squall_fiber::with_current(|current| current.unwrap().can_free_worker()));
        pid
    });
}

fn check_on(
    [manager, echoing]: [&IoManager; 2],
    tls: Tls,
    make: impl FnOnce(*mut c_void) -> libc::pid_t + Send + 'static,
) {
    let (mut near, far) = UnixStream::pair().unwrap();
    let mut ends = [near.as_raw_fd(), far.as_raw_fd()];
    let echo = echoing.spawn(move || std::io::copy(&mut &far, &mut &far).unwrap());
    let parent = manager.spawn_with(Builder::new().tls(tls), move || {
        let mut talk = || near.write_all(b"?").and_then(|()| near.read_exact(&mut [0])).unwrap();
        talk();
        let (pid, mut status) = (make((&raw mut ends).cast()), 0);
        // SAFETY: `status` is live.
        assert_eq!(unsafe { libc::waitpid(pid, &mut status, 0) }, pid);
        assert!(squall_fiber::in_fiber() && !squall_fiber::is_forked_child());
        talk();
        near.shutdown(std::net::Shutdown::Write).unwrap();
        status
    });
    assert_eq!((parent.join().unwrap(), echo.join().unwrap()), (EXIT_CODE << 8, 3));
}

fn with_function(flags: c_int, ends: *mut c_void) -> libc::pid_t {
    let stack = vec![0u128; 16 << 10].leak().as_mut_ptr_range().end;
    // SAFETY: the stack is never freed, and the parent keeps the argument until the child's end.
    unsafe { libc::clone(child, stack.cast(), libc::SIGCHLD | flags, ends) }
}

#[test]
fn child_of_the_system_call_leaves_the_parent_alone() {
    for tls in [Tls::Private, Tls::Shared] {
        check(tls, |ends| {
            // SAFETY: as `fork`.
            match unsafe { libc::syscall(libc::SYS_clone, libc::SIGCHLD, 0i64, 0i64, 0i64, 0i64) } {
                0 => child(ends),
                pid => pid as libc::pid_t,
            }
        });
    }
}

#[test]
fn child_of_the_function_leaves_the_parent_alone() {
    check(Tls::Private, |ends| with_function(0, ends));
    check(Tls::Shared, |ends| with_function(0, ends));
}

#[test]
fn child_in_shared_memory_leaves_the_parent_alone() {
    check_vfork(|ends| with_function(libc::CLONE_VM | libc::CLONE_VFORK, ends));
    check(Tls::Private, |ends| with_function(libc::CLONE_VM, ends));
}

#[test]
fn child_of_vfork_leaves_the_parent_alone() {
    #[inline(never)]
    fn with_vfork(ends: *mut c_void) -> libc::pid_t {
        unsafe extern "C" {
            fn vfork() -> libc::pid_t;
        }
        // SAFETY: the child changes nothing in this frame, and does not return from it.
        match unsafe { vfork() } {
            0 => core::hint::black_box(child(ends)),
            pid => pid,
        }
    }
    check_vfork(with_vfork);
}

#[test]
fn ring_keeps_the_thread_of_its_fiber() {
    const SINGLE_ISSUER: u32 = 1 << 12;
    let manager = IoManager::new(1, false).unwrap();
    let fiber = manager.spawn(|| {
        let mut parameters = [0u32; 30];
        parameters[2] = SINGLE_ISSUER;
        // SAFETY: the array is as large as `io_uring_params`. The kernel may refuse the call.
        unsafe {
            let worker = libc::gettid();
            libc::close(libc::syscall(libc::SYS_io_uring_setup, 4, &raw mut parameters) as c_int);
            libc::gettid() != worker
        }
    });
    assert!(fiber.join().unwrap());
}
