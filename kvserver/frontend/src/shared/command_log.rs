//! The entries of `SLOWLOG` and `COMMANDLOG`, in the form of their replies.

use std::collections::VecDeque;
use std::iter;

use parking_lot::{Mutex, MutexGuard};
use squall_kvserver_core::command::Call;
use squall_resp::Frame;

#[derive(Clone, Copy)]
pub(crate) enum CommandLogKind {
    Slow,
    LargeRequest,
    /// Must stay the last.
    LargeReply,
}

/// One log of each kind.
#[derive(Default)]
pub(crate) struct CommandLogs([Mutex<CommandLog>; CommandLogKind::LargeReply as usize + 1]);

#[derive(Default)]
pub(crate) struct CommandLog {
    /// The newest is first.
    pub entries: VecDeque<Frame>,
    /// Not reset with the entries.
    next_id: u64,
}

impl CommandLogs {
    pub fn lock(&self, kind: CommandLogKind) -> MutexGuard<'_, CommandLog> {
        self.0[kind as usize].lock()
    }
}

impl CommandLog {
    /// Adds an entry, which has these fields after its id. Returns the entry that it displaces, so
    /// that the caller frees it without the lock.
    pub fn add(
        &mut self,
        fields: impl Iterator<Item = Frame>,
        entries_max: usize,
    ) -> Option<Frame> {
        self.entries.push_front(Frame::array(iter::once(self.next_id.into()).chain(fields)));
        self.next_id += 1;
        let displaced = (self.entries.len() > entries_max).then(|| self.entries.pop_back());
        self.entries.truncate(entries_max);
        displaced.flatten()
    }
}

/// Returns the size of a call as an array of strings.
#[cold]
pub(crate) fn request_bytes(call: &Call) -> usize {
    let header_bytes = |count: usize| "$\r\n".len() + count.max(1).ilog10() as usize + 1;
    let string_bytes = |length| header_bytes(length) + length + "\r\n".len();
    let arguments = || call.all().flat_map(|call| &call.args);
    header_bytes(arguments().count())
        + arguments().map(|argument| string_bytes(argument.len())).sum::<usize>()
}
