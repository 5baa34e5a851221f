//! The lower bound of the echo benchmark: one thread, level-triggered epoll, no runtime.

use nix::sys::epoll::{self, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use squall_bench_harness::{BUFFER_BYTES, Measured, Runtime, Test};
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;

pub struct Epoll;

/// The data of the listener's events. That of a connection is its descriptor.
const LISTENER: u64 = u64::MAX;

/// Returns false if the client has disconnected.
fn echo_once(connection: &mut TcpStream) -> bool {
    let mut buffer = [0; BUFFER_BYTES];
    match connection.read(&mut buffer) {
        // The client has one message in flight, so the send buffer is never full.
        Ok(bytes) if bytes > 0 => connection.write_all(&buffer[..bytes]).is_ok(),
        Err(error) => error.kind() == ErrorKind::WouldBlock,
        Ok(_) => false,
    }
}

fn serve(listener: TcpListener) -> std::io::Result<()> {
    let epoll = epoll::Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    listener.set_nonblocking(true)?;
    epoll.add(&listener, EpollEvent::new(EpollFlags::EPOLLIN, LISTENER))?;
    let mut connections: Vec<Option<TcpStream>> = Vec::new();
    let mut events = [EpollEvent::empty(); 256];
    loop {
        let count = epoll.wait(&mut events, EpollTimeout::NONE)?;
        for event in &events[..count] {
            if event.data() == LISTENER {
                while let Ok((connection, _)) = listener.accept() {
                    connection.set_nodelay(true)?;
                    connection.set_nonblocking(true)?;
                    let slot = connection.as_raw_fd() as usize;
                    epoll.add(&connection, EpollEvent::new(EpollFlags::EPOLLIN, slot as u64))?;
                    if connections.len() <= slot {
                        connections.resize_with(slot + 1, || None);
                    }
                    connections[slot] = Some(connection);
                }
                continue;
            }
            let slot = &mut connections[event.data() as usize];
            if slot.as_mut().is_some_and(|connection| !echo_once(connection)) {
                *slot = None;
            }
        }
    }
}

impl Runtime for Epoll {
    fn run(&self, _test: Test, _count: u64, _workers: usize) -> Option<Measured> {
        None
    }

    fn echo(&self, listener: TcpListener, _workers: usize) -> bool {
        if let Err(error) = serve(listener) {
            eprintln!("error: {error}");
        }
        true
    }
}
