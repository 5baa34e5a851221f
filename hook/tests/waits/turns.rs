//! An event wakes one of a descriptor's many readers, and none of them misses a message.

use squall_fiber::{WaitKind, Wake};
use squall_hook as _;
use squall_iomanager::IoManager;
use squall_iomanager::descriptor::{self, Direction};
use std::io::{Read, Write};
use std::net::UdpSocket;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const READERS: usize = 50;

#[test]
fn edge_wakes_few_readers_and_close_wakes_the_rest() {
    let manager = IoManager::new(1, false).unwrap();
    let fiber = manager.spawn(|| {
        let (reader, mut writer) = std::io::pipe().unwrap();
        let slot = descriptor::slot(reader.as_raw_fd()).unwrap();
        let wait = move || slot.wait_in_turn(slot.edges(Direction::Read), None).unwrap();
        let readers: Vec<_> = (0..READERS).map(|_| squall_fiber::spawn(wait)).collect();
        let last = readers[READERS - 1].fiber().id();
        while !squall_fiber::fibers()
            .iter()
            .any(|it| it.id == last && it.waits_for != WaitKind::None)
        {
            squall_fiber::yield_now();
        }
        writer.write_all(b"x").unwrap();
        while !readers.iter().any(|reader| reader.is_finished()) {
            squall_fiber::yield_now();
        }
        drop(reader);
        readers
            .into_iter()
            .map(|reader| reader.join().unwrap())
            .filter(|it| *it == Wake::Ready)
            .count()
    });
    assert!((1..=2).contains(&fiber.join().unwrap()));
    manager.stop();
}

#[test]
fn burst_of_datagrams_reaches_every_reader() {
    let manager = IoManager::new(2, false).unwrap();
    let socket = Arc::new(UdpSocket::bind("127.0.0.1:0").unwrap());
    let received = Arc::new(AtomicUsize::new(0));
    for _ in 0..20 {
        let readers = (0..READERS).map(|_| {
            let (socket, received) = (Arc::clone(&socket), Arc::clone(&received));
            manager.spawn(move || {
                received.fetch_add(socket.recv(&mut [0]).unwrap(), Ordering::Relaxed)
            })
        });
        let readers: Vec<_> = readers.collect();
        (0..READERS).for_each(|_| _ = socket.send_to(b"x", socket.local_addr().unwrap()).unwrap());
        readers.into_iter().for_each(|reader| _ = reader.join().unwrap());
    }
    assert_eq!(received.load(Ordering::Relaxed), 20 * READERS);
    manager.stop();
}

#[test]
fn reader_is_woken_after_many_events_without_a_waiter() {
    let manager = IoManager::new(1, false).unwrap();
    let fiber = manager.spawn(|| {
        let (mut reader, mut writer) = std::io::pipe().unwrap();
        let pause = || squall_fiber::sleep(std::time::Duration::from_micros(200));
        for _ in 0..3 {
            squall_fiber::scope(|scope| {
                scope.spawn(|| reader.read_exact(&mut [0]).unwrap());
                pause();
                for _ in 0..21 {
                    writer.write_all(b"x").unwrap();
                    pause();
                }
            });
            reader.read_exact(&mut [0; 20]).unwrap();
        }
    });
    fiber.join().unwrap();
    manager.stop();
}
