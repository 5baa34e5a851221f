//! Runs each scenario of `c/` on threads and on fibers, and checks the launcher.

use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

/// The library that cargo has built along with this test.
fn library() -> PathBuf {
    std::env::current_exe().unwrap().with_file_name("libsquall_fiberize.so")
}

fn compile(topic: &str, flags: &[&str]) -> (TempDir, String) {
    let folder = tempfile::tempdir().unwrap();
    let program = folder.path().join(topic).to_str().unwrap().to_owned();
    let source = format!("{}/tests/c/{topic}.c", env!("CARGO_MANIFEST_DIR"));
    let (code, text) = run(&[&["cc", "-O1", "-pthread", &source, "-o", &program], flags].concat());
    assert_eq!(code, Some(0), "{text}");
    (folder, program)
}

/// Returns the exit code and both outputs.
fn run(words: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new("timeout");
    command.args(["-sKILL", "120"]).args(words).env("FIBERIZE_LIBRARY", library());
    let output = command.output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

fn fiberize(words: &[&str]) -> (Option<i32>, String) {
    run(&[&[env!("CARGO_BIN_EXE_fiberize")], words].concat())
}

fn check_scenarios(topic: &str, flags: &[&str]) {
    let (_folder, program) = compile(topic, flags);
    let (_, names) = run(&[&program]);
    assert!(names.lines().count() > 3);
    for name in names.lines() {
        let passed = (Some(0), String::new());
        assert_eq!(run(&[&program, name]), passed, "{name} on threads");
        for workers in ["--workers=1", "--workers=3"] {
            assert_eq!(fiberize(&[workers, &program, name]), passed, "{name} with {workers}");
        }
    }
}

#[test]
fn stacks_of_ended_threads_are_freed() {
    check_scenarios("memory", &[]);
}

#[test]
fn thread_functions_match_glibc() {
    check_scenarios("threads", &[]);
}

/// With this flag, cleanup handlers run as C++ destructors do.
#[test]
fn thread_exit_unwinds_frames() {
    check_scenarios("threads", &["-fexceptions"]);
}

#[test]
fn cancellation_matches_glibc() {
    check_scenarios("cancellation", &[]);
}

#[test]
fn signals_and_children_match_glibc() {
    check_scenarios("signals", &[]);
}

#[test]
fn futex_operations_match_the_kernel() {
    check_scenarios("futexes", &[]);
}

#[test]
fn locks_of_processes_and_kernel_match_glibc() {
    check_scenarios("locks", &[]);
}

#[test]
fn collector_stops_threads_anywhere() {
    check_scenarios("collector", &[]);
}

#[test]
fn descriptor_waits_match_glibc() {
    check_scenarios("descriptors", &[]);
}

#[test]
fn corner_cases_match_glibc() {
    check_scenarios("conformance", &["-fexceptions", "-lm"]);
}

#[test]
fn blocked_workers_are_freed() {
    check_scenarios("blocking", &[]);
}

/// With this flag, a cancellation that starts on the wrong stack would skip the cleanup.
#[test]
fn stacks_of_the_program_are_untouched() {
    check_scenarios("stacks", &["-fexceptions"]);
}

#[test]
fn cloned_children_are_plain_processes() {
    check_scenarios("clones", &[]);
}

#[test]
fn kernel_threads_keep_their_objects_and_end_with_the_fibers() {
    check_scenarios("kernel_threads", &[]);
}

#[test]
fn report_gives_reasons_and_counts() {
    let (_folder, program) = compile("threads", &[]);
    for (option, scenario, expected) in [
        ("--workers=1", "own_stack_is_used", "stays a thread: it has a stack of the program's"),
        ("--workers=1", "c11_threads_return_their_results", "fibers: 2 (at most 2 at a time)"),
        ("--keep-threads=threads", "c11_threads_return_their_results", "stayed threads: 2"),
    ] {
        let (code, text) = fiberize(&["--report", option, &program, scenario]);
        assert!(code == Some(0) && text.contains(expected), "{text}");
    }
}

#[test]
fn workers_take_the_names_of_their_fibers() {
    let (_folder, program) = compile("threads", &[]);
    let scenario = "kernel_knows_the_name_of_the_running_thread";
    let result = fiberize(&["--workers=1", "--name-workers", &program, scenario]);
    assert_eq!(result, (Some(0), String::new()));
}

#[test]
fn fibers_count_against_the_limit_of_the_cgroup() {
    if run(&["unshare", "-rm", "true"]).0 != Some(0) {
        return squall_test_support::skip!("mount namespaces are not permitted");
    }
    let (_folder, program) = compile("threads", &[]);
    // The root of either version's hierarchy is an ancestor of every cgroup.
    let script = r#"cd /sys/fs; mount -t tmpfs none cgroup; mkdir cgroup/pids
        echo $PIDS_MAX | tee cgroup/pids.max >cgroup/pids/pids.max
        for _ in $(seq $RUNS); do "$0" "$1" cgroup_limit_fails_creation; done"#;
    let launcher = env!("CARGO_BIN_EXE_fiberize");
    let sandbox = ["unshare", "-rm", "sh", "-ec", script, launcher, &program];
    let passed = (Some(0), String::new());
    assert_eq!(run(&[&["env", "PIDS_MAX=50", "RUNS=1"][..], &sandbox].concat()), passed);

    // In about one run of 50 on one core, a thread of the runtime has not started at the limit.
    let core = first_allowed_core();
    let one_core = ["env", "PIDS_MAX=2", "RUNS=300", "taskset", "--cpu-list", &core];
    assert_eq!(run(&[&one_core[..], &sandbox].concat()), passed);
}

fn first_allowed_core() -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let (_, cores) = status.split_once("Cpus_allowed_list:").unwrap();
    cores.trim_start().chars().take_while(char::is_ascii_digit).collect()
}

#[test]
fn launcher_passes_arguments_and_reports_failures() {
    let script = ["sh", "-c", "echo $0; exit 3", "--report"];
    assert_eq!(fiberize(&script), (Some(3), "--report\n".into()));
    let signals = ["grep", "^Sig[BI]", "/proc/self/status"];
    assert_eq!(fiberize(&signals), run(&signals));
    assert_eq!(fiberize(&["/no/such/program"]).0, Some(127));
    assert_eq!(fiberize(&["--workers=0", "true"]).0, Some(2));
    assert!(fiberize(&["env", "FIBERIZE_WORKERS=x", "true"]).1.contains("ignoring"));
    let (_folder, program) = compile("blocking", &["-static"]);
    assert!(fiberize(&[&program]).1.contains("is statically linked"));
}

#[test]
fn every_hook_is_exported() {
    use object::{Object, ObjectSymbol};
    let bytes = std::fs::read(library()).unwrap();
    let file = object::File::parse(&*bytes).unwrap();
    let is_exported =
        |name| file.dynamic_symbols().any(|own| own.is_definition() && own.name() == Ok(name));
    let hooks = squall_fiberize_hooks::hooked_symbols().map(|(name, _)| name);
    let missing: Vec<_> = hooks.filter(|name| !is_exported(*name)).collect();
    assert_eq!(missing, ["call_once", "pthread_once"], "see src/calls/locks.rs");
}
