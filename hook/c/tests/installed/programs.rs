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
fn cpp_runtime_treats_fibers_as_threads() {
    let Some(prefix) = compile("language.cpp", LINK) else { return };
    prefix.run("./a.out 1; ./a.out 3");
}

#[test]
fn fatal_errors_abort_with_their_reason() {
    let Some(prefix) = compile("fatal.cpp", LINK) else { return };
    for (way, reason) in
        [("function", "uncaught exception"), ("closure", "the reason"), ("overflow", "overflow")]
    {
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
        let code = guide.split("```").find_map(|it| it.strip_prefix(&format!("{language}\n")));
        std::fs::write(prefix.path().join(format!("hello.{language}")), code.unwrap()).unwrap();
        let script = format!("{compiler} {FLAGS} hello.{language} {LINK}; ./a.out");
        assert_eq!(prefix.run(&script), "hello world\n");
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
    server.kill().unwrap();
    server.wait().unwrap();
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
