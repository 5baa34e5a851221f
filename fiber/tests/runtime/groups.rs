//! Groups and cancellation tokens, without I/O. A cancellation that is lost makes a test hang.

use super::workers;
use squall_fiber::sync::{WaitError, oneshot, unbounded};
use squall_fiber::{
    Builder, CancellationToken, Group, GroupBuilder, Interrupt, check_interrupt, deadline,
    first_ok, group, is_cancelled, scope, shield, sleep, spawn, try_sleep, with_deadline,
    with_deadline_at, yield_now,
};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

const SHORT: Duration = Duration::from_millis(2);

fn forever() -> Result<(), Interrupt> {
    try_sleep(Duration::MAX)
}

fn fail(text: &str) -> io::Result<()> {
    Err(io::Error::other(text))
}

/// Runs `test` in a plain thread, then in fibers with one and with three workers.
fn everywhere(test: fn()) {
    test();
    for threads in [1, 3] {
        workers(threads).spawn(Builder::new(), test).join().unwrap();
    }
}

fn in_fiber(test: fn()) {
    spawn(test).join().unwrap();
}

#[test]
fn members_borrow_and_return_values() {
    everywhere(|| {
        let (mut numbers, word) = ([1, 2, 3], "four");
        let length = group(|group| {
            for number in &mut numbers {
                group.spawn(move || {
                    *number *= 2;
                    Ok(())
                });
            }
            group.spawn(|| Ok(word.len())).join()
        });
        assert_eq!((numbers, length), ([2, 4, 6], Ok(4)));
    });
}

#[test]
fn first_error_cancels_members_and_body_but_not_the_owner() {
    everywhere(|| {
        let cancelled = AtomicUsize::new(0);
        let wait = || forever().inspect_err(|_| _ = cancelled.fetch_add(1, SeqCst));
        let outcome = group(|group| {
            (0..50).for_each(|_| _ = group.spawn(|| Ok(wait()?)));
            group.spawn(|| fail("first"));
            Ok(wait()?)
        });
        assert_eq!(outcome.unwrap_err().to_string(), "first");
        assert_eq!(cancelled.load(SeqCst), 51);
        assert!(!is_cancelled());
        assert_eq!(try_sleep(SHORT), Ok(()));
    });
}

#[test]
fn joining_a_failed_member_does_not_hide_its_error() {
    everywhere(|| {
        for _ in 0..200 {
            let outcome = group(|group| Ok(group.spawn(|| fail("cause")).join()?));
            assert_eq!(outcome.unwrap_err().to_string(), "cause");
        }
    });
}

#[test]
fn error_of_the_body_cancels_the_members() {
    everywhere(|| {
        let outcome = group(|group| {
            group.spawn(|| Ok(forever()?));
            fail("body")
        });
        assert_eq!(outcome.unwrap_err().to_string(), "body");
    });
}

#[test]
fn panic_cancels_the_others_and_keeps_its_payload() {
    everywhere(|| {
        for in_body in [false, true] {
            let panic = || -> Result<(), Interrupt> { std::panic::resume_unwind(Box::new(7u8)) };
            let outcome = catch_unwind(AssertUnwindSafe(|| {
                group(|group| {
                    group.spawn(forever);
                    if in_body {
                        panic()?;
                    }
                    group.spawn(panic);
                    forever()
                })
            }));
            assert_eq!(outcome.unwrap_err().downcast_ref(), Some(&7u8));
            assert_eq!(check_interrupt(), Ok(()));
        }
    });
}

/// Waits in a plain scope, in a group, in a member of a group.
fn descendants() -> Result<(), Interrupt> {
    let in_scope = || scope(|scope| scope.spawn(forever).join().unwrap());
    group(|outer| {
        outer.spawn(|| {
            group(|inner| {
                inner.spawn(in_scope);
                Ok(())
            })
        });
        Ok(())
    })
}

#[test]
fn cancellation_of_the_owner_reaches_all_descendants() {
    for turns in 0..200 {
        let owner = spawn(|| (descendants(), is_cancelled()));
        (0..turns).for_each(|_| yield_now());
        owner.cancel();
        assert_eq!(owner.join().unwrap(), (Err(Interrupt::Cancelled), true));
    }
}

#[test]
fn deadline_of_the_owner_reaches_all_descendants() {
    in_fiber(|| {
        assert_eq!(with_deadline(SHORT, descendants), Err(Interrupt::DeadlineExceeded));
        let end = Instant::now() + Duration::from_secs(3600);
        let seen = with_deadline_at(end, || group(|group| group.spawn(|| Ok(deadline())).join()));
        assert_eq!((seen, deadline()), (Ok(Some(end)), None));
    });
    let from_thread = GroupBuilder::new().timeout(SHORT).run(|_| descendants());
    assert_eq!(from_thread, Err(Interrupt::DeadlineExceeded));
}

#[test]
fn plain_scope_outside_a_group_and_detached_fibers_inherit_nothing() {
    in_fiber(|| {
        let detached = group(|group| {
            group.cancel();
            spawn(|| try_sleep(SHORT)).join().unwrap()
        });
        assert_eq!(detached, Ok(()));
        squall_fiber::current().unwrap().cancel();
        assert_eq!(scope(|scope| scope.spawn(|| try_sleep(SHORT)).join().unwrap()), Ok(()));
    });
}

#[test]
fn shield_hides_outer_cancellation_from_a_group_but_not_its_own() {
    in_fiber(|| {
        let outcome = group(|_| {
            squall_fiber::current().unwrap().cancel();
            shield(|| {
                assert_eq!(group(|group| group.spawn(|| try_sleep(SHORT)).join()), Ok(()));
                let failed = group(|group| {
                    group.spawn(|| fail("inner"));
                    Ok(forever()?)
                });
                assert_eq!(failed.unwrap_err().to_string(), "inner");
                assert_eq!(try_sleep(SHORT), Ok(()));
            });
            forever()
        });
        assert_eq!(outcome, Err(Interrupt::Cancelled));
    });
}

#[test]
fn explicit_cancel_returns_the_value_of_the_body_and_starts_no_member() {
    everywhere(|| {
        let outcome = group(|group| {
            group.spawn(forever);
            group.cancel();
            let late = group.spawn(|| -> Result<(), _> { panic!("it has started") });
            Ok(late.join())
        });
        assert_eq!(outcome, Ok(Err(Interrupt::Cancelled)));
    });
}

#[test]
fn limit_holds_while_members_spawn_members() {
    #[derive(Default)]
    struct Counts([AtomicUsize; 3]);
    fn tree<'scope>(group: &'scope Group<'scope, '_, ()>, counts: &'scope Counts, depth: u32) {
        group.spawn(move || {
            let [running, most, total] = &counts.0;
            most.fetch_max(running.fetch_add(1, SeqCst) + 1, SeqCst);
            total.fetch_add(1, SeqCst);
            (0..2).filter(|_| depth > 0).for_each(|_| tree(group, counts, depth - 1));
            sleep(SHORT);
            running.fetch_sub(1, SeqCst);
            Ok(())
        });
    }
    everywhere(|| {
        let counts = Counts::default();
        let outcome = GroupBuilder::new().limit(3).run(|group| {
            (0..5).for_each(|_| tree(group, &counts, 2));
            Ok(())
        });
        let [_, most, total] = counts.0.map(AtomicUsize::into_inner);
        assert_eq!((outcome, total), (Ok(()), 35));
        assert!((1..=3).contains(&most), "{most}");
    });
}

#[test]
fn failure_at_the_limit_drops_queued_members_and_frees_the_body() {
    everywhere(|| {
        let held = Arc::new(());
        let outcome = GroupBuilder::new().limit(1).run(|group| {
            group.spawn(|| {
                for _ in 0..10_000 {
                    let held = Arc::clone(&held);
                    group.spawn(move || -> io::Result<()> { panic!("{held:?} has started") });
                }
                assert!(group.try_spawn(|| Ok(())).is_err());
                fail("full")
            });
            group.spawn(|| -> io::Result<()> { panic!("it has started") });
            Ok(())
        });
        assert_eq!(outcome.unwrap_err().to_string(), "full");
        assert_eq!(Arc::strong_count(&held), 1);
    });
}

#[test]
fn token_ends_the_wait_at_the_limit_and_leaves_the_members() {
    everywhere(|| {
        let outcome = GroupBuilder::new().limit(1).run(|group| {
            let stop = CancellationToken::new();
            stop.cancel();
            stop.run(|| (0..2).for_each(|_| _ = group.spawn(forever)));
            assert_eq!(group.wait_timeout(SHORT), Err(WaitError::TimedOut));
            group.cancel();
            Ok(shield(|| group.wait_timeout(Duration::MAX)))
        });
        assert_eq!(outcome, Ok(Ok(())));
    });
}

#[test]
fn values_without_a_handle_are_dropped_while_the_group_runs() {
    let value = Arc::new(());
    let outcome = group(|group| {
        (0..100).for_each(|_| _ = group.spawn(|| Ok::<_, ()>(Arc::clone(&value))));
        while group.running() > 0 {
            yield_now();
        }
        Ok(Arc::strong_count(&value))
    });
    assert_eq!(outcome, Ok(1));
}

#[test]
fn join_set_gives_values_as_they_finish() {
    everywhere(|| {
        let outcome = group(|group| {
            let (set, (release, released)) = (group.join_set(), oneshot());
            set.spawn(move || Ok(released.recv().unwrap()));
            set.spawn(|| Ok("fast"));
            assert_eq!(set.join_next()?, Some("fast"));
            assert_eq!(set.join_next_timeout(SHORT), Err(WaitError::TimedOut));
            release.send("slow").unwrap();
            set.join_all()
        });
        assert_eq!(outcome, Ok(vec!["slow"]));
    });
}

#[test]
fn join_set_with_a_failed_member_does_not_look_complete() {
    let outcome = group(|group| {
        let set = group.join_set();
        set.spawn(|| fail("missing"));
        assert_eq!(shield(|| set.join_next()), Err(Interrupt::Cancelled));
        Ok(())
    });
    assert_eq!(outcome.unwrap_err().to_string(), "missing");
}

#[test]
fn first_success_cancels_the_other_attempts() {
    everywhere(|| {
        let attempt = |n: u8| -> io::Result<u8> {
            match n {
                0 => fail("refused").map(|()| n),
                1 => Ok(forever().map(|()| n)?),
                _ => Ok(try_sleep(SHORT).map(|()| n)?),
            }
        };
        assert_eq!(first_ok((0..3).map(|n| move || attempt(n))).unwrap(), 2);
        let all = first_ok([0, 0].map(|n| move || attempt(n))).unwrap_err();
        assert_eq!(all.to_string(), "all 2 attempts failed, the first: refused");
        assert!(first_ok((0..0).map(|n| move || attempt(n))).unwrap_err().into_errors().is_empty());
    });
}

#[test]
fn token_cancels_its_descendants_only() {
    let parent = CancellationToken::new();
    let (child, sibling) = (parent.child_token(), parent.child_token());
    let grandchild = sibling.child_token().child_token();
    child.cancel();
    assert_eq!(grandchild.wait_timeout(SHORT), Err(WaitError::TimedOut));
    let waiter = spawn(move || grandchild.wait());
    assert!(!parent.is_cancelled());
    parent.cancel();
    assert_eq!(waiter.join().unwrap(), Ok(()));
    assert_eq!(parent.child_token().wait(), Ok(()));
}

#[test]
fn token_from_a_thread_cancels_a_region_and_nothing_after_it() {
    let (tokens, to_cancel) = unbounded::<CancellationToken>();
    let fiber = spawn(move || {
        let (_sender, empty) = unbounded::<()>();
        for _ in 0..1000 {
            let token = CancellationToken::new();
            tokens.send(token.clone()).unwrap();
            assert!(token.run(|| empty.recv()).is_err());
            assert_eq!(try_sleep(Duration::from_micros(1)), Ok(()));
        }
    });
    to_cancel.iter().for_each(|token| token.cancel());
    fiber.join().unwrap();
}

#[test]
fn token_cancels_a_group_and_the_group_leaves_the_token() {
    everywhere(|| {
        let stop = CancellationToken::new();
        let builder = GroupBuilder::new().token(&stop);
        assert!(builder.clone().run(|_| fail("own")).is_err());
        assert!(!stop.is_cancelled());
        let ended = builder.clone().run(|group| Ok::<_, ()>(group.token().clone()));
        assert!(ended.unwrap().is_cancelled());
        let outcome = builder.run(|group| {
            group.spawn(descendants);
            stop.cancel();
            Ok(())
        });
        assert_eq!(outcome, Err(Interrupt::Cancelled));
    });
}

#[test]
fn interrupt_converts_to_the_error_of_a_hooked_call() {
    assert_eq!(io::Error::from(Interrupt::Cancelled).raw_os_error(), Some(libc::ECANCELED));
    assert_eq!(io::Error::from(Interrupt::DeadlineExceeded).kind(), io::ErrorKind::TimedOut);
}

#[test]
fn supervised_members_fail_alone_and_stop_together() {
    everywhere(|| {
        let errors = AtomicUsize::new(0);
        let count = |_: io::Error| _ = errors.fetch_add(1, SeqCst);
        let outcome = GroupBuilder::new().limit(2).supervise(count, |group| {
            let survivor = group.spawn(|| Ok(forever()?));
            assert_eq!(group.spawn(|| fail("alone")).join(), Err(Interrupt::Cancelled));
            let panicked = group.spawn(|| -> io::Result<()> { panic!("on purpose") });
            assert_eq!(panicked.join(), Err(Interrupt::Cancelled));
            assert_eq!(group.spawn(|| Ok(7)).join(), Ok(7));
            assert!(!survivor.is_finished());
            fail("the body")
        });
        assert_eq!((outcome.unwrap_err().to_string(), errors.into_inner()), ("the body".into(), 1));
    });
}
