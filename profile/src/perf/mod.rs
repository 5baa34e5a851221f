//! Samples with Linux `perf`, which sees all threads and, if permitted, the kernel.
//!
//! perf knows only threads and addresses. `script.rs` parses its samples, `inlined.rs` finds their
//! inlined functions, and `fibers.rs` their fibers. This file runs perf and joins the three.

mod fibers;
mod inlined;
mod script;

pub use fibers::FiberNames;
pub use script::ScriptError;

use crate::frame::{CLOSURE, Call, FIBER_ROOT, Frame, Kind};
use crate::stacks::{Expand, Stacks};
use script::Sample;
use std::collections::{BTreeSet, HashMap};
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
    command.args(["record", "--quiet", "--call-graph", "fp", "--freq", &rate_hz.to_string()]);
    // For `FiberNames`. The register has this name on x86-64 and on ARM64.
    command.args(["--user-regs=sp", "--clockid", "monotonic"]);
    command.arg("--output").arg(data).stdin(Stdio::null());
    command
}

/// Folds a recording as [`read`] does by default.
///
/// # Errors
/// As for [`read`].
pub fn fold(data: &Path) -> io::Result<String> {
    Ok(read(data, &FiberNames::default(), Expand::default())?.to_string())
}

/// Reads a file of `perf record -g`; with `names`, one of [`record`]. Each sample has weight 1.
///
/// # Errors
/// `perf script` fails, or its output cannot be parsed.
pub fn read(data: &Path, names: &FiberNames, expand: Expand) -> io::Result<Stacks> {
    // perf fails if the file lacks a field.
    let registers = if names.has_stacks() { ",uregs" } else { "" };
    let fields = format!("comm,pid,tid,time,event,ip,sym,dso{registers}");
    let output = Command::new("perf")
        .args(["script", "--no-inline", "--fields", &fields, "--input"])
        .arg(data)
        .output()
        .map_err(|error| io::Error::new(error.kind(), format!("cannot run perf: {error}")))?;
    if !output.status.success() {
        let cause = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("`perf script` failed: {}", cause.trim())));
    }
    parse(&String::from_utf8_lossy(&output.stdout), names, expand).map_err(io::Error::other)
}

/// Whether a text is the output of `perf script`, as opposed to folded stacks.
pub fn is_script(text: &str) -> bool {
    script::lines(text).take(2).any(|(line, _)| script::is_from_perf(line))
}

/// Reads the output of `perf script`. A fiber without a known name is named after its function.
///
/// # Errors
/// A line is not part of a sample, or the samples have no call chains.
///
/// # Blocking
/// Reads the sampled programs and their sources, if they exist.
pub fn parse(text: &str, names: &FiberNames, expand: Expand) -> Result<Stacks, ScriptError> {
    let samples = script::parse(text)?;
    let resolved = inlined::Resolved::new(&samples);
    let calls_of = |sample| {
        let mut calls = resolved.calls(sample);
        // corosensei links a fiber's stack to its worker's.
        let root = calls.iter().rposition(|call| call.frame.name == FIBER_ROOT);
        calls.drain(..root.unwrap_or(0));
        calls
    };

    // A short-lived fiber escapes `names`, but others that run the same function may not.
    let mut names_by_function: HashMap<String, BTreeSet<&str>> = HashMap::new();
    let sampled = samples
        .iter()
        .filter_map(|sample| Some((spawned_function(&calls_of(sample))?, names.at(sample)?)));
    for (function, name) in sampled.chain(names.by_function()) {
        names_by_function.entry(function).or_default().insert(name);
    }

    let mut stacks = Stacks::default();
    for sample in &samples {
        let calls = calls_of(sample);
        let root = match (names.at(sample), spawned_function(&calls)) {
            (Some(name), _) if name != fibers::UNNAMED => name.to_owned(),
            (_, Some(function)) => match names_by_function.get(&function).map(Vec::from_iter) {
                Some(names) if names.len() == 1 && *names[0] != fibers::UNNAMED => {
                    (*names[0]).to_owned()
                }
                _ => function,
            },
            (Some(unnamed), None) => unnamed.to_owned(),
            (None, None) => root_without_function(sample, &calls),
        };
        stacks.add(&root, &calls, 1.0, expand);
    }
    Ok(stacks)
}

/// Returns the label of a fiber's first named function; `None` outside a fiber.
fn spawned_function(calls: &[Call]) -> Option<String> {
    calls.first().filter(|call| call.frame.name == FIBER_ROOT)?;
    first_function(calls.iter().map(|call| &call.frame))
}

fn first_function<'a>(frames: impl Iterator<Item = &'a Frame> + Clone) -> Option<String> {
    let mut own = frames.filter(|frame| frame.kind == Kind::Program);
    own.clone().find(|frame| !frame.name.ends_with(CLOSURE)).or(own.next()).map(Frame::label)
}

fn root_without_function(sample: &Sample, calls: &[Call]) -> String {
    let has = |start| calls.iter().any(|call| call.frame.name.starts_with(start));
    if has(FIBER_ROOT) {
        fibers::UNNAMED.into()
    } else if has("squall_fiber::worker::") {
        "[scheduler]".into()
    } else {
        format!("[thread {}]", fibers::group(sample.thread))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As on ARM64.
    const SCRIPT: &str = "\
# captured on: a host
squall-0  7/8 [001]  1.500000:  10101 cycles:
\tffff800080a1 tcp_push+0x28 ([kernel.kallsyms])
\tffff800080a2 __arm64_sys_sendto+0x22 ([kernel.kallsyms])
\tffff800080a3 el0t_64_sync+0x76 ([kernel.kallsyms])
\t  d3 send+0x6b (/gone/libc.so.6)
\t  c2 flush+0x1 (inlined)
\t  c2 <app::Client as app::Serve>::serve+0x37 (/gone/app)
\t  c1 app::main::{{closure}}+0x7 (/gone/app)
\t  b2 squall_fiber_root+0xf0 (/gone/app)
\t  b1 squall_fiber::worker::Worker::run+0x12 (/gone/app)

squall-0  7/8 [001]  1.600000:  10101 cycles:
\t  b1 squall_fiber::worker::Worker::run+0x12 (/gone/app)
\t  a1 start_thread+0x12 (/gone/libc.so.6)

my log 2  7/9 [000]  1.700000:  10101 cycles:
\t  e1 app::log+0x1 (/gone/app)
";

    fn folded(script: &str, names: &FiberNames) -> String {
        parse(script, names, Expand::default()).expect("a script").to_labels()
    }

    #[test]
    fn stacks_are_rooted_in_function_scheduler_or_thread() {
        let expected = "\
            Client::serve;main::{closure};Client::serve;flush;send;__arm64_sys_sendto_[k] 1\n\
            [scheduler];Worker::run 1\n[thread my log #];app::log 1\n";
        let saved = format!("\u{feff}{}", SCRIPT.replace('\n', "\r\n").replace('\t', "    "));
        for script in [SCRIPT, &saved] {
            assert!(is_script(script));
            assert_eq!(folded(script, &FiberNames::default()), expected);
        }
        assert!(!is_script(expected));
    }

    #[test]
    fn function_gives_the_name_only_if_that_is_unambiguous() {
        let mut names = FiberNames::default();
        for (waits, root) in [("client #", "client #;"), ("other", "Client::serve;")] {
            let waits = format!("{waits};app::main::{{{{closure}}}};app::Client::serve;[read] 1");
            names.learn(&Stacks::parse(&waits, Expand::default()).expect("one stack"));
            assert!(folded(SCRIPT, &names).lines().any(|line| line.starts_with(root)), "{root}");
        }
    }

    #[test]
    fn wrong_scripts_are_explained() {
        let parse = |text| parse(text, &FiberNames::default(), Expand::default());
        let flat = "   squall-0  8  1.5:  10101 cycles:  c2 app::serve+0x37 (/gone/app)\n";
        assert!(is_script(flat));
        assert_eq!(parse(flat), Err(ScriptError::NoCallChains));
        let wrong = parse("app 8 1.5: cycles:\n\tc2 serve (/gone/app)\n\tnonsense\n");
        assert!(matches!(wrong, Err(ScriptError::NotASample { number: 3, .. })), "{wrong:?}");
    }
}
