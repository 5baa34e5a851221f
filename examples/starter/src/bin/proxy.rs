//! A thread-per-connection server: a TCP proxy with a fiber for each direction of each connection.
//! SIGINT or SIGTERM closes all connections and ends it.
//!
//! `cargo run --bin proxy -- 127.0.0.1:6379 127.0.0.1:7379`

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use squall::{CancellationToken, GroupBuilder};

const CONNECTIONS_MAX: usize = 10_000;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

fn forward(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    io::copy(&mut from, &mut to)?;
    to.shutdown(Shutdown::Write)
}

fn serve(client: &TcpStream, upstream: &str) -> io::Result<()> {
    let server = squall::with_deadline(CONNECT_TIMEOUT, || TcpStream::connect(upstream))?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    // After a clean end of one direction the other continues. An error cancels it.
    squall::group(|directions| {
        directions.spawn(|| forward(client, &server));
        forward(&server, client)
    })
}

/// Returns when `stop` has been cancelled and all connections are closed.
fn proxy(listener: &TcpListener, upstream: &str, stop: &CancellationToken) -> io::Result<()> {
    // An error or a panic ends only its connection.
    let report = |error| eprintln!("{error}");
    GroupBuilder::new().token(stop).limit(CONNECTIONS_MAX).supervise(report, |connections| {
        loop {
            match listener.accept() {
                Ok((client, peer)) => {
                    let name = move |error| io::Error::other(format!("{peer}: {error}"));
                    connections.spawn(move || serve(&client, upstream).map_err(name));
                }
                Err(_) if squall::is_cancelled() => return Ok(()),
                Err(error) => {
                    // Probably out of descriptors, until a connection ends.
                    eprintln!("accept: {error}");
                    squall::sleep(Duration::from_millis(100));
                }
            }
        }
    })
}

fn main() -> anyhow::Result<()> {
    let [_, address, upstream] = &std::env::args().collect::<Vec<_>>()[..] else {
        anyhow::bail!("usage: proxy ADDRESS UPSTREAM_ADDRESS");
    };
    let stop = CancellationToken::new();
    let (mut signals, on_signal) = (Signals::new([SIGINT, SIGTERM])?, stop.clone());
    squall::spawn(move || {
        signals.forever().next();
        on_signal.cancel();
    });
    let listener = TcpListener::bind(address)?;
    println!("listening on {}", listener.local_addr()?);
    Ok(proxy(&listener, upstream, &stop)?)
}
