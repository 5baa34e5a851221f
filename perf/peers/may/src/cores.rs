//! The loads that use all cores.

use crate::spawn;
use may::coroutine::JoinHandle;
use may::sync::{Mutex, Semphore, mpmc};
use squall_bench_harness::{CHANNEL_CAPACITY, CONTENDERS, Load, Measured, PRODUCERS, measure};
use std::sync::Arc;

pub fn run(load: Load, count: u64) -> Option<Measured> {
    Some(match load {
        Load::SpawnTree => measure(count, || assert_eq!(tree(count), count)),
        Load::ContendedMutex => {
            let counter = Mutex::new(0u64);
            contend(count, move || *counter.lock().expect("not poisoned") += 1)
        }
        Load::ContendedStdMutex => {
            let counter = std::sync::Mutex::new(0u64);
            contend(count, move || *counter.lock().expect("not poisoned") += 1)
        }
        Load::ManyToMany => measure(count, || many_to_many(count / PRODUCERS)),
        _ => return None,
    })
}

fn join<T>(task: JoinHandle<T>) -> T {
    task.join().expect("a benchmark does not panic")
}

fn tree(leaves: u64) -> u64 {
    if leaves <= 1 {
        return leaves;
    }
    let [left, right] = [leaves / 2, leaves - leaves / 2].map(|half| spawn(move || tree(half)));
    join(left) + join(right)
}

fn contend(count: u64, increment: impl Fn() + Send + Sync + 'static) -> Measured {
    let increment = Arc::new(increment);
    let start = |_| {
        let increment = Arc::clone(&increment);
        spawn(move || (0..count / CONTENDERS).for_each(|_| increment()))
    };
    measure(count, || (0..CONTENDERS).map(start).collect::<Vec<_>>().into_iter().for_each(join))
}

/// may's channels are unbounded, so a semaphore counts the free space.
fn many_to_many(each: u64) {
    let (sender, receiver) = mpmc::channel();
    let space = Arc::new(Semphore::new(CHANNEL_CAPACITY));
    let mut consumers = Vec::new();
    for _ in 0..PRODUCERS {
        let (sender, receiver) = (sender.clone(), receiver.clone());
        let (taken, freed) = (Arc::clone(&space), Arc::clone(&space));
        spawn(move || {
            for number in 0..each {
                taken.wait();
                sender.send(number).expect("connected");
            }
        });
        consumers.push(spawn(move || receiver.iter().inspect(|_| freed.post()).count() as u64));
    }
    drop(sender);
    assert_eq!(consumers.into_iter().map(join).sum::<u64>(), each * PRODUCERS);
}
