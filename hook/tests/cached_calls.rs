//! Cached files and local names stay on the worker. Whatever may wait goes to the blocking pool.

use squall_fiber::{Builder, spawn};
use squall_hook as _;
use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::net::ToSocketAddrs;
use std::os::fd::{AsRawFd, FromRawFd, IntoRawFd};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tempfile::NamedTempFile;

const RECORD_BYTES: usize = 256 << 10;
const RECORDS: usize = 32;

/// The tests read counters of the whole process.
fn alone() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn pool_calls(work: impl FnOnce() + Send + 'static) -> u64 {
    let before = squall_fiber::metrics().blocking.calls;
    spawn(work).join().unwrap();
    squall_fiber::metrics().blocking.calls - before
}

/// Each record consists of its number.
fn records() -> NamedTempFile {
    // Not in /tmp, which may have no disk.
    let mut file = NamedTempFile::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    // Small writes, because the page cache drops only whole folios.
    for at in (0..RECORDS * RECORD_BYTES).step_by(4096) {
        file.write_all(&[(at / RECORD_BYTES) as u8; 4096]).unwrap();
    }
    file
}

/// Drops the second half of each record from the page cache, and turns read-ahead off.
fn evict(file: &File) {
    file.sync_all().unwrap();
    // SAFETY: no memory is involved.
    let advise = |at, bytes, advice| unsafe {
        libc::posix_fadvise(file.as_raw_fd(), at as i64, bytes as i64, advice)
    };
    advise(0, 0, libc::POSIX_FADV_RANDOM);
    for middle in (RECORD_BYTES / 2..RECORDS * RECORD_BYTES).step_by(RECORD_BYTES) {
        advise(middle, RECORD_BYTES / 2, libc::POSIX_FADV_DONTNEED);
    }
}

/// A read that must not wait still starts the disk, and gets all pages if the disk answers at once.
/// So `read` has several attempts to miss the page cache.
fn uses_pool_after_eviction(file: &Arc<File>, read: fn(&File)) -> bool {
    (0..100).any(|_| {
        evict(file);
        let file = Arc::clone(file);
        pool_calls(move || read(&file)) > 0
    })
}

fn read_records(mut file: &File) -> usize {
    let (mut record, mut count) = (vec![0; RECORD_BYTES], 0);
    while let bytes @ 1.. = file.read(&mut record).unwrap() {
        assert_eq!((bytes, record[0]), (RECORD_BYTES, record[RECORD_BYTES - 1]));
        count += 1;
    }
    count
}

/// Counts the process's reading system calls.
fn kernel_reads() -> Option<usize> {
    let text = fs::read_to_string("/proc/self/io").ok()?;
    text.lines().find_map(|line| line.strip_prefix("syscr: "))?.parse().ok()
}

#[test]
fn cached_read_is_one_system_call() {
    let (_turn, file) = (alone(), records());
    let Some(before) = kernel_reads() else {
        return squall_test_support::skip!("the kernel does not count system calls");
    };
    let (path, pages) = (file.path().to_owned(), RECORDS * RECORD_BYTES / 4096);
    let calls = pool_calls(move || {
        let mut file = File::open(path).unwrap();
        (0..pages).for_each(|_| file.read_exact(&mut [0; 4096]).unwrap());
    });
    assert_eq!(calls, 0);
    // The start of the scheduler reads too.
    assert!(kernel_reads().unwrap() - before < pages * 3 / 2);
}

#[test]
fn uncached_read_is_whole_and_uses_the_pool() {
    let (_turn, named) = (alone(), records());
    let file = Arc::new(File::open(named.path()).unwrap());
    assert!(uses_pool_after_eviction(&file, |mut file| {
        file.rewind().unwrap();
        assert_eq!(read_records(file), RECORDS);
    }));
    assert!(uses_pool_after_eviction(&file, |file| {
        let (mut record, last) = (vec![0; RECORD_BYTES], (RECORDS - 1) * RECORD_BYTES);
        assert_eq!(file.read_at(&mut record, last as u64 + 5).unwrap(), RECORD_BYTES - 5);
    }));
}

#[test]
fn readers_of_one_descriptor_get_whole_records() {
    let (_turn, named) = (alone(), records());
    for has_thread in [false, true] {
        let file = Arc::new(File::open(named.path()).unwrap());
        evict(&file);
        let readers =
            [(); 4].map(|()| Arc::clone(&file)).map(|it| spawn(move || read_records(&it)));
        // The thread's first read must find the file known to the fibers.
        while (&*file).stream_position().unwrap() == 0 {
            std::thread::yield_now();
        }
        let own = if has_thread { read_records(&file) } else { 0 };
        assert_eq!(own + readers.map(|it| it.join().unwrap()).iter().sum::<usize>(), RECORDS);
    }
}

#[test]
fn number_that_is_reused_without_hooks_is_judged_again() {
    let _turn = alone();
    let calls = pool_calls(|| {
        let fd = File::open(std::env::current_exe().unwrap()).unwrap().into_raw_fd();
        // SAFETY: the new descriptor replaces one that this test owns.
        let mut event = unsafe {
            let arguments = [libc::eventfd(0, 0).into(), fd.into(), 0, 0, 0, 0];
            squall_fiber::sys::raw_syscall(libc::SYS_dup3, arguments);
            File::from_raw_fd(fd)
        };
        // Only a wait in the reactor ends at a deadline.
        let read =
            squall_fiber::with_deadline(Duration::from_millis(20), || event.read(&mut [0; 8]));
        assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::TimedOut);
    });
    assert_eq!(calls, 0);
}

#[test]
fn only_unknown_names_use_the_pool() {
    let _turn = alone();
    let look_up = |name: &str| (name, 80).to_socket_addrs().is_ok();
    // Too long for a query, so no server is asked.
    let fail = move || pool_calls(move || assert!(!look_up(&"x".repeat(300))));
    // The first lookup reads files, which may be uncached.
    assert_eq!([fail(), fail()][1], 1);
    assert!(
        Builder::new().stack_bytes(32 << 10).spawn(move || look_up("localhost")).join().unwrap()
    );
    let switch = fs::read_to_string("/etc/nsswitch.conf").unwrap_or_default();
    let is_usual =
        switch.lines().any(|line| line.split_whitespace().eq(["hosts:", "files", "dns"]));
    if is_usual && !fs::exists("/var/run/nscd/socket").unwrap() {
        assert_eq!(pool_calls(move || assert!(look_up("LocalHost"))), 0);
    }
}
