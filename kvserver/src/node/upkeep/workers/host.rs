//! Reads from `/proc` how busy the cores are that this process may use.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::time::{Duration, Instant};
use std::{fs, thread};

use nix::sched::sched_getaffinity;
use nix::unistd::Pid;

use super::policy::Host;

/// The unit of `/proc/stat`, on every architecture that Squall supports.
const TICK: Duration = Duration::from_millis(10);
/// An affinity and a quota rarely change, and the quota takes several files.
const PERMISSION_LIFETIME: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct HostMeter {
    latest: Option<Sample>,
    /// When the permitted cores were counted, and their number.
    permitted: Option<(Instant, usize)>,
}

struct Sample {
    at: Instant,
    /// The idle time of the permitted cores, since the host's start.
    idle: Duration,
    /// By thread of this process: the time for which it has waited for a core.
    waited: BTreeMap<OsString, Duration>,
}

impl HostMeter {
    /// Describes the time since the previous call. Returns `None` at the first call, and without
    /// `/proc`.
    pub fn measure(&mut self) -> Option<Host> {
        let before = std::mem::replace(&mut self.latest, Sample::take())?;
        let permitted_cores = self.permitted_cores();
        let now = self.latest.as_ref()?;
        let in_cores = |time: Duration| time.div_duration_f64(now.at - before.at);
        let waits = now.waited.iter().filter_map(|(thread, waited)| {
            Some(waited.saturating_sub(*before.waited.get(thread)?))
        });
        Some(Host {
            permitted_cores,
            idle_cores: in_cores(now.idle.saturating_sub(before.idle)),
            waiting_threads: in_cores(waits.sum()),
        })
    }

    fn permitted_cores(&mut self) -> usize {
        self.permitted.take_if(|(at, _)| at.elapsed() >= PERMISSION_LIFETIME);
        let count = || (Instant::now(), thread::available_parallelism().map_or(1, usize::from));
        self.permitted.get_or_insert_with(count).1
    }
}

impl Sample {
    fn take() -> Option<Self> {
        let affinity = sched_getaffinity(Pid::this()).ok()?;
        let is_permitted = |core| affinity.is_set(core).unwrap_or(false);
        let idle = idle_time(&fs::read_to_string("/proc/stat").ok()?, is_permitted);
        // A thread may end meanwhile, and a kernel may lack the file.
        let threads = fs::read_dir("/proc/self/task").ok()?.flatten();
        let waited = threads.filter_map(|thread| {
            let schedstat = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.file_name(), waiting_time(&schedstat)?))
        });
        Some(Self { at: Instant::now(), idle, waited: waited.collect() })
    }
}

/// Sums up the columns `idle` and `iowait` of `/proc/stat`.
fn idle_time(stat: &str, is_permitted: impl Fn(usize) -> bool) -> Duration {
    let ticks_of = |line: &str| {
        let (core, columns) = line.strip_prefix("cpu")?.split_once(' ')?;
        core.parse().ok().filter(|core| is_permitted(*core))?;
        columns.split(' ').skip(3).take(2).map(|it| it.parse::<u64>().ok()).sum::<Option<u64>>()
    };
    TICK.mul_f64(stat.lines().filter_map(ticks_of).sum::<u64>() as f64)
}

/// Returns the second column of a thread's `schedstat`.
fn waiting_time(schedstat: &str) -> Option<Duration> {
    schedstat.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_counts_only_the_permitted_cores() {
        let stat = "cpu  9 9 9 9000 900 9 9 0 0 0\n\
                    cpu0 1 1 1 1000 100 1 1 0 0 0\n\
                    cpu1 2 2 2 2000 200 2 2 0 0 0\n\
                    cpu10 3 3 3 4000 400 3 3 0 0 0\n\
                    intr 5 5 5 5 5 5\n";
        assert_eq!(idle_time(stat, |core| core != 1), Duration::from_secs(55));
        assert_eq!(waiting_time("7000 1500 3\n"), Some(Duration::from_nanos(1500)));
    }

    #[test]
    fn second_measurement_describes_this_host() {
        let mut meter = HostMeter::default();
        assert!(meter.measure().is_none());
        let host = meter.measure().unwrap();
        assert_eq!(host.permitted_cores, thread::available_parallelism().unwrap().get());
        assert!(!meter.latest.unwrap().idle.is_zero());
    }
}
