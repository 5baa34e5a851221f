//! Cancellation of groups that use sockets and pipes. One that is lost makes a test hang.

use squall::sync::{select, unbounded};
use squall::{CancellationToken, GroupBuilder, Interrupt};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::time::Duration;

const SHORT: Duration = Duration::from_millis(2);

fn is_cancellation<T>(result: io::Result<T>) -> bool {
    let cancellation = io::Error::from(Interrupt::Cancelled).raw_os_error();
    result.is_err_and(|error| error.raw_os_error() == cancellation)
}

fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

type Forward = fn(&TcpStream, &TcpStream) -> io::Result<()>;

fn copy(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    io::copy(&mut from, &mut to)?;
    to.shutdown(Shutdown::Write)
}

/// std uses `splice` if one end is a pipe.
fn splice(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    let (mut reader, mut writer) = io::pipe()?;
    squall::group(|group| {
        group.spawn(move || io::copy(&mut from, &mut writer));
        io::copy(&mut reader, &mut to).map(drop)
    })
}

fn proxy(listener: &TcpListener, upstream: SocketAddr, forward: Forward) -> io::Result<()> {
    squall::group(|connections| {
        loop {
            let (client, _) = listener.accept()?;
            connections.spawn(move || {
                let server = TcpStream::connect(upstream)?;
                squall::group(|both| {
                    both.spawn(|| forward(&client, &server));
                    forward(&server, &client)
                })
            });
        }
    })
}

#[test]
fn proxy_with_idle_and_busy_connections_stops() {
    for forward in [copy, splice] {
        let ((listener, address), (upstream, upstream_address)) = (listen(), listen());
        let stop = CancellationToken::new();
        // The peers are outside the region, so only the proxy can end them.
        squall::scope(|scope| {
            let proxy = scope.spawn(|| stop.run(|| proxy(&listener, upstream_address, forward)));
            for number in 0..30 {
                let client = TcpStream::connect(address).unwrap();
                let (server, _) = upstream.accept().unwrap();
                for mut end in [&client, &server] {
                    end.write_all(b"x").unwrap();
                }
                for mut end in [client, server] {
                    end.read_exact(&mut [0]).unwrap();
                    if number >= 27 {
                        let mut end = end.try_clone().unwrap();
                        scope.spawn(move || io::copy(&mut io::repeat(0), &mut end));
                    }
                    scope.spawn(move || io::copy(&mut end, &mut io::sink()));
                }
            }
            squall::sleep(10 * SHORT);
            stop.cancel();
            assert!(is_cancellation(proxy.join().unwrap()));
        });
    }
}

#[test]
fn interrupted_group_refuses_ready_input_but_can_write() {
    squall::test(|| {
        let (mut near, mut far) = UnixStream::pair().unwrap();
        let (mut reader, mut writer) = io::pipe().unwrap();
        let (listener, address) = listen();
        let _client = TcpStream::connect(address).unwrap();
        far.write_all(b"abc").unwrap();
        writer.write_all(b"abc").unwrap();
        let cancelled = squall::group(|group| {
            group.cancel();
            assert!(is_cancellation(near.read(&mut [0])));
            assert!(is_cancellation(reader.read(&mut [0])));
            assert!(is_cancellation(listener.accept()));
            assert!(is_cancellation(io::copy(&mut near, &mut writer)));
            squall::shield(|| near.read_exact(&mut [0]))?;
            near.write_all(b"bye")
        });
        cancelled.unwrap();
        let expired = GroupBuilder::new().timeout(Duration::ZERO).run(|_| near.read(&mut [0]));
        assert_eq!(expired.unwrap_err().kind(), ErrorKind::TimedOut);
        // Outside a group, a call that need not wait succeeds.
        squall::current().unwrap().cancel();
        squall::with_deadline(Duration::ZERO, || near.read_exact(&mut [0; 2])).unwrap();
    });
}

#[test]
fn select_waits_for_a_descriptor_or_a_channel() {
    let test = || {
        let (mut near, mut far) = UnixStream::pair().unwrap();
        let (sender, words) = unbounded();
        for turn in 0..40 {
            let event = squall::scope(|scope| {
                scope.spawn(|| {
                    squall::sleep(Duration::from_micros(20 * turn));
                    if turn % 2 == 0 { far.write_all(b"x") } else { Ok(sender.send("word")?) }
                });
                select! {
                    readable(near) -> _ => near.read(&mut [0]).map(|_| "byte"),
                    recv(words) -> word => word.map_err(io::Error::from),
                }
            });
            assert_eq!(event.unwrap().unwrap(), if turn % 2 == 0 { "byte" } else { "word" });
        }
        assert_eq!(select! { readable(near) -> _ => false, timeout(SHORT) => true }, Ok(true));
        assert!(select! { readable(near) -> _ => false, default => true });
        drop(far);
        select! { readable(near) -> ready => ready.unwrap() }.unwrap();
    };
    test();
    squall::test(test);
}

#[test]
fn select_waits_for_space_and_can_be_interrupted() {
    squall::test(|| {
        let (mut near, mut far) = UnixStream::pair().unwrap();
        near.set_nonblocking(true).unwrap();
        while near.write(&[0; 4096]).is_ok() {}
        let wait = || select! { writable(near) -> ready => ready.unwrap() };
        assert_eq!(squall::with_deadline(SHORT, wait), Err(Interrupt::DeadlineExceeded));
        squall::spawn(move || io::copy(&mut far, &mut io::sink()));
        assert_eq!(wait(), Ok(()));
    });
}
