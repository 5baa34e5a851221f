//! Locks for which a fiber needs a kernel thread: those that two programs share, those that the
//! kernel serves, and read-write locks that prefer writers.

use libc::{pthread_mutex_t, pthread_rwlock_t, sem_t};
use squall_fiber::{Builder, Tls};
use squall_iomanager::IoManager;
use std::io::Read;
use std::mem::zeroed;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicPtr, Ordering};
use std::time::Duration;
use tempfile::NamedTempFile;

#[path = "common/without_spare_threads.rs"]
mod without_spare_threads;

const PAGE_VARIABLE: &str = "SHARED_LOCKS_PAGE";
const ROUNDS: u64 = 100;

#[repr(C)]
struct Objects {
    mutex: pthread_mutex_t,
    rwlock: pthread_rwlock_t,
    condition: libc::pthread_cond_t,
    held: sem_t,
    done: sem_t,
    turn: u64,
}

/// Objects in a mapping that is never removed.
#[derive(Clone, Copy)]
struct Page(*mut Objects);

// SAFETY: the objects are made to be shared, and the mutex guards `turn`.
unsafe impl Send for Page {}

/// Calls a libc function on a field of the page.
macro_rules! call {
    ($function:ident($page:ident.$field:ident $(, $other:ident)?)) => {
        // SAFETY: see `Page`.
        unsafe {
            libc::$function(&raw mut (*$page.get()).$field $(, &raw mut (*$page.get()).$other)?)
        }
    };
}

macro_rules! ok {
    ($($function:ident $arguments:tt),+) => { $(assert_eq!(call!($function $arguments), 0);)+ };
}

impl Page {
    fn map(file: &std::fs::File) -> Self {
        let (access, fd) = (libc::PROT_READ | libc::PROT_WRITE, file.as_raw_fd());
        // SAFETY: a new mapping aliases nothing.
        let page = unsafe { libc::mmap(0 as _, 4096, access, libc::MAP_SHARED, fd, 0) };
        assert_ne!(page, libc::MAP_FAILED);
        Self(page.cast())
    }

    fn new(kind: i32, robustness: i32, protocol: i32) -> (Self, NamedTempFile) {
        const SHARED: i32 = libc::PTHREAD_PROCESS_SHARED;
        let file = NamedTempFile::new().unwrap();
        file.as_file().set_len(4096).unwrap();
        let page = Self::map(file.as_file());
        // SAFETY: nothing else uses the page yet.
        unsafe {
            let (objects, mut mutex, mut rwlock, mut condition) =
                (&mut *page.0, zeroed(), zeroed(), zeroed());
            libc::pthread_mutexattr_init(&mut mutex);
            libc::pthread_mutexattr_setpshared(&mut mutex, SHARED);
            libc::pthread_mutexattr_settype(&mut mutex, kind);
            libc::pthread_mutexattr_setrobust(&mut mutex, robustness);
            libc::pthread_mutexattr_setprotocol(&mut mutex, protocol);
            assert_eq!(libc::pthread_mutex_init(&mut objects.mutex, &mutex), 0);
            libc::pthread_rwlockattr_init(&mut rwlock);
            libc::pthread_rwlockattr_setpshared(&mut rwlock, SHARED);
            libc::pthread_rwlock_init(&mut objects.rwlock, &rwlock);
            libc::pthread_condattr_init(&mut condition);
            libc::pthread_condattr_setpshared(&mut condition, SHARED);
            libc::pthread_cond_init(&mut objects.condition, &condition);
            libc::sem_init(&mut objects.held, 1, 0);
            libc::sem_init(&mut objects.done, 1, 0);
        }
        (page, file)
    }

    fn get(self) -> *mut Objects {
        self.0
    }

    /// Adds to `turn` and returns it. The caller holds the mutex.
    fn add(self, turns: u64) -> u64 {
        // SAFETY: see `Page`.
        unsafe {
            (*self.0).turn += turns;
            (*self.0).turn
        }
    }

    /// Returns how often the caller has woken.
    fn take_turns(self, own: u64) -> u64 {
        let mut wakes = 0;
        for round in 0..ROUNDS {
            ok!(pthread_mutex_lock(self.mutex));
            while self.add(0) != 2 * round + own {
                ok!(pthread_cond_wait(self.condition, mutex));
                wakes += 1;
            }
            self.add(1);
            ok!(pthread_cond_signal(self.condition), pthread_mutex_unlock(self.mutex));
        }
        wakes
    }
}

fn in_fiber<T: Send + 'static>(f: impl FnOnce() -> T + Send + 'static) -> T {
    IoManager::new(1, false).unwrap().spawn(f).join().unwrap()
}

/// Starts this program again, with one test. There its first fiber runs `f`, and the process ends.
fn in_other_program(test: &str, file: &NamedTempFile, f: fn(Page)) -> Child {
    if let Some(path) = std::env::var_os(PAGE_VARIABLE) {
        let page = Page::map(&std::fs::File::options().read(true).write(true).open(path).unwrap());
        in_fiber(move || f(page));
        std::process::exit(0);
    }
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test]).env(PAGE_VARIABLE, file.path());
    command.stdout(Stdio::null()).spawn().unwrap()
}

#[test]
fn first_fibers_of_two_programs_are_two_owners() {
    const NAME: &str = "first_fibers_of_two_programs_are_two_owners";
    let (page, file) = Page::new(libc::PTHREAD_MUTEX_RECURSIVE, 0, 0);
    // Not this process, whose other tests have started fibers.
    let holder = in_other_program(NAME, &file, |page| {
        let is_first = call!(pthread_mutex_trylock(page.mutex)) == 0;
        if is_first {
            ok!(pthread_rwlock_trywrlock(page.rwlock), sem_post(page.held), sem_wait(page.done));
            squall_hook::sleep(Duration::from_millis(10));
            assert_eq!(call!(pthread_rwlock_rdlock(page.rwlock)), libc::EDEADLK);
            ok!(pthread_rwlock_unlock(page.rwlock), pthread_mutex_unlock(page.mutex));
        } else {
            assert_eq!(call!(pthread_mutex_unlock(page.mutex)), libc::EPERM);
            ok!(sem_post(page.done), pthread_rwlock_wrlock(page.rwlock));
            ok!(pthread_rwlock_unlock(page.rwlock));
        }
    });
    ok!(sem_wait(page.held));
    let other = in_other_program(NAME, &file, |_| unreachable!("the first call does not return"));
    for mut child in [other, holder] {
        assert!(child.wait().unwrap().success());
    }
}

#[test]
fn robust_mutex_reports_the_death_of_a_program() {
    const NAME: &str = "robust_mutex_reports_the_death_of_a_program";
    for protocol in [libc::PTHREAD_PRIO_NONE, libc::PTHREAD_PRIO_INHERIT] {
        let (page, file) = Page::new(0, libc::PTHREAD_MUTEX_ROBUST, protocol);
        let mut owner = in_other_program(NAME, &file, |page| {
            ok!(pthread_mutex_lock(page.mutex));
            squall_hook::yield_now();
            ok!(sem_post(page.held));
            std::thread::sleep(Duration::MAX);
        });
        in_fiber(move || {
            ok!(sem_wait(page.held));
            owner.kill().unwrap();
            assert_eq!(call!(pthread_mutex_lock(page.mutex)), libc::EOWNERDEAD);
            ok!(pthread_mutex_consistent(page.mutex));
            owner.wait().unwrap();
        });
        // That fiber has ended as the owner.
        assert_eq!(in_fiber(move || call!(pthread_mutex_lock(page.mutex))), libc::EOWNERDEAD);
    }
}

#[test]
fn programs_take_turns_without_polling() {
    for kind in [libc::PTHREAD_MUTEX_NORMAL, libc::PTHREAD_MUTEX_ERRORCHECK] {
        let (page, file) = Page::new(kind, 0, 0);
        let mut other = in_other_program("programs_take_turns_without_polling", &file, |page| {
            std::thread::sleep(Duration::from_millis(100));
            page.take_turns(0);
        });
        assert!(in_fiber(move || page.take_turns(1)) <= ROUNDS + 10);
        assert!(other.wait().unwrap().success());
    }
}

#[test]
fn priority_inheritance_excludes_fibers_and_threads() {
    let (page, _file) = Page::new(0, 0, libc::PTHREAD_PRIO_INHERIT);
    let count = move || {
        for _ in 0..ROUNDS {
            ok!(pthread_mutex_lock(page.mutex));
            let seen = page.add(0);
            std::thread::yield_now();
            assert_eq!(page.add(1), seen + 1);
            ok!(pthread_mutex_unlock(page.mutex));
        }
    };
    let manager = IoManager::new(1, false).unwrap();
    let fibers: Vec<_> = (0..3).map(|_| manager.spawn(count)).collect();
    count();
    fibers.into_iter().for_each(|fiber| fiber.join().unwrap());
    assert_eq!(page.add(0), 4 * ROUNDS);
}

#[test]
fn owner_stays_a_fiber() {
    let (page, _file) = Page::new(libc::PTHREAD_MUTEX_ERRORCHECK, 0, 0);
    // SAFETY: takes no arguments.
    let thread_id = || unsafe { libc::gettid() };
    in_fiber(move || {
        let (worker, (mut silent, _peer)) = (thread_id(), UnixStream::pair().unwrap());
        ok!(pthread_mutex_lock(page.mutex));
        let read = squall_hook::with_deadline(Duration::from_millis(5), || silent.read(&mut [0]));
        assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::TimedOut);
        ok!(pthread_mutex_unlock(page.mutex));
        squall_hook::sleep(Duration::from_millis(5));
        assert_eq!(thread_id(), worker);
        ok!(pthread_mutex_lock(page.mutex));
        let local = squall_hook::spawn_local(move || {
            assert_eq!(call!(pthread_mutex_unlock(page.mutex)), libc::EPERM);
            ok!(pthread_mutex_lock(page.mutex));
            assert_eq!(thread_id(), worker);
            ok!(pthread_mutex_unlock(page.mutex));
        });
        squall_hook::yield_now();
        ok!(pthread_mutex_unlock(page.mutex));
        local.join().unwrap();
    });
}

#[test]
fn readers_queue_behind_a_preferred_writer() {
    const PREFER_WRITER_NONRECURSIVE: i32 = 2;
    for tls in [Tls::Private, Tls::Shared] {
        let (page, _file) = Page::new(0, 0, 0);
        // SAFETY: nothing else uses the lock yet.
        unsafe {
            let mut attributes = zeroed();
            libc::pthread_rwlockattr_init(&mut attributes);
            libc::pthread_rwlockattr_setkind_np(&mut attributes, PREFER_WRITER_NONRECURSIVE);
            libc::pthread_rwlock_init(&raw mut (*page.get()).rwlock, &attributes);
        }
        ok!(pthread_rwlock_rdlock(page.rwlock));
        let writer = Builder::new().tls(tls).spawn(move || {
            ok!(pthread_rwlock_wrlock(page.rwlock));
            page.add(1);
            ok!(pthread_rwlock_unlock(page.rwlock));
        });
        while call!(pthread_rwlock_tryrdlock(page.rwlock)) == 0 {
            ok!(pthread_rwlock_unlock(page.rwlock));
            std::thread::sleep(Duration::from_millis(1));
        }
        let reader = squall_hook::spawn(move || {
            ok!(pthread_rwlock_rdlock(page.rwlock));
            page.add(0)
        });
        ok!(pthread_rwlock_unlock(page.rwlock));
        assert_eq!(reader.join().unwrap(), 1);
        writer.join().unwrap();
    }
}

#[test]
fn early_fork_handler_unlocks_without_suspending_the_child() {
    const NAME: &str = "early_fork_handler_unlocks_without_suspending_the_child";
    static MUTEX: AtomicPtr<pthread_mutex_t> = AtomicPtr::new(std::ptr::null_mut());
    extern "C" fn in_child() {
        // SAFETY: the mutex is in the page. The alarm ends a child that has suspended.
        unsafe {
            libc::alarm(20);
            libc::pthread_mutex_unlock(MUTEX.load(Ordering::Relaxed));
        }
    }
    if std::env::var_os(PAGE_VARIABLE).is_some() {
        // SAFETY: this process forks once, below. It has no scheduler yet.
        unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
    }
    let (_, file) = Page::new(libc::PTHREAD_MUTEX_RECURSIVE, 0, 0);
    let mut program = in_other_program(NAME, &file, |page| {
        ok!(pthread_mutex_lock(page.mutex));
        let mut status = -1;
        // SAFETY: see `Page`. The child only ends.
        unsafe {
            MUTEX.store(&raw mut (*page.get()).mutex, Ordering::Relaxed);
            match libc::fork() {
                0 => libc::_exit(0),
                child => libc::waitpid(child, &mut status, 0),
            };
        }
        assert_eq!(status, 0);
        ok!(pthread_mutex_unlock(page.mutex));
    });
    assert!(program.wait().unwrap().success());
}
