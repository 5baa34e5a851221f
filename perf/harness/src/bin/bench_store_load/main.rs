//! The load generator of the store benchmarks. It drives every store from one thread on raw epoll,
//! to leave the shared processors to the servers. The loop is closed: each connection has a fixed
//! number of requests in flight.

#![forbid(unsafe_code)]

mod etcd;
mod protocol;
mod redis;

use anyhow::{Context, ensure};
use clap::{Parser, ValueEnum};
use etcd::Etcd;
use protocol::{Operation, Protocol};
use redis::Redis;
use rustix::buffer::spare_capacity;
use rustix::event::epoll;
use squall_bench_harness::load::{StoreFigures, cpu_of, percentile_us, rounded};
use squall_bench_harness::{cpu_time, raise_descriptor_limit};
use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// The run fails after this long without a response.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// All clients pause after a refusal, because the server would refuse their requests too.
const REFUSED_PAUSE: Duration = Duration::from_millis(5);
/// As in `redis-benchmark` and etcd's benchmark.
const KEY_DIGITS: usize = 12;

/// Puts load on a store and prints rate, latencies and processor time as one line of JSON.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    /// The servers; connections are spread over them.
    #[arg(required = true)]
    addresses: Vec<SocketAddr>,
    /// The protocol of the store.
    #[arg(long, value_enum, default_value_t = Speaks::Redis)]
    protocol: Speaks,
    /// The request to send.
    #[arg(long, value_enum, default_value_t = Operation::Put)]
    operation: Operation,
    /// Number of clients. Each waits for its responses before it sends again.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Requests that a client sends in one batch.
    #[arg(long, default_value_t = 1)]
    pipeline: usize,
    /// Clients per connection, for gRPC.
    #[arg(long, default_value_t = 1)]
    share: usize,
    /// Number of keys; requests choose among them at random.
    #[arg(long, default_value_t = 10_000)]
    keys: u32,
    /// Length of values.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=16_384))]
    value_bytes: u16,
    /// Request each key once, in order, then exit.
    #[arg(long)]
    fill: bool,
    /// Seconds to measure.
    #[arg(long, default_value_t = 1.0)]
    seconds: f64,
    /// Seconds of load before the measurement.
    #[arg(long, default_value_t = 0.3)]
    warm_up_seconds: f64,
    /// A server process whose processor time is reported; may be repeated.
    #[arg(long = "server", value_name = "PID")]
    servers: Vec<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Speaks {
    Redis,
    Etcd,
}

struct Connection {
    stream: TcpStream,
    protocol: Box<dyn Protocol>,
    /// Requests in flight: number and send time.
    sent: VecDeque<(u32, Instant)>,
    /// An incomplete response.
    input: Vec<u8>,
    output: Vec<u8>,
}

impl Connection {
    fn open(address: SocketAddr, arguments: &Arguments) -> anyhow::Result<Self> {
        let stream =
            TcpStream::connect(address).with_context(|| format!("connecting to {address}"))?;
        stream.set_nodelay(true)?;
        let mut protocol: Box<dyn Protocol> = match arguments.protocol {
            Speaks::Redis => Box::new(Redis::new(arguments.operation)),
            Speaks::Etcd => Box::new(Etcd::new(arguments.operation)),
        };
        let mut output = Vec::new();
        protocol.open(&mut output);
        Ok(Self { stream, protocol, sent: VecDeque::new(), input: Vec::new(), output })
    }

    /// Sends the queued requests. Blocks while the server does not read.
    fn flush(&mut self) -> anyhow::Result<()> {
        if !self.output.is_empty() {
            self.stream.write_all(&self.output).context("sending")?;
            self.output.clear();
        }
        Ok(())
    }
}

struct Keys {
    count: u32,
    /// The next key for `--fill`; `None` for random keys.
    next: Option<u32>,
    name: Vec<u8>,
}

impl Keys {
    fn next(&mut self) -> Option<&[u8]> {
        let number = match &mut self.next {
            None => fastrand::u32(0..self.count),
            Some(next) if *next < self.count => {
                *next += 1;
                *next - 1
            }
            Some(_) => return None,
        };
        self.name.clear();
        // Writing to memory cannot fail.
        let _ = write!(self.name, "key:{number:0KEY_DIGITS$}");
        Some(&self.name)
    }
}

struct Measuring {
    started: Instant,
    latencies_ns: Vec<u32>,
    failures: u64,
    last_success: Instant,
    gap_max: Duration,
    servers_cpu: Duration,
    own_cpu: Duration,
}

impl Measuring {
    fn begin(servers: &[u32]) -> anyhow::Result<Self> {
        let now = Instant::now();
        Ok(Self {
            started: now,
            latencies_ns: Vec::with_capacity(1 << 20),
            failures: 0,
            last_success: now,
            gap_max: Duration::ZERO,
            servers_cpu: cpu_of_all(servers)?,
            own_cpu: cpu_time(),
        })
    }

    fn end(mut self, servers: &[u32]) -> anyhow::Result<StoreFigures> {
        let elapsed = self.started.elapsed();
        let (own, all) = (cpu_time() - self.own_cpu, cpu_of_all(servers)? - self.servers_cpu);
        let requests = self.latencies_ns.len() as u64;
        self.latencies_ns.sort_unstable();
        let per_request_us =
            |time: Duration| rounded(time.as_secs_f64() * 1e6 / requests.max(1) as f64);
        let percentile = |part| percentile_us(&self.latencies_ns, part);
        Ok(StoreFigures {
            requests,
            requests_per_s: rounded(requests as f64 / elapsed.as_secs_f64()),
            failures: self.failures,
            p50_us: percentile(0.5),
            p99_us: percentile(0.99),
            p999_us: percentile(0.999),
            max_us: percentile(1.0),
            server_cpu_us: per_request_us(all),
            client_cpu_us: per_request_us(own),
            gap_ms_max: rounded(self.gap_max.max(self.last_success.elapsed()).as_secs_f64() * 1e3),
        })
    }
}

fn cpu_of_all(servers: &[u32]) -> anyhow::Result<Duration> {
    servers.iter().map(|server| cpu_of(*server).map(|(user, system)| user + system)).sum()
}

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let least = arguments.clients.min(arguments.pipeline).min(arguments.share);
    ensure!(arguments.keys > 0 && least > 0, "there must be some");
    ensure!(
        arguments.pipeline == 1 || arguments.share == 1,
        "clients that share a connection send one at a time"
    );
    let under_way = arguments.share * usize::from(arguments.value_bytes);
    ensure!(
        arguments.protocol == Speaks::Redis || under_way <= etcd::REQUESTS_BYTES_MAX,
        "so many values of this length are more than a connection to etcd has room for"
    );
    raise_descriptor_limit();
    let value: Vec<u8> = std::iter::repeat_with(|| fastrand::alphanumeric() as u8)
        .take(arguments.value_bytes.into())
        .collect();
    let mut keys =
        Keys { count: arguments.keys, next: arguments.fill.then_some(0), name: Vec::new() };
    let poll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    let mut connections = Vec::with_capacity(arguments.clients);
    let count = arguments.clients.div_ceil(arguments.share);
    for (index, address) in arguments.addresses.iter().cycle().take(count).enumerate() {
        let connection = Connection::open(*address, &arguments)?;
        epoll::add(
            &poll,
            &connection.stream,
            epoll::EventData::new_u64(index as u64),
            epoll::EventFlags::IN,
        )?;
        connections.push(connection);
    }
    let mut send = |connection: &mut Connection, requests: usize| -> anyhow::Result<()> {
        let now = Instant::now();
        for _ in 0..requests {
            let Some(key) = keys.next() else { break };
            let number = connection.protocol.push(key, &value, &mut connection.output);
            connection.sent.push_back((number, now));
        }
        connection.flush()
    };
    for (index, connection) in connections.iter_mut().enumerate() {
        // The last connection may have fewer clients.
        let clients = arguments.share.min(arguments.clients - index * arguments.share);
        send(connection, clients * arguments.pipeline)?;
    }

    let warm_up = if arguments.fill { 0.0 } else { arguments.warm_up_seconds };
    let begin = Instant::now() + Duration::from_secs_f64(warm_up);
    let end = begin + Duration::from_secs_f64(arguments.seconds);
    let mut measuring = Measuring::begin(&arguments.servers)?;
    let mut is_warm = arguments.fill;
    let mut events = Vec::with_capacity(256);
    let mut buffer = vec![0; 64 << 10];
    let timeout = rustix::time::Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
    let mut last_heard = Instant::now();
    while if arguments.fill {
        connections.iter().any(|connection| !connection.sent.is_empty())
    } else {
        Instant::now() < end
    } {
        if !is_warm && Instant::now() >= begin {
            measuring = Measuring::begin(&arguments.servers)?;
            is_warm = true;
        }
        events.clear();
        epoll::wait(&poll, spare_capacity(&mut events), Some(&timeout))?;
        ensure!(
            !events.is_empty() || last_heard.elapsed() < SILENCE_MAX,
            "the store does not answer"
        );
        let failures_before = measuring.failures;
        for event in &events {
            let data = event.data;
            let connection = &mut connections[data.u64() as usize];
            let bytes = connection.stream.read(&mut buffer).context("reading an answer")?;
            ensure!(bytes > 0, "the server has closed a connection");
            connection.input.extend_from_slice(&buffer[..bytes]);
            let now = Instant::now();
            last_heard = now;
            let (sent, mut free) = (&mut connection.sent, 0);
            let mut answered = |number: u32, done: bool| {
                let at = sent.iter().position(|(sent, _)| *sent == number);
                let Some((_, at)) = at.and_then(|at| sent.remove(at)) else { return };
                free += 1;
                if done {
                    measuring
                        .latencies_ns
                        .push(u32::try_from((now - at).as_nanos()).unwrap_or(u32::MAX));
                    measuring.gap_max = measuring.gap_max.max(now - measuring.last_success);
                    measuring.last_success = now;
                } else {
                    measuring.failures += 1;
                }
            };
            let used = connection.protocol.receive(
                &connection.input,
                &mut connection.output,
                &mut answered,
            )?;
            connection.input.drain(..used);
            match (arguments.pipeline, connection.sent.is_empty()) {
                (1, _) => send(connection, free)?,
                (pipeline, true) => send(connection, pipeline)?,
                (_, false) => connection.flush()?,
            }
        }
        if measuring.failures > failures_before {
            std::thread::sleep(REFUSED_PAUSE);
        }
    }
    println!("{}", serde_json::to_string(&measuring.end(&arguments.servers)?)?);
    Ok(())
}
