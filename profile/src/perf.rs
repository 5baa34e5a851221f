//! Samples with Linux `perf`, which sees all threads and, if permitted, the kernel.

use crate::inlined::{self, LIBRARY_MARK};
use inferno::collapse::Collapse;
use inferno::collapse::perf::{Folder, Options};
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

/// Returns why perf cannot record on this machine, or `None` if it can.
pub fn objection() -> Option<String> {
    let Ok(folder) = tempfile::tempdir() else {
        return Some("there is no temporary folder".into());
    };
    let tried = record(&folder.path().join("perf.data"), 99).args(["--", "true"]).output();
    match tried {
        Ok(output) if output.status.success() => None,
        Ok(output) => {
            let said = String::from_utf8_lossy(&output.stderr);
            let first =
                said.lines().map(str::trim).find(|line| !line.is_empty()).unwrap_or("it failed");
            Some(format!("perf may not observe here: {first}"))
        }
        Err(error) => Some(format!("perf cannot be run: {error}")),
    }
}

/// Returns a `perf record` command. The caller adds the program or process to record.
pub fn record(data: &Path, rate_hz: u32) -> Command {
    let mut command = Command::new("perf");
    command.args([
        "record",
        "--quiet",
        "--call-graph",
        "fp",
        "--freq",
        &rate_hz.to_string(),
        "--output",
    ]);
    command.arg(data).stdin(Stdio::null());
    command
}

/// Folds a recording. Omits the runtime's frames between a fiber's root and the spawned function.
///
/// # Errors
/// `perf script` fails, or its output cannot be parsed.
pub fn fold(data: &Path) -> io::Result<String> {
    let script = Command::new("perf")
        // Without the period field, each sample has weight 1.
        .args([
            "script",
            "--no-inline",
            "--fields",
            "comm,pid,tid,time,event,ip,sym,dso",
            "--input",
        ])
        .arg(data)
        .stderr(Stdio::null())
        .output()?;
    if !script.status.success() {
        return Err(io::Error::other("`perf script` failed"));
    }
    let mut folded = Vec::new();
    let mut options = Options::default();
    options.annotate_kernel = true;
    let script = inlined::expand(&String::from_utf8_lossy(&script.stdout));
    Folder::from(options).collapse(script.as_bytes(), &mut folded)?;
    Ok(String::from_utf8_lossy(&folded).lines().map(|line| tidy(line) + "\n").collect())
}

/// Removes hashes, startup frames and repeated unknown frames from a folded stack.
fn tidy(line: &str) -> String {
    let Some((stack, count)) = line.rsplit_once(' ') else { return line.to_owned() };
    let mut kept: Vec<&str> = Vec::new();
    let mut above_root = false;
    for name in stack.split(';').map(without_hash) {
        if name == ROOT {
            // corosensei links a fiber's stack to its worker's. Only the thread's name stays.
            kept.truncate(1);
        }
        let is_startup = above_root && name != ROOT && is_of_runtime_or_std(name);
        above_root = name == ROOT || is_startup;
        // Code without frame pointers can make perf report a hundred bogus addresses. A few such
        // samples would make the graph tall and nearly empty.
        let is_astray = name == NAMELESS && kept.last() == Some(&NAMELESS);
        if !is_startup && !is_astray {
            kept.push(name.trim_start_matches(LIBRARY_MARK));
        }
    }
    format!("{} {count}", kept.join(";"))
}

/// The function at the bottom of every fiber's stack.
const ROOT: &str = "squall_fiber_root";

/// perf's name for an address without a symbol.
const NAMELESS: &str = "[unknown]";

fn is_of_runtime_or_std(name: &str) -> bool {
    let name = name.trim_start_matches(['<', '&', '*', '(']);
    ["squall_fiber::", "std::", "core::", "alloc::", "__rust_", LIBRARY_MARK]
        .iter()
        .any(|start| name.starts_with(start))
}

fn without_hash(name: &str) -> &str {
    match name.rsplit_once("::h") {
        Some((rest, hash))
            if hash.len() == 16 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()) =>
        {
            rest
        }
        _ => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_without_a_name_are_drawn_once() {
        assert_eq!(
            tidy("main;[unknown];[unknown];[unknown];sort;[unknown] 1"),
            "main;[unknown];sort;[unknown] 1"
        );
    }

    #[test]
    fn the_start_of_a_fiber_is_left_out_and_nothing_else() {
        let line = "squall-0;run;squall_fiber_root;library@live;\
            squall_fiber::fiber::Inner::main::h0123456789abcdef;std::panicking::catch_unwind;\
            __rust_try;<core::panic::AssertUnwindSafe<F> as X>::call_once;\
            app::serve::{{closure}}::hfedcba9876543210;std::io::Read::read;recv 17";
        assert_eq!(
            tidy(line),
            "squall-0;squall_fiber_root;app::serve::{{closure}};std::io::Read::read;recv 17"
        );
        assert_eq!(
            tidy("main;std::rt::lang_start;app::main 3"),
            "main;std::rt::lang_start;app::main 3"
        );
    }
}
