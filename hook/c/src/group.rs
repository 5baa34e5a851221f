//! squall_group_open(3): the runtime's groups, with a handle in place of a closure.
//!
//! A C function's variables end with it, so the members could not use those of a closure's body.

use crate::call::call_outermost;
use crate::ffi::{Function, Out, Pointer, duration, status, store, wait_errno};
use crate::fiber::{Options, squall_current_id};
use crate::process;
use crate::scheduler::default_scheduler;
use core::cell::Cell;
use core::ffi::c_int;
use squall_fiber::{Builder, GroupBuilder, JoinSet, OpenGroup};
use squall_hook::{Errno, Result};
use std::sync::{Arc, OnceLock};

/// `squall_group_options`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct GroupOptions {
    limit: usize,
    timeout_ns: i64,
    collect: bool,
}

impl GroupOptions {
    fn open<E>(self) -> Result<OpenGroup<E>> {
        process::prepare()?;
        let mut builder = GroupBuilder::new();
        if self.limit != 0 {
            builder = builder.limit(self.limit);
        }
        if self.timeout_ns != 0 {
            builder = builder.timeout(duration(self.timeout_ns));
        }
        if !squall_fiber::in_fiber() {
            builder = builder.scheduler_for_threads(default_scheduler()?.manager().scheduler());
        }
        Ok(builder.open())
    }
}

/// A member's argument. It is released unless `squall_group_next` returns it to the program.
struct Argument {
    pointer: Pointer,
    release: Option<Function>,
}

impl Drop for Argument {
    fn drop(&mut self) {
        if let Some(release) = self.release {
            call_outermost(release, self.pointer);
        }
    }
}

struct Group {
    members: squall_fiber::Group<'static, 'static, Errno>,
    /// The members that succeed, if the group collects them.
    finished: Option<JoinSet<'static, Argument, Errno>>,
    /// The fiber that has opened it, or 0 for a thread.
    owner: u64,
    /// Only the owner uses it.
    open: Cell<Option<OpenGroup<Errno>>>,
}

#[unsafe(no_mangle)]
extern "C" fn squall_group_open(out: Out<'_, *mut Group>, options: Option<&GroupOptions>) -> c_int {
    status(|| {
        let (out, options) = (out.ok_or(Errno::INVAL)?, options.copied().unwrap_or_default());
        let open = options.open()?;
        let members = open.group();
        let finished = options.collect.then(|| members.join_set());
        let (owner, open) = (squall_current_id(), Cell::new(Some(open)));
        out.write(Box::into_raw(Box::new(Group { members, finished, owner, open })));
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn squall_group_spawn(
    group: Option<&Group>,
    options: Option<&Options>,
    function: Option<Function<c_int>>,
    argument: Pointer,
    release: Option<Function>,
) -> c_int {
    status(|| {
        let (group, function) = group.zip(function).ok_or(Errno::INVAL)?;
        let builder = match options {
            None => Builder::new(),
            Some(options) if options.scheduler.is_null() => options.builder()?,
            Some(_) => return Err(Errno::INVAL),
        };
        process::prepare()?;
        if group.members.token().is_cancelled() {
            return Err(Errno::CANCELED);
        }
        let argument = Argument { pointer: argument, release };
        let run = move || match call_outermost(function, argument.pointer) {
            0 => Ok(argument),
            error => Err(Errno(error)),
        };
        match &group.finished {
            Some(finished) => finished.spawn_with(builder, run),
            None => drop(builder.spawn_member(&group.members, || run().map(drop))),
        }
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn squall_group_next(
    group: Option<&Group>,
    out: Out<'_, Pointer>,
    timeout_ns: i64,
) -> c_int {
    status(|| {
        let finished = group.and_then(|group| group.finished.as_ref()).ok_or(Errno::INVAL)?;
        let next = finished.join_next_timeout(duration(timeout_ns)).map_err(wait_errno)?;
        let mut argument = next.ok_or(Errno(libc::ENOENT))?;
        if let Some(out) = out {
            argument.release = None;
            out.write(argument.pointer);
        }
        Ok(())
    })
}

#[unsafe(no_mangle)]
extern "C" fn squall_group_cancel(group: Option<&Group>) -> c_int {
    status(|| group.map(|group| group.members.cancel()).ok_or(Errno::INVAL))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_group_close(handle: *mut Group) -> c_int {
    status(|| {
        // SAFETY: the crate's contract.
        let group = unsafe { handle.as_ref() }.ok_or(Errno::INVAL)?;
        if group.owner != squall_current_id() {
            return Err(Errno(libc::EPERM));
        }
        let open = group.open.take().ok_or(Errno::INVAL)?;
        if !open.is_innermost() {
            squall_fiber::warning!(
                "squall_group_close fails: the fiber has opened another group after this one. \
                 Close that first"
            );
            group.open.set(Some(open));
            return Err(Errno(libc::EPERM));
        }
        let outcome = open.close();
        // SAFETY: it is a box. Its members, which may use it, have ended.
        drop(unsafe { Box::from_raw(handle) });
        outcome.expect("`call_outermost` does not unwind")
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_first_ok(
    options: Option<&GroupOptions>,
    function: Option<Function<c_int>>,
    arguments: *const Pointer,
    count: usize,
    winner: Out<'_, usize>,
) -> c_int {
    status(|| {
        let function = function.filter(|_| !arguments.is_null() && count != 0);
        let function = function.ok_or(Errno::INVAL)?;
        // SAFETY: the crate's contract.
        let arguments = unsafe { core::slice::from_raw_parts(arguments, count) };
        // A group ends at its first error, so success and failure change places.
        let open = options.copied().unwrap_or_default().open::<usize>()?;
        let (attempts, first_error) = (open.group(), Arc::new(OnceLock::new()));
        for (index, &argument) in arguments.iter().enumerate() {
            let first_error = Arc::clone(&first_error);
            attempts.spawn(move || match call_outermost(function, argument) {
                0 => Err(index),
                error => Ok(*first_error.get_or_init(|| Errno(error))),
            });
        }
        let outcome = open.close().expect("`call_outermost` does not unwind");
        let error = || first_error.get().copied().unwrap_or(Errno::CANCELED);
        outcome.err().map(|index| store(winner, index)).ok_or_else(error)
    })
}
