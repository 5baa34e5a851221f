//! `std::thread` in a simulation.

use squall_sim::{Check, Simulation, World};
use std::cell::Cell;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

const HOUR: Duration = Duration::from_secs(3600);

fn use_threads(_: &World) {
    struct Farewell(mpsc::Sender<&'static str>);
    impl Drop for Farewell {
        fn drop(&mut self) {
            self.0.send("dropped").unwrap();
        }
    }
    thread_local!(static LOCAL: Cell<Option<Farewell>> = const { Cell::new(None) });

    let (sender, events) = mpsc::channel();
    let started = Instant::now();
    let named = thread::Builder::new().name("worker".into()).stack_size(8 << 20).spawn(move || {
        LOCAL.set(Some(Farewell(sender)));
        std::hint::black_box(&mut [0_u8; 1 << 20]);
        thread::park_timeout(HOUR);
        thread::current().name().map(str::to_owned)
    });
    let named = named.unwrap();
    thread::sleep(Duration::from_secs(5));
    assert!(LOCAL.take().is_none() && !named.is_finished());
    named.thread().unpark();
    assert_eq!(named.join().unwrap().as_deref(), Some("worker"));
    assert_eq!((events.try_recv(), started.elapsed().as_secs()), (Ok("dropped"), 5));

    let mut parts = [0; 3];
    thread::scope(|scope| parts.iter_mut().for_each(|part| _ = scope.spawn(|| *part += 1)));
    assert_eq!(parts, [1; 3]);

    let (sender, answer) = mpsc::channel();
    drop(thread::spawn(move || sender.send(std::process::id())));
    assert_eq!(answer.recv(), Ok(std::process::id()));
}

#[test]
fn threads_are_simulated_fibers() {
    let digests = [(); 2].map(|()| {
        let outcome = Simulation::new(1).run(use_threads);
        (outcome.digest, outcome.expect())
    });
    assert_eq!(digests[0], digests[1]);
}

#[test]
fn threads_work_with_switches() {
    Check::new().seeds(8).run(use_threads);
}

#[test]
fn threads_end_with_their_host() {
    let outcome = Simulation::new(1).run(|world| {
        let (host, (sender, beats)) = (world.add_host("node"), mpsc::channel());
        host.start("main", move || {
            let beat = move || {
                loop {
                    thread::sleep(Duration::from_secs(2));
                    sender.send(()).unwrap();
                }
            };
            _ = thread::spawn(beat).join();
        });
        thread::sleep(Duration::from_secs(7));
        host.power_off();
        thread::sleep(HOUR);
        beats.try_iter().count()
    });
    assert_eq!(outcome.expect(), 3);
}

#[test]
fn blocking_pool_runs_in_the_simulation() {
    let outcome = Simulation::new(1).run(|world| {
        squall_fiber::run_blocking(|| thread::sleep(HOUR));
        world.now().as_secs()
    });
    assert_eq!(outcome.expect(), 3600);
}
