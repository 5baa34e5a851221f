//! Each kind of timeout follows the clock of its host, and waits while its program is paused.

use squall_fiber::sync::{Ticker, oneshot};
use squall_fiber::{park_timeout, sleep, with_deadline};
use squall_sim::{Exit, Simulation};
use std::net::UdpSocket;
use std::thread;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(6);

/// Each takes [`TIMEOUT`].
const WAITS: [(&str, fn()); 9] = [
    ("nanosleep", || thread::sleep(TIMEOUT)),
    ("futex", || thread::park_timeout(TIMEOUT)),
    ("socket", || receive_nothing(TIMEOUT)),
    ("sleep", || sleep(TIMEOUT)),
    ("park", || park_timeout(TIMEOUT)),
    ("ticker", || _ = Ticker::new(TIMEOUT).tick()),
    ("channel", || assert!(oneshot::<()>().1.recv_timeout(TIMEOUT).is_err())),
    ("deadline of a sleep", || with_deadline(TIMEOUT, || sleep(2 * TIMEOUT))),
    ("deadline of a socket", || with_deadline(TIMEOUT, || receive_nothing(TIMEOUT * 7 / 6))),
];

fn receive_nothing(timeout: Duration) {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.set_read_timeout(Some(timeout)).unwrap();
    socket.recv(&mut [0]).unwrap_err();
}

#[test]
fn timeouts_follow_a_drifting_clock() {
    for (drift_ppm, true_seconds) in [(500_000, 4.0), (-250_000, 8.0)] {
        for (name, wait) in WAITS {
            let outcome = Simulation::new(1).run(move |world| {
                let host = world.add_host("node");
                host.set_clock(0, drift_ppm);
                // The two clocks move apart.
                sleep(Duration::from_secs(100));
                let start = world.now();
                assert_eq!(host.start(name, wait).wait(), Exit::Returned);
                world.now() - start
            });
            assert_eq!(outcome.expect().as_secs_f64().round(), true_seconds, "{name}");
        }
    }
}

#[test]
fn no_timeout_wakes_a_paused_program() {
    for (name, wait) in WAITS {
        let outcome = Simulation::new(1).run(move |world| {
            let program = world.add_host("node").start(name, wait);
            sleep(TIMEOUT / 2);
            program.pause();
            sleep(2 * TIMEOUT);
            let while_paused = program.exit();
            program.resume();
            (while_paused, program.wait())
        });
        assert_eq!(outcome.expect(), (None, Exit::Returned), "{name}");
    }
}

#[test]
fn timeout_beyond_the_end_of_the_clock_never_comes() {
    let outcome = Simulation::new(1).run(|world| {
        let beyond = Duration::from_nanos(u64::MAX) + Duration::from_secs(1);
        let program = world.add_host("node").start("sleeper", move || thread::sleep(beyond));
        sleep(TIMEOUT);
        program.exit()
    });
    assert_eq!(outcome.expect(), None);
}
