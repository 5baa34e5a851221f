//! `bench_store_load`: the client of the store benchmarks, the same for every store.

use super::etcd::{self, Etcd};
use super::protocol::{Operation, Protocol};
use super::redis::{Redis, Template};
use super::zipfian::Zipfian;
use anyhow::{Context, ensure};
use clap::{Parser, ValueEnum};
use serde::{Deserialize, Serialize};
use squall_api::partitions::key_slot;
use squall_bench_harness::raise_descriptor_limit;
use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::{Range, RangeInclusive};
use std::time::Instant;

/// As in `redis-benchmark` and etcd's benchmark.
const KEY_DIGITS: usize = 12;
const SET: &str = "SET {key} {value}";

/// Puts load on a store and prints rate, latencies and processor time as one line of JSON.
#[derive(Parser)]
#[command(version)]
pub struct Arguments {
    /// The servers; connections are spread over them.
    #[arg(required = true)]
    addresses: Vec<SocketAddr>,
    /// The protocol of the store.
    #[arg(long, value_enum, default_value_t = ProtocolKind::Redis)]
    protocol: ProtocolKind,
    /// The request to send.
    #[arg(long, value_enum, default_value_t = Operation::Put)]
    operation: Operation,
    /// Another Redis command, such as "HSET user:{key} name {value}".
    #[arg(long, conflicts_with = "operation", value_name = "WORDS")]
    command: Option<String>,
    /// Send SET instead in this share of the requests. With gets, 50 is YCSB's A and 5 its B.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(..=100))]
    put_percent: u8,
    /// Follow each batch with WAIT and WAITAOF, for the primary and this many replicas.
    #[arg(long, value_name = "REPLICAS")]
    wait_aof: Option<u8>,
    /// Log in with AUTH and this password.
    #[arg(long)]
    password: Option<String>,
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
    /// Favour a few hot keys, as YCSB does, instead of choosing uniformly.
    #[arg(long, conflicts_with = "fill")]
    zipfian: bool,
    /// The number of a key has at least so many digits.
    #[arg(long, default_value_t = KEY_DIGITS)]
    key_digits: usize,
    /// What precedes the number of a key.
    #[arg(long, default_value = "key:")]
    prefix: String,
    /// For each address in turn: its connections use only the keys of these slots.
    #[arg(long, value_name = "FIRST-LAST", value_parser = slot_range)]
    slots: Vec<RangeInclusive<u16>>,
    /// Length of values.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=1 << 20))]
    value_bytes: u32,
    /// Request each key once, in order, then exit.
    #[arg(long)]
    fill: bool,
    #[command(flatten)]
    period: super::Period,
    /// A server process whose processor time is reported; may be repeated. The leader is first.
    #[arg(long = "server", value_name = "PID")]
    servers: Vec<u32>,
}

pub fn slot_range(text: &str) -> anyhow::Result<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Ok(first.parse()?..=last.parse()?)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ProtocolKind {
    Redis,
    Etcd,
}

/// The output. CPU times are per request.
#[derive(Serialize, Deserialize)]
pub struct StoreFigures {
    /// Successful requests.
    pub requests: u64,
    pub requests_per_s: f64,
    pub failures: u64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
    pub max_us: f64,
    /// The sum over all servers.
    pub server_cpu_us: f64,
    pub leader_cpu_us: f64,
    pub client_cpu_us: f64,
    /// The longest time without a successful request.
    pub gap_ms_max: f64,
}

impl StoreFigures {
    /// Combines two generators that ran at the same time. The latencies are those of the slower.
    pub fn beside(self, other: Self) -> Self {
        // Each has divided the servers' whole time by only its own requests.
        let per_request = |one: f64, other: f64| 1.0 / (1.0 / one + 1.0 / other);
        Self {
            requests: self.requests + other.requests,
            requests_per_s: self.requests_per_s + other.requests_per_s,
            failures: self.failures + other.failures,
            p50_us: self.p50_us.max(other.p50_us),
            p99_us: self.p99_us.max(other.p99_us),
            p999_us: self.p999_us.max(other.p999_us),
            max_us: self.max_us.max(other.max_us),
            server_cpu_us: per_request(self.server_cpu_us, other.server_cpu_us),
            leader_cpu_us: per_request(self.leader_cpu_us, other.leader_cpu_us),
            client_cpu_us: self.client_cpu_us.max(other.client_cpu_us),
            gap_ms_max: self.gap_ms_max.min(other.gap_ms_max),
        }
    }
}

/// The keys that some connections use.
struct KeySet {
    /// Their numbers. `None` stands for all below `count`.
    numbers: Option<Vec<u32>>,
    count: u32,
    /// The positions that `--fill` has not requested yet.
    unfilled: Range<u32>,
    zipfian: Option<Zipfian>,
}

impl KeySet {
    /// Returns one for each of `--slots`, or else one of all keys.
    fn all_of(arguments: &Arguments) -> anyhow::Result<Vec<Self>> {
        let Arguments { keys, key_digits, zipfian, ref slots, ref prefix, .. } = *arguments;
        let new = |numbers, count| {
            let zipfian = zipfian.then(|| Zipfian::new(count));
            Self { numbers, count, unfilled: 0..count, zipfian }
        };
        if slots.is_empty() {
            return Ok(vec![new(None, keys)]);
        }
        ensure!(slots.len() == arguments.addresses.len(), "give --slots once for each address");
        ensure!(arguments.clients >= slots.len(), "each of --slots needs a client");
        let slot_of = |number| key_slot(format!("{prefix}{number:0key_digits$}").as_bytes());
        let slot_by_number = Vec::from_iter((0..keys).map(slot_of));
        let within = |slots: &RangeInclusive<u16>| {
            let is_within = |number: &u32| slots.contains(&slot_by_number[*number as usize]);
            let numbers = Vec::from_iter((0..keys).filter(is_within));
            let count = numbers.len() as u32;
            ensure!(count > 0, "no key has a slot from {} to {}", slots.start(), slots.end());
            Ok(new(Some(numbers), count))
        };
        slots.iter().map(within).collect()
    }

    fn next(&mut self, is_filling: bool) -> Option<u32> {
        let position = match &self.zipfian {
            _ if is_filling => self.unfilled.next()?,
            Some(zipfian) => zipfian.choose(),
            None => fastrand::u32(..self.count),
        };
        Some(self.numbers.as_ref().map_or(position, |numbers| numbers[position as usize]))
    }
}

struct Connection<'a> {
    stream: &'a TcpStream,
    protocol: Box<dyn Protocol>,
    /// Requests in flight: number and send time.
    sent: VecDeque<(u32, Instant)>,
    /// An incomplete response.
    input: Vec<u8>,
    output: Vec<u8>,
}

impl<'a> Connection<'a> {
    fn new(stream: &'a TcpStream, arguments: &Arguments) -> Self {
        let mut protocol: Box<dyn Protocol> = match arguments.protocol {
            ProtocolKind::Redis => {
                let command = arguments.command.as_deref().unwrap_or(match arguments.operation {
                    Operation::Put => SET,
                    Operation::Get => "GET {key}",
                });
                let redis = Redis::new(Template::new(command), arguments.wait_aof);
                Box::new(redis.mixed_with(Template::new(SET), arguments.put_percent))
            }
            ProtocolKind::Etcd => Box::new(Etcd::new(arguments.operation)),
        };
        let mut output = Vec::new();
        protocol.open(&mut output);
        Self { stream, protocol, sent: VecDeque::new(), input: Vec::new(), output }
    }
}

fn log_in(mut stream: &TcpStream, password: &str) -> anyhow::Result<()> {
    let request = format!("*2\r\n$4\r\nAUTH\r\n${}\r\n{password}\r\n", password.len());
    stream.set_read_timeout(Some(super::SILENCE_MAX))?;
    stream.write_all(request.as_bytes())?;
    let mut reply = String::new();
    BufReader::new(stream).read_line(&mut reply)?;
    ensure!(reply.starts_with('+'), "the reply is `{}`", reply.trim_end());
    Ok(())
}

pub fn main(arguments: Arguments) -> anyhow::Result<()> {
    let least = arguments.clients.min(arguments.pipeline).min(arguments.share);
    ensure!(
        arguments.keys > 0 && least > 0,
        "--keys, --clients, --pipeline and --share must be positive"
    );
    ensure!(
        arguments.pipeline == 1 || arguments.share == 1,
        "clients that share a connection send one at a time"
    );
    let value_bytes = arguments.value_bytes as usize;
    if arguments.protocol == ProtocolKind::Etcd {
        ensure!(
            arguments.command.is_none()
                && arguments.put_percent == 0
                && arguments.wait_aof.is_none()
                && arguments.password.is_none(),
            "--command, --put-percent, --wait-aof and --password need the Redis protocol"
        );
        ensure!(
            value_bytes <= etcd::VALUE_BYTES_MAX,
            "a value for etcd has at most {} bytes",
            etcd::VALUE_BYTES_MAX
        );
        ensure!(
            arguments.share * value_bytes <= etcd::REQUESTS_BYTES_MAX,
            "--share times --value-bytes exceeds the window of a connection to etcd"
        );
    }
    ensure!(
        arguments.wait_aof.is_none() || arguments.share == 1,
        "WAITAOF blocks a connection, so clients cannot share it"
    );
    raise_descriptor_limit();
    let value: Vec<u8> =
        std::iter::repeat_with(|| fastrand::alphanumeric() as u8).take(value_bytes).collect();
    let mut streams = Vec::new();
    let count = arguments.clients.div_ceil(arguments.share);
    for address in arguments.addresses.iter().cycle().take(count) {
        let stream =
            TcpStream::connect(address).with_context(|| format!("connecting to {address}"))?;
        stream.set_nodelay(true)?;
        if let Some(password) = &arguments.password {
            log_in(&stream, password).with_context(|| format!("logging in at {address}"))?;
        }
        streams.push(stream);
    }
    let Arguments { fill, pipeline, key_digits, ref prefix, ref servers, ref period, .. } =
        arguments;
    let (mut key_sets, mut key) = (KeySet::all_of(&arguments)?, Vec::new());
    let total = fill.then(|| key_sets.iter().map(|keys| u64::from(keys.count)).sum());
    let mut send = |index: usize, connection: &mut Connection, requests: usize| {
        let (now, set) = (Instant::now(), index % key_sets.len());
        for number in (0..requests).map_while(|_| key_sets[set].next(fill)) {
            key.clear();
            key.extend_from_slice(prefix.as_bytes());
            write!(key, "{number:0key_digits$}")?;
            let request = connection.protocol.push(&key, &value, &mut connection.output);
            connection.sent.push_back((request, now));
        }
        connection.protocol.end_batch(&mut connection.output);
        // Blocks while the server does not read.
        connection.stream.write_all(&connection.output).context("sending")?;
        connection.output.clear();
        anyhow::Ok(())
    };
    let mut connections: Vec<_> =
        streams.iter().map(|stream| Connection::new(stream, &arguments)).collect();
    for (index, connection) in connections.iter_mut().enumerate() {
        // The last connection may have fewer clients.
        let clients = arguments.share.min(arguments.clients - index * arguments.share);
        send(index, connection, clients * pipeline)?;
    }

    let tally = super::run(&streams, servers, period, total, true, |index, bytes, now, tally| {
        let Connection { protocol, sent, input, output, .. } = &mut connections[index];
        input.extend_from_slice(bytes);
        let in_flight = sent.len();
        let used = protocol.receive(input, output, &mut |number, succeeded| {
            let at = sent.iter().position(|(sent, _)| *sent == number);
            let Some((_, sent_at)) = at.and_then(|at| sent.remove(at)) else { return };
            if succeeded { tally.record(now - sent_at) } else { tally.failures += 1 }
        })?;
        input.drain(..used);
        let requests = match pipeline {
            1 => in_flight - sent.len(),
            _ if sent.is_empty() => pipeline,
            _ => 0,
        };
        send(index, &mut connections[index], requests)
    })?;
    let [user, system, own, leader] = tally.cpu;
    let figures = StoreFigures {
        requests: tally.requests(),
        requests_per_s: tally.requests_per_s(),
        failures: tally.failures,
        p50_us: tally.percentile_us(0.5),
        p99_us: tally.percentile_us(0.99),
        p999_us: tally.percentile_us(0.999),
        max_us: tally.percentile_us(1.0),
        server_cpu_us: tally.per_request_us(user + system),
        leader_cpu_us: tally.per_request_us(leader),
        client_cpu_us: tally.per_request_us(own),
        gap_ms_max: super::rounded(tally.gap_max.as_secs_f64() * 1e3),
    };
    println!("{}", serde_json::to_string(&figures)?);
    Ok(())
}
