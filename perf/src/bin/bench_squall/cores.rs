//! The loads that use all cores.

use crate::spawn;
use squall::{JoinHandle, Tls};
use squall_bench_harness::{
    CHANNEL_CAPACITY, CONTENDERS, Load, Measured, PRODUCERS, everyday, measure,
};
use std::sync::Arc;

pub fn run(load: Load, count: u64, tls: Tls) -> Option<Measured> {
    Some(match load {
        Load::SpawnTree => measure(count, || assert_eq!(tree(tls, count), count)),
        Load::ContendedMutex => {
            let counter = squall::sync::Mutex::new(0u64);
            contend(tls, count, move || *counter.lock() += 1)
        }
        Load::ContendedStdMutex => {
            let counter = std::sync::Mutex::new(0u64);
            contend(tls, count, move || *counter.lock().expect("not poisoned") += 1)
        }
        Load::ManyToMany => measure(count, || many_to_many(tls, count / PRODUCERS)),
        _ if tls == Tls::Shared => return None,
        _ => everyday::run(load, count, |work| {
            let fiber = squall::spawn(work);
            Box::new(|| join(fiber))
        })?,
    })
}

fn join<T>(fiber: JoinHandle<T>) -> T {
    fiber.join().expect("a benchmark does not panic")
}

fn tree(tls: Tls, leaves: u64) -> u64 {
    if leaves <= 1 {
        return leaves;
    }
    let halves = [leaves / 2, leaves - leaves / 2];
    let [left, right] = halves.map(|half| spawn(tls, move || tree(tls, half)));
    join(left) + join(right)
}

fn contend(tls: Tls, count: u64, increment: impl Fn() + Send + Sync + 'static) -> Measured {
    let increment = Arc::new(increment);
    let start = |_| {
        let increment = Arc::clone(&increment);
        spawn(tls, move || (0..count / CONTENDERS).for_each(|_| increment()))
    };
    measure(count, || (0..CONTENDERS).map(start).collect::<Vec<_>>().into_iter().for_each(join))
}

fn many_to_many(tls: Tls, each: u64) {
    let (sender, receiver) = squall::sync::bounded(CHANNEL_CAPACITY);
    let mut consumers = Vec::new();
    for _ in 0..PRODUCERS {
        let (sender, receiver) = (sender.clone(), receiver.clone());
        spawn(tls, move || (0..each).for_each(|number| sender.send(number).expect("connected")));
        consumers.push(spawn(tls, move || receiver.iter().count() as u64));
    }
    drop(sender);
    assert_eq!(consumers.into_iter().map(join).sum::<u64>(), each * PRODUCERS);
}
