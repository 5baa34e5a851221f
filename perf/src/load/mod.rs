//! The load generator of the echo and store benchmarks. It is one thread on raw epoll, to leave the
//! shared processors to the servers. The loop is closed: a response triggers the next request.

pub mod echo;
mod etcd;
pub mod protocol;
pub mod redis;
pub mod stall;
pub mod store;
mod zipfian;

use anyhow::{Context, Result, ensure};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::time::clock_getcpuclockid;
use nix::unistd::{Pid, SysconfVar, sysconf};
use squall_bench_harness::cpu_time;
use std::io::Read;
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// The run fails after this long without a response.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The longest wait for events, so that the loop notices silence and the end of the period.
const WAIT_MS: u16 = 100;
/// All clients pause after a refusal, because the server would refuse their requests too.
const REFUSED_PAUSE: Duration = Duration::from_millis(5);

#[derive(clap::Args)]
struct Period {
    /// Seconds to measure.
    #[arg(long, default_value_t = 1.0)]
    seconds: f64,
    /// Seconds of load before the measurement.
    #[arg(long, default_value_t = 0.3)]
    warm_up_seconds: f64,
}

#[derive(Default)]
struct Tally {
    /// One entry per successful request; sorted at the end of the run.
    latencies_ns: Vec<u32>,
    failures: u64,
    /// The longest time without a successful request.
    gap_max: Duration,
    elapsed: Duration,
    /// CPU time: the servers' in user mode, the servers' in the kernel, this process's, and the
    /// first server's.
    cpu: [Duration; 4],
}

impl Tally {
    fn record(&mut self, latency: Duration) {
        self.latencies_ns.push(u32::try_from(latency.as_nanos()).unwrap_or(u32::MAX));
    }

    fn requests(&self) -> u64 {
        self.latencies_ns.len() as u64
    }

    fn requests_per_s(&self) -> f64 {
        rounded(self.requests() as f64 / self.elapsed.as_secs_f64())
    }

    fn per_request_us(&self, time: Duration) -> f64 {
        rounded(time.as_secs_f64() * 1e6 / self.requests().max(1) as f64)
    }

    fn percentile_us(&self, part: f64) -> f64 {
        let latency_ns = self.latencies_ns.get((self.requests() as f64 * part) as usize);
        latency_ns.or(self.latencies_ns.last()).map_or(0.0, |ns| f64::from(*ns) / 1000.0)
    }
}

/// Drives connections that have their first requests in flight: for `period` or, if `total` is set,
/// until that many responses have arrived. `receive` gets the index of a connection, the bytes read
/// from it and the time; it tallies the responses and sends the next requests. With
/// `measures_gaps`, silence at the end of the period counts as a gap instead of extending the run.
fn run(
    streams: &[TcpStream],
    servers: &[u32],
    period: &Period,
    total: Option<u64>,
    measures_gaps: bool,
    mut receive: impl FnMut(usize, &[u8], Instant, &mut Tally) -> Result<()>,
) -> Result<Tally> {
    let poll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    for (index, stream) in (0..).zip(streams) {
        poll.add(stream, EpollEvent::new(EpollFlags::EPOLLIN, index))?;
    }
    let mut events = [EpollEvent::empty(); 256];
    let mut buffer = vec![0; 64 << 10];
    let mut measure = |seconds: f64| {
        let mut tally = Tally { latencies_ns: Vec::with_capacity(1 << 20), ..Tally::default() };
        let (cpu_before, started) = (cpu_times(servers)?, Instant::now());
        let end = started + Duration::try_from_secs_f64(seconds)?;
        let (mut last_response, mut last_success) = (started, started);
        while total.map_or(last_response < end, |total| tally.requests() + tally.failures < total) {
            let count = poll.wait(&mut events, WAIT_MS)?;
            if count == 0 {
                ensure!(last_response.elapsed() < SILENCE_MAX, "the server does not answer");
                if measures_gaps && total.is_none() && Instant::now() >= end {
                    break;
                }
            }
            let failures = tally.failures;
            for index in events[..count].iter().map(|event| event.data() as usize) {
                let bytes = (&streams[index]).read(&mut buffer).context("reading a response")?;
                ensure!(bytes > 0, "the server has closed a connection");
                last_response = Instant::now();
                let requests = tally.requests();
                receive(index, &buffer[..bytes], last_response, &mut tally)?;
                if measures_gaps && tally.requests() > requests {
                    tally.gap_max = tally.gap_max.max(last_response - last_success);
                    last_success = last_response;
                }
            }
            if tally.failures > failures {
                std::thread::sleep(REFUSED_PAUSE);
            }
        }
        tally.gap_max = tally.gap_max.max(last_success.elapsed());
        tally.elapsed = started.elapsed();
        let cpu = cpu_times(servers)?;
        tally.cpu = std::array::from_fn(|kind| cpu[kind] - cpu_before[kind]);
        anyhow::Ok(tally)
    };
    if total.is_none() {
        measure(period.warm_up_seconds)?;
    }
    let mut tally = measure(period.seconds)?;
    tally.latencies_ns.sort_unstable();
    Ok(tally)
}

/// Reads the clocks of [`Tally::cpu`]. They include threads that have exited.
fn cpu_times(servers: &[u32]) -> Result<[Duration; 4]> {
    let mut times = [Duration::ZERO, Duration::ZERO, cpu_time(), Duration::ZERO];
    let ticks_per_second = sysconf(SysconfVar::CLK_TCK)?.context("the rate of clock ticks")? as u64;
    for (index, process) in servers.iter().enumerate() {
        let stat = std::fs::read_to_string(format!("/proc/{process}/stat"))
            .with_context(|| format!("process {process}"))?;
        // The name in parentheses can contain anything. utime and stime are fields 14 and 15.
        let mut fields = stat.rsplit_once(") ").context("/proc/PID/stat")?.1.split(' ').skip(11);
        for time in &mut times[..2] {
            let ticks: u64 = fields.next().context("processor time")?.parse()?;
            *time += Duration::from_millis(ticks * 1000 / ticks_per_second);
        }
        if index == 0 {
            // The tables show ratios of this time, so it needs finer steps than ticks.
            times[3] = cpu_time_of(*process)?;
        }
    }
    Ok(times)
}

pub fn cpu_time_of(process: u32) -> Result<Duration> {
    Ok(clock_getcpuclockid(Pid::from_raw(process.cast_signed()))?.now()?.into())
}

fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}
