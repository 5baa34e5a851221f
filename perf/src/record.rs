//! The record of a run: a dated JSON file with the figures, machine, command and commit.

use crate::history;
use crate::machine::{Machine, commit, now_utc};
use anyhow::Context;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};

/// Returns the repository that this program was built from.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("perf/ is in the repository")
}

#[derive(Debug, Clone)]
pub struct Record {
    subject: &'static str,
    date: String,
    commit: String,
    machine: Machine,
}

impl Record {
    pub fn begin(subject: &'static str) -> Self {
        Self { subject, date: now_utc(), commit: commit(repository()), machine: Machine::this() }
    }

    pub fn headline(&self) -> String {
        let Machine { processor, processors, memory_mib, kernel } = &self.machine;
        let Self { date, commit, .. } = self;
        format!(
            "{date}, commit {commit}, {processors} x {processor}, {memory_mib} MiB, Linux {kernel}"
        )
    }

    /// Returns `figures` with the fields that every record has.
    pub fn with(&self, figures: Value) -> Value {
        let mut arguments = std::env::args();
        let program = arguments.next().unwrap_or_default();
        let program =
            Path::new(&program).file_name().unwrap_or_default().to_string_lossy().into_owned();
        let command: Vec<String> = std::iter::once(program).chain(arguments).collect();
        let mut record = json!({
            "date": self.date, "commit": self.commit, "machine": self.machine,
            "command": command.join(" "),
        });
        if let (Value::Object(all), Value::Object(figures)) = (&mut record, figures) {
            all.extend(figures);
        }
        record
    }

    /// Writes `record` to a new file in `folder`, regenerates the history and returns the path.
    pub fn write(&self, folder: &Path, record: &Value) -> anyhow::Result<PathBuf> {
        let date = self.date.replace(':', "");
        let (date, commit) = (date.trim_end_matches('Z'), self.commit.replace('+', "-changed"));
        let path = folder.join(format!("{date}-{}-{commit}.json", self.subject));
        fs::create_dir_all(folder).with_context(|| format!("creating {}", folder.display()))?;
        fs::write(&path, format!("{record}\n"))
            .with_context(|| format!("writing {}", path.display()))?;
        history::renew(folder)?;
        Ok(path)
    }
}
