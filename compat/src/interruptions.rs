//! Interrupts the requests of a client at random moments, and then uses the client again.

use crate::many_fibers;
use squall::CancellationToken;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

const FIBERS: usize = 8;
const ROUNDS: u32 = 60;

/// The error of any crate.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// What has happened in a [`run`].
#[derive(Debug, PartialEq, Eq)]
pub struct Outcome {
    /// An interruption has failed a request.
    pub ends_early: bool,
    /// A client has failed without an interruption, and had to be replaced.
    pub loses_clients: bool,
}

/// No interruption fails a request.
pub const FINISHES: Outcome = Outcome { ends_early: false, loses_clients: false };
/// Interruptions fail requests, and the client works afterwards.
pub const FAILS_AND_RECOVERS: Outcome = Outcome { ends_early: true, loses_clients: false };
/// Interruptions fail requests, and the client may be unusable afterwards.
pub const FAILS_AND_CLOSES: Outcome = Outcome { ends_early: true, loses_clients: true };

/// Each request sends a new number through the crate, and returns the number that comes back. It
/// runs under a deadline, a token, or in a fiber that is cancelled. An undisturbed one follows.
///
/// # Panics
/// As [`many_fibers::run`], also if a request returns another number, or fails on a new client.
///
/// # Blocking
/// Until all fibers have ended.
pub fn run<C: Send>(
    what: &str,
    connect: impl Fn() -> C + Send + Sync + 'static,
    request: impl Fn(&mut C, u32) -> Result<u32, Error> + Send + Sync + 'static,
) -> Outcome {
    let counts = Arc::new([const { AtomicU32::new(0) }; 3]);
    let shared = Arc::clone(&counts);
    many_fibers::run(what, FIBERS, move |_| {
        let [numbers, failed, lost] = &*shared;
        let echo = |client: &mut C| {
            let number = numbers.fetch_add(1, Relaxed) + 1;
            request(client, number).map(|reply| assert_eq!(reply, number, "another one's reply"))
        };
        let mut client = connect();
        for round in 0..ROUNDS {
            let start = Instant::now();
            if let Err(error) = echo(&mut client) {
                if lost.fetch_add(1, Relaxed) == 0 {
                    println!("afterwards: {error}");
                }
                client = connect();
                echo(&mut client).expect("a new client works");
            }
            let moment = start.elapsed().mul_f64(1.2 * fastrand::f64());
            if interrupt(round, moment, || echo(&mut client)).is_err() {
                failed.fetch_add(1, Relaxed);
            }
        }
    });
    let [_, failed, lost] = counts.each_ref().map(|count| count.load(Relaxed));
    println!(
        "{what}: {failed} of {} requests failed, {lost} clients lost",
        FIBERS * ROUNDS as usize
    );
    Outcome { ends_early: failed > 0, loses_clients: lost > 0 }
}

fn interrupt<T: Send>(round: u32, moment: Duration, f: impl FnOnce() -> T + Send) -> T {
    let token = CancellationToken::new();
    squall::scope(|scope| {
        let fiber = match round % 3 {
            0 => return squall::with_deadline(moment, f),
            1 => scope.spawn(|| token.run(f)),
            _ => scope.spawn(f),
        };
        squall::sleep(moment);
        if round % 3 == 1 {
            token.cancel()
        } else {
            fiber.cancel()
        }
        fiber.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
