//! A replicated service that issues ticket numbers, with a bug to find.
//!
//! The primary copies each number to the backup before it replies. So after a failover the backup
//! should issue only new numbers. `docs/simulation.md` shows how to find out why it does not.
//!
//! ```sh
//! cargo run -p squall-sim --example tickets           # finds a number that is issued twice
//! cargo run -p squall-sim --example tickets mended    # 200 seeds pass
//! ```

#![forbid(unsafe_code)]

use squall_sim::World;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

// The service is plain std code.

struct Node {
    last: Mutex<u64>,
    /// The address of the node that gets copies.
    backup: Option<&'static str>,
    is_mended: bool,
}

impl Node {
    fn serve(&self) -> io::Result<()> {
        let listener = TcpListener::bind("0.0.0.0:700")?;
        thread::scope(|scope| {
            loop {
                let (stream, _) = listener.accept()?;
                scope.spawn(move || self.handle(&stream));
            }
        })
    }

    /// A request is `next`, or a number to copy. The reply is the number.
    fn handle(&self, mut stream: &TcpStream) -> io::Result<()> {
        let number = match read_line(stream)?.parse() {
            Ok(number) => self.copy(number),
            Err(_) => self.issue()?,
        };
        writeln!(stream, "{number}")
    }

    fn issue(&self) -> io::Result<u64> {
        let number = {
            let mut last = self.last.lock().unwrap();
            *last += 1;
            *last
        };
        println!("issues {number}");
        self.backup.map_or(Ok(number), |backup| call(backup, &number.to_string()))
    }

    fn copy(&self, number: u64) -> u64 {
        let mut last = self.last.lock().unwrap();
        *last = if self.is_mended { number.max(*last) } else { number };
        println!("copies {number}");
        number
    }
}

fn call(address: &str, request: &str) -> io::Result<u64> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    writeln!(stream, "{request}")?;
    read_line(&stream)?.parse().map_err(io::Error::other)
}

fn read_line(stream: &TcpStream) -> io::Result<String> {
    BufReader::new(stream).lines().next().unwrap_or(Err(io::ErrorKind::UnexpectedEof.into()))
}

// The test starts it on two hosts, and cuts the primary's power.

fn failover(world: &World, is_mended: bool) {
    for (name, backup) in [("primary", Some("backup:700")), ("backup", None)] {
        let node = Node { last: Mutex::new(0), backup, is_mended };
        world.add_host(name).start("tickets", move || node.serve().unwrap());
    }
    thread::sleep(Duration::from_millis(100));

    let clients = [(); 3].map(|()| thread::spawn(|| call("primary:700", "next").unwrap()));
    let issued = clients.map(|client| client.join().unwrap());
    world.host("primary").power_off();

    let next = call("backup:700", "next").unwrap();
    assert!(!issued.contains(&next), "ticket {next} was issued twice");
}

fn main() {
    let is_mended = std::env::args().nth(1).is_some_and(|word| word == "mended");
    squall_sim::check(move |world| failover(world, is_mended));
    println!("no ticket was issued twice");
}

#[test]
fn simulation_finds_the_bug() {
    let failure = squall_sim::Check::new().find_failure(|world| failover(world, false)).unwrap();
    assert!(failure.report.contains("was issued twice"), "{failure}");
}

#[test]
fn mended_service_passes() {
    squall_sim::Check::new().seeds(50).run(|world| failover(world, true));
}
