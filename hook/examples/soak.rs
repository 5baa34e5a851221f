//! A paced mix of all kinds of waits that fails if memory or descriptors grow: `make soak`.
//!
//! The argument is the duration in seconds, 3600 by default. The first quarter is the warm-up.

use squall_hook::{Builder, spawn};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};
use std::{fs, process, thread};

const FIBERS: usize = 100;
const REPORTS: u32 = 12;

fn client(number: usize, port: u16) -> io::Result<()> {
    static SHARED: Mutex<Vec<String>> = Mutex::new(Vec::new());
    thread_local!(static MESSAGE: Vec<u8> = vec![7; 5000]);
    let mut message = MESSAGE.with(Vec::clone);
    match number {
        0 => drop(process::Command::new("true").output()?),
        1 => tempfile::tempfile()
            .and_then(|mut file| file.write_all(&message).and(file.sync_all()))?,
        // SAFETY: no memory is involved. The fiber gets a thread of its own.
        2 => drop(unsafe { libc::nice(1) }),
        3 => spawn(|| thread::sleep(Duration::MAX)).cancel(),
        4..14 => {
            let mut stream = TcpStream::connect(("localhost", port))?;
            stream.write_all(&message)?;
            stream.read_exact(&mut message)?;
        }
        _ => thread::sleep(Duration::from_micros(50)),
    }
    let (sender, receiver) = mpsc::channel();
    spawn(move || sender.send((0..20).map(|size| "x".repeat(size * number)).collect()));
    *SHARED.lock().expect("no holder panics") = receiver.recv().map_err(io::Error::other)?;
    Ok(())
}

/// Resident KiB and open descriptors.
fn usage() -> io::Result<(usize, usize)> {
    let status = fs::read_to_string("/proc/self/status")?;
    let kib = status
        .split_once("VmRSS:")
        .and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok());
    Ok((kib.ok_or(io::ErrorKind::InvalidData)?, fs::read_dir("/proc/self/fd")?.count()))
}

fn main() -> io::Result<()> {
    let seconds =
        std::env::args().nth(1).map_or(Ok(3600), |text| text.parse()).map_err(io::Error::other)?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let port = listener.local_addr()?.port();
    spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            spawn(move || io::copy(&mut &stream, &mut &stream));
        }
    });
    let (started, mut samples) = (Instant::now(), Vec::new());
    for report in 1..=REPORTS {
        while started.elapsed() < Duration::from_secs(seconds) * report / REPORTS {
            let start = |number| {
                Builder::new().name(format!("client {number}")).spawn(move || client(number, port))
            };
            for fiber in (0..FIBERS).map(start).collect::<Vec<_>>() {
                fiber.join().expect("no client panics")?;
            }
            thread::sleep(Duration::from_millis(300));
        }
        let ((kib, descriptors), fibers) =
            (usage()?, squall_fiber::metrics().schedulers[0].fibers_spawned);
        println!(
            "{:5} s {fibers:9} fibers {kib:7} KiB {descriptors:4} descriptors",
            started.elapsed().as_secs()
        );
        samples.push((kib, descriptors));
    }
    let (warm, last) = (samples[samples.len() / 4], samples[samples.len() - 1]);
    assert!(last.0 <= warm.0 * 5 / 4 && last.1 <= warm.1, "growth from {warm:?} to {last:?}");
    Ok(())
}
