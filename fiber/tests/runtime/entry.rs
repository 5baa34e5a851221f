//! What `main` returns, and the handles of `thread`.

use squall_fiber::thread::{self, Builder};
use std::error::Error;
use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

#[derive(Debug, thiserror::Error)]
#[error("not sendable: {count}")]
struct Local {
    count: Rc<u8>,
    source: std::num::ParseIntError,
}

#[test]
fn boxed_error_keeps_its_texts_and_an_io_error_its_type() {
    fn local() -> Local {
        Local { count: Rc::new(7), source: "x".parse::<u8>().unwrap_err() }
    }
    fn run(fails: bool) -> Result<u8, Box<dyn Error>> {
        squall_fiber::main(|| {
            let number = "7".parse()?;
            if fails { Err(local().into()) } else { Ok(number) }
        })
    }
    assert_eq!(run(false).unwrap(), 7);
    let error = run(true).unwrap_err();
    assert_eq!(
        (error.to_string(), format!("{error:?}")),
        (local().to_string(), format!("{:?}", local()))
    );
    assert_eq!(error.source().unwrap().to_string(), local().source.to_string());
    let read = || -> Result<_, Box<dyn Error>> { Ok(std::fs::read("/no/such/file")?) };
    let error = squall_fiber::test(read).unwrap_err().downcast::<io::Error>().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
}

#[test]
fn main_still_takes_its_type_and_any_sendable_result() {
    fn generic<T: Send>(value: T) -> T {
        squall_fiber::main(|| value)
    }
    assert_eq!(squall_fiber::main::<u8>(|| 7), generic(7));
    let sendable = || -> Result<(), Box<dyn Error + Send + Sync>> { Err("no".into()) };
    assert!(squall_fiber::main(sendable).is_err());
    assert!(std::panic::catch_unwind(|| squall_fiber::main(|| panic!("on purpose"))).is_err());
}

#[test]
fn handle_has_the_fibers_thread_and_both_ways_unpark_it() {
    let own_id = || std::thread::current().id();
    let ended = thread::spawn(own_id);
    let id = ended.thread().id();
    assert_eq!(ended.join().unwrap(), id);
    for uses_fiber in [false, true] {
        let is_done = AtomicBool::new(false);
        let wait = || {
            while !is_done.load(SeqCst) {
                std::thread::park();
            }
        };
        thread::scope(|scope| {
            let named = Builder::new().name("named".into()).spawn_scoped(scope, wait).unwrap();
            assert_eq!(named.thread().name(), Some("named"));
            let handles = [named, scope.spawn(wait)];
            is_done.store(true, SeqCst);
            for handle in handles {
                if uses_fiber { handle.fiber().unpark() } else { handle.thread().unpark() }
            }
        });
    }
}

#[test]
#[should_panic = "only a fiber that `squall::thread` has spawned"]
fn other_handles_have_no_thread() {
    squall_fiber::spawn(|| ()).thread();
}

#[test]
#[should_panic = "it compiles"]
fn main_takes_a_body_that_never_returns() {
    squall_fiber::main(|| panic!("it compiles"))
}

#[test]
fn main_and_test_take_the_released_forms() {
    fn generic<T: Send>(f: impl FnOnce() -> T + Send) -> T {
        squall_fiber::test(|| squall_fiber::main(f))
    }
    assert_eq!((generic(|| 1), squall_fiber::main::<u8>(|| 2)), (1, 2));
    assert_eq!(squall_fiber::test::<Result<u8, String>>(|| Ok(3)), Ok(3));
}
