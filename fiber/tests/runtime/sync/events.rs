//! Broadcast and watch channels, tickers, joins with a timeout, and `select!` on all of them.

use squall_fiber::sync::broadcast::{self, RecvError as BroadcastError};
use squall_fiber::sync::{RecvError, Ticker, oneshot, select, unbounded, watch};
use squall_fiber::{CancellationToken, Interrupt, group, scope, spawn, with_deadline, yield_now};
use std::time::{Duration, Instant};

const SHORT: Duration = Duration::from_millis(2);
const LONG: Duration = Duration::from_secs(3600);

fn in_thread_and_fiber(test: fn()) {
    test();
    spawn(test).join().unwrap();
}

#[test]
fn broadcast_receivers_get_each_value_in_order_or_count_it_as_lost() {
    const VALUES: u64 = 5000;
    let (sender, receiver) = broadcast::channel(16);
    let receive = |mut receiver: broadcast::Receiver<u64>, selects: bool| {
        let mut next = 0;
        loop {
            let received = match selects {
                true => select! { recv(receiver) -> received => received }.unwrap(),
                false => receiver.recv(),
            };
            match received {
                Ok(value) => assert_eq!(value, std::mem::replace(&mut next, value + 1)),
                Err(BroadcastError::Lagged(lost)) => next += lost,
                Err(error) => {
                    return assert_eq!((error, next), (BroadcastError::Disconnected, VALUES));
                }
            }
        }
    };
    let receivers = [true, false].map(|selects| (receiver.clone(), selects));
    let fibers = receivers.map(|(receiver, selects)| spawn(move || receive(receiver, selects)));
    let thread = std::thread::spawn(move || receive(receiver, true));
    (0..VALUES).for_each(move |value| assert_eq!(sender.send(value), 3));
    fibers.into_iter().for_each(|fiber| fiber.join().unwrap());
    thread.join().unwrap();
}

#[test]
fn broadcast_subscriber_gets_only_later_values() {
    let (sender, receiver) = broadcast::channel(4);
    sender.send(1);
    drop(receiver);
    assert_eq!(sender.send(2), 0);
    let mut late = sender.subscribe();
    assert_eq!(late.try_recv(), Ok(None));
    sender.send(3);
    let fiber = spawn(move || with_deadline(SHORT, || [late.recv(), late.recv()]));
    assert_eq!(fiber.join().unwrap(), [Ok(3), Err(BroadcastError::DeadlineExceeded)]);
}

#[test]
fn watch_gives_the_latest_value_once_and_then_the_disconnection() {
    let (sender, mut receiver) = watch::channel(0);
    assert!(!receiver.has_changed());
    (1..=3).for_each(|value| sender.send(value));
    assert!(receiver.has_changed() && !sender.subscribe().has_changed());
    drop(sender);
    assert_eq!(*select! { recv(receiver) -> value => value }.unwrap().unwrap(), 3);
    assert_eq!(receiver.changed(), Err(RecvError::Disconnected));
    assert_eq!(*receiver.get(), 3);
}

#[test]
fn watch_loses_no_update_and_no_wake_up() {
    let (sender, mut receiver) = watch::channel(0);
    let increment = |value: &u32| {
        yield_now();
        value + 1
    };
    scope(|scope| {
        (0..4).for_each(|_| _ = scope.spawn(|| (0..100).for_each(|_| sender.update(increment))));
        assert_eq!(*receiver.wait_for(|value| *value >= 400).unwrap(), 400);
    });
}

#[test]
fn handle_survives_the_timeout_of_a_join() {
    in_thread_and_fiber(|| {
        let (release, released) = oneshot();
        let fiber = spawn(move || released.recv()).join_timeout(SHORT).unwrap_err();
        release.send(7).unwrap();
        assert_eq!(fiber.join_timeout(LONG).unwrap().unwrap(), Ok(7));

        let stop = CancellationToken::new();
        scope(|scope| {
            let fiber = scope.spawn(|| stop.wait()).join_timeout(SHORT).unwrap_err();
            let joined = group(|group| {
                let member = group.spawn(|| stop.wait()).join_timeout(SHORT).unwrap_err();
                stop.cancel();
                member.join_timeout(LONG).unwrap()
            });
            assert_eq!((joined, fiber.join_timeout(LONG).unwrap().unwrap()), (Ok(()), Ok(())));
        });
    });
}

#[test]
fn select_joins_in_its_arm_and_keeps_the_handle_in_the_others() {
    in_thread_and_fiber(|| {
        for _ in 0..300 {
            let (sender, values) = unbounded();
            let (keep, mut sum) = (sender.clone(), 0);
            let fiber = spawn(move || (1..=3).filter(|value| sender.send(*value).is_ok()).count());
            let count = loop {
                select! {
                    recv(values) -> value => sum += value.unwrap(),
                    join(fiber) -> count => break count.unwrap(),
                }
                .unwrap();
            };
            drop(keep);
            assert_eq!((count, sum + values.iter().sum::<i32>()), (3, 6));
        }
    });
}

#[test]
fn select_waits_for_members_and_sets() {
    let outcome = group(|group| {
        let stop = group.token().child_token();
        let (set, token) = (group.join_set(), stop.clone());
        let member = group.spawn(move || token.wait());
        set.spawn(|| Ok(7));
        let first = select! {
            finished(member) => None,
            join_next(set) -> next => next?,
        }?;
        stop.cancel();
        select! { join(member) -> result => result.map(|()| first) }?
    });
    assert_eq!(outcome, Ok(Some(7)));
}

#[test]
fn select_ticks_on_schedule_until_the_token_is_cancelled() {
    in_thread_and_fiber(|| {
        let (start, stop, mut ticks) = (Instant::now(), CancellationToken::new(), Vec::new());
        let mut ticker = Ticker::starting_at(start, SHORT);
        loop {
            select! {
                cancelled(stop) => break,
                tick(ticker) -> tick => ticks.push(tick),
                timeout(LONG) => stop.cancel(),
            }
            .unwrap();
            assert!(ticks.last() <= Some(&Instant::now()));
            if ticks.len() == 3 {
                stop.cancel();
            }
        }
        assert!(ticks.is_sorted_by(|earlier, later| earlier < later));
        assert!(ticks.iter().all(|tick| (*tick - start).as_nanos() % SHORT.as_nanos() == 0));
        let mut slow = Ticker::new(LONG);
        assert_eq!(select! { tick(slow) -> _ => false, timeout(SHORT) => true }, Ok(true));
    });
}

#[test]
fn ticker_that_is_always_due_is_interrupted() {
    let fiber = spawn(|| {
        let mut ticker = Ticker::starting_at(Instant::now() - SHORT, Duration::from_nanos(1));
        with_deadline(Duration::ZERO, || (ticker.tick(), select! { tick(ticker) -> tick => tick }))
    });
    let expired = Err(Interrupt::DeadlineExceeded);
    assert_eq!(fiber.join().unwrap(), (expired, expired));
}

#[test]
fn select_runs_the_arm_of_the_token_that_interrupts_it() {
    for _ in 0..200 {
        let stop = CancellationToken::new();
        let token = stop.clone();
        let fiber = spawn(move || token.run(|| select! { cancelled(token) => "arm" }));
        yield_now();
        stop.cancel();
        assert_eq!(fiber.join().unwrap(), Ok("arm"));
    }
}
