//! O_DIRECT writes use the worker's io_uring. A completion alone must wake an idle worker, and the
//! worker must not sleep after it has made the fiber ready.

use squall_fiber::sys::raw_syscall;
use squall_hook as _;
use squall_iomanager::IoManager;
use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

const BLOCK: usize = 4096;
const ROUNDS: u64 = 1000;

#[repr(align(4096))]
struct Blocks([u8; 16 * BLOCK]);

fn create_direct(path: &Path) -> Option<File> {
    let flags = libc::O_DIRECT | libc::O_DSYNC;
    match OpenOptions::new().write(true).create_new(true).custom_flags(flags).open(path) {
        Err(error) if error.kind() == ErrorKind::InvalidInput => {
            squall_test_support::skip!("this file system knows no O_DIRECT");
            None
        }
        opened => Some(opened.unwrap()),
    }
}

#[test]
fn direct_writes_wake_their_fibers() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    let manager = IoManager::new(1, false).unwrap();
    let (sender, answer) = mpsc::channel();
    manager.spawn(move || {
        let blocks = Box::new(Blocks([5; 16 * BLOCK]));
        let Some(file) = create_direct(&path) else { return sender.send(None).unwrap() };
        // The kernel handles appends and overwrites differently.
        for round in 0..ROUNDS {
            file.write_all_at(&blocks.0, round * blocks.0.len() as u64).unwrap();
            file.write_all_at(&blocks.0[..BLOCK], 0).unwrap();
        }
        sender.send(Some(std::fs::read(&path).unwrap())).unwrap();
    });
    let content = answer.recv_timeout(Duration::from_secs(120)).expect("the fiber was left asleep");
    if let Some(content) = content {
        assert!(
            content.len() as u64 == ROUNDS * 16 * BLOCK as u64
                && content.iter().all(|byte| *byte == 5)
        );
    }
    manager.stop();
}

/// The bytes that a thread has written by its own system calls.
fn written_bytes(thread_id: i64) -> usize {
    let counts = std::fs::read_to_string(format!("/proc/self/task/{thread_id}/io")).unwrap();
    counts.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
}

fn has_io_uring() -> bool {
    // SAFETY: fails for the null address, if the call is allowed.
    unsafe { raw_syscall(libc::SYS_io_uring_setup, [1, 0, 0, 0, 0, 0]) == (-libc::EFAULT).into() }
}

#[test]
fn worker_writes_itself_when_completions_are_late() {
    if !has_io_uring() || !Path::new("/proc/self/io").exists() {
        squall_test_support::skip!("this kernel has no io_uring, or does not count writes");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    let Some(file) = create_direct(&path) else { return };
    let manager = IoManager::new(1, false).unwrap();
    squall_fiber::await_watchdog();
    let fiber = manager.spawn(move || {
        // SAFETY: takes nothing and changes nothing.
        let worker = unsafe { raw_syscall(libc::SYS_gettid, [0; 6]) };
        for round in 0..10 {
            let blocks = Box::new(Blocks([round; 16 * BLOCK]));
            // Keeps the worker from the completion.
            squall_fiber::spawn(|| {
                let end = Instant::now() + Duration::from_millis(2);
                while Instant::now() < end {}
            });
            file.write_all_at(&blocks.0[..BLOCK], u64::from(round) * BLOCK as u64).unwrap();
        }
        written_bytes(worker)
    });
    assert!(fiber.join().unwrap() >= BLOCK);
    manager.stop();
    assert!(std::fs::read(&path).unwrap().into_iter().eq((0..10).flat_map(|it| [it; BLOCK])));
}
