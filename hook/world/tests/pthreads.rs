//! C's threads and locks in a simulation.

use core::ffi::c_void;
use core::ptr::{null, null_mut};

static mut MUTEX: libc::pthread_mutex_t = libc::PTHREAD_MUTEX_INITIALIZER;
static mut COUNTER: usize = 0;

fn locked<R>(f: impl FnOnce(&mut usize) -> R) -> R {
    // SAFETY: the mutex guards the counter.
    unsafe {
        libc::pthread_mutex_lock(&raw mut MUTEX);
        let result = f((&raw mut COUNTER).as_mut().unwrap());
        libc::pthread_mutex_unlock(&raw mut MUTEX);
        result
    }
}

extern "C" fn increment(argument: *mut c_void) -> *mut c_void {
    let seen = locked(|counter| *counter);
    locked(|counter| *counter = seen + 1);
    argument
}

#[test]
fn lost_update_is_found_with_pthreads() {
    let failure = squall_sim::Check::new().find_failure(|_| {
        let (mut threads, mut value) = ([0; 2], null_mut());
        // SAFETY: each thread is created, and then joined once.
        unsafe {
            for thread in &mut threads {
                assert_eq!(libc::pthread_create(thread, null(), increment, 7 as _), 0);
            }
            for thread in threads {
                assert_eq!((libc::pthread_join(thread, &mut value), value as usize), (0, 7));
            }
        }
        assert_eq!(locked(|counter| *counter), 2, "the race happened");
    });
    let report = failure.unwrap().report;
    assert!(report.contains("the race happened"), "{report}");
}
