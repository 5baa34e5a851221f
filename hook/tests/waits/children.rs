//! A fiber that forks stays the tracer of its child, and waits for other processes are exact.

use squall_fiber::with_deadline;
use squall_hook as _;
use squall_iomanager::IoManager;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::ptr::null_mut;
use std::time::Duration;

fn wait(pid: i32, options: i32) -> io::Result<i32> {
    let mut status = 0;
    // SAFETY: space for the status.
    match unsafe { libc::waitpid(pid, &mut status, options) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(status),
    }
}

fn trace(request: libc::c_uint, pid: i32) -> io::Result<()> {
    // SAFETY: the tests' requests take no memory.
    match unsafe { libc::ptrace(request, pid, null_mut::<u8>(), null_mut::<u8>()) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

fn start(command: &mut Command) -> io::Result<i32> {
    Ok(std::mem::ManuallyDrop::new(command.spawn()?).id() as i32)
}

/// Returns the stops of a traced shell that sends itself a signal after a while.
fn stops_of_a_shell() -> io::Result<Vec<i32>> {
    let mut shell = Command::new("sh");
    shell.args(["-c", "sleep 0.02; kill -WINCH $$"]);
    // SAFETY: the closure is async-signal-safe.
    let pid = start(unsafe { shell.pre_exec(|| trace(libc::PTRACE_TRACEME, 0)) })?;
    let mut stops = Vec::new();
    loop {
        let status = wait(pid, 0)?;
        if !libc::WIFSTOPPED(status) {
            return Ok(stops);
        }
        stops.extend(Some(libc::WSTOPSIG(status)).filter(|signal| *signal != libc::SIGCHLD));
        squall_fiber::sleep(Duration::from_millis(1));
        trace(libc::PTRACE_CONT, pid)?;
    }
}

#[test]
fn fibers_trace_their_children_as_threads_do() {
    let expected = [libc::SIGTRAP, libc::SIGWINCH];
    assert_eq!(stops_of_a_shell().unwrap(), expected);
    let manager = IoManager::new(3, false).unwrap();
    let tracers: Vec<_> = (0..8).map(|_| manager.spawn(stops_of_a_shell)).collect();
    tracers.into_iter().for_each(|tracer| assert_eq!(tracer.join().unwrap().unwrap(), expected));
    manager.stop();
}

#[test]
fn deadline_ends_waits_that_have_no_event() {
    let manager = IoManager::new(1, false).unwrap();
    let fiber = manager.spawn(|| {
        let pid = start(Command::new("sleep").arg("600").process_group(0)).unwrap();
        let errors =
            [(-pid, 0), (pid, libc::WUNTRACED), (pid, libc::__WNOTHREAD)].map(|(pid, how)| {
                with_deadline(Duration::from_millis(10), || wait(pid, how))
                    .unwrap_err()
                    .raw_os_error()
            });
        // SAFETY: the child has not been waited for, so the number is still its own.
        unsafe { libc::kill(pid, libc::SIGKILL) };
        (errors, wait(-pid, 0).unwrap())
    });
    assert_eq!(fiber.join().unwrap(), ([Some(libc::ETIMEDOUT); 3], libc::SIGKILL));
    manager.stop();
}

/// Returns 0 or the errno.
fn lock_byte(fd: i32, l_start: i64) -> i32 {
    let range =
        libc::flock { l_type: libc::F_WRLCK as _, l_whence: 0, l_start, l_len: 1, l_pid: 0 };
    // SAFETY: a live range.
    match unsafe { libc::fcntl(fd, libc::F_SETLKW, &range) } {
        0 => 0,
        _ => io::Error::last_os_error().raw_os_error().unwrap(),
    }
}

#[test]
fn deadlock_with_a_child_is_reported_to_one_of_them() {
    let manager = IoManager::new(1, false).unwrap();
    let fiber = manager.spawn(|| {
        let (file, (mut reader, writer)) = (tempfile::tempfile().unwrap(), io::pipe().unwrap());
        assert_eq!(lock_byte(file.as_raw_fd(), 0), 0);
        // SAFETY: the child makes only async-signal-safe calls.
        let child = unsafe {
            let child = libc::fork();
            if child == 0 {
                // Other tests wait for the end of their sockets and pipes.
                libc::dup2(file.as_raw_fd(), 0);
                libc::dup2(writer.as_raw_fd(), 1);
                libc::syscall(libc::SYS_close_range, 3, u32::MAX, 0);
                lock_byte(0, 1);
                libc::write(1, c"".as_ptr().cast(), 1);
                libc::usleep(50_000);
                libc::_exit(lock_byte(0, 0));
            }
            child
        };
        reader.read_exact(&mut [0]).unwrap();
        let own = with_deadline(Duration::from_secs(30), || lock_byte(file.as_raw_fd(), 1));
        drop(file);
        own + libc::WEXITSTATUS(wait(child, 0).unwrap())
    });
    assert_eq!(fiber.join().unwrap(), libc::EDEADLK);
    manager.stop();
}
