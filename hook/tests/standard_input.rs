//! Waits for the standard streams do not block the worker. Each test runs in a child.

use squall_hook as _;
use squall_iomanager::IoManager;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{FromRawFd, OwnedFd};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

#[path = "common/without_spare_threads.rs"]
mod without_spare_threads;

const IS_CHILD: &str = "SQUALL_READS_STANDARD_INPUT";

fn start(test: &str, input: Stdio) -> Child {
    Command::new(std::env::current_exe().expect("this program"))
        .args(["--nocapture", "--test-threads=1", test])
        .env(IS_CHILD, "1")
        .stdin(input)
        .stdout(Stdio::piped())
        .spawn()
        .expect("this program starts")
}

fn one_worker() -> IoManager {
    std::thread::spawn(|| {
        // If the worker hangs, the other side reads the end instead of waiting for ever.
        std::thread::sleep(Duration::from_secs(20));
        std::process::exit(1);
    });
    IoManager::new(1, false).expect("a worker")
}

fn child() {
    let manager = one_worker();
    let reader = manager.spawn(|| {
        let mut line = String::new();
        std::io::stdin().read_line(&mut line).expect("standard input is open");
        println!("\nread {line}");
    });
    manager.spawn(|| println!("\nmeanwhile"));
    reader.join().expect("the reader ends");
    manager.stop();
}

#[test]
fn a_fiber_that_reads_standard_input_waits_without_its_worker() {
    if std::env::var_os(IS_CHILD).is_some() {
        return child();
    }
    let mut child = start("a_fiber_that_reads", Stdio::piped());
    let mut lines =
        BufReader::new(child.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    assert!(lines.any(|line| line == "meanwhile"), "the worker waits for standard input");
    child.stdin.take().expect("a pipe").write_all(b"a line\n").expect("the child reads");
    assert!(lines.any(|line| line == "read a line"));
    assert!(child.wait().expect("a child").success());
}

#[test]
fn inherited_listener_and_stalled_output_leave_the_worker_free() {
    const OUTPUT_BYTES: usize = 1 << 20;
    if std::env::var_os(IS_CHILD).is_some() {
        let manager = one_worker();
        // SAFETY: nothing else uses standard input.
        let listener = unsafe { TcpListener::from_raw_fd(libc::STDIN_FILENO) };
        let address = listener.local_addr().unwrap();
        manager.spawn(|| println!("{}", "x".repeat(OUTPUT_BYTES)));
        manager.spawn(move || {
            let (mut one, mut other) = (listener.accept().unwrap().0, listener.accept().unwrap().0);
            one.write_all(b"!").and(other.write_all(b"!")).unwrap();
        });
        manager.spawn(move || TcpStream::connect(address).unwrap().read(&mut [0]).unwrap());
        return manager.stop();
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let child = start("inherited_listener", OwnedFd::from(listener).into());
    assert_eq!(client.read(&mut [0]).ok(), Some(1), "the worker is blocked");
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success() && output.stdout.len() > OUTPUT_BYTES);
}
