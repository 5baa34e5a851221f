//! A fiber that forks stays the tracer of its child, and waits for any child are interruptible.

use squall_fiber::with_deadline;
use squall_hook as _;
use squall_iomanager::IoManager;
use std::io;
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
        stops.push(libc::WSTOPSIG(status));
        squall_fiber::sleep(Duration::from_millis(1));
        trace(libc::PTRACE_CONT, pid)?;
    }
}

#[test]
fn fibers_trace_their_children_as_threads_do() {
    let Ok(expected) = stops_of_a_shell() else {
        // An emulator lacks ptrace.
        return;
    };
    assert!(expected.contains(&libc::SIGWINCH));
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
