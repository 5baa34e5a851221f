//! Everyday uses of std. The same code runs on threads and on fibers; only [`Spawn`] differs.

use crate::{Load, MESSAGE_BYTES, Measured, measure};
use std::fs::{self, File, OpenOptions};
use std::hint::black_box;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::net::{TcpListener, TcpStream, ToSocketAddrs, UdpSocket};
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Barrier, Condvar, Mutex, RwLock, mpsc};
use std::time::Duration;

/// Waits for a task, and panics if the task has.
pub type Join = Box<dyn FnOnce()>;
/// Starts a thread or a fiber.
pub type Spawn = fn(Box<dyn FnOnce() + Send>) -> Join;

type Work = fn(Tasks) -> io::Result<()>;

const LOADS: [(Load, Work); 14] = [
    (Load::ReadSmallFiles, read_small_files),
    (Load::ReadLines, read_lines),
    (Load::AppendToLog, append_to_log),
    (Load::ShortConnections, short_connections),
    (Load::RequestsWithTimeouts, requests_with_timeouts),
    (Load::Datagrams, datagrams),
    (Load::StreamBytes, stream_bytes),
    (Load::OneMutex, one_mutex),
    (Load::OneRwlock, one_rwlock),
    (Load::BoundedChannel, bounded_channel),
    (Load::CondvarQueue, condvar_queue),
    (Load::ComputeInSteps, compute_in_steps),
    (Load::LookUpNames, look_up_names),
    (Load::RunPrograms, run_programs),
];

const ANY_PORT: &str = "127.0.0.1:0";
const MESSAGE: [u8; MESSAGE_BYTES] = [0; MESSAGE_BYTES];
const SMALL_FILE_BYTES: usize = 2000;

/// Lists the loads that [`run`] supports.
pub fn loads() -> impl Iterator<Item = Load> {
    LOADS.into_iter().map(|(load, _)| load)
}

/// Measures `percent` of a load's work, after a tenth of that to warm up. Returns `None` for a
/// load that is not among [`loads`].
///
/// # Panics
/// If a call of the load fails.
pub fn run(load: Load, percent: u64, spawn: Spawn) -> Option<Measured> {
    let (_, work) = LOADS.into_iter().find(|(known, _)| *known == load)?;
    let run = |percent| work(Tasks { spawn, percent }).expect("the load runs");
    create_files().expect("the temporary folder is writable");
    run(percent / 10);
    let measured = measure(1, || run(percent));
    fs::remove_dir_all(file("")).expect("the folder is this process's");
    Some(measured)
}

fn file(name: &str) -> PathBuf {
    std::env::temp_dir().join(format!("squall-everyday-{}", std::process::id())).join(name)
}

fn create_files() -> io::Result<()> {
    fs::create_dir_all(file(""))?;
    fs::write(file("small"), [b'x'; SMALL_FILE_BYTES])?;
    fs::write(file("large"), vec![b'x'; 4 << 20])
}

/// How a load starts its tasks, and how much they do.
#[derive(Clone, Copy)]
struct Tasks {
    spawn: Spawn,
    percent: u64,
}

impl Tasks {
    /// Scales the rounds of a full run.
    fn rounds(self, full: u64) -> u64 {
        (full * self.percent).div_ceil(100)
    }

    fn repeat(self, full: u64, round: impl FnMut(u64) -> io::Result<()>) -> io::Result<()> {
        (0..self.rounds(full)).try_for_each(round)
    }

    fn one(self, work: impl FnOnce() -> io::Result<()> + Send + 'static) -> Join {
        (self.spawn)(Box::new(|| work().expect("the task's calls succeed")))
    }

    /// Runs `count` tasks, each with its index, and waits for them.
    fn many(self, count: usize, work: impl Fn(usize) -> io::Result<()> + Send + Sync + 'static) {
        let work = Arc::new(work);
        let start = |index| {
            let work = Arc::clone(&work);
            self.one(move || work(index))
        };
        (0..count).map(start).collect::<Vec<_>>().into_iter().for_each(|join| join());
    }
}

fn read_small_files(tasks: Tasks) -> io::Result<()> {
    let read = |_| fs::read(file("small")).map(|bytes| assert_eq!(bytes.len(), SMALL_FILE_BYTES));
    tasks.many(32, move |_| tasks.repeat(1500, read));
    Ok(())
}

fn read_lines(tasks: Tasks) -> io::Result<()> {
    tasks.many(32, move |_| {
        let mut reader = BufReader::new(File::open(file("large"))?);
        tasks.repeat(8, |_| {
            while let bytes @ 1.. = reader.fill_buf()?.len() {
                reader.consume(bytes);
            }
            reader.rewind()
        })
    });
    Ok(())
}

fn append_to_log(tasks: Tasks) -> io::Result<()> {
    tasks.many(32, move |index| {
        let path = file(&format!("log-{index}"));
        let mut log = OpenOptions::new().create(true).append(true).open(&path)?;
        tasks.repeat(4000, |_| log.write_all(&[b'x'; 100]))?;
        fs::remove_file(path)
    });
    Ok(())
}

fn short_connections(tasks: Tasks) -> io::Result<()> {
    let listener = TcpListener::bind(ANY_PORT)?;
    let address = listener.local_addr()?;
    let server = tasks.one(move || {
        for _ in 0..16 * tasks.rounds(200) {
            let (mut connection, _) = listener.accept()?;
            drop(tasks.one(move || {
                connection.read_exact(&mut [0; MESSAGE_BYTES])?;
                connection.write_all(&MESSAGE)
            }));
        }
        Ok(())
    });
    tasks.many(16, move |_| {
        tasks.repeat(200, |_| {
            let mut connection = TcpStream::connect(address)?;
            connection.write_all(&MESSAGE)?;
            connection.read_to_end(&mut Vec::new()).map(drop)
        })
    });
    server();
    Ok(())
}

fn connected_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind(ANY_PORT)?;
    Ok((TcpStream::connect(listener.local_addr()?)?, listener.accept()?.0))
}

fn requests_with_timeouts(tasks: Tasks) -> io::Result<()> {
    tasks.many(32, move |_| {
        let (mut client, mut served) = connected_pair()?;
        let server = tasks.one(move || {
            while served.read_exact(&mut [0; MESSAGE_BYTES]).is_ok() {
                served.write_all(&MESSAGE)?;
            }
            Ok(())
        });
        tasks.repeat(600, |_| {
            client.set_read_timeout(Some(Duration::from_secs(20)))?;
            client.write_all(&MESSAGE)?;
            client.read_exact(&mut [0; MESSAGE_BYTES])
        })?;
        drop(client);
        server();
        Ok(())
    });
    Ok(())
}

fn datagrams(tasks: Tasks) -> io::Result<()> {
    tasks.many(16, move |_| {
        let (client, served) = (UdpSocket::bind(ANY_PORT)?, UdpSocket::bind(ANY_PORT)?);
        client.connect(served.local_addr()?)?;
        let server = tasks.one(move || {
            tasks.repeat(1500, |_| {
                let (_, sender) = served.recv_from(&mut [0; MESSAGE_BYTES])?;
                served.send_to(&MESSAGE, sender).map(drop)
            })
        });
        tasks.repeat(1500, |_| {
            client.send(&MESSAGE)?;
            client.recv(&mut [0; MESSAGE_BYTES]).map(drop)
        })?;
        server();
        Ok(())
    });
    Ok(())
}

fn stream_bytes(tasks: Tasks) -> io::Result<()> {
    const BYTES: usize = 64 << 10;
    let (mut sender, mut receiver) = connected_pair()?;
    let reader = tasks.one(move || {
        let mut buffer = vec![0; BYTES];
        while receiver.read(&mut buffer)? > 0 {}
        Ok(())
    });
    let writer = tasks.one(move || {
        let buffer = vec![0; BYTES];
        tasks.repeat(10_000, |_| sender.write_all(&buffer))
    });
    writer();
    reader();
    Ok(())
}

fn one_mutex(tasks: Tasks) -> io::Result<()> {
    let counter = Mutex::new(0u64);
    tasks.many(64, move |_| {
        (0..tasks.rounds(100_000)).for_each(|_| *counter.lock().expect("not poisoned") += 1);
        Ok(())
    });
    Ok(())
}

fn one_rwlock(tasks: Tasks) -> io::Result<()> {
    let table = RwLock::new(vec![0u64; 64]);
    tasks.many(64, move |index| {
        for round in 0..tasks.rounds(60_000) {
            if round % 20 == 0 {
                table.write().expect("not poisoned")[index] += 1;
            } else {
                black_box(table.read().expect("not poisoned")[index]);
            }
        }
        Ok(())
    });
    Ok(())
}

fn bounded_channel(tasks: Tasks) -> io::Result<()> {
    let (sender, receiver) = mpsc::sync_channel(16);
    let consumer = tasks.one(move || {
        assert_eq!(receiver.iter().count() as u64, 32 * tasks.rounds(5000));
        Ok(())
    });
    tasks.many(32, move |_| {
        tasks.repeat(5000, |number| sender.send(number).map_err(io::Error::other))
    });
    consumer();
    Ok(())
}

fn condvar_queue(tasks: Tasks) -> io::Result<()> {
    let (length, filled, emptied) = (Mutex::new(0), Condvar::new(), Condvar::new());
    tasks.many(32, move |index| {
        let (awaited, limit, change, notified) =
            if index % 2 == 0 { (&emptied, 8, 1, &filled) } else { (&filled, 0, -1, &emptied) };
        for _ in 0..tasks.rounds(5000) {
            let guard = length.lock().expect("not poisoned");
            *awaited.wait_while(guard, |length| *length == limit).expect("not poisoned") += change;
            notified.notify_one();
        }
        Ok(())
    });
    Ok(())
}

fn compute_in_steps(tasks: Tasks) -> io::Result<()> {
    let barrier = Barrier::new(8);
    tasks.many(8, move |_| {
        for _ in 0..tasks.rounds(500) {
            black_box((0..60_000u64).fold(1, |sum, number| black_box(sum ^ number)));
            barrier.wait();
        }
        Ok(())
    });
    Ok(())
}

fn look_up_names(tasks: Tasks) -> io::Result<()> {
    tasks.many(16, move |_| tasks.repeat(500, |_| ("localhost", 80).to_socket_addrs().map(drop)));
    Ok(())
}

fn run_programs(tasks: Tasks) -> io::Result<()> {
    let run = |_| Command::new("/bin/true").output().map(|run| assert!(run.status.success()));
    tasks.many(8, move |_| tasks.repeat(40, run));
    Ok(())
}
