//! Ends a run whose scenario does not return, and reports what each fiber waits for.

use crate::kernel::address::Address;
use crate::kernel::{Kernel, Kind, ProcessId, ProcessState, State};
use core::fmt;
use squall_fiber::{Backtrace, FiberInfo, FiberState, Frame, WaitKind, abandon};
use std::os::fd::RawFd;
use std::path::Path;
use std::time::Duration;

/// The extension of the fiber that waits for the scenario.
pub(crate) static ROOT: &str = "the root of a simulation";

const FIBERS_SHOWN_MAX: usize = 50;
const FRAMES_SHOWN_MAX: usize = 6;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Cause {
    Deadlock,
    TimeLimit(Duration),
    /// A program has panicked or made an unsupported call.
    Failure,
}

/// The fibers of a run that was stopped. Format it outside the simulation: that reads the
/// executable's debug information.
pub(crate) struct Stall {
    cause: Cause,
    at: Duration,
    fibers: Vec<(String, Option<Backtrace>)>,
}

/// Stops all programs. None may continue, not even to close its descriptors.
pub(crate) fn end_programs(kernel: &Kernel) {
    kernel.lock().is_ending = true;
    kernel.settle(None);
    let extensions = kernel.lock().extensions();
    for extension in extensions {
        abandon(extension);
    }
}

/// Ends the run. Called by a fiber of no program.
pub(crate) fn stop(kernel: &Kernel, cause: Cause) -> Stall {
    abandon(&ROOT);
    let extensions = kernel.lock().extensions();
    let mut fibers: Vec<(ProcessId, FiberInfo)> = Vec::new();
    if !matches!(cause, Cause::Failure) {
        for (process, extension) in extensions.into_iter().enumerate() {
            fibers.extend(
                FiberInfo::of_extension(extension).into_iter().map(|fiber| (process, fiber)),
            );
        }
    }
    fibers.sort_by_key(|(process, fiber)| (*process, fiber.id));
    let mut state = kernel.lock();
    fibers.retain(|(process, fiber)| {
        state.processes[*process].state != ProcessState::Ended
            && state.processes.iter().all(|process| process.reaper != Some(fiber.id))
    });
    let describe = |(process, fiber): &(ProcessId, FiberInfo)| {
        let name = name_of(&state, *process, fiber);
        let activity = activity_of(&mut state, *process, fiber, &fibers);
        (format!("{name} {activity}"), fiber.backtrace.clone())
    };
    let fibers = fibers.iter().map(describe).collect();
    let at = Duration::from_nanos(state.now);
    drop(state);
    end_programs(kernel);
    Stall { cause, at, fibers }
}

fn name_of(state: &State, process: ProcessId, fiber: &FiberInfo) -> String {
    let process = &state.processes[process];
    let host = &state.hosts[process.host].name;
    match process.thread_names.get(&fiber.id).or(fiber.name.as_ref()) {
        Some(name) => format!("'{name}' on {host}"),
        None => format!("fiber {} on {host}", fiber.id),
    }
}

fn activity_of(
    state: &mut State,
    process: ProcessId,
    fiber: &FiberInfo,
    all: &[(ProcessId, FiberInfo)],
) -> String {
    if state.processes[process].state == ProcessState::Paused {
        return "is paused".into();
    }
    let detail = fiber.wait_detail;
    let awaited = match fiber.waits_for {
        _ if fiber.state != FiberState::Waiting => return "runs".into(),
        WaitKind::None => return "runs".into(),
        WaitKind::Sleep => return "sleeps".into(),
        WaitKind::Park => return "is parked".into(),
        WaitKind::Readable => {
            format!("to read from {}", describe_descriptor(state, process, detail))
        }
        WaitKind::Writable => {
            format!("to write to {}", describe_descriptor(state, process, detail))
        }
        WaitKind::Poll => format!("for one of {detail} descriptors"),
        WaitKind::Join => match all.iter().find(|(_, other)| other.id == detail) {
            Some((process, other)) => format!("for {} to end", name_of(state, *process, other)),
            None => "for a program or fiber to end".into(),
        },
        WaitKind::Futex => format!("for a lock, channel or thread (futex {detail:#x})"),
        WaitKind::Blocking => "for the blocking pool".into(),
        WaitKind::Lock => format!("for the lock {detail:#x}"),
        WaitKind::Condvar => format!("for the condition variable {detail:#x}"),
        WaitKind::Semaphore => format!("for the semaphore {detail:#x}"),
        WaitKind::Barrier => format!("at the barrier {detail:#x}"),
        WaitKind::WaitGroup => format!("for the wait group {detail:#x}"),
        WaitKind::Once => format!("for the initialisation {detail:#x}"),
        WaitKind::Send => format!("to send to the channel {detail:#x}"),
        WaitKind::Receive => format!("to receive from the channel {detail:#x}"),
        WaitKind::Select => format!("for one of {detail} channel operations"),
    };
    format!("waits {awaited}")
}

fn describe_descriptor(state: &mut State, process: ProcessId, fd: u64) -> String {
    let show = |address: &Address| match address {
        Address::Inet(address) => address.to_string(),
        Address::Unix(path) => format!("'{}'", String::from_utf8_lossy(path)),
    };
    match state.object(process, fd as RawFd).map(|object| &object.kind) {
        Ok(Kind::Listener { address, .. }) => format!("the listener at {}", show(address)),
        Ok(Kind::Datagrams(socket)) => format!("the socket at {}", show(&socket.address)),
        Ok(&Kind::Connection { id, side }) => {
            match state.end(id, 1 - side).map(|end| (end.host, show(&end.address))) {
                Some((host, peer)) => {
                    format!("its connection to {} ({peer})", state.hosts[host].name)
                }
                None => "a connection".into(),
            }
        }
        _ => format!("descriptor {fd}"),
    }
}

/// Whether a frame is std's, libc's or Squall's.
fn is_system(frame: &Frame) -> bool {
    const CRATES: [&str; 8] = [
        "std::",
        "core::",
        "alloc::",
        "squall::",
        "squall_fiber",
        "squall_hook",
        "squall_sim::",
        "__",
    ];
    const FOLDERS: [&str; 4] = ["fiber/src", "hook/src", "hook/world/src", "sim/src"];
    let function = frame.function.as_deref().unwrap_or("__").trim_start_matches(['<', '&']);
    // An inlined function may have only the last part of its name, and a hook has no path.
    let has_system_file = frame.file.as_ref().map_or(!function.contains("::"), |file| {
        let squall = Path::new(env!("CARGO_MANIFEST_DIR"));
        file.starts_with("/rustc")
            || FOLDERS.iter().any(|folder| file.starts_with(squall.with_file_name(folder)))
            || ["/squall-fiber-", "/squall-hook-"]
                .iter()
                .any(|name| file.to_string_lossy().contains(name))
    });
    has_system_file || CRATES.iter().any(|name| function.starts_with(name))
}

/// Writes the function that the program has called, and the program's innermost frames.
pub(crate) fn write_place(f: &mut dyn fmt::Write, backtrace: &Backtrace) -> fmt::Result {
    let frames = backtrace.frames();
    let Some(first) = frames.iter().position(|frame| !is_system(frame)) else { return Ok(()) };
    if let Some(called) = frames[..first].last().and_then(|frame| frame.function.as_ref()) {
        write!(f, "\n      in {called}")?;
    }
    let own = frames[first..].iter().filter(|frame| !is_system(frame));
    own.take(FRAMES_SHOWN_MAX).try_for_each(|frame| write!(f, "\n      in {frame}"))
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.at;
        match self.cause {
            Cause::Deadlock => {
                write!(f, "deadlock at {at:?}: every fiber waits, and nothing more will happen")
            }
            Cause::TimeLimit(limit) => write!(
                f,
                "the scenario has not returned within {limit:?} of simulated time, which \
                 `time_limit` sets. These fibers remain"
            ),
            Cause::Failure => write!(f, "the run was stopped at {at:?}"),
        }?;
        for (line, backtrace) in self.fibers.iter().take(FIBERS_SHOWN_MAX) {
            write!(f, "\n  {line}")?;
            backtrace.iter().try_for_each(|backtrace| write_place(f, backtrace))?;
        }
        match self.fibers.len().saturating_sub(FIBERS_SHOWN_MAX) {
            0 => Ok(()),
            more => write!(f, "\n  and {more} more fibers"),
        }
    }
}
