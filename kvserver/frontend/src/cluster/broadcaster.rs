//! Reaches the front ends of the other nodes, outside the log.

use squall_resp::Frame;

pub trait Broadcaster: Send + Sync {
    /// Sends a broadcast to the other nodes, and returns the responses that arrive.
    fn broadcast(&self, broadcast: &Frame) -> Vec<Frame>;

    /// As [`Self::broadcast`], for published messages: they arrive in order, or not at all.
    fn broadcast_in_order(&self, broadcast: &Frame) -> Vec<Frame>;

    /// As [`Self::broadcast`], without waiting for responses.
    fn broadcast_one_way(&self, broadcast: &Frame);
}
