//! The data set. A value derives from the number of its key, so verifying needs no copy of it.

use super::WAIT;
use crate::report::{grouped, progress};
use crate::wait::check_stop;
use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use squall_api::partitions::key_slot;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

pub const KEY_PREFIX: &str = "k";
pub const KEY_DIGITS: usize = 8;
const KEYS_MAX: u64 = 10_u64.pow(KEY_DIGITS as u32);
const ELEMENTS: usize = 8;
/// Elements of 8 random bytes do not collide. The upper bound is that of `bench_store_load`.
const VALUE_BYTES: std::ops::RangeInclusive<u64> = 8 * ELEMENTS as u64..=1 << 20;
const CONNECTIONS: usize = 32;
/// The values of one pipeline.
const BATCH_BYTES: usize = 64 << 10;
/// A connection takes the keys of so many pipelines at once and sorts them by slot. A pipeline then
/// seldom changes its partition, for which a node would have to finish the earlier commands.
const BATCHES_PER_CHUNK: usize = 64;
/// After these errors, the command has not been executed.
const RETRIED: [&str; 3] = ["TRYAGAIN", "LOADING", "CLUSTERDOWN"];
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// For one pipeline, with its retries.
const BATCH_TIMEOUT: Duration = Duration::from_secs(300);

type Words = Vec<Vec<u8>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Type {
    String,
    Hash,
    List,
    Set,
    Zset,
    Stream,
    Array,
}

#[derive(Clone, Copy)]
enum Pass {
    Write,
    Verify,
}

pub struct Data {
    pub keys: u32,
    value_bytes: usize,
    /// The keys take these in turn. Never empty.
    types: Vec<Type>,
    /// How often the strings have been overwritten.
    generation: AtomicU32,
}

fn key(number: u32) -> String {
    format!("{KEY_PREFIX}{number:0KEY_DIGITS$}")
}

impl Data {
    pub fn new(bytes: u64, value_bytes: u64, types: &[Type]) -> Result<Self> {
        ensure!(VALUE_BYTES.contains(&value_bytes), "--value-bytes must be from 64 to 1mb");
        let keys = bytes / value_bytes;
        ensure!((1..=KEYS_MAX).contains(&keys), "--data gives {keys} keys, not 1 to {KEYS_MAX}");
        Ok(Self {
            keys: keys as u32,
            value_bytes: value_bytes as usize,
            types: types.to_vec(),
            generation: 0.into(),
        })
    }

    pub fn bytes(&self) -> u64 {
        u64::from(self.keys) * self.value_bytes as u64
    }

    fn type_of(&self, number: u32) -> Type {
        self.types[number as usize % self.types.len()]
    }

    /// Returns the strings of the reply that reads the whole value.
    fn content(&self, number: u32) -> Words {
        let mut value = vec![0; self.value_bytes];
        let is_string = self.type_of(number) == Type::String;
        let generation = if is_string { self.generation.load(Relaxed) } else { 0 };
        fastrand::Rng::with_seed(u64::from(generation) << 32 | u64::from(number)).fill(&mut value);
        let bound = |index: usize| index * self.value_bytes / ELEMENTS;
        let element = |index: usize| value[bound(index)..bound(index + 1)].to_vec();
        let name = |index: usize| index.to_string().into_bytes();
        let fields = (0..ELEMENTS).flat_map(|index| [name(index), element(index)]);
        match self.type_of(number) {
            Type::String => vec![value],
            Type::List | Type::Set | Type::Array => (0..ELEMENTS).map(element).collect(),
            Type::Hash => fields.collect(),
            Type::Zset => (0..ELEMENTS).flat_map(|index| [element(index), name(index)]).collect(),
            Type::Stream => [b"1-1".to_vec()].into_iter().chain(fields).collect(),
        }
    }

    fn encode(&self, pass: Pass, number: u32, out: &mut Vec<u8>) {
        let kind = self.type_of(number);
        let (write, read): (&[&str], &[&str]) = match kind {
            Type::String => (&["SET"], &["GET"]),
            Type::Hash => (&["HSET"], &["HGETALL"]),
            Type::List => (&["RPUSH"], &["LRANGE", "0", "-1"]),
            Type::Set => (&["SADD"], &["SMEMBERS"]),
            Type::Zset => (&["ZADD"], &["ZRANGE", "0", "-1", "WITHSCORES"]),
            Type::Stream => (&["XADD"], &["XRANGE", "-", "+"]),
            Type::Array => (&["ARSET", "0"], &["ARGETRANGE", "0", "7"]),
        };
        let (command, mut content) = match pass {
            Pass::Write => (write, self.content(number)),
            Pass::Verify => (read, Vec::new()),
        };
        if kind == Type::Zset {
            // ZADD takes each score before its member.
            content.reverse();
        }
        let key = key(number);
        let head = [command[0], &key].into_iter().chain(command[1..].iter().copied());
        // Writing to memory cannot fail.
        let _ = write!(out, "*{}\r\n", command.len() + 1 + content.len());
        for word in head.map(str::as_bytes).chain(content.iter().map(Vec::as_slice)) {
            let _ = write!(out, "${}\r\n", word.len());
            out.extend_from_slice(word);
            out.extend_from_slice(b"\r\n");
        }
    }

    fn is_right(&self, number: u32, reply: &[Vec<u8>]) -> bool {
        fn sorted(words: &[Vec<u8>], width: usize) -> Vec<&[Vec<u8>]> {
            let mut elements = Vec::from_iter(words.chunks(width));
            elements.sort_unstable();
            elements
        }
        let expected = self.content(number);
        match self.type_of(number) {
            Type::Set => sorted(reply, 1) == sorted(&expected, 1),
            Type::Hash => sorted(reply, 2) == sorted(&expected, 2),
            _ => reply == expected,
        }
    }

    /// Writes every key. Returns the number of retries.
    pub fn write(&self, server: SocketAddr) -> Result<u32> {
        self.run(Pass::Write, server)
    }

    /// Fails unless the server has exactly these keys and values. Returns the number of retries.
    pub fn verify(&self, server: SocketAddr) -> Result<u32> {
        let retries = self.run(Pass::Verify, server)?;
        let keys = crate::servers::call(server, &["DBSIZE"])?;
        ensure!(keys == self.keys.to_string(), "the server has {keys} keys, not {}", self.keys);
        Ok(retries)
    }

    /// Verifies only the values of the first `keys` keys.
    pub fn verify_first(&self, keys: u32, server: SocketAddr) -> Result<()> {
        self.first(keys).run(Pass::Verify, server).map(drop)
    }

    /// Gives every string another value. Returns the number of retries.
    pub fn overwrite(&self, server: SocketAddr) -> Result<u32> {
        self.generation.fetch_add(1, Relaxed);
        self.write(server)
    }

    /// Returns the first `keys` keys with their present values.
    pub fn first(&self, keys: u32) -> Self {
        let generation = self.generation.load(Relaxed).into();
        Self { keys, types: self.types.clone(), generation, ..*self }
    }

    fn run(&self, pass: Pass, server: SocketAddr) -> Result<u32> {
        let shared = Shared::default();
        let connection = || {
            let outcome = self.run_connection(pass, server, &shared);
            outcome.inspect_err(|_| shared.has_failed.store(true, Relaxed))
        };
        thread::scope(|scope| {
            let threads = Vec::from_iter((0..CONNECTIONS).map(|_| scope.spawn(connection)));
            let verb = if matches!(pass, Pass::Write) { "written" } else { "verified" };
            while !threads.iter().all(|thread| thread.is_finished()) {
                let [done, all] = [shared.done.load(Relaxed), self.keys].map(|n| n.to_string());
                progress(&format!("{verb} {} of {} keys", grouped(&done), grouped(&all)));
                thread::sleep(WAIT.poll);
            }
            progress("");
            threads.into_iter().try_for_each(|thread| thread.join().expect("it does not panic"))
        })?;
        Ok(shared.retries.into_inner())
    }

    fn run_connection(&self, pass: Pass, server: SocketAddr, shared: &Shared) -> Result<()> {
        let mut stream = BufReader::with_capacity(BATCH_BYTES, Stream::connect(server)?);
        let batch_keys = (BATCH_BYTES / self.value_bytes).max(1);
        let chunk_keys = (batch_keys * BATCHES_PER_CHUNK) as u32;
        loop {
            let first = shared.next.fetch_add(chunk_keys, Relaxed);
            let mut numbers = Vec::from_iter(first..self.keys.min(first + chunk_keys));
            if numbers.is_empty() {
                return Ok(());
            }
            numbers.sort_by_cached_key(|number| key_slot(key(*number).as_bytes()));
            // Otherwise all connections would use the same partition at the same time.
            let start = fastrand::usize(..numbers.len());
            numbers.rotate_left(start);
            if matches!(pass, Pass::Write) && self.generation.load(Relaxed) > 0 {
                numbers.retain(|number| self.type_of(*number) == Type::String);
            }
            for batch in numbers.chunks(batch_keys) {
                if shared.has_failed.load(Relaxed) {
                    return Ok(());
                }
                self.run_batch(pass, &mut stream, batch, shared)?;
                shared.done.fetch_add(batch.len() as u32, Relaxed);
            }
        }
    }

    fn run_batch(
        &self,
        pass: Pass,
        stream: &mut BufReader<Stream>,
        batch: &[u32],
        shared: &Shared,
    ) -> Result<()> {
        stream.get_mut().deadline = Instant::now() + BATCH_TIMEOUT;
        let mut pending = batch.to_vec();
        loop {
            check_stop()?;
            let mut request = Vec::new();
            pending.iter().for_each(|number| self.encode(pass, *number, &mut request));
            stream.get_mut().write_all(&request).context("sending")?;
            let mut refusal = None;
            for number in std::mem::take(&mut pending) {
                let mut reply = Words::new();
                match read_reply(stream, &mut reply).with_context(|| key(number))? {
                    Some(error) if RETRIED.iter().any(|code| error.starts_with(code)) => {
                        pending.push(number);
                        refusal = Some(error);
                    }
                    Some(error) => bail!("the reply for {} is `{error}`", key(number)),
                    None => ensure!(
                        matches!(pass, Pass::Write) || self.is_right(number, &reply),
                        "{} ({:?}) has a wrong value: {} strings with {} bytes",
                        key(number),
                        self.type_of(number),
                        reply.len(),
                        reply.concat().len()
                    ),
                }
            }
            let Some(refusal) = refusal else { return Ok(()) };
            ensure!(
                Instant::now() < stream.get_ref().deadline,
                "the reply is still `{refusal}` after {BATCH_TIMEOUT:?}"
            );
            shared.retries.fetch_add(pending.len() as u32, Relaxed);
            thread::sleep(RETRY_PAUSE);
        }
    }
}

/// What the connections of one pass share.
#[derive(Default)]
struct Shared {
    /// The first key that no connection has taken.
    next: AtomicU32,
    done: AtomicU32,
    retries: AtomicU32,
    has_failed: AtomicBool,
}

/// Appends the strings and numbers of a reply to `words`. Returns the text of an error reply.
fn read_reply(input: &mut impl BufRead, words: &mut Words) -> Result<Option<String>> {
    let mut line = String::new();
    ensure!(input.read_line(&mut line)? > 0, "the server has closed the connection");
    match line.trim_end().split_at_checked(1) {
        Some(("-", error)) => return Ok(Some(error.into())),
        Some(("+" | ":", text)) => words.push(text.into()),
        Some(("$" | "*", "-1")) => {}
        Some(("$", bytes)) => {
            let mut word = vec![0; bytes.parse::<u32>()? as usize];
            input.read_exact(&mut word)?;
            input.read_exact(&mut [0; 2])?;
            words.push(word);
        }
        Some(("*", count)) => {
            for _ in 0..count.parse::<u32>()? {
                read_reply(input, words)?.map_or(Ok(()), |error| Err(anyhow::anyhow!(error)))?;
            }
        }
        _ => bail!("not a reply: {line:?}"),
    }
    Ok(None)
}

/// A connection whose waits end at a deadline and at Ctrl-C.
struct Stream {
    socket: TcpStream,
    deadline: Instant,
}

impl Stream {
    fn connect(server: SocketAddr) -> Result<Self> {
        let socket =
            TcpStream::connect(server).with_context(|| format!("connecting to {server}"))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(WAIT.poll))?;
        socket.set_write_timeout(Some(WAIT.poll))?;
        Ok(Self { socket, deadline: Instant::now() })
    }

    fn wait(&self, mut call: impl FnMut(&TcpStream) -> io::Result<usize>) -> io::Result<usize> {
        loop {
            match call(&self.socket) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                outcome => return outcome,
            }
            check_stop().map_err(io::Error::other)?;
            if Instant::now() > self.deadline {
                return Err(io::Error::other(format!("no reply within {BATCH_TIMEOUT:?}")));
            }
        }
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.wait(|mut socket| socket.read(buffer))
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.wait(|mut socket| socket.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn flipped_bit_missing_value_and_other_key_are_wrong_in_every_type() {
        let data = Data::new(1 << 20, 100, Type::value_variants()).unwrap();
        for number in 0..7 {
            let mut reply = data.content(number);
            assert!(data.is_right(number, &reply));
            assert!(!data.is_right(number + 7, &reply) && !data.is_right(number, &[]));
            reply.last_mut().unwrap()[0] ^= 1;
            assert!(!data.is_right(number, &reply));
        }
    }

    #[test]
    fn refused_command_is_repeated_and_its_wrong_value_reported() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut stream = BufReader::new(Stream::connect(listener.local_addr().unwrap()).unwrap());
        let mut server = listener.accept().unwrap().0;
        server.write_all(b"-TRYAGAIN later\r\n$2\r\nab\r\n").unwrap();
        let (data, shared) = (Data::new(64, 64, &[Type::String]).unwrap(), Shared::default());
        let error = data.run_batch(Pass::Verify, &mut stream, &[0], &shared).unwrap_err();
        assert!(error.to_string().starts_with("k00000000 (String) has a wrong value"), "{error}");
        assert_eq!(shared.retries.into_inner(), 1);
    }
}
