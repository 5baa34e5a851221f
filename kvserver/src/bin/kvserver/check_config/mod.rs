//! `kvserver check-config`: prints the effective settings of a file, and what is wrong with it.
//!
//! It only reads files and resolves names, so it can run beside a node.

mod sockets;
mod warnings;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use serde::Serialize;
use squall_kvserver::config::{self, ConfigError, ConfigReport, Effective, Problem};
use squall_kvserver::supervisor::EXIT_PERMANENT;

const AFTER_HELP: &str = "\
Examples:
  kvserver check-config                      checks cluster.conf in ./squall-data or /etc/squall
  kvserver check-config new.conf --id 2      also checks that the certificate is for node 2
  kvserver check-config --json | jq .errors

Exit codes: 0 a node accepts the file, 1 warnings with --strict, 2 errors.";

#[derive(clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct CheckConfig {
    /// The same as -f FILE.
    #[arg(value_name = "FILE")]
    pub bare_file: Option<PathBuf>,
    /// Check that this host's certificate is valid for this node. By default any node in the file.
    #[arg(long)]
    id: Option<u64>,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    /// Also fail for warnings.
    #[arg(long)]
    strict: bool,
}

#[derive(Default, Serialize)]
struct Outcome {
    file: String,
    valid: bool,
    settings: Vec<Effective>,
    errors: Vec<Problem>,
    warnings: Vec<Problem>,
}

impl CheckConfig {
    /// `file` and `data_dir` are the global options.
    pub fn run(&self, file: Option<&Path>, data_dir: Option<&Path>) -> ExitCode {
        let named = file.or(self.bare_file.as_deref()).map(Path::to_owned);
        let in_data_dir = data_dir.map(|dir| dir.join("cluster.conf"));
        let path = named.or(in_data_dir).unwrap_or_else(config::default_file);
        let outcome = self.check(&path, data_dir);
        let mut out = io::stdout().lock();
        let printed = if self.json {
            writeln!(out, "{:#}", serde_json::json!(outcome))
        } else {
            outcome.print(&path, &mut out)
        };
        match printed {
            _ if !outcome.valid => ExitCode::from(EXIT_PERMANENT as u8),
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                eprintln!("kvserver: cannot write the result: {error}");
                ExitCode::FAILURE
            }
            _ if self.strict && !outcome.warnings.is_empty() => ExitCode::FAILURE,
            _ => ExitCode::SUCCESS,
        }
    }

    fn check(&self, path: &Path, data_dir: Option<&Path>) -> Outcome {
        let file = path.display().to_string();
        let report = match ConfigReport::load(path) {
            Ok(report) => report,
            Err(error) => {
                let message = match error {
                    ConfigError::Read { source, .. } => format!("cannot read the file: {source}"),
                    error => error.to_string(),
                };
                return Outcome {
                    file,
                    errors: vec![Problem::of_file(message)],
                    ..Outcome::default()
                };
            }
        };
        let warnings = warnings::find(&report, path, data_dir, self.id);
        let ConfigReport { file: config, settings, mut errors, .. } = report;
        if let (Some(Err(error)), []) = (self.id.map(|id| config.cluster.node(id)), &errors[..]) {
            errors.push(Problem::of_file(error.to_string()));
        }
        errors.extend(sockets::errors(&config));
        Outcome { file, valid: errors.is_empty(), settings, errors, warnings }
    }
}

impl Outcome {
    /// The problems come last, where a terminal still shows them.
    fn print(&self, path: &Path, out: &mut impl Write) -> io::Result<()> {
        let width = |text: fn(&Effective) -> &String| {
            self.settings.iter().map(|setting| text(setting).chars().count()).max().unwrap_or(0)
        };
        let (key_width, value_width) = (width(|row| &row.key), width(|row| &row.value));
        for Effective { key, value, line, .. } in &self.settings {
            let source = line.map_or_else(|| "default".into(), |line| format!("line {line}"));
            let padding = " ".repeat(value_width - value.chars().count());
            writeln!(out, "{key:key_width$}  {value}{padding}  {source}")?;
        }
        if !self.settings.is_empty() {
            writeln!(out)?;
        }
        for (severity, problems) in [("warning", &self.warnings), ("error", &self.errors)] {
            for problem in problems {
                writeln!(out, "{severity}: {}", problem.in_file(path))?;
            }
        }
        let verdict = if self.valid { "is valid" } else { "is not valid" };
        let count = |problems: &[Problem], noun| match problems.len() {
            1 => format!("1 {noun}"),
            count => format!("{count} {noun}s"),
        };
        let (errors, warnings) = (count(&self.errors, "error"), count(&self.warnings, "warning"));
        writeln!(out, "{} {verdict}: {errors}, {warnings}", self.file)
    }
}
