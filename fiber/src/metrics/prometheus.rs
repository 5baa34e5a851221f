//! Writes [`Metrics`] in Prometheus' text format, with the names that `kvserver` uses.

use super::{Histogram, Metrics, SchedulerMetrics, WorkerMetrics};
use core::fmt::{self, Write};

/// The name after `squall_`, the help text, and the value. A counter's name ends with `_total`.
type Metric<T> = (&'static str, &'static str, fn(&T) -> f64);

const OF_PROCESS: [Metric<Metrics>; 7] = [
    ("blocking_queue_depth", "Calls queued for the blocking pool", |it| it.blocking.queued as f64),
    ("blocking_threads", "Threads of the blocking pool", |it| it.blocking.threads as f64),
    ("blocking_calls_total", "Calls handed to the blocking pool", |it| it.blocking.calls as f64),
    ("stacks", "Stacks that exist, in use or free", |it| it.stacks_mapped as f64),
    ("stack_high_water_bytes", "The deepest use among sampled stacks", |it| {
        it.stack_high_water_bytes as f64
    }),
    ("watchdog_incidents_total", "Reported long turns", |it| it.watchdog_incidents as f64),
    ("hook_bypasses_total", "Calls in fibers that went to libc", |it| it.hook_bypasses as f64),
];

const OF_SCHEDULER: [Metric<SchedulerMetrics>; 6] = [
    ("fibers", "Live fibers", |it| it.fibers_live as f64),
    ("fibers_ready", "Fibers that are ready to run", |it| it.run_queue as f64),
    ("fibers_stalling", "Fibers on threads that workers have left", |it| it.fibers_stalling as f64),
    ("fibers_spawned_total", "Fibers ever spawned", |it| it.fibers_spawned as f64),
    ("hook_hits_total", "Calls in fibers that the hooks served", |it| it.hook_hits as f64),
    ("timers", "Timers that are set", |it| it.timers as f64),
];

const OF_WORKER: [Metric<WorkerMetrics>; 6] = [
    ("worker_busy_seconds_total", "Time in which the worker had work", |it| {
        it.busy_time.as_secs_f64()
    }),
    ("worker_stalls_total", "The worker's moves to another thread", |it| it.stalls as f64),
    ("worker_switches_total", "Switches into a fiber", |it| it.switches as f64),
    ("worker_parks_total", "The worker's sleeps", |it| it.parks as f64),
    ("worker_steals_total", "Steals from other workers", |it| it.steals as f64),
    ("worker_remote_wakeups_total", "Fibers that other threads made ready", |it| {
        it.remote_wakeups as f64
    }),
];

const DELAY: &str = "scheduling_delay_seconds";

impl Metrics {
    /// Returns a page for Prometheus, of the type `text/plain; version=0.0.4`. The labels
    /// `scheduler` and `worker` are indices. Other metrics may be appended.
    ///
    /// ```
    /// squall_fiber::spawn(|| ()).join().unwrap();
    /// let page = squall_fiber::metrics().to_prometheus();
    /// assert!(page.contains("\nsquall_fibers_spawned_total{scheduler=\"0\"} 1\n"));
    /// ```
    pub fn to_prometheus(&self) -> String {
        let mut page = String::new();
        self.write(&mut page).expect("a string takes any text");
        page
    }

    fn write(&self, page: &mut String) -> fmt::Result {
        let schedulers = || self.schedulers.iter().enumerate();
        for (name, help, value) in OF_PROCESS {
            declare(page, name, help)?;
            writeln!(page, "squall_{name} {}", value(self))?;
        }
        for (name, help, value) in OF_SCHEDULER {
            declare(page, name, help)?;
            for (index, scheduler) in schedulers() {
                writeln!(page, "squall_{name}{{scheduler=\"{index}\"}} {}", value(scheduler))?;
            }
        }
        for (name, help, value) in OF_WORKER {
            declare(page, name, help)?;
            for (scheduler, SchedulerMetrics { workers, .. }) in schedulers() {
                for (index, worker) in workers.iter().enumerate() {
                    let labels = format!("scheduler=\"{scheduler}\",worker=\"{index}\"");
                    writeln!(page, "squall_{name}{{{labels}}} {}", value(worker))?;
                }
            }
        }
        declare(page, DELAY, "Time from a spawn or wake-up to the fiber's turn, for a sample")?;
        schedulers().try_for_each(|(index, it)| write_delay(page, index, &it.scheduling_delay))
    }
}

fn declare(page: &mut String, name: &str, help: &str) -> fmt::Result {
    let kind = match name {
        DELAY => "histogram",
        _ if name.ends_with("_total") => "counter",
        _ => "gauge",
    };
    writeln!(page, "# HELP squall_{name} {help}.\n# TYPE squall_{name} {kind}")
}

fn write_delay(page: &mut String, scheduler: usize, delay: &Histogram) -> fmt::Result {
    let label = format!("scheduler=\"{scheduler}\"");
    let bounded = delay.buckets().map(|(bound, count)| (bound.as_secs_f64().to_string(), count));
    for (bound, count) in bounded.chain([("+Inf".into(), delay.count())]) {
        writeln!(page, "squall_{DELAY}_bucket{{{label},le=\"{bound}\"}} {count}")?;
    }
    writeln!(page, "squall_{DELAY}_sum{{{label}}} {}", delay.sum().as_secs_f64())?;
    writeln!(page, "squall_{DELAY}_count{{{label}}} {}", delay.count())
}
