//! A read of standard input does not block the worker. Runs in a child whose input is a pipe.

use squall_hook as _;
use squall_iomanager::IoManager;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

const IS_CHILD: &str = "SQUALL_READS_STANDARD_INPUT";

fn child() {
    std::thread::spawn(|| {
        // If the worker hangs, the other side reads the end instead of waiting for ever.
        std::thread::sleep(Duration::from_secs(20));
        std::process::exit(1);
    });
    let manager = IoManager::new(1, false).expect("a worker");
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
    let mut child = Command::new(std::env::current_exe().expect("this program"))
        .args(["--nocapture", "--test-threads=1"])
        .env(IS_CHILD, "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("this program starts");
    let mut lines =
        BufReader::new(child.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    assert!(lines.any(|line| line == "meanwhile"), "the worker waits for standard input");
    child.stdin.take().expect("a pipe").write_all(b"a line\n").expect("the child reads");
    assert!(lines.any(|line| line == "read a line"));
    assert!(child.wait().expect("a child").success());
}
