use std::sync::mpsc;
use std::thread;

use super::*;

type Numbers = Bundler<usize, usize>;

/// Returns the requests that wait, and those in flight.
fn counts(bundler: &Numbers) -> (usize, usize) {
    bundler.lane().state.lock().gate.counts()
}

fn wait_until(holds: impl Fn() -> bool) {
    while !holds() {
        thread::yield_now();
    }
}

fn pretend_bundle(bundler: &Numbers, requests: usize) {
    let gate = &mut bundler.lane().state.lock().gate;
    (0..requests).for_each(|_| gate.add_waiting());
    gate.begin_bundle(requests);
}

/// Runs `count` requests that can only leave together, and returns their results.
fn behind_a_large_bundle(
    count: usize,
    bytes: usize,
    in_flight: usize,
    run: impl Fn(Vec<usize>) -> Vec<usize> + Sync,
) -> Vec<thread::Result<Option<usize>>> {
    let bundler = &Numbers::default();
    pretend_bundle(bundler, in_flight);
    thread::scope(|scope| {
        let run = &run;
        let tasks: Vec<_> = (0..count)
            .map(|number| scope.spawn(move || bundler.execute(number, bytes, run)))
            .collect();
        tasks.into_iter().map(|task| task.join()).collect()
    })
}

fn doubled(numbers: Vec<usize>) -> Vec<usize> {
    numbers.into_iter().map(|number| 2 * number).collect()
}

fn sizes(numbers: Vec<usize>) -> Vec<usize> {
    vec![numbers.len(); numbers.len()]
}

/// Runs `test` where no other task of it runs until it waits.
fn on_one_worker(test: impl FnOnce() + Send + 'static) {
    let placed = || squall_fiber::move_to_worker(0).map(|()| test());
    squall_hook::spawn(placed).join().unwrap().unwrap();
}

#[test]
fn each_task_gets_its_own_result() {
    let waves = SharedWaves::default();
    let bundlers = &[None, Some(&waves), Some(&waves)].map(|waves| Numbers::new(waves.cloned()));
    thread::scope(|scope| {
        for task in 0..8 {
            scope.spawn(move || {
                for number in (task..4000).step_by(8) {
                    let (bundler, bytes) = (&bundlers[number % 3], number * 4);
                    let result = match task % 2 {
                        0 => bundler.execute(number, bytes, doubled),
                        _ => bundler.join(number, bytes, || doubled).wait(),
                    };
                    assert_eq!(result, Some(2 * number));
                }
            });
        }
    });
    assert_eq!(bundlers.each_ref().map(counts), [(0, 0); 3]);
    assert_eq!(waves.own().counts(), (0, 0));
}

#[test]
fn a_bundle_leaves_when_it_is_worthwhile_or_full() {
    let full = FULL_BYTES / REQUEST_BYTES_MAX;
    for (count, bytes, in_flight) in [(5, 1, 10), (full, REQUEST_BYTES_MAX, 1000)] {
        for size in behind_a_large_bundle(count, bytes, in_flight, sizes) {
            assert_eq!(size.unwrap(), Some(count));
        }
    }
}

#[test]
fn the_end_of_a_bundle_releases_the_next() {
    let bundler = &Numbers::default();
    let (finish, finished) = mpsc::channel();
    // With the first request, these are too many for the second to leave alone.
    pretend_bundle(bundler, 3);
    thread::scope(|scope| {
        scope.spawn(move || bundler.execute(1, 1, |_| vec![finished.recv().unwrap()]));
        wait_until(|| counts(bundler) == (0, 4));
        let second = scope.spawn(|| bundler.execute(2, 1, doubled));
        wait_until(|| counts(bundler) == (1, 4));
        finish.send(0).unwrap();
        assert_eq!(second.join().unwrap(), Some(4));
    });
}

#[test]
fn a_panic_ends_the_waits_of_the_others() {
    let results = behind_a_large_bundle(3, 1, 6, |_| panic!("on purpose"));
    assert_eq!(results.iter().filter(|result| matches!(result, Ok(None))).count(), 2);
}

#[test]
fn each_worker_has_its_own_bundles() {
    on_one_worker(|| {
        let bundler = Numbers::default();
        pretend_bundle(&bundler, 1000);
        squall_fiber::move_to_worker(1).unwrap();
        assert_eq!(bundler.execute(1, 1, doubled), Some(2));
    });
}

#[test]
fn stuck_partition_does_not_hold_up_another() {
    on_one_worker(|| {
        let waves = SharedWaves::default();
        let [stuck, healthy] = [(); 2].map(|()| Numbers::new(Some(waves.clone())));
        let (release, released) = pending_event();
        let join = |number| {
            let release = release.clone();
            stuck.join(number, 1, || move |all| release.wait().map(|()| doubled(all)).unwrap())
        };
        let tickets = Vec::from_iter((0..100).map(join));
        wait_until(|| waves.own().counts() == (0, 100));
        assert_eq!(healthy.execute(1, 1, doubled), Some(2));
        assert_eq!(waves.own().counts(), (0, 0), "the next request does not wait at all");
        drop(released);
        assert!(tickets.into_iter().map(Ticket::wait).eq((0..100).map(|it| Some(2 * it))));
        assert_eq!(waves.own().counts(), (0, 0));
    });
}

#[test]
fn small_bundle_leaves_in_the_wave_of_a_large_one() {
    on_one_worker(|| {
        let waves = SharedWaves::default();
        let [large, small] = [(); 2].map(|()| Numbers::new(Some(waves.clone())));
        let seen = waves.clone();
        let in_flight = move |_| vec![seen.own().counts().1];
        let slow = |all| {
            squall_fiber::yield_now();
            sizes(all)
        };
        let first = Vec::from_iter((0..100).map(|number| large.join(number, 1, || slow)));
        let second = small.join(0, 1, || in_flight);
        assert_eq!(second.wait(), Some(101));
        assert!(first.into_iter().all(|ticket| ticket.wait() == Some(100)));
    });
}
