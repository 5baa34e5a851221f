//! What fibers share with each other and with other processes: open files, the blocking pool.

use squall_fiber::{Lane, spawn};
use squall_hook as _;
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::process::Command;
use std::ptr::null_mut;
use std::sync::{Arc, Barrier};

#[test]
fn pipe_without_nowait_never_shows_nonblock() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("fifo");
    assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
    let fifo = File::options().read(true).write(true).open(path).unwrap();
    let mut theirs = fifo.try_clone().unwrap();
    let user = spawn(move || {
        (0..5000).try_for_each(|_| theirs.write_all(b"+").and(theirs.read_exact(&mut [0])))
    });
    while !user.is_finished() {
        // SAFETY: takes no memory. Past the hook, as another process asks.
        let flags = unsafe { libc::syscall(libc::SYS_fcntl, fifo.as_raw_fd(), libc::F_GETFL) };
        assert_eq!(flags as i32 & libc::O_NONBLOCK, 0);
    }
    user.join().unwrap().unwrap();
}

#[test]
fn readers_of_one_position_get_whole_records() {
    const BYTES: usize = 1 << 20;
    let mut file = tempfile::tempfile().unwrap();
    // Small writes, because the page cache drops only whole folios.
    (0..32 * BYTES)
        .step_by(4096)
        .for_each(|at| file.write_all(&[(at / BYTES) as u8; 4096]).unwrap());
    file.sync_all().and(file.rewind()).unwrap();
    for middle in (BYTES / 2..32 * BYTES).step_by(BYTES) {
        // SAFETY: no memory is involved.
        unsafe {
            libc::posix_fadvise(
                file.as_raw_fd(),
                middle as i64,
                BYTES as i64 / 2,
                libc::POSIX_FADV_DONTNEED,
            )
        };
    }
    let read = |mut file: File| {
        let mut record = vec![0; BYTES];
        while let bytes @ 1.. = file.read(&mut record).unwrap() {
            assert_eq!((bytes, record[0]), (BYTES, record[BYTES - 1]));
        }
    };
    let readers = [(); 4].map(|()| file.try_clone().unwrap()).map(|file| spawn(move || read(file)));
    readers.into_iter().for_each(|reader| reader.join().unwrap());
}

#[test]
fn poll_for_errors_of_a_file_times_out() {
    let file = tempfile::tempfile().unwrap();
    let mut entries =
        [0, libc::POLLPRI].map(|events| libc::pollfd { fd: file.as_raw_fd(), events, revents: 0 });
    // SAFETY: two live entries.
    assert_eq!(spawn(move || unsafe { libc::poll(entries.as_mut_ptr(), 2, 5) }).join().unwrap(), 0);
}

#[test]
fn select_knows_descriptors_past_1024() {
    // SAFETY: the process is this test's own, and the set covers its table of descriptors.
    let body = || unsafe {
        assert_eq!(
            libc::setrlimit(libc::RLIMIT_NOFILE, &libc::rlimit { rlim_cur: 4096, rlim_max: 4096 }),
            0
        );
        let (reader, mut writer) = std::io::pipe().unwrap();
        assert_eq!(libc::dup2(reader.as_raw_fd(), 2048), 2048);
        for (limit, ready) in [(2049, 0), (2049, 1), (i32::MAX, 1)] {
            let (mut set, mut timeout) = ([0u64; 64], libc::timeval { tv_sec: 0, tv_usec: 1000 });
            set[32] = 1;
            assert_eq!(
                libc::select(limit, set.as_mut_ptr().cast(), null_mut(), null_mut(), &mut timeout),
                ready
            );
            assert_eq!(set[32], ready as u64);
            writer.write_all(b"x").unwrap();
        }
    };
    squall_test_support::in_own_process(|| spawn(body).join().unwrap());
}

#[test]
fn pool_grows_for_calls_that_wait_for_each_other() {
    let barrier = Arc::new(Barrier::new(300));
    let calls: Vec<_> = vec![barrier; 300]
        .into_iter()
        .map(|barrier| spawn(move || Lane::Names.run(|| barrier.wait().is_leader())))
        .collect();
    assert_eq!(calls.into_iter().map(|call| usize::from(call.join().unwrap())).sum::<usize>(), 1);
}

#[test]
fn child_with_a_parent_death_signal_outlives_idle_threads() {
    let run = || Command::new("setpriv").args(["--pdeathsig", "KILL", "sleep", "11"]).status();
    assert!(spawn(run).join().unwrap().unwrap().success());
}
