//! A worker whose thread stays in a call of its own continues on another thread.

use squall_fiber::sys::raw_syscall;
use squall_fiber::{Builder, Tls, spawn, with_current};
use squall_iomanager::IoManager;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::thread;
use std::time::Duration;

fn kernel_thread() -> i64 {
    // SAFETY: takes nothing and changes nothing.
    unsafe { raw_syscall(libc::SYS_gettid, [0; 6]) }
}

fn may_block_worker() -> bool {
    squall_fiber::await_watchdog();
    with_current(|current| current.unwrap().prepare_to_block_worker())
}

/// Blocks the worker's thread until the socket has a byte.
fn read_on_worker(socket: &TcpStream) -> u8 {
    let mut byte = 0;
    let arguments = [socket.as_raw_fd().into(), &raw mut byte as i64, 1, 0, 0, 0];
    assert!(may_block_worker());
    // SAFETY: one system call, which fills the live byte.
    with_current(|current| unsafe {
        current.unwrap().block_worker(&mut || while raw_syscall(libc::SYS_read, arguments) < 0 {});
    });
    byte
}

#[test]
fn timers_sockets_and_malloc_work_while_the_previous_thread_is_blocked() {
    let manager = IoManager::new(1, false).unwrap();
    let fiber = manager.spawn(|| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        for round in 1..=5 {
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (mut server, _) = listener.accept().unwrap();
            let blocked_thread = kernel_thread();
            let reader = spawn(move || (&client).write_all(&[read_on_worker(&client)]));
            let mut texts = Vec::new();
            while kernel_thread() == blocked_thread {
                texts.push(texts.len().to_string());
                thread::sleep(Duration::from_millis(1));
            }
            let mut echo = [0];
            server.write_all(&[round]).and_then(|()| server.read_exact(&mut echo)).unwrap();
            assert_eq!(echo, [round]);
            reader.join().unwrap().unwrap();
            // The previous thread ends meanwhile, and frees a cache.
            texts.extend((texts.len()..100_000).map(|index| index.to_string()));
            assert!(texts.iter().enumerate().all(|(index, text)| *text == index.to_string()));
            // SAFETY: the carrier is alive, and signal 0 only checks that.
            let carrier_error =
                with_current(|it| unsafe { libc::pthread_kill(it.unwrap().carrier(), 0) });
            assert_eq!(carrier_error, 0);
        }
    });
    manager.stop();
    assert!(fiber.is_finished());
    fiber.join().unwrap();
}

#[test]
fn fiber_that_relies_on_its_thread_rules_out_a_handoff() {
    let stay = || with_current(|current| current.unwrap().stay_on_worker());
    let bindings: [(Tls, fn()); 2] = [(Tls::Shared, || ()), (Tls::Private, stay)];
    for (tls, bind) in bindings {
        let manager = IoManager::new(1, false).unwrap();
        assert!(manager.spawn(may_block_worker).join().unwrap());
        manager.spawn_with(Builder::new().tls(tls), bind).join().unwrap();
        assert!(!manager.spawn(may_block_worker).join().unwrap());
        manager.stop();
    }
}
