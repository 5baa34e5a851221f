//! `bench_load`: the client of the echo benchmark. Each connection has one message in flight.

use anyhow::{Context, ensure};
use clap::Parser;
use serde::{Deserialize, Serialize};
use squall_bench_harness::{MESSAGE_BYTES, raise_descriptor_limit};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// Sends messages on many connections and waits for their echoes; prints rate, latency and the
/// server's processor time.
#[derive(Parser)]
#[command(version)]
pub struct Arguments {
    /// The address of the echo server.
    address: SocketAddr,
    /// The server's process, whose processor time is reported.
    #[arg(long)]
    server: Option<u32>,
    /// Number of connections.
    #[arg(long, default_value_t = 64)]
    connections: usize,
    #[command(flatten)]
    period: super::Period,
}

/// The output. CPU times are per request.
#[derive(Serialize, Deserialize)]
pub struct Echo {
    pub requests: u64,
    pub requests_per_s: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub server_user_us: f64,
    pub server_system_us: f64,
    pub client_cpu_us: f64,
}

pub fn main(arguments: Arguments) -> anyhow::Result<()> {
    raise_descriptor_limit();
    let message = [7; MESSAGE_BYTES];
    let mut streams = Vec::new();
    for index in 0..arguments.connections {
        let mut stream = TcpStream::connect(arguments.address)
            .with_context(|| format!("connection {index} to {}", arguments.address))?;
        stream.set_nodelay(true)?;
        // One blocking round trip proves that the server has accepted the connection.
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        stream.write_all(&message)?;
        stream
            .read_exact(&mut [0; MESSAGE_BYTES])
            .with_context(|| format!("first echo on {index}"))?;
        stream.set_nonblocking(true)?;
        streams.push(stream);
    }
    // Per connection: when the message was sent, and the bytes of its echo so far.
    let mut in_flight = Vec::new();
    for mut stream in &streams {
        in_flight.push((Instant::now(), 0));
        stream.write_all(&message)?;
    }
    let (servers, period) = (arguments.server.as_slice(), &arguments.period);
    let tally = super::run(&streams, servers, period, None, false, |index, bytes, now, tally| {
        let (sent, received) = &mut in_flight[index];
        ensure!(message[*received..].starts_with(bytes), "a wrong echo");
        *received += bytes.len();
        if *received == MESSAGE_BYTES {
            tally.record(now - *sent);
            (*sent, *received) = (now, 0);
            (&streams[index]).write_all(&message).context("sending")?;
        }
        Ok(())
    })?;
    let [server_user_us, server_system_us, client_cpu_us, _] =
        tally.cpu.map(|time| tally.per_request_us(time));
    let echo = Echo {
        requests: tally.requests(),
        requests_per_s: tally.requests_per_s(),
        p50_us: tally.percentile_us(0.5),
        p99_us: tally.percentile_us(0.99),
        server_user_us,
        server_system_us,
        client_cpu_us,
    };
    println!("{}", serde_json::to_value(echo)?);
    Ok(())
}
