//! The seven parts, and the session in which they run.

use crate::machine::now_utc;
use crate::process::Running;
use anyhow::{Context, Result};
use serde_json::Value;
use squall_profile::{flame, perf};
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

pub struct Part {
    pub title: &'static str,
    pub run: fn(&mut Session) -> Result<()>,
}

pub const PARTS: [Part; 7] = [
    Part { title: "CPU stress", run: cpu },
    Part { title: "hooks", run: hook },
    Part { title: "IoManager", run: iomanager },
    Part { title: "system resources", run: system },
    Part { title: "perf", run: perf_session },
    Part { title: "flame graphs", run: flame_graphs },
    Part { title: "I/O and KV performance", run: io },
];

/// The result of one test program.
pub struct Entry {
    pub title: String,
    /// The description for the report.
    pub what: &'static str,
    pub command: String,
    pub outcome: Outcome,
    /// The command and its output.
    pub transcript: String,
    /// The file with the program's output.
    pub file: String,
    /// The output, if the program ran with `--json`.
    pub figures: Option<Value>,
}

pub struct Graph {
    pub title: String,
    pub svg: String,
}

pub struct Session {
    /// The start time in UTC.
    pub date: String,
    /// The start time as it appears in file names.
    pub time: String,
    pub folder: PathBuf,
    pub perf_folder: PathBuf,
    pub quick: bool,
    pub started: Instant,
    pub entries: Vec<Entry>,
    pub graphs: Vec<Graph>,
    pub skipped: Vec<String>,
    programs: PathBuf,
}

struct Test<'a> {
    title: &'a str,
    what: &'static str,
    program: &'static str,
    arguments: &'a [&'a str],
    /// The file for the program's output.
    file: &'a str,
    /// The test fails unless the output has these lines.
    expected_lines: &'a [&'a str],
}

/// Longer than any part takes on a slow machine.
const LIMIT: Duration = Duration::from_secs(300);

pub struct Outcome {
    stdout: String,
    stderr: String,
    pub failure: Option<String>,
    pub took: Duration,
}

/// Runs a command for at most [`LIMIT`]. Returns an error only if it cannot be run.
fn run(command: &mut Command) -> std::io::Result<Outcome> {
    let started = Instant::now();
    let mut running = Running::start(command)?;
    let failure = match running.wait(LIMIT)? {
        Some(status) => (!status.success()).then(|| status.to_string()),
        None => Some(format!("did not end within {} s", LIMIT.as_secs())),
    };
    let (stdout, stderr) = (running.stdout.iter().collect(), running.stderr.iter().collect());
    Ok(Outcome { stdout, stderr, failure, took: started.elapsed() })
}

impl Session {
    /// Creates the output folders.
    pub fn begin(out: &Path, programs: PathBuf, quick: bool) -> Result<Self> {
        let date = now_utc();
        // As `20251028_125843`.
        let time = date.replace(['-', ':', 'Z'], "").replace('T', "_");
        let folder = out.join("test_results_comprehensive").join(format!("session_{time}"));
        let perf_folder = out.join("perf_results_comprehensive");
        for folder in [&folder, &perf_folder] {
            fs::create_dir_all(folder)
                .with_context(|| format!("cannot create {}", folder.display()))?;
        }
        Ok(Self {
            date,
            time,
            folder,
            perf_folder,
            quick,
            started: Instant::now(),
            entries: Vec::new(),
            graphs: Vec::new(),
            skipped: Vec::new(),
            programs,
        })
    }

    /// Prints a progress line.
    pub fn say(&self, line: &str) {
        // A closed stderr must not end the session.
        let _ = writeln!(std::io::stderr(), "[INFO] {line}");
    }

    fn skip(&mut self, what: String) {
        let _ = writeln!(std::io::stderr(), "[WARNING] skipped: {what}");
        self.skipped.push(what);
    }

    pub fn failures(&self) -> Vec<String> {
        let failed = self.entries.iter().filter_map(|entry| {
            entry.outcome.failure.as_ref().map(|failure| format!("{}: {failure}", entry.title))
        });
        failed.collect()
    }

    /// Returns the start of the command line that runs a program.
    fn program(&mut self, name: &str) -> Option<Vec<PathBuf>> {
        let path = self.programs.join(name);
        let executable = self.programs.join(match name {
            "squall-profile" => name,
            "store_bench" => "squall-bench",
            _ => "squall-test",
        });
        // Cargo's folders have no links, but may have a program of this name from an older build.
        if executable != path && executable.is_file() && !path.is_symlink() {
            return Some(vec![executable, name.into()]);
        }
        if path.is_file() {
            return Some(vec![path]);
        }
        self.skip(format!("{} is missing: `make` builds it", path.display()));
        None
    }

    /// Runs a test program and saves its output.
    fn test(&mut self, test: &Test<'_>) -> Result<()> {
        let Some(program) = self.program(test.program) else { return Ok(()) };
        let mut outcome = run(Command::new(&program[0]).args(&program[1..]).args(test.arguments))
            .context(test.program)?;
        for wanted in test.expected_lines {
            if outcome.failure.is_none() && !outcome.stdout.lines().any(|line| line == *wanted) {
                outcome.failure = Some(format!("it did not say `{wanted}`"));
            }
        }
        let is_json = test.arguments.contains(&"--json");
        let figures = serde_json::from_str(&outcome.stdout).ok().filter(|_| is_json);
        let command = [&[test.program], test.arguments].concat().join(" ");
        let transcript = format!("$ {command}\n{}{}", outcome.stdout, outcome.stderr);
        self.write(&self.folder.join(test.file), &transcript)?;
        let result = outcome.failure.as_deref().unwrap_or("done");
        self.say(&format!("{}: {result}, {:.1} s", test.title, outcome.took.as_secs_f64()));
        let (title, what, file) = (test.title.into(), test.what, test.file.into());
        self.entries.push(Entry { title, what, command, outcome, transcript, file, figures });
        Ok(())
    }

    fn write(&self, path: &Path, text: &str) -> Result<()> {
        fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
    }

    fn perf_file(&self, name: &str, extension: &str) -> PathBuf {
        self.perf_folder.join(format!("{name}_{}.{extension}", self.time))
    }
}

fn cpu(session: &mut Session) -> Result<()> {
    session.test(&Test {
        title: "CPU stress",
        what: "Threads that compute, without fibers.",
        program: "simple_stress_test",
        arguments: &[],
        file: "01_cpu_stress.txt",
        expected_lines: &["failed: 0"],
    })?;
    session.test(&Test {
        title: "Fibers under stress",
        what: "20,000 fibers at a time do one thing after the other, and check what comes of it.",
        program: "fiber_stress_test",
        arguments: &["--seconds", if session.quick { "3" } else { "10" }, "--json"],
        file: "01_fiber_stress.txt",
        expected_lines: &[],
    })
}

fn hook(session: &mut Session) -> Result<()> {
    session.test(&Test {
        title: "Hooks",
        what: "Two fibers sleep by libc's own calls, and share a thread.",
        program: "test_hook",
        arguments: &["--seconds", if session.quick { "3" } else { "10" }],
        file: "02_hook_test.txt",
        expected_lines: &["task2 sleep for 2s"],
    })
}

fn iomanager(session: &mut Session) -> Result<()> {
    session.test(&Test {
        title: "IoManager",
        what: "Events of a socket call functions.",
        program: "test_iomanager",
        arguments: &[],
        file: "03_iomanager_test.txt",
        expected_lines: &["write callback", "connect success"],
    })?;
    session.test(&Test {
        title: "Connection pool",
        what: "1,000 fibers share 20 connections, some of which break on purpose. The pool is a \
            well-known crate that knows only threads.",
        program: "conn_pool_test",
        arguments: &["--json"],
        file: "03_conn_pool_test.txt",
        expected_lines: &[],
    })
}

fn system(session: &mut Session) -> Result<()> {
    let commands: [(&str, &str, &[&str]); 7] = [
        ("time", "date", &[]),
        ("CPU", "lscpu", &[]),
        ("memory", "free", &["-h"]),
        ("virtual memory", "vmstat", &["1", "2"]),
        ("disk I/O", "iostat", &["-x"]),
        ("network connections", "ss", &["-s"]),
        ("load", "uptime", &[]),
    ];
    let mut text = String::new();
    for (title, program, arguments) in commands {
        text += &format!("=== {title} ===\n");
        match run(Command::new(program).args(arguments)) {
            Ok(outcome) => text += &outcome.stdout,
            Err(_) => {
                text += &format!("{program} is not installed\n");
                session.skip(format!("{title}: {program} is not installed"));
            }
        }
        text.push('\n');
    }
    session.write(&session.folder.join("04_system_resources.txt"), &text)
}

fn perf_session(session: &mut Session) -> Result<()> {
    let Some(program) = session.program("simple_stress_test") else { return Ok(()) };
    if let Some(reason) = perf::objection() {
        session.skip(format!("perf: {reason}"));
        return Ok(());
    }
    let data = session.perf_file("perf_cpu", "data");
    let operations = if session.quick { "2000" } else { "20000" };
    let status = perf::record(&data, 499)
        .arg("--")
        .args(program)
        .args(["--operations", operations, "--json"])
        .stdout(Stdio::null())
        .status()
        .context("perf record")?;
    session.say(&format!("perf record: {status}"));
    let input = data.display().to_string();
    for (name, arguments) in [
        ("perf_cpu_report", vec!["report", "--stdio", "--no-inline", "-i", &input]),
        ("perf_script", vec!["script", "--no-inline", "-i", &input]),
    ] {
        let outcome = run(Command::new("perf").args(arguments)).context("perf")?;
        session.write(&session.perf_file(name, "txt"), &outcome.stdout)?;
    }
    let folded = perf::fold(&data).context("folding perf's samples")?;
    session.write(&session.perf_file("perf", "folded"), &folded)?;
    let title = "simple_stress_test, on the CPU";
    match flame::graph(&folded, flame::Subject::OnCpuSamples, title) {
        Ok(svg) => {
            session.write(&session.perf_file("flamegraph", "svg"), &svg)?;
            session.graphs.push(Graph { title: title.into(), svg });
        }
        Err(error) => session.skip(format!("{title}: {error}")),
    }
    Ok(())
}

fn flame_graphs(session: &mut Session) -> Result<()> {
    let Some(profiler) = session.program("squall-profile") else { return Ok(()) };
    let Some(program) = session.program("fiber_stress_test") else { return Ok(()) };
    let seconds = if session.quick { "3" } else { "10" };
    for (file, title, subject, options) in [
        ("flamegraph_fibers", "fiber_stress_test, on the CPU", flame::Subject::OnCpu, None),
        (
            "flamegraph_waits",
            "fiber_stress_test, where fibers wait",
            flame::Subject::OffCpu,
            Some("--off-cpu"),
        ),
    ] {
        let svg = session.perf_file(file, "svg");
        let mut command = Command::new(&profiler[0]);
        command.args(["run", "--title", title, "--output"]).arg(&svg).args(options);
        command.arg("--").args(&program).args(["--seconds", seconds]);
        let outcome = run(&mut command).context("squall-profile")?;
        match outcome.failure {
            None => {
                let svg = fs::read_to_string(&svg).with_context(|| svg.display().to_string())?;
                session.graphs.push(Graph { title: title.into(), svg });
            }
            Some(failure) => session.skip(format!("{title}: {failure}: {}", outcome.stderr.trim())),
        }
        session.say(&format!("{title}: {subject:?}, {:.1} s", outcome.took.as_secs_f64()));
    }
    Ok(())
}

fn io(session: &mut Session) -> Result<()> {
    let folder = session.folder.display().to_string();
    let (mib, synced) = if session.quick { ("64", "4") } else { ("256", "16") };
    session.test(&Test {
        title: "Disk",
        what: "A file written and read in the ways that differ: through the kernel's cache or past \
            it, and with a sync at the end or after each block.",
        program: "io_speed_test",
        arguments: &["--dir", &folder, "--mib", mib, "--synced-mib", synced, "--json"],
        file: "07_io_performance.txt",
        expected_lines: &[],
    })?;
    let profiles = session.perf_folder.display().to_string();
    let mut arguments = vec!["--json", "--profile", &profiles];
    arguments.extend(session.quick.then_some("--quick"));
    session.test(&Test {
        title: "Key-value store",
        what: "Three nodes on this machine, every write on the disks of two before it is answered. \
            A closed loop: each client waits for its answer.",
        program: "kv_raft_performance_test",
        arguments: &arguments,
        file: "07_kv_raft_performance.txt",
        expected_lines: &[],
    })?;
    for (file, title) in [
        ("node_cpu", "the store's leader under writes, on the CPU"),
        ("node_waits", "the store's leader under writes, where fibers wait"),
    ] {
        // A missing file means that the test was skipped or failed, which is reported already.
        let drawn = session.perf_folder.join(format!("{file}.svg"));
        if let Ok(svg) = fs::read_to_string(&drawn) {
            fs::rename(&drawn, session.perf_file(file, "svg"))?;
            session.graphs.push(Graph { title: title.into(), svg });
        }
    }
    let mut arguments = vec!["--json", "--only", "write-64,read-64", "--seconds", "1"];
    arguments.extend(["--stores", "squall,etcd,redis"]);
    arguments.extend(["--rounds", if session.quick { "1" } else { "5" }]);
    session.test(&Test {
        title: "The store against its peers",
        what: "The same load on each in turn, by 64 clients. etcd has three nodes, too; \
            redis-server replicates nothing, and syncs every write. `make bench` measures more.",
        program: "store_bench",
        arguments: &arguments,
        file: "07_peers.txt",
        expected_lines: &[],
    })
}
