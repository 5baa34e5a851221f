//! What a node counts about its connections, for `INFO` and `CLIENT LIST`.
//!
//! A connection counts its own [`Traffic`], and `INFO` adds that up. So a request writes no memory
//! that other connections use.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The bytes of the Redis protocol, without those that TLS adds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    pub input_bytes: u64,
    pub output_bytes: u64,
    pub reads: u64,
    pub writes: u64,
}

impl Traffic {
    #[inline]
    pub fn count_read(&mut self, bytes: usize) {
        self.input_bytes += bytes as u64;
        self.reads += 1;
    }

    pub fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    pub fn since(self, earlier: Self) -> Self {
        self.combine(earlier, u64::saturating_sub)
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            input_bytes: operation(self.input_bytes, other.input_bytes),
            output_bytes: operation(self.output_bytes, other.output_bytes),
            reads: operation(self.reads, other.reads),
            writes: operation(self.writes, other.writes),
        }
    }
}

/// Why the node has refused or ended a connection.
#[derive(Clone, Copy)]
pub(crate) enum Dismissal {
    /// By `maxclients` or the protected mode.
    Rejected,
    /// By `maxmemory-clients`.
    Evicted,
    /// A subscriber had too many unread messages. Must stay the last.
    Overflowed,
}

/// Counts each [`Dismissal`].
#[derive(Debug, Default)]
pub(crate) struct Dismissals([AtomicU64; Dismissal::Overflowed as usize + 1]);

impl Dismissals {
    pub fn count(&self, dismissal: Dismissal) {
        self.0[dismissal as usize].fetch_add(1, Relaxed);
    }

    pub fn get(&self, dismissal: Dismissal) -> u64 {
        self.0[dismissal as usize].load(Relaxed)
    }

    pub fn reset(&self) {
        for count in &self.0 {
            count.store(0, Relaxed);
        }
    }
}
