//! Clients that write while something happens to a cluster, and record when each write has waited.

use anyhow::{Context, Result, ensure};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

pub struct Writers<'a> {
    /// Redis ports, which the clients take in turn.
    pub addresses: &'a [SocketAddr],
    pub clients: usize,
    pub database: u8,
    pub keys: u32,
    /// What precedes the number of a key.
    pub prefix: &'a str,
    /// Between a reply and the client's next write.
    pub pause: Duration,
}

/// The start and the duration of each write.
pub struct Writes(Vec<(Instant, Duration)>);

impl<'a> Writers<'a> {
    /// Returns clients that write to any partition of database 0, without a pause.
    pub fn new(addresses: &'a [SocketAddr], clients: usize, keys: u32) -> Self {
        Self { addresses, clients, database: 0, keys, prefix: "key:", pause: Duration::ZERO }
    }

    /// Writes until `event` returns. A write that fails is an error: the nodes must hide the event.
    pub fn during<R>(&self, event: impl FnOnce() -> Result<R>) -> Result<(Writes, R)> {
        let has_ended = &AtomicBool::new(false);
        thread::scope(|scope| {
            let spawn = |address| scope.spawn(move || self.write(address, has_ended));
            let addresses = self.addresses.iter().copied().cycle().take(self.clients);
            let clients = Vec::from_iter(addresses.map(spawn));
            let result = event();
            has_ended.store(true, Relaxed);
            let ended = clients.into_iter().map(|client| client.join().expect("it does not panic"));
            Ok((Writes(ended.collect::<Result<Vec<_>>>()?.concat()), result?))
        })
    }

    fn write(
        &self,
        address: SocketAddr,
        has_ended: &AtomicBool,
    ) -> Result<Vec<(Instant, Duration)>> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        let mut replies = BufReader::new(&stream);
        let mut call = |command: String| {
            (&stream).write_all(command.as_bytes())?;
            let mut reply = String::new();
            replies.read_line(&mut reply).context("reading a reply")?;
            ensure!(reply == "+OK\r\n", "the reply to a write is `{}`", reply.trim_end());
            Ok(())
        };
        call(format!("SELECT {}\r\n", self.database))?;
        let mut writes = Vec::new();
        while !has_ended.load(Relaxed) {
            let started = Instant::now();
            call(format!("SET {}{:012} value\r\n", self.prefix, fastrand::u32(..self.keys)))?;
            writes.push((started, started.elapsed()));
            thread::sleep(self.pause);
        }
        Ok(writes)
    }
}

impl Writes {
    /// Returns those that have ended before `time`, and the others.
    pub fn divide_at(self, time: Instant) -> (Writes, Writes) {
        let (before, after) = self.0.into_iter().partition(|(start, took)| *start + *took < time);
        (Writes(before), Writes(after))
    }

    /// Returns the milliseconds within which this share of the writes has ended.
    pub fn percentile_ms(&self, share: f64) -> Result<f64> {
        let mut times = Vec::from_iter(self.0.iter().map(|(_, took)| *took));
        times.sort_unstable();
        let time = times.get((times.len() as f64 * share) as usize).or(times.last());
        Ok(time.context("no write has ended")?.as_secs_f64() * 1e3)
    }
}
