//! Shows event callbacks with a non-blocking connect.

#![forbid(unsafe_code)]

use anyhow::Context;
use clap::Parser;
use socket2::{Domain, Socket, Type};
use squall::{Event, IoManager};
use squall_test_bins::milestones::{self, say};
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::os::fd::AsRawFd;
use std::sync::{Arc, mpsc};

/// Connects without blocking, with one callback for "readable" and one for "writable".
///
/// Prints the scheduler's milestones, "EINPROGRESS" while the connect is in progress, a line per
/// added event, and "connect success" once the socket is writable without an error. Exits with 1 if
/// the connect fails.
#[derive(Parser)]
#[command(version)]
pub(crate) struct Arguments {
    /// Where to connect; by default to a listener of the program's own.
    #[arg(long, value_name = "HOST:PORT")]
    addr: Option<String>,
    /// Print one JSON object when done; everything else goes to standard error.
    #[arg(long)]
    json: bool,
}

fn main() -> anyhow::Result<()> {
    start(Arguments::parse())
}

pub(crate) fn start(arguments: Arguments) -> anyhow::Result<()> {
    let json = arguments.json;
    milestones::init_log(json);
    let (address, _listener) = match &arguments.addr {
        Some(text) => {
            let address = text
                .to_socket_addrs()
                .with_context(|| format!("--addr {text} is not HOST:PORT"))?
                .next();
            (address.with_context(|| format!("--addr {text} has no address"))?, None)
        }
        None => {
            let listener = TcpListener::bind("127.0.0.1:0").context("cannot listen on loopback")?;
            (listener.local_addr()?, Some(listener))
        }
    };

    let manager = Arc::new(milestones::start(1)?);
    let (sender, outcome) = mpsc::channel();
    let in_fiber = Arc::clone(&manager);
    let connecting = manager.spawn(move || connect(&in_fiber, address, json, sender));
    // The calling thread is the only worker: it runs the fiber and the callbacks in this call.
    milestones::stop(&manager);
    connecting.join().expect("the fiber does not panic")?;
    let outcome = outcome.recv().context("neither event came")?;
    if json {
        println!("{}", serde_json::json!({ "address": address, "connected": outcome.is_ok() }));
    }
    outcome.with_context(|| format!("cannot connect to {address}"))
}

/// Starts the connect and adds the events. The write callback sends the outcome.
fn connect(
    manager: &Arc<IoManager>,
    address: SocketAddr,
    json: bool,
    outcome: mpsc::Sender<std::io::Result<()>>,
) -> anyhow::Result<()> {
    let socket = Arc::new(Socket::new(Domain::for_address(address), Type::STREAM, None)?);
    socket.set_nonblocking(true)?;
    match socket.connect(&address.into()) {
        Ok(()) => say(json, "connected at once"),
        Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => say(json, "EINPROGRESS"),
        Err(error) => return Err(error).with_context(|| format!("cannot connect to {address}")),
    }
    let fd = socket.as_raw_fd();
    manager.add_event(fd, Event::READ, move || say(json, "read callback"))?;
    say(json, &format!("add event success,fd = {fd}"));
    let in_callback = Arc::clone(manager);
    manager.add_event(fd, Event::WRITE, move || {
        say(json, "write callback");
        let result = match socket.take_error() {
            Ok(None) => Ok(()),
            Ok(Some(error)) | Err(error) => Err(error),
        };
        if result.is_ok() {
            say(json, "connect success");
        }
        in_callback.del_event(fd, Event::READ);
        // The receiver outlives the callbacks.
        let _ = outcome.send(result);
    })?;
    say(json, &format!("add event success,fd = {fd}"));
    Ok(())
}
