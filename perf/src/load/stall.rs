//! The client of the stall benchmark: light requests at a fixed rate, and once a second one request
//! that computes. The loop is open, so a stalled server does not slow the requests down.

use anyhow::{Context, Result, ensure};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use serde::Serialize;
use squall_bench_harness::{COMPUTE, MESSAGE_BYTES};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

pub const CONNECTIONS: usize = 64;
pub const REQUESTS_PER_S: u32 = 2000;
/// The bytes of a message that hold the time at which it was sent.
const STAMP: std::ops::Range<usize> = 8..16;
const SILENCE_MAX_MS: u16 = 20_000;

/// The latencies of the light requests.
#[derive(Serialize)]
pub struct Latencies {
    pub p50_us: f64,
    pub p99_us: f64,
    pub max_us: f64,
}

/// Loads an echo server for so many seconds.
pub fn measure(address: SocketAddr, seconds: u32) -> Result<Latencies> {
    let light = (0..CONNECTIONS).map(|_| connect(address)).collect::<Result<Vec<_>>>()?;
    let heavy = connect(address)?;
    let (requests, start) = (seconds * REQUESTS_PER_S, Instant::now());
    let mut latencies = thread::scope(|scope| {
        let receiver = scope.spawn(|| receive(&light, requests as usize, start));
        send(&light, &heavy, requests, start)?;
        receiver.join().expect("it does not panic")
    })?;
    latencies.sort_unstable();
    let at = |part: f64| latencies[((latencies.len() - 1) as f64 * part) as usize];
    let [p50_us, p99_us, max_us] = [0.5, 0.99, 1.0].map(|part| at(part).as_secs_f64() * 1e6);
    Ok(Latencies { p50_us, p99_us, max_us })
}

fn connect(address: SocketAddr) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(address).with_context(|| format!("{address}"))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(Duration::from_millis(SILENCE_MAX_MS.into())))?;
    stream.write_all(&[0; MESSAGE_BYTES])?;
    stream.read_exact(&mut [0; MESSAGE_BYTES]).context("the first echo")?;
    Ok(stream)
}

fn send(light: &[TcpStream], mut heavy: &TcpStream, requests: u32, start: Instant) -> Result<()> {
    for (number, mut stream) in (0..requests).zip(light.iter().cycle()) {
        let due = start + Duration::from_secs(1) * number / REQUESTS_PER_S;
        thread::sleep(due.saturating_duration_since(Instant::now()));
        if number % REQUESTS_PER_S == REQUESTS_PER_S / 2 {
            heavy.write_all(&[COMPUTE; MESSAGE_BYTES]).context("sending")?;
        }
        let mut message = [0; MESSAGE_BYTES];
        message[STAMP].copy_from_slice(&(start.elapsed().as_nanos() as u64).to_le_bytes());
        stream.write_all(&message).context("sending")?;
    }
    Ok(())
}

fn receive(streams: &[TcpStream], requests: usize, start: Instant) -> Result<Vec<Duration>> {
    let poll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    for (index, stream) in (0..).zip(streams) {
        poll.add(stream, EpollEvent::new(EpollFlags::EPOLLIN, index))?;
    }
    let mut events = [EpollEvent::empty(); CONNECTIONS];
    let mut latencies = Vec::with_capacity(requests);
    while latencies.len() < requests {
        let count = poll.wait(&mut events, SILENCE_MAX_MS)?;
        ensure!(count > 0, "the server does not answer");
        for event in &events[..count] {
            let mut message = [0; MESSAGE_BYTES];
            (&streams[event.data() as usize]).read_exact(&mut message).context("reading")?;
            let sent = Duration::from_nanos(u64::from_le_bytes(message[STAMP].try_into()?));
            latencies.push(start.elapsed().saturating_sub(sent));
        }
    }
    Ok(latencies)
}
