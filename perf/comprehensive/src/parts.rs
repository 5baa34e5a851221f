//! The seven parts, and the session in which they run.

use crate::programs::{self, Outcome};
use anyhow::Context;
use serde_json::Value;
use squall_perf::machine::now_utc;
use squall_profile::{flame, perf};
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub struct Part {
    pub title: &'static str,
    pub run: fn(&mut Session) -> anyhow::Result<()>,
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
    pub outcome: Outcome,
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
    program: &'a str,
    arguments: &'a [&'a str],
    /// The file for the program's output.
    file: &'a str,
    /// The test fails unless the output has these lines.
    must_say: &'a [&'a str],
}

/// Longer than any part takes on a slow machine.
const LIMIT: Duration = Duration::from_secs(300);

impl Session {
    /// Creates the output folders.
    pub fn begin(out: &Path, programs: PathBuf, quick: bool) -> anyhow::Result<Self> {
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

    fn program(&mut self, name: &str) -> Option<PathBuf> {
        let path = self.programs.join(name);
        if path.is_file() {
            return Some(path);
        }
        self.skip(format!("{} is missing: `make` builds it", path.display()));
        None
    }

    /// Runs a test program and saves its output.
    fn test(&mut self, test: &Test<'_>) -> anyhow::Result<()> {
        let Some(program) = self.program(test.program) else { return Ok(()) };
        let arguments: Vec<String> =
            test.arguments.iter().map(|argument| (*argument).to_owned()).collect();
        let mut outcome =
            programs::run(&program, &arguments, LIMIT).with_context(|| test.program.to_owned())?;
        for wanted in test.must_say {
            if outcome.failure.is_none() && !outcome.stdout.lines().any(|line| line == *wanted) {
                outcome.failure = Some(format!("it did not say `{wanted}`"));
            }
        }
        let figures = if arguments.iter().any(|argument| argument == "--json") {
            serde_json::from_str(&outcome.stdout).ok()
        } else {
            None
        };
        let text = format!("$ {}\n{}{}", outcome.command, outcome.stdout, outcome.stderr);
        self.write(&self.folder.join(test.file), &text)?;
        let result = outcome.failure.as_deref().unwrap_or("done");
        self.say(&format!("{}: {result}, {:.1} s", test.title, outcome.took.as_secs_f64()));
        let Test { title, what, file, .. } = test;
        self.entries.push(Entry {
            title: (*title).into(),
            what,
            outcome,
            file: (*file).into(),
            figures,
        });
        Ok(())
    }

    fn write(&self, path: &Path, text: &str) -> anyhow::Result<()> {
        fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
    }

    fn perf_file(&self, name: &str, extension: &str) -> PathBuf {
        self.perf_folder.join(format!("{name}_{}.{extension}", self.time))
    }
}

fn cpu(session: &mut Session) -> anyhow::Result<()> {
    session.test(&Test {
        title: "CPU stress",
        what: "Threads that compute, without fibers.",
        program: "simple_stress_test",
        arguments: &[],
        file: "01_cpu_stress.txt",
        must_say: &["failed: 0"],
    })?;
    session.test(&Test {
        title: "Fibers under stress",
        what: "20,000 fibers at a time do one thing after the other, and check what comes of it.",
        program: "fiber_stress_test",
        arguments: &["--seconds", if session.quick { "3" } else { "10" }, "--json"],
        file: "01_fiber_stress.txt",
        must_say: &[],
    })
}

fn hook(session: &mut Session) -> anyhow::Result<()> {
    session.test(&Test {
        title: "Hooks",
        what: "Two fibers sleep by libc's own calls, and share a thread.",
        program: "test_hook",
        arguments: &["--seconds", if session.quick { "3" } else { "10" }],
        file: "02_hook_test.txt",
        must_say: &["task2 sleep for 2s"],
    })
}

fn iomanager(session: &mut Session) -> anyhow::Result<()> {
    session.test(&Test {
        title: "IoManager",
        what: "Events of a socket call functions.",
        program: "test_iomanager",
        arguments: &[],
        file: "03_iomanager_test.txt",
        must_say: &["write callback", "connect success"],
    })?;
    session.test(&Test {
        title: "Connection pool",
        what: "1,000 fibers share 20 connections, some of which break on purpose. The pool is a well-known crate that knows only threads.",
        program: "conn_pool_test",
        arguments: &["--json"],
        file: "03_conn_pool_test.txt",
        must_say: &[],
    })
}

fn system(session: &mut Session) -> anyhow::Result<()> {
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
        let arguments: Vec<String> =
            arguments.iter().map(|argument| (*argument).to_owned()).collect();
        text += &format!("=== {title} ===\n");
        match programs::run(Path::new(program), &arguments, LIMIT) {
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

fn perf_session(session: &mut Session) -> anyhow::Result<()> {
    let Some(program) = session.program("simple_stress_test") else { return Ok(()) };
    if let Some(reason) = perf::objection() {
        session.skip(format!("perf: {reason}"));
        return Ok(());
    }
    let data = session.perf_file("perf_cpu", "data");
    let operations = if session.quick { "2000" } else { "20000" };
    let status = perf::record(&data, 499)
        .arg("--")
        .arg(program)
        .args(["--operations", operations, "--json"])
        .stdout(std::process::Stdio::null())
        .status()
        .context("perf record")?;
    session.say(&format!("perf record: {status}"));
    let input = data.display().to_string();
    for (name, arguments) in [
        ("perf_cpu_report", vec!["report", "--stdio", "--no-inline", "-i", &input]),
        ("perf_script", vec!["script", "--no-inline", "-i", &input]),
    ] {
        let arguments: Vec<String> = arguments.into_iter().map(str::to_owned).collect();
        let outcome = programs::run(Path::new("perf"), &arguments, LIMIT).context("perf")?;
        session.write(&session.perf_file(name, "txt"), &outcome.stdout)?;
    }
    let folded = perf::fold(&data).context("folding perf's samples")?;
    session.write(&session.perf_file("perf", "folded"), &folded)?;
    draw(
        session,
        &folded,
        flame::Subject::OnCpuSamples,
        "simple_stress_test, on the CPU",
        "flamegraph",
    )
}

/// Draws a graph and adds it to the report. Skips a profile without samples.
fn draw(
    session: &mut Session,
    folded: &str,
    subject: flame::Subject,
    title: &str,
    file: &str,
) -> anyhow::Result<()> {
    match flame::graph(folded, subject, title) {
        Ok(svg) => {
            session.write(&session.perf_file(file, "svg"), &svg)?;
            session.graphs.push(Graph { title: title.into(), svg });
        }
        Err(error) => session.skip(format!("{title}: {error}")),
    }
    Ok(())
}

fn flame_graphs(session: &mut Session) -> anyhow::Result<()> {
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
        let mut arguments =
            vec!["run".to_owned(), "--title".into(), title.into(), "--output".into()];
        arguments.push(svg.display().to_string());
        arguments.extend(options.map(str::to_owned));
        arguments.extend([
            "--".into(),
            program.display().to_string(),
            "--seconds".into(),
            seconds.into(),
        ]);
        let outcome = programs::run(&profiler, &arguments, LIMIT).context("squall-profile")?;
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

fn io(session: &mut Session) -> anyhow::Result<()> {
    let folder = session.folder.display().to_string();
    let (mib, synced) = if session.quick { ("64", "4") } else { ("256", "16") };
    session.test(&Test {
        title: "Disk",
        what: "A file written and read in the ways that differ: through the kernel's cache or past it, and with a sync at the end or after each block.",
        program: "io_speed_test",
        arguments: &["--dir", &folder, "--mib", mib, "--synced-mib", synced, "--json"],
        file: "07_io_performance.txt",
        must_say: &[],
    })?;
    let profiles = session.perf_folder.display().to_string();
    let mut arguments = vec!["--json", "--profile", &profiles];
    arguments.extend(session.quick.then_some("--quick"));
    session.test(&Test {
        title: "Key-value store",
        what: "Three nodes on this machine, every write on the disks of two before it is answered. A closed loop: each client waits for its answer.",
        program: "kv_raft_performance_test",
        arguments: &arguments,
        file: "07_kv_raft_performance.txt",
        must_say: &[],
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
    arguments.extend(["--rounds", if session.quick { "1" } else { "5" }]);
    session.test(&Test {
        title: "The store against its peers",
        what: "The same load on each in turn, by 64 clients. etcd has three nodes, too; redis-server replicates nothing, and syncs every write. `make bench` \
            measures more.",
        program: "store_bench",
        arguments: &arguments,
        file: "07_peers.txt",
        must_say: &[],
    })
}
