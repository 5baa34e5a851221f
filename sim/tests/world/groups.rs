//! Groups, tokens, tickers and `select!` on a descriptor, in simulated time.

use squall_fiber::sync::{Ticker, select};
use squall_fiber::{CancellationToken, GroupBuilder, group};
use squall_sim::Simulation;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// Sends a byte a minute until the client closes.
fn session(mut client: TcpStream) -> io::Result<()> {
    let mut ticker = Ticker::new(MINUTE);
    loop {
        select! {
            tick(ticker) -> _ => client.write_all(b".")?,
            readable(client) -> ready => return ready,
        }?;
    }
}

fn serve() {
    let (listener, stop) = (TcpListener::bind("0.0.0.0:7").unwrap(), CancellationToken::new());
    let stopped = GroupBuilder::new().token(&stop).run(|sessions| -> io::Result<()> {
        sessions.spawn(|| Ok(squall_fiber::try_sleep(MINUTE * 21 / 2).map(|()| stop.cancel())?));
        loop {
            let (client, _) = listener.accept()?;
            sessions.spawn(|| session(client));
        }
    });
    assert_eq!(stopped.unwrap_err().raw_os_error(), Some(libc::ECANCELED));
}

/// Counts the bytes of 10 clients that leave after 3, and of 10 that stay.
fn count_bytes(server: SocketAddr) -> io::Result<usize> {
    std::thread::sleep(Duration::from_secs(1));
    group(|group| {
        let clients = group.join_set();
        for wanted in [3, 1000].repeat(10) {
            clients
                .spawn(move || TcpStream::connect(server)?.take(wanted).read_to_end(&mut vec![]));
        }
        Ok(clients.join_all()?.iter().sum())
    })
}

#[test]
fn group_stops_at_the_simulated_time_and_the_run_repeats() {
    let run = || {
        let bytes = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&bytes);
        let report = Simulation::new(5).run(move |world| {
            let server = world.add_host("server");
            server.start("serve", serve);
            let (address, counted) = (SocketAddr::from((server.address(), 7)), counted.clone());
            let count = move || counted.store(count_bytes(address).unwrap(), Ordering::Relaxed);
            world.add_host("client").start("count", count).wait();
        });
        (bytes.load(Ordering::Relaxed), report.digest)
    };
    let (first, again) = (run(), run());
    assert_eq!(first, again);
    assert_eq!(first.0, 10 * 3 + 10 * 10);
}

#[test]
fn cancelled_group_refuses_input_that_is_ready() {
    let outcome = Simulation::new(1).run(|_| {
        let (mut sender, mut receiver) = std::os::unix::net::UnixStream::pair().unwrap();
        sender.write_all(b"ready").unwrap();
        std::thread::sleep(MINUTE);
        let read = group(|group| {
            group.cancel();
            receiver.read(&mut [0; 8])
        });
        assert_eq!(read.unwrap_err().raw_os_error(), Some(libc::ECANCELED));
        assert_eq!(receiver.read(&mut [0; 8]).unwrap(), 5);
    });
    outcome.result.unwrap();
}
