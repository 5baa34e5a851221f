//! One global subscriber, with a filter on its layer, collects the lines of all tests.

use squall_fiber::sync::Barrier;
use squall_fiber::{GroupBuilder, spawn};
use std::io;
use std::sync::{Arc, Mutex, Once};
use tracing::{debug_span, info, info_span};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::FmtSpan;
use tracing_subscriber::prelude::*;

static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct Log;

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A writer may suspend, also with pooled thread-locals.
        squall_fiber::yield_now();
        LOG.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn init() {
    static INIT: Once = Once::new();
    INIT.call_once(|| {
        let lines = tracing_subscriber::fmt::layer().with_writer(|| Log).with_target(false);
        let lines = lines.with_ansi(false).with_span_events(FmtSpan::CLOSE);
        // This layer enables the spans that the other one hides.
        let all = tracing_subscriber::fmt::layer().with_writer(io::sink);
        let layers = tracing_subscriber::registry().with(lines.with_filter(LevelFilter::INFO));
        squall_tracing::ForFibers::new(layers.with(all)).init();
    });
}

fn count_lines(words: &[&str]) -> usize {
    let log = String::from_utf8(LOG.lock().unwrap().clone()).unwrap();
    log.lines().filter(|line| words.iter().all(|word| line.contains(word))).count()
}

#[test]
fn ten_thousand_live_fibers_open_and_close_spans() {
    const FIBERS: usize = 10_000;
    init();
    let barrier = Arc::new(Barrier::new(FIBERS));
    let serve = move |number| {
        let _connection = info_span!("connection", number).entered();
        info_span!("request").in_scope(|| debug_span!("hidden").in_scope(|| info!("served")));
        barrier.wait().unwrap();
    };
    let fibers = Vec::from_iter((0..FIBERS).map(|number| {
        let serve = serve.clone();
        spawn(move || serve(number))
    }));
    fibers.into_iter().for_each(|fiber| fiber.join().unwrap());
    assert_eq!(count_lines(&["connection{number=", "}:request: served"]), FIBERS);
    assert_eq!(count_lines(&["connection{number=", "}: close"]), FIBERS);
    assert_eq!(count_lines(&["hidden"]), 0);
}

#[test]
fn children_run_in_the_span_of_their_spawn_and_keep_it_open() {
    init();
    let (release, released) = squall_fiber::sync::oneshot::<()>();
    let late = info_span!("parent").in_scope(|| {
        squall_tracing::without_span(|| spawn(|| info!("orphan"))).join().unwrap();
        spawn(move || released.recv().map_or_else(|_| info!("late child"), drop))
    });
    assert_eq!(count_lines(&["parent: close"]), 0);
    drop(release);
    late.join().unwrap();
    assert_eq!(count_lines(&["INFO orphan"]), 1);
    assert_eq!([count_lines(&["parent: late child"]), count_lines(&["parent: close"])], [1, 1]);

    // The member that ends starts the queued one.
    let queue = GroupBuilder::new().limit(1).run(|group| {
        group.spawn(|| {
            info_span!("inner").in_scope(|| {
                group.spawn(|| {
                    info!("queued");
                    Ok(())
                })
            });
            Ok::<_, ()>(())
        });
        Ok(())
    });
    assert_eq!((queue, count_lines(&["inner: queued"])), (Ok(()), 1));
}

#[test]
fn panic_in_a_spans_field_leaves_the_fiber_its_thread_locals() {
    struct Broken;
    impl std::fmt::Debug for Broken {
        fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            panic!("on purpose")
        }
    }
    init();
    let test = || {
        let id = std::thread::current().id();
        assert!(std::panic::catch_unwind(|| info_span!("broken", field = ?Broken)).is_err());
        assert_eq!((std::thread::current().id(), std::thread::panicking()), (id, false));
    };
    spawn(test).join().unwrap();
}
