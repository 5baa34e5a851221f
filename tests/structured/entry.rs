//! `squall::main` and `squall::test`. Some tests run others of this file in a new process.

use std::process::Command;
use std::time::Duration;

/// Set in the new process.
const CHILD: &str = "SQUALL_TEST_CHILD";

/// Returns the exit code, stdout and stderr of one test.
fn run(test: &str, options: &[&str]) -> (Option<i32>, String, String) {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.env(CHILD, "1").env("RUST_BACKTRACE", "0").env_remove("RUST_TEST_NOCAPTURE");
    let output = command.args(["--exact", test]).args(options).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

fn is_child() -> bool {
    std::env::var_os(CHILD).is_some()
}

#[test]
fn main_has_deadlines_a_large_stack_and_the_name_of_the_thread() {
    let name = std::thread::current().name().map(str::to_owned);
    squall::main(|| {
        assert_eq!(std::thread::current().name(), name.as_deref());
        std::hint::black_box(&mut [0u8; 2 << 20]);
        squall::with_deadline(Duration::ZERO, || std::thread::sleep(Duration::from_secs(3600)));
    });
}

#[test]
#[should_panic = "its own message"]
fn test_passes_on_the_panic() {
    squall::test(|| panic!("its own message"));
}

#[test]
fn output_of_all_fibers_is_captured() {
    const NAME: &str = "entry::output_of_all_fibers_is_captured";
    if is_child() {
        return squall::test(|| {
            println!("from the body");
            squall::spawn(|| eprintln!("from a fiber")).join().unwrap();
            print!("from the end");
        });
    }
    let (code, stdout, stderr) = run(NAME, &[]);
    assert_eq!((code, stdout.contains("from"), &*stderr), (Some(0), false, ""), "{stdout}");
    let (_, stdout, _) = run(NAME, &["--show-output"]);
    assert!(stdout.contains("from the body\nfrom a fiber\nfrom the end"), "{stdout}");
    let (_, stdout, stderr) = run(NAME, &["--nocapture"]);
    assert!(stdout.contains("from the body\nfrom the end"), "{stdout}");
    assert_eq!(stderr, "from a fiber\n");
}

#[test]
fn failure_is_reported_once_with_its_test() {
    if is_child() {
        return squall::test(|| assert_eq!(1 + 1, 3, "a wrong sum"));
    }
    let (code, stdout, stderr) = run("entry::failure_is_reported_once_with_its_test", &[]);
    assert_eq!((code, stdout.matches("a wrong sum").count()), (Some(101), 1), "{stdout}{stderr}");
}

#[test]
fn many_cancelled_regions_are_no_retry_loop() {
    if is_child() {
        return squall::main(|| {
            let token = squall::CancellationToken::new();
            token.cancel();
            for turn in 0..1100 {
                token.run(|| squall::sleep(Duration::MAX));
                if turn == 0 {
                    squall::sleep(Duration::from_millis(250));
                }
            }
        });
    }
    let (code, _, stderr) = run("entry::many_cancelled_regions_are_no_retry_loop", &[]);
    assert!(code == Some(0) && !stderr.contains("spins"), "{stderr}");
}

#[test]
fn deadline_in_a_plain_thread_warns_once() {
    if is_child() {
        return (0..3).for_each(|_| squall::with_deadline(Duration::ZERO, || ()));
    }
    let (_, _, stderr) = run("entry::deadline_in_a_plain_thread_warns_once", &[]);
    let warning = "with_deadline at tests/structured/entry.rs";
    assert_eq!(stderr.matches(warning).count(), 1, "{stderr}");
}
