//! Switches at locks, channels and atomic operations find races, and invent none.

use squall_sim::{Check, World};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, RwLock, mpsc};
use std::thread;
use std::time::Duration;

#[track_caller]
fn assert_found(scenario: impl FnOnce(&World) + Send + 'static) {
    let failure = Check::new().find_failure(scenario).expect("no seed fails");
    assert!(failure.report.contains("the race happened"), "{failure}");
}

/// Two threads read a counter and then write it, with no call between.
#[track_caller]
fn assert_update_is_lost<T: Sync + 'static>(new: fn() -> T, get: fn(&T) -> u32, set: fn(&T, u32)) {
    assert_found(move |_| {
        let counter = new();
        thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| set(&counter, get(&counter) + 1));
            }
        });
        assert_eq!(get(&counter), 2, "the race happened");
    });
}

#[test]
fn lost_update_is_found_with_std() {
    assert_update_is_lost(|| Mutex::new(0), |m| *m.lock().unwrap(), |m, n| *m.lock().unwrap() = n);
    assert_update_is_lost(
        || RwLock::new(0),
        |m| *m.read().unwrap(),
        |m, n| *m.write().unwrap() = n,
    );
}

#[test]
fn lost_update_is_found_in_a_group() {
    assert_found(|_| {
        let counter = Mutex::new(0);
        let increment = || {
            let seen = *counter.lock().unwrap();
            *counter.lock().unwrap() = seen + 1;
            std::io::Result::Ok(())
        };
        let ended = squall_fiber::group(|group| {
            (0..2).for_each(|_| drop(group.spawn(increment)));
            Ok(())
        });
        ended.unwrap();
        assert_eq!(*counter.lock().unwrap(), 2, "the race happened");
    });
}

#[test]
fn lost_update_is_found_with_parking_lot() {
    assert_update_is_lost(|| parking_lot::Mutex::new(0), |m| *m.lock(), |m, n| *m.lock() = n);
}

#[test]
fn lost_update_is_found_with_atomics() {
    assert_update_is_lost(|| AtomicU32::new(0), |a| a.load(SeqCst), |a, n| _ = a.swap(n, SeqCst));
}

#[test]
fn lost_update_is_found_with_fibers_and_their_mutex() {
    assert_found(|_| {
        let counter = Arc::new(squall_fiber::sync::Mutex::new(0));
        let fibers = [(); 2].map(|()| {
            let counter = Arc::clone(&counter);
            squall_fiber::spawn(move || {
                let seen = *counter.lock();
                *counter.lock() = seen + 1;
            })
        });
        fibers.into_iter().for_each(|fiber| fiber.join().unwrap());
        assert_eq!(*counter.lock(), 2, "the race happened");
    });
}

#[test]
fn sends_of_two_threads_interleave() {
    fn interleave(send: impl Fn(u8) + Sync, receive: impl Fn() -> u8) {
        thread::scope(|scope| {
            for sender in 0..2 {
                let send = &send;
                scope.spawn(move || (0..2).for_each(|_| send(sender)));
            }
        });
        assert_eq!(receive(), receive(), "the race happened");
    }
    assert_found(|_| {
        let (sender, receiver) = mpsc::channel();
        interleave(|n| sender.send(n).unwrap(), || receiver.recv().unwrap());
    });
    assert_found(|_| {
        let (sender, receiver) = squall_fiber::sync::bounded(4);
        interleave(|n| sender.send(n).unwrap(), || receiver.recv().unwrap());
    });
}

#[test]
fn lost_update_is_found_between_requests_that_arrive_apart() {
    assert_found(|world| {
        let counter = Arc::new(Mutex::new(0));
        let shared = Arc::clone(&counter);
        world.add_host("server").start("count", move || {
            for stream in TcpListener::bind("0.0.0.0:1").unwrap().incoming() {
                let counter = Arc::clone(&shared);
                thread::spawn(move || {
                    let seen = *counter.lock().unwrap();
                    *counter.lock().unwrap() = seen + 1;
                    stream.unwrap().write_all(b"1").unwrap();
                });
            }
        });
        thread::sleep(Duration::from_millis(1));
        let request = || TcpStream::connect("server:1").unwrap().read_exact(&mut [0]).unwrap();
        _ = [(); 2].map(|()| thread::spawn(request)).map(|client| client.join().unwrap());
        assert_eq!(*counter.lock().unwrap(), 2, "the race happened");
    });
}

#[test]
fn lost_wake_up_is_found() {
    let failure = Check::new().find_failure(|_| {
        let (is_ready, changed) = (Mutex::new(false), Condvar::new());
        thread::scope(|scope| {
            scope.spawn(|| {
                *is_ready.lock().unwrap() = true;
                changed.notify_one();
            });
            if !*is_ready.lock().unwrap() {
                drop(changed.wait(is_ready.lock().unwrap()));
            }
        });
    });
    let report = failure.unwrap().report;
    assert!(report.contains("deadlock"), "{report}");
}

#[test]
fn correct_synchronisation_passes() {
    Check::new().seeds(40).run(|_| {
        let counters =
            (Mutex::new(0), parking_lot::Mutex::new(0), squall_fiber::sync::Mutex::new(0));
        let (first, second) = (mpsc::sync_channel(1), squall_fiber::sync::bounded(1));
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    *counters.0.lock().unwrap() += 1;
                    *counters.1.lock() += 1;
                    *counters.2.lock() += 1;
                    first.0.send(1).unwrap();
                    second.0.send(1).unwrap();
                });
            }
            assert_eq!((0..3).map(|_| first.1.recv().unwrap()).sum::<u32>(), 3);
            assert_eq!((0..3).map(|_| second.1.recv().unwrap()).sum::<u32>(), 3);
            scope.spawn(|| {
                thread::sleep(Duration::from_micros(20));
                is_done.store(true, SeqCst);
            });
            while !is_done.load(SeqCst) {
                std::hint::spin_loop();
            }
        });
        let (std, lot, squall) = counters;
        assert_eq!([std.into_inner().unwrap(), lot.into_inner(), *squall.lock()], [3; 3]);
    });
}

#[test]
fn kill_leaves_no_lock_that_the_scenario_shares() {
    Check::new().seeds(40).run(|world| {
        let (history, host) = (Arc::new(Mutex::new(Vec::new())), world.add_host("node"));
        let shared = Arc::clone(&history);
        host.start("record", move || {
            loop {
                shared.lock().unwrap().push(Arc::clone(&Arc::new(0)));
                thread::sleep(Duration::from_micros(100));
            }
        });
        thread::sleep(Duration::from_millis(1));
        host.power_off();
        assert!(!history.lock().unwrap().is_empty());
    });
}
