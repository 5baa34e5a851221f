//! A program for threads that has moved to fibers: a chat server. Only the import of `thread` has
//! changed. Its sockets, mutex and channels are still std's.
//!
//! `cargo run --bin chat -- 127.0.0.1:7777`, then `nc 127.0.0.1 7777` in several terminals. With
//! `--features threads` it needs two threads per client.

#[cfg(not(feature = "threads"))]
use squall::thread;
#[cfg(feature = "threads")]
use std::thread;

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, Mutex};

const LINE_BYTES_MAX: u64 = 4096;
const QUEUED_LINES_MAX: usize = 256;

type Clients = Mutex<HashMap<usize, SyncSender<Arc<str>>>>;

fn broadcast_lines(id: usize, connection: &TcpStream, clients: &Clients) -> io::Result<()> {
    let (mut reader, mut line) = (BufReader::new(connection), String::new());
    while reader.by_ref().take(LINE_BYTES_MAX).read_line(&mut line)? > 0 {
        let message: Arc<str> = format!("{id}: {}\n", line.trim_end()).into();
        for client in clients.lock().expect("no holder panics").values() {
            // A slow client misses lines, and does not delay the others.
            let _ = client.try_send(message.clone());
        }
        line.clear();
    }
    Ok(())
}

fn serve(id: usize, mut connection: &TcpStream, clients: &Clients) -> io::Result<()> {
    let (sender, lines) = mpsc::sync_channel(QUEUED_LINES_MAX);
    clients.lock().expect("no holder panics").insert(id, sender);
    thread::scope(|scope| {
        scope.spawn(move || {
            writeln!(connection, "you are {id}")?;
            lines.iter().try_for_each(|line| connection.write_all(line.as_bytes()))
        });
        let result = broadcast_lines(id, connection, clients);
        clients.lock().expect("no holder panics").remove(&id);
        result
    })
}

fn main() -> io::Result<()> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7777".into());
    let listener = TcpListener::bind(address)?;
    println!("listening on {}", listener.local_addr()?);
    let clients = Arc::new(Clients::default());
    for (id, connection) in listener.incoming().enumerate() {
        let (connection, clients) = (connection?, clients.clone());
        thread::spawn(move || serve(id, &connection, &clients));
    }
    Ok(())
}
