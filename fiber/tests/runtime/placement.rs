//! `move_to_worker`: what moves with a fiber, who inherits its place, and who cannot move.

use crate::workers;
use squall_fiber::{Builder, MoveError, Tls, move_to_worker, placement, spawn, worker_count};
use std::cell::Cell;
use std::thread;

/// Returns the worker that runs the caller.
fn worker() -> usize {
    let own = squall_fiber::current().unwrap().id();
    squall_fiber::fibers().iter().find(|fiber| fiber.id == own).unwrap().worker
}

fn on_three_workers(test: impl FnOnce() + Send + 'static) {
    workers(3).spawn(Builder::new(), test).join().unwrap();
}

#[test]
fn fiber_keeps_its_identity_and_thread_locals_on_each_worker() {
    thread_local!(static MOVES: Cell<usize> = const { Cell::new(0) });
    on_three_workers(|| {
        assert_eq!((placement(), worker_count()), (None, 3));
        let tour = || {
            let identity = thread::current().id();
            for index in 0..300 {
                move_to_worker(index).unwrap();
                assert_eq!((placement(), MOVES.replace(index + 1)), (Some(index), index));
                squall_fiber::yield_now();
                assert_eq!((worker(), thread::current().id()), (index % 3, identity));
            }
        };
        Vec::from_iter((0..8).map(|_| spawn(tour))).into_iter().for_each(|it| it.join().unwrap());
    });
}

#[test]
fn idle_workers_steal_no_child_of_a_placed_fiber() {
    on_three_workers(|| {
        move_to_worker(2).unwrap();
        let stay = || {
            (0..20).all(|_| {
                squall_fiber::yield_now();
                (placement(), worker()) == (Some(2), 2)
            })
        };
        let children = Vec::from_iter((0..100).map(|_| spawn(stay)));
        assert!(children.into_iter().all(|child| child.join().unwrap()));
        let elsewhere = Builder::new().worker(1).spawn(worker);
        assert_eq!(elsewhere.join().unwrap(), 1);
    });
}

#[test]
fn move_wakes_the_other_worker_once_and_later_spawns_never() {
    let scheduler = workers(2);
    let fiber = scheduler.spawn(Builder::new().worker(0), || {
        move_to_worker(1).unwrap();
        (0..100).for_each(|_| spawn(squall_fiber::yield_now).join().unwrap());
    });
    fiber.join().unwrap();
    assert_eq!(scheduler.metrics().workers[1].remote_wakeups, 1);
}

#[test]
fn thread_and_fiber_with_shared_thread_locals_cannot_move() {
    assert_eq!((move_to_worker(0), placement()), (Err(MoveError::NoWorker), None));
    let scheduler = workers(2);
    let bound = scheduler.spawn(Builder::new().tls(Tls::Shared).worker(0), || {
        assert_eq!((move_to_worker(1), placement()), (Err(MoveError::BoundToWorker), None));
        assert_eq!((move_to_worker(2), worker()), (Ok(()), 0));
    });
    bound.join().unwrap();
}
