//! Writes the graph and its companion files, and prints the most expensive functions.

use crate::Profile;
use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::{Value, json};
use squall_profile::flame::Subject;
use squall_profile::stacks::SelfTime;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

const FUNCTIONS_PRINTED: usize = 10;

#[derive(Args)]
pub struct Output {
    /// Where to write the graph.
    #[arg(short, long, default_value = "squall-profile.svg", value_name = "FILE")]
    output: PathBuf,
    /// The graph's title.
    #[arg(long)]
    title: Option<String>,
    /// Also write the profile for speedscope; for diff, the second run.
    #[arg(long, value_name = "FILE")]
    speedscope: Option<PathBuf>,
    /// Print the result as one line of JSON.
    #[arg(long)]
    json: bool,
}

impl Output {
    pub fn draw(&self, profile: &Profile) -> Result<()> {
        let Profile { stacks, subject, .. } = profile;
        let title = self.title.as_ref().unwrap_or(&profile.title);
        let mut result = json!({ "svg": self.output.to_string_lossy() });
        let mut text = self.output.display().to_string();
        if let Some(sampler) = profile.sampler {
            let folded = self.output.with_extension("folded");
            ensure!(
                folded != self.output,
                "the graph cannot go to {}: its stacks go there",
                folded.display()
            );
            write(&folded, &stacks.to_string())?;
            result["folded"] = folded.to_string_lossy().into();
            result["sampler"] = sampler.into();
            result["stacks"] = stacks.count().into();
            result["subject"] =
                if *subject == Subject::OffCpu { "off-cpu" } else { "on-cpu" }.into();
            text += &format!(": {} different stacks, by {sampler}", stacks.count());
        }
        write(&self.output, &stacks.graph(*subject, title))?;
        self.export(profile, title, &mut result)?;
        let times = stacks.by_self_time();
        result["top"] = to_json(&times);
        let table = table("self", &times, |percent| format!("{percent:.1} %"));
        self.report(&result, &table, &text)
    }

    pub fn compare(&self, before: &Profile, after: &Profile) -> Result<()> {
        let title = self.title.clone();
        let title =
            title.unwrap_or_else(|| format!("{} compared with {}", after.title, before.title));
        write(&self.output, &after.stacks.graph_since(&before.stacks, after.subject, &title))?;
        let changes = after.stacks.changes_since(&before.stacks);
        let path = self.output.to_string_lossy();
        let mut result = json!({ "svg": path, "changes": to_json(&changes) });
        self.export(after, &after.title, &mut result)?;
        let table = table("change", &changes, |percent| format!("{percent:+.1} %"));
        self.report(&result, &table, &path)
    }

    /// Prints one line, which scripts read. The table therefore goes to standard error.
    fn report(&self, result: &Value, table: &str, line: &str) -> Result<()> {
        if self.json {
            return print(&format!("{result}\n"));
        }
        // The graph is written, so a closed terminal is not an error.
        let _ = io::stderr().write_all(table.as_bytes());
        print(&format!("{line}\n"))
    }

    fn export(&self, profile: &Profile, title: &str, result: &mut Value) -> Result<()> {
        let Some(path) = &self.speedscope else { return Ok(()) };
        ensure!(*path != self.output, "--speedscope and --output both name {}", path.display());
        ensure!(
            profile.sampler.is_none() || *path != self.output.with_extension("folded"),
            "--speedscope cannot name {}: the stacks go there",
            path.display()
        );
        result["speedscope"] = path.to_string_lossy().into();
        write(path, &profile.stacks.to_speedscope(profile.subject, title))
    }
}

fn to_json(times: &[SelfTime]) -> Value {
    let entries = times.iter().take(FUNCTIONS_PRINTED).map(|time| {
        json!({
            "function": time.function, "label": time.label, "kind": time.kind.to_string(),
            "self_percent": (time.percent * 100.0).round() / 100.0, "caller": time.caller,
        })
    });
    entries.collect()
}

fn table(heading: &str, times: &[SelfTime], share: fn(f64) -> String) -> String {
    let times = &times[..times.len().min(FUNCTIONS_PRINTED)];
    let width = times.iter().map(|time| time.label.len()).fold("function".len(), usize::max);
    let row = |share: &str, kind: &str, function: &str, caller: &str| {
        let row = format!("{share:>8}  {kind:7}  {function:0$}  {caller}", width.min(60));
        row.trim_end().to_owned() + "\n"
    };
    let mut table = row(heading, "part", "function", "mostly from");
    for SelfTime { percent, kind, label, caller, .. } in times {
        table += &row(&share(*percent), &kind.to_string(), label, caller.as_deref().unwrap_or(""));
    }
    table
}

fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// Writes to standard output. A reader such as `head` may close it early.
pub fn print(text: &str) -> Result<()> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result.context("cannot write to standard output"),
    }
}
