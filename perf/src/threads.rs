//! The benchmark program of plain operating-system threads.

use squall_bench_harness::{
    self as harness, BATCH, Load, Measured, Measuring, Runtime, Test, measure,
};
use std::net::TcpListener;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// Small, so that many threads fit into memory.
const STACK_BYTES: usize = 64 * 1024;

pub struct Threads;

fn spawn<T: Send + 'static>(f: impl FnOnce() -> T + Send + 'static) -> thread::JoinHandle<T> {
    thread::Builder::new().stack_size(STACK_BYTES).spawn(f).expect("a thread can be started")
}

fn pair((partner, own): (impl FnOnce() + Send + 'static, impl FnOnce() -> Measured)) -> Measured {
    let partner = spawn(partner);
    let measured = own();
    partner.join().expect("the partner ends");
    measured
}

fn parked(count: u64) -> Measured {
    let measuring = Measuring::begin();
    let (started, ready) = mpsc::channel();
    for _ in 0..count {
        let started = started.clone();
        drop(spawn(move || {
            started.send(()).expect("the receiver is alive");
            loop {
                thread::park();
            }
        }));
    }
    ready.iter().take(count as usize).for_each(drop);
    measuring.end(count)
}

impl Runtime for Threads {
    fn run(&self, test: Test, count: u64, _workers: usize) -> Option<Measured> {
        Some(match test {
            Test::Yield | Test::YieldNow => measure(count, || {
                let threads = [(); 2]
                    .map(|()| spawn(move || (0..count / 2).for_each(|_| thread::yield_now())));
                threads.into_iter().for_each(|thread| thread.join().expect("it only yields"));
            }),
            Test::SpawnJoin => measure(count, || {
                for _ in 0..count / BATCH {
                    let threads: Vec<_> = (0..BATCH).map(|number| spawn(move || number)).collect();
                    let sum: u64 = threads.into_iter().map(|t| t.join().expect("it returns")).sum();
                    assert_eq!(sum, BATCH * (BATCH - 1) / 2);
                }
            }),
            Test::PingPong | Test::StdPingPong => pair(harness::std_ping_pong(count)),
            Test::Mutex => harness::mutex(count),
            Test::HandOver => pair(harness::hand_over(count)),
            Test::Parked => parked(count),
            Test::Sleep => measure(count, || {
                let threads: Vec<_> =
                    (0..count).map(|_| spawn(|| thread::sleep(Duration::from_secs(1)))).collect();
                threads.into_iter().for_each(|thread| thread.join().expect("it only sleeps"));
            }),
            _ => return None,
        })
    }

    fn run_load(&self, load: Load, count: u64, _workers: usize) -> Option<Measured> {
        harness::everyday::run(load, count, |work| {
            let thread = thread::spawn(work);
            Box::new(|| thread.join().expect("a benchmark does not panic"))
        })
    }

    fn echo(&self, listener: TcpListener, _workers: usize) -> bool {
        for connection in listener.incoming().flatten() {
            // An error means that the client has disconnected.
            drop(spawn(move || drop(harness::serve(connection))));
        }
        true
    }
}
