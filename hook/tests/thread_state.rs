//! What libc, the processor and the kernel keep for each thread belongs to one fiber.

use squall_fiber::{Builder, Tls, spawn, yield_now};
use squall_hook as _;
use squall_iomanager::IoManager;
use squall_test_support::in_own_process;
use std::ffi::CStr;
use std::mem::zeroed;
use std::ptr::{null, null_mut};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

unsafe extern "C" {
    safe fn fegetround() -> i32;
    safe fn fesetround(mode: i32) -> i32;
    safe fn feclearexcept(flags: i32) -> i32;
    safe fn feraiseexcept(flags: i32) -> i32;
    safe fn fetestexcept(flags: i32) -> i32;
    safe fn __res_state() -> *mut [u64; 2];
}

/// Runs the bodies as fibers of one worker, in this order.
fn on_one_worker<const COUNT: usize>(tls: Tls, bodies: [fn(); COUNT]) {
    let manager = IoManager::new(1, true).unwrap();
    let fibers = bodies.map(|body| manager.spawn_with(Builder::new().tls(tls), body));
    manager.stop();
    fibers.into_iter().for_each(|fiber| fiber.join().unwrap());
}

#[test]
fn std_and_panic_messages_know_the_name() {
    let errors = in_own_process(|| {
        let name = || thread::current().name().map(str::to_owned);
        assert_eq!(Builder::new().name("größe 7").spawn(name).join().unwrap().unwrap(), "größe 7");
        assert_eq!(spawn(name).join().unwrap(), None);
        assert!(Builder::new().name("parser").spawn(|| panic!("on purpose")).join().is_err());
    });
    assert!(errors.contains("thread 'parser'"), "{errors}");
}

#[test]
fn rounding_mode_is_kept_and_inherited_but_not_shared() {
    const UPWARD: i32 = if cfg!(target_arch = "aarch64") { 0x40_0000 } else { 0x800 };
    let keeps = || {
        fesetround(UPWARD);
        assert_eq!((spawn(|| fegetround()).join().unwrap(), fegetround()), (UPWARD, UPWARD));
    };
    let (ends, other) = (|| assert_eq!(fesetround(UPWARD), 0), || assert_eq!(fegetround(), 0));
    for tls in [Tls::Private, Tls::Shared] {
        on_one_worker(tls, [keeps, other, ends, other]);
    }
}

/// On x86_64, glibc raises the first two flags in MXCSR and the others in the x87 unit.
#[test]
fn exception_flags_are_kept_and_inherited_but_not_shared() {
    const FLAGS: [i32; 5] =
        if cfg!(target_arch = "aarch64") { [1, 2, 4, 8, 16] } else { [1, 4, 8, 16, 32] };
    const ALL: i32 = FLAGS[0] | FLAGS[1] | FLAGS[2] | FLAGS[3] | FLAGS[4];
    let raises = || {
        for flag in FLAGS {
            feclearexcept(ALL);
            feraiseexcept(flag);
            let raised = fetestexcept(ALL);
            assert_eq!(spawn(|| fetestexcept(ALL)).join().unwrap(), raised);
            yield_now();
            assert_eq!((fetestexcept(ALL), raised & flag), (raised, flag));
        }
    };
    let clears = || {
        for _ in 0..20 {
            assert_eq!(fetestexcept(ALL), 0);
            feclearexcept(ALL);
            yield_now();
        }
    };
    let ends = || assert_eq!(feraiseexcept(ALL), 0);
    for tls in [Tls::Private, Tls::Shared] {
        feclearexcept(ALL);
        on_one_worker(tls, [raises, clears, ends, clears]);
    }
}

fn handle(signal: i32, handler: extern "C" fn(i32)) {
    // SAFETY: both actions are live.
    unsafe {
        let mut action = libc::sigaction {
            sa_sigaction: handler as usize,
            sa_flags: libc::SA_ONSTACK,
            ..zeroed()
        };
        assert_eq!(libc::sigaction(signal, &action, null_mut()), 0);
        assert_eq!(libc::sigaction(signal, null(), &mut action), 0);
        assert_eq!(action.sa_sigaction, handler as usize);
    }
}

#[test]
fn handler_that_waits_loses_no_signal() {
    static HANDLED: AtomicUsize = AtomicUsize::new(0);
    extern "C" fn handler(_: i32) {
        thread::sleep(Duration::from_millis(5));
        HANDLED.fetch_add(1, Ordering::Relaxed);
    }
    handle(libc::SIGUSR1, handler);
    // SAFETY: the signal has a handler.
    on_one_worker(Tls::Private, [|| assert_eq!(unsafe { libc::raise(libc::SIGUSR1) }, 0); 5]);
    assert_eq!(HANDLED.load(Ordering::Relaxed), 5);
}

#[test]
fn signal_stack_belongs_to_its_fiber() {
    static HANDLED_AT: AtomicUsize = AtomicUsize::new(0);
    extern "C" fn handler(signal: i32) {
        HANDLED_AT.store(&raw const signal as usize, Ordering::Relaxed);
    }
    handle(libc::SIGUSR2, handler);
    // SAFETY: the stack is never freed, and the signal has a handler.
    let body = || unsafe {
        let memory = vec![0u8; 128 << 10].leak();
        let (new, mut old) = (
            libc::stack_t { ss_sp: memory.as_mut_ptr().cast(), ss_flags: 0, ss_size: memory.len() },
            zeroed(),
        );
        assert_eq!((libc::sigaltstack(&new, &mut old), old.ss_flags), (0, libc::SS_DISABLE));
        yield_now();
        libc::raise(libc::SIGUSR2);
        assert!(memory.as_ptr_range().contains(&(HANDLED_AT.load(Ordering::Relaxed) as *const u8)));
    };
    on_one_worker(Tls::Private, [body; 3]);
    on_one_worker(Tls::Shared, [body; 3]);
}

#[test]
fn queries_describe_the_fiber() {
    // SAFETY: each call fills what it gets.
    let body = || unsafe {
        let (own, mut attributes, mut stack, mut bytes) =
            (libc::pthread_self(), zeroed(), null_mut(), 0);
        assert_eq!(libc::pthread_getattr_np(own, &mut attributes), 0);
        libc::pthread_attr_getstack(&attributes, &mut stack, &mut bytes);
        libc::pthread_attr_destroy(&mut attributes);
        assert!(
            (stack..stack.byte_add(bytes)).contains(&(&raw mut attributes).cast())
                && bytes <= 256 << 10
        );
        assert_eq!(
            libc::pthread_getaffinity_np(own, size_of::<libc::cpu_set_t>(), &mut zeroed()),
            0
        );
        assert_eq!(libc::pthread_getschedparam(own, &mut 0, &mut zeroed()), 0);
        assert_eq!(libc::pthread_detach(own), 0);
        for expected in [c"fiber", c"renamed"] {
            let mut name = [0; 16];
            assert_eq!(libc::pthread_getname_np(own, name.as_mut_ptr(), 16), 0);
            assert_eq!(CStr::from_ptr(name.as_ptr()), expected);
            assert_eq!(libc::pthread_setname_np(own, c"renamed".as_ptr()), 0);
        }
        let mut clock = 0;
        assert_eq!(
            (
                libc::pthread_getcpuclockid(own, &mut clock),
                libc::clock_gettime(clock, &mut zeroed())
            ),
            (0, 0)
        );
    };
    on_one_worker(Tls::Private, [body; 2]);
    on_one_worker(Tls::Shared, [body; 2]);
}

#[test]
fn linker_knows_that_a_fiber_is_not_the_only_thread() {
    fn multiple_threads() -> i32 {
        let offset = if cfg!(target_arch = "x86_64") { 24 } else { 0 };
        // SAFETY: `pthread_self` points at glibc's `struct pthread`, whose header has this field.
        unsafe { *((libc::pthread_self() + offset) as *const i32) }
    }
    assert_eq!(thread::spawn(multiple_threads).join().unwrap(), 1);
    on_one_worker(Tls::Private, [|| assert_eq!(multiple_threads(), 1)]);
}

#[test]
fn resolver_state_is_new_in_each_fiber() {
    // SAFETY: the second word of the caller's state has the options.
    let initialise = || unsafe {
        assert_eq!(((*__res_state())[1], libc::res_init()), (0, 0));
        assert_ne!((*__res_state())[1], 0);
    };
    on_one_worker(Tls::Private, [initialise; 3]);
}

#[test]
fn robust_mutexes_report_an_ended_owner() {
    static mut MUTEXES: [libc::pthread_mutex_t; 3] = [libc::PTHREAD_MUTEX_INITIALIZER; 3];
    fn lock_all() -> [i32; 3] {
        // SAFETY: the mutexes are initialised and static.
        [0, 1, 2].map(|index| unsafe { libc::pthread_mutex_trylock(&raw mut MUTEXES[index]) })
    }
    // SAFETY: no other thread knows the mutexes.
    unsafe {
        let mut attributes = zeroed();
        libc::pthread_mutexattr_setrobust(&mut attributes, libc::PTHREAD_MUTEX_ROBUST);
        assert_eq!(
            [0, 1, 2].map(|index| libc::pthread_mutex_init(&raw mut MUTEXES[index], &attributes)),
            [0; 3]
        );
    }
    on_one_worker(Tls::Private, [|| assert_eq!(lock_all(), [0; 3])]);
    on_one_worker(Tls::Private, [|| assert_eq!(lock_all(), [libc::EOWNERDEAD; 3])]);
}

fn keep_capabilities() -> i32 {
    // SAFETY: no memory is involved.
    unsafe { libc::prctl(libc::PR_SET_KEEPCAPS, 1, 0, 0, 0) }
}

fn keeps_capabilities() -> bool {
    // SAFETY: no memory is involved.
    unsafe { libc::prctl(libc::PR_GET_KEEPCAPS, 0, 0, 0, 0) == 1 }
}

#[test]
fn kernel_state_stays_with_the_fiber_and_its_children() {
    let by_function = || {
        let identity = thread::current().id();
        assert_eq!(keep_capabilities(), 0);
        squall_fiber::sleep(Duration::from_millis(2));
        thread::sleep(Duration::from_millis(2));
        assert!(keeps_capabilities() && spawn(keeps_capabilities).join().unwrap());
        assert!(squall_fiber::run_blocking(keeps_capabilities));
        assert_eq!(thread::current().id(), identity);
        let parked = spawn(squall_fiber::park);
        parked.cancel();
        parked.join().unwrap();
    };
    let by_number = || {
        // SAFETY: no memory is involved.
        assert_eq!(unsafe { libc::syscall(libc::SYS_prctl, libc::PR_SET_KEEPCAPS, 1, 0, 0, 0) }, 0)
    };
    on_one_worker(Tls::Private, [by_function, by_number, || assert!(!keeps_capabilities())]);
    assert!(!keeps_capabilities());
}

#[test]
fn fiber_that_cannot_leave_its_worker_is_refused() {
    let errors = in_own_process(|| {
        on_one_worker(
            Tls::Shared,
            [|| assert_eq!((keep_capabilities(), keeps_capabilities()), (-1, false))],
        );
        on_one_worker(
            Tls::Private,
            [|| assert_eq!(squall_fiber::spawn_local(keep_capabilities).join().unwrap(), -1)],
        );
    });
    assert_eq!(errors.matches("prctl refused").count(), 1, "{errors}");
}

#[test]
fn forked_child_keeps_the_stack_of_its_worker() {
    // SAFETY: the child ends by `_exit`, and reads the carrier's control block, which must exist.
    let fork = || unsafe {
        let carrier = squall_fiber::with_current(|current| current.unwrap().carrier());
        let (child, mut status) = (libc::fork(), 0);
        if child == 0 {
            // glibc unmaps cached stacks beyond 40 MiB.
            thread::Builder::new().stack_size(64 << 20).spawn(|| ()).unwrap().join().unwrap();
            (carrier as *const u8).read_volatile();
            libc::_exit(0);
        }
        assert_eq!((libc::waitpid(child, &mut status, 0), status), (child, 0));
    };
    in_own_process(|| {
        let manager = IoManager::new(1, false).unwrap();
        // A thread that is still starting holds locks of std, which the child would inherit.
        thread::sleep(Duration::from_millis(300));
        manager.spawn(fork).join().unwrap();
    });
}

#[test]
fn samples_leave_the_fibers_signal_stack_alone() {
    let fiber = spawn(|| {
        let memory = vec![0u8; 64 << 10].leak();
        let small = memory[58 << 10..].as_mut_ptr().cast();
        let stack = libc::stack_t { ss_sp: small, ss_flags: 0, ss_size: 6 << 10 };
        // SAFETY: the stack is never freed.
        assert_eq!(unsafe { libc::sigaltstack(&stack, null_mut()) }, 0);
        let dumper = thread::spawn(squall_fiber::dump);
        while !dumper.is_finished() {}
        std::hint::black_box(memory).iter().all(|byte| *byte == 0)
    });
    assert!(fiber.join().unwrap());
}

/// Changes the mask for SIGUSR1. Returns whether it was blocked, and whether it is pending.
fn change_mask(how: Option<i32>) -> (bool, bool) {
    // SAFETY: all sets are live.
    unsafe {
        let [mut set, mut old, mut pending]: [libc::sigset_t; 3] = zeroed();
        libc::sigaddset(&mut set, libc::SIGUSR1);
        libc::pthread_sigmask(how.unwrap_or(0), how.map_or(null(), |_| &set), &mut old);
        libc::sigpending(&mut pending);
        let has = |set| libc::sigismember(set, libc::SIGUSR1) == 1;
        (has(&old), has(&pending))
    }
}

#[test]
fn signal_mask_and_raised_signals_belong_to_the_fiber() {
    static HANDLED: AtomicUsize = AtomicUsize::new(0);
    extern "C" fn count(_: i32) {
        HANDLED.fetch_add(1, Ordering::SeqCst);
    }
    fn block_and(raise: fn() -> i32) {
        let before = HANDLED.load(Ordering::SeqCst);
        change_mask(Some(libc::SIG_BLOCK));
        assert_eq!(raise(), 0);
        assert_eq!(spawn(|| change_mask(None)).join().unwrap(), (true, false), "the child");
        thread::sleep(Duration::from_millis(1));
        assert_eq!((change_mask(None), HANDLED.load(Ordering::SeqCst)), ((true, true), before));
        change_mask(Some(libc::SIG_UNBLOCK));
        assert_eq!(HANDLED.load(Ordering::SeqCst), before + 1);
    }
    fn raiser() {
        // SAFETY: the handler only counts.
        unsafe {
            libc::signal(libc::SIGUSR1, count as *const () as usize);
            block_and(|| libc::raise(libc::SIGUSR1));
            block_and(|| libc::pthread_kill(libc::pthread_self(), libc::SIGUSR1));
            block_and(|| libc::pthread_sigqueue(libc::pthread_self(), libc::SIGUSR1, zeroed()));
            // It ends with a pending signal, which no fiber gets.
            change_mask(Some(libc::SIG_BLOCK));
            libc::raise(libc::SIGUSR1);
        }
    }
    fn neighbour() {
        for _ in 0..20 {
            assert_eq!(change_mask(None), (false, false));
            thread::sleep(Duration::from_micros(500));
        }
    }
    in_own_process(|| {
        on_one_worker(Tls::Private, [raiser, neighbour]);
        on_one_worker(Tls::Shared, [raiser, neighbour]);
        assert_eq!(HANDLED.load(Ordering::SeqCst), 6);
    });
}
