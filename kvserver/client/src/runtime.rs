//! What the clients need of the fiber runtime, and its replacement without the feature `fibers`.
//!
//! No other module tests that feature.

#[cfg(feature = "fibers")]
pub(crate) use fibers::{Bug, offload_if, planted, uptime};
pub(crate) use squall_rpc::runtime::{Rounded, spawn_named};
#[cfg(not(feature = "fibers"))]
pub(crate) use threads::{Bug, offload_if, planted, uptime};

#[cfg(feature = "fibers")]
mod fibers {
    pub use squall_fiber::offload_if;
    pub use squall_hook::uptime;
    pub use squall_raft_core::bugs::{Bug, planted};
}

#[cfg(not(feature = "fibers"))]
mod threads {
    use std::time::Duration;

    use nix::time::{ClockId, clock_gettime};

    /// A monotonic clock that advances while the machine is suspended, unlike that of `Instant`.
    #[cfg(any(target_os = "linux", target_os = "android"))]
    const CLOCK: ClockId = ClockId::CLOCK_BOOTTIME;
    /// On macOS this clock advances during suspend, and `Instant` uses another.
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    const CLOCK: ClockId = ClockId::CLOCK_MONOTONIC;

    /// Returns the time since the machine started.
    pub fn uptime() -> Duration {
        clock_gettime(CLOCK).expect("every supported system has this clock").into()
    }

    /// Runs `work` in place: the kernel preempts a thread that computes for long.
    pub fn offload_if<R>(_is_long: bool, work: impl FnOnce() -> R) -> R {
        work()
    }

    /// The clients' bugs that the simulation plants.
    pub enum Bug {
        CacheIgnoresLease,
        EveryHintFollowed,
    }

    /// Returns false: the simulation runs only with fibers.
    pub fn planted(_: Bug) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn uptime_advances() {
        let pause = Duration::from_millis(2);
        let before = uptime();
        std::thread::sleep(pause);
        assert!(uptime() >= before + pause);
    }
}
