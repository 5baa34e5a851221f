//! Finds out from /proc whether a thread, a signal or another process could wake a fiber.
//!
//! The answer is yes whenever a file is missing or has another format.

use crate::scheduler::Shared;
use crate::{blocking, dump, probe, sys};
use core::ffi::c_int;
use core::fmt;
use std::fs;
use std::sync::Arc;

/// The threads beside the runtime's idle ones, all of which wait forever unless they are woken.
/// Two values are equal only if none has run in between.
#[derive(PartialEq, Eq)]
pub(super) struct Threads(Vec<StuckThread>);

#[derive(PartialEq, Eq)]
struct StuckThread {
    id: i32,
    name: String,
    futex: usize,
    /// How often it has gone to sleep.
    sleeps: u64,
}

impl Threads {
    /// `futexes` are those that the fibers wait at.
    pub(super) fn stuck(
        schedulers: &[Arc<Shared>],
        futexes: impl Iterator<Item = usize>,
    ) -> Option<Self> {
        let is_worker =
            |id| schedulers.iter().flat_map(|it| &it.workers).any(|it| it.thread_id() == id);
        let is_idle = |futex| {
            blocking::is_idle_futex(futex)
                || schedulers.iter().any(|it| it.spares.is_idle_futex(futex))
        };
        let mut threads = Vec::new();
        for id in thread_ids()?.into_iter().filter(|id| *id != sys::thread_id()) {
            let read = |file| fs::read_to_string(format!("/proc/self/task/{id}/{file}")).ok();
            let (call, status) = (read("syscall")?, read("status")?);
            // A main thread that has called `pthread_exit` stays in the list.
            if field(&status, "State")?.starts_with('Z') {
                continue;
            }
            let call = SystemCall::parse(&call)?;
            if is_worker(id) || call.futex().is_some_and(is_idle) {
                continue;
            }
            threads.push(StuckThread {
                id,
                name: field(&status, "Name")?.to_owned(),
                futex: call.futex().filter(|_| !call.has_timeout())?,
                sleeps: field(&status, "voluntary_ctxt_switches")?.parse().ok()?,
            });
        }
        let futexes = futexes.chain(threads.iter().map(|thread| thread.futex));
        let is_closed = !may_get_signal()? && !is_any_shared(futexes)?;
        is_closed.then_some(Self(threads))
    }
}

impl fmt::Display for Threads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|StuckThread { id, name, futex, .. }| {
            writeln!(f, "thread {id} '{name}': waits at futex {futex:#x}")
        })
    }
}

/// Whether a thread runs or waits for a CPU. False if /proc does not say.
pub(crate) fn is_runnable(thread_id: i32) -> bool {
    let status = fs::read_to_string(format!("/proc/self/task/{thread_id}/status"));
    status.is_ok_and(|status| field(&status, "State").is_some_and(|it| it.starts_with('R')))
}

fn thread_ids() -> Option<Vec<i32>> {
    let entries = fs::read_dir("/proc/self/task").ok()?;
    let ids: Vec<i32> = entries
        .map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .collect::<Option<_>>()?;
    // A /proc of another PID namespace has other numbers.
    ids.contains(&sys::thread_id()).then_some(ids)
}

/// Returns the value of a line in a `status` file.
fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
}

/// The call in which a thread sleeps.
struct SystemCall {
    number: libc::c_long,
    arguments: [usize; 4],
}

impl SystemCall {
    /// Returns `None` if the thread runs or is ready to.
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let number = words.next()?.parse().ok()?;
        let mut next = || usize::from_str_radix(words.next()?.strip_prefix("0x")?, 16).ok();
        Some(Self { number, arguments: [next()?, next()?, next()?, next()?] })
    }

    /// Returns the word if the call is a futex wait.
    fn futex(&self) -> Option<usize> {
        let [word, operation, ..] = self.arguments;
        let command = operation as c_int & !(libc::FUTEX_PRIVATE_FLAG | libc::FUTEX_CLOCK_REALTIME);
        let is_wait = matches!(command, libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET);
        (self.number == libc::SYS_futex && is_wait).then_some(word)
    }

    fn has_timeout(&self) -> bool {
        self.arguments[3] != 0
    }
}

/// Whether the program handles a signal that can arrive while it does nothing.
fn may_get_signal() -> Option<bool> {
    use libc::{SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGPIPE, SIGSEGV, SIGSYS, SIGTRAP};
    const OF_GLIBC: [c_int; 2] = [32, 33];
    let synchronous = [SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGPIPE, SIGSEGV, SIGSYS, SIGTRAP];
    let harmless = synchronous.into_iter().chain(OF_GLIBC).chain(probe::signal());
    let harmless = harmless.fold(dump::signals(), |set, signal| set | 1 << (signal - 1));
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let handled = u64::from_str_radix(field(&status, "SigCgt")?, 16).ok()?;
    Some((handled & !harmless) != 0)
}

fn is_any_shared(mut addresses: impl Iterator<Item = usize>) -> Option<bool> {
    let maps = fs::read("/proc/self/maps").ok()?;
    let mut shared = Vec::new();
    for line in String::from_utf8_lossy(&maps).lines() {
        let mut words = line.split(' ');
        let (start, end) = words.next()?.split_once('-')?;
        if words.next()?.ends_with('s') {
            let parse = |text| usize::from_str_radix(text, 16).ok();
            shared.push(parse(start)?..parse(end)?);
        }
    }
    Some(addresses.any(|address| shared.iter().any(|range| range.contains(&address))))
}
