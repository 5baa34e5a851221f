//! A socket follows the placed fiber that reads it, and no input is lost on the way.

use squall_fiber::{current_metrics, move_to_worker, spawn};
use squall_hook as _;
use squall_iomanager::IoManager;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::thread;

const ROUNDS: u64 = 2000;

/// Returns a socket to a thread that echoes [`ROUNDS`] bytes.
fn echo_thread() -> UnixStream {
    let (near, mut far) = UnixStream::pair().unwrap();
    thread::spawn(move || (0..ROUNDS).for_each(|_| echo(&mut far)));
    near
}

fn echo(socket: &mut UnixStream) {
    let mut byte = [0];
    socket.read_exact(&mut byte).unwrap();
    socket.write_all(&byte).unwrap();
}

fn round_trip(socket: &mut UnixStream, round: u64) {
    let mut reply = [0];
    socket.write_all(&[round as u8]).unwrap();
    socket.read_exact(&mut reply).unwrap();
    assert_eq!(reply, [round as u8]);
}

#[test]
fn input_wakes_only_the_worker_to_which_the_reader_has_moved() {
    let manager = IoManager::new(2, false).unwrap();
    let fiber = manager.spawn(|| {
        let (mut near, mut far) = UnixStream::pair().unwrap();
        for worker in [0, 1, 0] {
            move_to_worker(worker).unwrap();
            let wakeups = || current_metrics().workers[worker].remote_wakeups;
            let before = wakeups();
            // It shares this fiber's worker, so each read has to wait.
            let server = spawn(move || {
                (0..ROUNDS).for_each(|_| echo(&mut far));
                far
            });
            (0..ROUNDS).for_each(|round| round_trip(&mut near, round));
            far = server.join().unwrap();
            // Each socket's first edge may still reach the old worker.
            assert!(wakeups() - before <= 2, "{} on worker {worker}", wakeups() - before);
        }
    });
    fiber.join().unwrap();
    manager.stop();
}

#[test]
fn reply_that_arrives_during_a_move_is_not_lost() {
    let manager = IoManager::new(3, false).unwrap();
    let client = |mut socket| {
        manager.spawn(move || {
            for round in 0..ROUNDS {
                move_to_worker(round as usize).unwrap();
                round_trip(&mut socket, round);
            }
        })
    };
    for fiber in [(); 4].map(|()| echo_thread()).map(client) {
        fiber.join().unwrap();
    }
    manager.stop();
}
