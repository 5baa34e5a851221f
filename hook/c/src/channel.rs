//! squall_channel_new(3): the runtime's channels, with one handle for both ends and a `close`.
//!
//! Each send holds a clone of the sender. Closing drops the original and wakes the waiting sends.
//! So receivers see the end only after the last send has returned, and no value is lost.

use crate::ffi::{Out, Pointer, consume, duration, retain, status, store, wait_errno};
use core::ffi::c_int;
use core::mem::MaybeUninit;
use squall_fiber::sync::{
    self, Mutex, Operation, Receiver, Receiving, RecvTimeoutError, Sender, Sending,
};
use squall_hook::{Errno, Result};
use std::sync::Arc;

const UNBOUNDED: usize = usize::MAX;
/// The buffer is allocated immediately, and a failed allocation ends the process.
const CAPACITY_MAX: usize = 1 << 24;
const CLOSED: Errno = Errno(libc::EPIPE);

struct Channel {
    values: Receiver<Pointer>,
    /// Never has a value: it becomes ready by disconnection.
    closed: Receiver<()>,
    /// The other ends of both, until the channel is closed.
    senders: Mutex<Option<(Sender<Pointer>, Sender<()>)>>,
}

impl Channel {
    fn sender(&self) -> Option<Sender<Pointer>> {
        self.senders.lock().as_ref().map(|(values, _)| values.clone())
    }
}

#[unsafe(no_mangle)]
extern "C" fn squall_channel_new(out: Out<'_, *const Channel>, capacity: usize) -> c_int {
    let Some(out) = out else { return libc::EINVAL };
    let (sender, values) = match capacity {
        0..=CAPACITY_MAX => sync::bounded(capacity),
        UNBOUNDED => sync::unbounded(),
        _ => return libc::EINVAL,
    };
    let (open, closed) = sync::bounded(0);
    let senders = Mutex::new(Some((sender, open)));
    out.write(Arc::into_raw(Arc::new(Channel { values, closed, senders })));
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_channel_close(channel: *const Channel) -> c_int {
    // SAFETY: the crate's contract.
    status(|| unsafe { retain(channel) }?.senders.lock().take().map(drop).ok_or(CLOSED))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_channel_free(channel: *const Channel) {
    // SAFETY: the crate's contract.
    drop(unsafe { consume(channel) });
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_send(
    channel: *const Channel,
    value: Pointer,
    timeout_ns: i64,
) -> c_int {
    status(|| {
        // SAFETY: the crate's contract.
        let channel = unsafe { retain(channel) }?;
        let sender = channel.sender().ok_or(CLOSED)?;
        sender.try_send(value).or_else(|_| {
            let (mut sending, mut closed) = (sender.sending(value), channel.closed.receiving());
            let done = complete_one(&mut [&mut sending, &mut closed], timeout_ns)?;
            if done == 0 { Ok(()) } else { Err(CLOSED) }
        })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_receive(
    channel: *const Channel,
    out: Out<'_, Pointer>,
    timeout_ns: i64,
) -> c_int {
    status(|| {
        // SAFETY: the crate's contract.
        let channel = unsafe { retain(channel) }?;
        let received = channel.values.recv_timeout(duration(timeout_ns));
        received.map(|value| store(out, value)).map_err(|error| match error {
            RecvTimeoutError::Disconnected => CLOSED,
            RecvTimeoutError::Cancelled => Errno::CANCELED,
            RecvTimeoutError::TimedOut | RecvTimeoutError::DeadlineExceeded => Errno::TIMEDOUT,
        })
    })
}

fn complete_one(operations: &mut [&mut dyn Operation], timeout_ns: i64) -> Result<usize> {
    sync::select_timeout(operations, duration(timeout_ns)).map_err(wait_errno)
}

/// `squall_case`.
#[repr(C)]
struct Case {
    channel: *const Channel,
    value: MaybeUninit<Pointer>,
    send: bool,
}

/// One way in which a case can complete.
enum Outcome<'a> {
    Received(Receiving<'a, Pointer>),
    Sent(Sending<'a, Pointer>),
    Closed(Receiving<'a, ()>),
}

impl Outcome<'_> {
    fn operation(&mut self) -> &mut dyn Operation {
        match self {
            Self::Received(operation) => operation,
            Self::Sent(operation) => operation,
            Self::Closed(operation) => operation,
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn squall_select(
    cases: *mut Case,
    count: usize,
    chosen: Out<'_, usize>,
    timeout_ns: i64,
) -> c_int {
    if cases.is_null() {
        return libc::EINVAL;
    }
    // SAFETY: the crate's contract.
    let cases = unsafe { core::slice::from_raw_parts_mut(cases, count) };
    let enable = |(index, case): (usize, &Case)| {
        // SAFETY: the crate's contract.
        let channel = unsafe { retain(case.channel) }.ok()?;
        Some((index, case.send.then(|| channel.sender()).flatten(), channel))
    };
    let enabled: Vec<_> = cases.iter().enumerate().filter_map(enable).collect();
    if enabled.is_empty() {
        return libc::EINVAL;
    }
    let mut outcomes = Vec::new();
    for &(index, ref sender, ref channel) in &enabled {
        if let Some(sender) = sender {
            // SAFETY: the program sets the value of a case that sends.
            let value = unsafe { cases[index].value.assume_init() };
            outcomes.push((index, Outcome::Sent(sender.sending(value))));
        }
        outcomes.push(match cases[index].send {
            true => (index, Outcome::Closed(channel.closed.receiving())),
            false => (index, Outcome::Received(channel.values.receiving())),
        });
    }
    status(|| {
        let mut operations: Vec<_> = outcomes.iter_mut().map(|(_, it)| it.operation()).collect();
        let done = complete_one(&mut operations, timeout_ns)?;
        let (index, outcome) = outcomes.swap_remove(done);
        store(chosen, index);
        match outcome {
            Outcome::Received(received) => {
                cases[index].value.write(received.finish().map_err(|_| CLOSED)?);
                Ok(())
            }
            Outcome::Sent(_) => Ok(()),
            Outcome::Closed(_) => Err(CLOSED),
        }
    })
}
