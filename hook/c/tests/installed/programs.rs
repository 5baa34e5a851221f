//! Compiles and runs `tests/programs/`, the CMake example and the guide's examples.

use crate::prefix::Prefix;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

const FLAGS: &str = "-O2 -D_GNU_SOURCE -Wall -Wextra -Wpedantic -Wno-unused-parameter -Werror";
const LINK: &str = "$(pkg-config --cflags --libs squall)";

/// Builds `./a.out`.
fn compile(file: &str, link: &str) -> Option<Prefix> {
    let (compiler, standard) = if file.ends_with(".c") { ("cc", "c11") } else { ("c++", "c++17") };
    let prefix = Prefix::install(&[compiler])?;
    let source = format!(r#""$CRATE/tests/programs/{file}""#);
    prefix.run(&format!("{compiler} -std={standard} {FLAGS} {source} {link}"));
    Some(prefix)
}

#[test]
fn fibers_wait_in_libc_and_are_interrupted() {
    let Some(prefix) = compile("fibers.c", LINK) else { return };
    prefix.run("./a.out");
}

#[test]
fn channels_deliver_each_value_once() {
    let Some(prefix) = compile("channels.c", LINK) else { return };
    prefix.run("./a.out");
}

#[test]
fn schedulers_run_events_and_timers() {
    let Some(prefix) = compile("schedulers.c", LINK) else { return };
    prefix.run("./a.out");
}

#[test]
fn groups_end_as_one() {
    for file in ["groups.c", "groups.cpp"] {
        let Some(prefix) = compile(file, LINK) else { return };
        prefix.run("./a.out");
    }
}

#[test]
fn fiber_exits_as_a_thread_does() {
    // glibc has one kind of cleanup handler for C, and another for code with exceptions.
    for (file, flag) in [("exits.c", ""), ("exits.c", "-fexceptions"), ("exits.cpp", "")] {
        let Some(prefix) = compile(file, &format!("{flag} {LINK}")) else { return };
        prefix.run("./a.out");
    }
}

/// Each program ends when its message has arrived, or when its wait has ended without one.
#[test]
fn mistakes_get_messages() {
    let Some(prefix) = compile("mistakes.c", LINK) else { return };
    let cases: [(&str, &[&str]); 7] = [
        ("mutexes", &["squall: deadlock", "'left'", "'right'", "lock_both"]),
        ("channel", &["squall: deadlock", "'left'", "waits to receive"]),
        ("spin", &["'left' spins: it is cancelled", "squall_interrupted()", "retry_sleep"]),
        ("signal", &[]),
        ("process", &[]),
        ("event", &[]),
        ("thread", &[]),
    ];
    let prefix = &prefix;
    std::thread::scope(|scope| {
        for (case, words) in cases {
            scope.spawn(move || {
                let output = prefix.run(&format!("SQUALL_WATCHDOG_MS=60000 ./a.out {case}"));
                assert!(words.iter().all(|word| output.contains(word)), "{case}: {output}");
                assert!(!output.contains("call_outermost"), "{case}: {output}");
                assert_eq!(output.is_empty(), words.is_empty(), "{case}: {output}");
            });
        }
    });
}

#[test]
fn old_standards_get_one_error_or_work() {
    let Some(prefix) = Prefix::install(&["cc", "c++"]) else { return };
    let check = |compiler, header| format!("{compiler} -fsyntax-only -Iinclude include/{header}");
    for compiler in ["cc -xc -std=gnu89", "c++ -xc++ -std=c++98", "c++ -xc++ -std=c++14"] {
        prefix.run(&check(compiler, "squall.h"));
        let errors = prefix.run(&format!("! {} 2>&1", check(compiler, "squall.hpp")));
        assert!(errors.contains("include <squall.h>"), "{errors}");
        assert_eq!(errors.matches("error: ").count(), 1, "{errors}");
    }
}

#[test]
fn cpp_runtime_treats_fibers_as_threads() {
    let Some(prefix) = compile("language.cpp", LINK) else { return };
    prefix.run("./a.out 1; ./a.out 3");
}

#[test]
fn fatal_errors_abort_with_their_reason() {
    let Some(prefix) = compile("fatal.cpp", LINK) else { return };
    for (way, reason) in [
        ("function", "uncaught exception"),
        ("closure", "the reason"),
        ("overflow", "stack_bytes in squall_options"),
        ("pool", "pthread_exit"),
    ] {
        let output = prefix.run(&format!("./a.out {way} 2>&1 || kill -l $?"));
        assert!(output.contains(reason) && output.ends_with("ABRT\n"), "{way}: {output}");
    }
}

#[test]
fn library_behind_libc_refuses_to_run_fibers() {
    let Some(prefix) = compile("late_load.c", "-Iinclude") else { return };
    assert!(prefix.run("./a.out 2>&1").contains("libc takes precedence"));
}

#[test]
fn examples_of_the_guide_run() {
    let Some(prefix) = Prefix::install(&["c++"]) else { return };
    let guide = include_str!("../../../../docs/c-interface.md");
    for (language, compiler) in [("c", "cc -std=c99"), ("cpp", "c++ -std=c++20")] {
        let tag = format!("{language}\n");
        let examples = Vec::from_iter(guide.split("```").filter_map(|it| it.strip_prefix(&tag)));
        assert!(!examples.is_empty());
        for code in examples {
            std::fs::write(prefix.path().join(format!("hello.{language}")), code).unwrap();
            let script = format!("{compiler} {FLAGS} hello.{language} {LINK}; ./a.out");
            assert_eq!(prefix.run(&script), "hello world\n");
        }
    }
}

#[test]
fn cmake_examples_run() {
    let Some(prefix) = Prefix::install(&["cmake", "make", "c++"]) else { return };
    prefix.run(
        r#"unset PKG_CONFIG_PATH
        cmake -S "$CRATE/example" -B build -DCMAKE_PREFIX_PATH="$PREFIX"
        cmake --build build"#,
    );
    assert_eq!(prefix.run("build/events"), "scheduled\nslept\ntimer\nread callback\n");

    let program = prefix.path().join("build/echo");
    let mut server = Command::new(program).env_clear().stdout(Stdio::piped()).spawn().unwrap();
    let echoed = echo_in_reverse(server.stdout.take().unwrap(), 100);
    prefix.run(&format!("kill -TERM {}", server.id()));
    assert!(server.wait().unwrap().success());
    assert_eq!(echoed.unwrap(), Vec::from_iter(0..100));
}

/// The last connection is served only if the idle ones before it block no worker.
fn echo_in_reverse(server_output: impl Read, count: u8) -> io::Result<Vec<u8>> {
    let mut address = String::new();
    BufReader::new(server_output).read_line(&mut address)?;
    let clients: io::Result<Vec<_>> =
        (0..count).map(|_| TcpStream::connect(address.trim())).collect();
    let echo = |(mut client, byte): (&TcpStream, u8)| {
        let mut reply = [0];
        client.set_read_timeout(Some(Duration::from_secs(120)))?;
        client.write_all(&[byte])?;
        client.read_exact(&mut reply).map(|()| reply[0])
    };
    clients?.iter().rev().zip(0..).map(echo).collect()
}
