//! Runs the programs of `squall-bench`. Scripts replace the test programs of the comprehensive
//! test.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const SQUALL_BENCH: &str = env!("CARGO_BIN_EXE_squall-bench");

#[test]
fn every_program_starts_under_its_own_name() {
    for name in [
        "runtime_bench",
        "store_bench",
        "tier_bench",
        "backups_bench",
        "micro_bench",
        "comprehensive_performance_test",
        "bench_threads",
        "bench_epoll",
        "bench_load",
        "bench_store_load",
    ] {
        let output = Command::new(SQUALL_BENCH).arg0(format!("bin/{name}")).arg("--help").output();
        let help = String::from_utf8(output.unwrap().stdout).unwrap();
        assert!(help.contains(&format!("Usage: {name} ")), "{help}");
    }
}

#[test]
fn only_bench_squall_links_the_hooks() {
    // The start of a mangled symbol. The flame graph library has the plain name.
    let has_runtime =
        |path| String::from_utf8_lossy(&fs::read(path).unwrap()).contains("11squall_hook");
    assert!(has_runtime(env!("CARGO_BIN_EXE_bench_squall")));
    assert!(!has_runtime(SQUALL_BENCH));
}

#[test]
fn runner_starts_echo_servers_and_the_load_generator() {
    // Under this name it must still be able to start itself as the other programs.
    let output = Command::new(env!("CARGO_BIN_EXE_runtime_bench"))
        .args(["--quick", "--only=echo-1", "--runtimes=private,epoll"])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{output:?}");
    let row = text.lines().find(|line| line.starts_with("| raw epoll")).expect("a row");
    assert!(!row.contains(" - "), "{text}");
    assert_eq!(word_of_a_goal(&text), None, "{text}");
}

#[test]
fn runner_measures_loads_on_all_cores() {
    let rows = ["spawn-tree", "many-to-many", "parallel-echo", "datagrams"];
    let output = Command::new(SQUALL_BENCH)
        .args(["runtime_bench", "--quick", "--runtimes=private", "--only", &rows.join(",")])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{output:?}");
    for name in rows {
        let row = text.lines().find(|line| line.starts_with(&format!("| {name} ")));
        assert!(row.is_some_and(|row| !row.contains(" - ")), "{name}: {text}");
    }
}

fn word_of_a_goal(text: &str) -> Option<&str> {
    let words = ["goal", "goals", "target", "targets", "met", "missed"];
    let mut all = text.split(|letter: char| !letter.is_alphabetic());
    all.find(|word| words.contains(&word.to_lowercase().as_str()))
}

#[test]
fn pages_show_results_and_no_goals() {
    let paths = fs::read_dir(env!("CARGO_MANIFEST_DIR")).unwrap().map(|it| it.unwrap().path());
    let pages = Vec::from_iter(paths.filter(|path| path.extension() == Some("md".as_ref())));
    assert!(!pages.is_empty());
    for page in pages {
        let text = fs::read_to_string(&page).unwrap();
        assert_eq!(word_of_a_goal(&text), None, "{}", page.display());
    }
}

#[test]
fn wrong_usage_of_backups_bench_has_exit_code_2() {
    for (option, message) in [
        ("--seconds=0", "above 0"),
        ("--renew=/no/such/page.md", "there is no file"),
        ("--programs=/no/such/folder", "found no kvserver"),
    ] {
        let output = Command::new(SQUALL_BENCH).args(["backups_bench", option]).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(message), "{output:?}");
    }
}

struct Session {
    folder: PathBuf,
    status: Option<i32>,
    said: String,
}

impl Session {
    fn read(&self, file: &str) -> String {
        let path = self.folder.join(file);
        fs::read_to_string(&path)
            .unwrap_or_else(|error| panic!("{}: {error}; {}", path.display(), self.said))
    }
}

fn script(folder: &Path, name: &str, text: &str) {
    let path = folder.join(name);
    fs::write(&path, format!("#!/bin/sh\n{text}\n")).expect("a temporary file");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("its owner may");
}

fn run(folder: &Path, arguments: &[&str]) -> Session {
    let output = Command::new(SQUALL_BENCH)
        .arg("comprehensive_performance_test")
        .args(["--programs".as_ref(), folder.as_os_str(), "--out".as_ref(), folder.as_os_str()])
        .args(["--quick", "--json"])
        .args(arguments)
        .output()
        .expect("it runs");
    let said = [output.stdout, output.stderr]
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        .concat();
    let sessions = fs::read_dir(folder.join("test_results_comprehensive"));
    let session = sessions.ok().and_then(|mut entries| entries.next()?.ok());
    let path = session.map(|entry| entry.path()).unwrap_or_default();
    Session { folder: path, status: output.status.code(), said }
}

#[test]
fn every_part_is_in_the_report() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let at = folder.path();
    script(at, "simple_stress_test", "echo 'failed: 0'");
    script(
        at,
        "fiber_stress_test",
        r#"echo '{"phases":[{"phase":"spawn","operations":7,"failed":0,
            "operations_per_second":123.5}]}'"#,
    );
    script(at, "test_hook", "echo 'task2 sleep for 2s'");
    script(at, "test_iomanager", "echo 'write callback'; echo 'connect success'");
    script(at, "conn_pool_test", r#"echo '{"requests":20000,"wrong":0}'"#);
    script(
        at,
        "io_speed_test",
        r#"echo '{"tests":[{"test":"write <direct>","mib_per_second":55.5}]}'"#,
    );
    let load = r#"{"loads":[{"load":"write","what":"writes alone","requests_per_second":1000.5,
        "errors":0,"p50_us":1500,"p99_us":9000,"p99.9_us":9500,
        "timeline":[[1000,9],[1001,8],[999,7]]}]}"#;
    script(at, "kv_raft_performance_test", &format!("echo '{load}'"));
    let median = |value: f64| format!(r#"{{"median":{value}}}"#);
    script(
        at,
        "store_bench",
        &format!(
            r#"echo '{{"experiments":[{{"title":"writes","entries":[{{"label":"Squall",
                "requests_per_s":{},"p50_us":{},"p99_us":{},"server_cpu_us":{}}}]}}]}}'"#,
            median(12345.0),
            median(500.0),
            median(2000.0),
            median(40.5)
        ),
    );
    let session = run(at, &["--only", "1,2,3,4,7"]);
    assert_eq!(session.status, Some(0), "{}", session.said);
    for (file, wanted) in [
        ("01_cpu_stress.txt", "failed: 0"),
        ("02_hook_test.txt", "$ test_hook --seconds 3"),
        ("03_iomanager_test.txt", "connect success"),
        ("04_system_resources.txt", "=== load ==="),
        ("07_io_performance.txt", "write <direct>"),
    ] {
        assert!(session.read(file).contains(wanted), "{file}");
    }
    let text = session.read("COMPREHENSIVE_TEST_REPORT.md");
    for wanted in [
        "| spawn | 7 | 0 | 124 |",
        "| requests | 20,000 |",
        "| write: writes alone | 1,000 | 1.50 | 9.00 | 9.50 | 0 |",
        "| writes: Squall | 12,345 | 0.50 | 2.00 | 40.5 |",
        "| Hooks | test_hook --seconds 3 | passed |",
        "All 8 programs passed their checks.",
    ] {
        // Without the spaces that align the columns.
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(text.contains(wanted), "{wanted}: {text}");
    }
    let html = session.read("report.html");
    assert!(
        html.contains("write &lt;direct&gt;")
            && html.contains("<polyline")
            && html.contains("<rect"),
        "{html}"
    );
    assert!(
        !html.contains("http://")
            || html.matches("http://").count()
                == html.matches("http://www.w3.org/2000/svg").count()
    );
}

#[test]
fn failed_check_sets_the_exit_status() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    script(folder.path(), "test_hook", "echo 'task2 sleeps for ever'");
    let session = run(folder.path(), &["--only", "2"]);
    assert_eq!(session.status, Some(1), "{}", session.said);
    assert!(
        session
            .read("COMPREHENSIVE_TEST_REPORT.md")
            .contains("FAILED: it did not say `task2 sleep for 2s`")
    );
}

#[test]
fn missing_programs_are_reported() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let session = run(folder.path(), &["--only", "1,6"]);
    assert_eq!(session.status, Some(0), "{}", session.said);
    assert!(session.read("COMPREHENSIVE_TEST_REPORT.md").contains("simple_stress_test is missing"));
    let session = run(folder.path(), &["--only", "9"]);
    assert_eq!(session.status, Some(2), "{}", session.said);
    assert!(session.said.contains("there is no part 9"), "{}", session.said);
}
