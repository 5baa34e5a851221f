//! The entries of `SLOWLOG`, in the form of their replies.

use std::collections::VecDeque;

use squall_resp::Frame;

#[derive(Default)]
pub(crate) struct SlowLog {
    /// The newest is first.
    pub entries: VecDeque<Frame>,
    /// Not reset with the entries.
    pub next_id: u64,
}
