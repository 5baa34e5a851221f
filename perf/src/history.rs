//! Generates the page and the plots that track each figure with a target across recorded runs.

use crate::plot::{self, Trend};
use crate::report::{number, table};
use anyhow::Context;
use serde_json::Value;
use std::fs;
use std::path::Path;

/// Record subjects and the titles of their plots.
const SUBJECTS: [(&str, &str); 2] = [
    ("runtime", "The runtime: ratios to tokio, and bytes"),
    ("store", "The store: ratios to etcd and redis-server, and seconds"),
];
/// The tables show this many of the latest runs.
const RUNS_MAX: usize = 8;

/// A figure of one run, compared with its target.
#[derive(Debug, Clone, PartialEq)]
struct Judged {
    what: String,
    target: String,
    limit: f64,
    value: f64,
    is_met: bool,
}

impl Judged {
    /// Compares the target too, because one figure can have several.
    fn is_of(&self, trend: &Trend) -> bool {
        self.what == trend.label && self.target == trend.target.0
    }
}

struct Run {
    file: String,
    /// Date and time.
    name: String,
    figures: Vec<Judged>,
}

/// Writes `history.md` and one plot per subject into `folder`, from the records there.
pub fn renew(folder: &Path) -> anyhow::Result<()> {
    let mut files: Vec<String> = fs::read_dir(folder)
        .with_context(|| format!("reading {}", folder.display()))?
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| name.ends_with(".json"))
        .collect();
    // File names begin with the date.
    files.sort();
    let mut page = String::from(
        "# Results over time\n\n\
         `make bench` writes this page from the records in this folder. Each record has every\n\
         round of a run, the machine and the command. The page shows the figures that have a\n\
         target. A missed target is **bold** in the tables and red in the plots, where targets\n\
         are dashed. Runs can differ in machine and background load, which affects ratios less\n\
         than absolute figures.\n",
    );
    for (subject, title) in SUBJECTS {
        let mut runs = Vec::new();
        for file in files.iter().filter(|file| file.contains(&format!("-{subject}-"))) {
            runs.push(read(folder, file)?);
        }
        if runs.is_empty() {
            continue;
        }
        let trends = trends(&runs);
        let names: Vec<String> = runs.iter().map(|run| run.name.clone()).collect();
        let plot = format!("{subject}.svg");
        fs::write(folder.join(&plot), plot::trends(title, &names, &trends))
            .with_context(|| format!("writing {plot}"))?;
        page += &format!("\n## {title}\n\n![{title}]({plot})\n\n{}", history(&runs, &trends));
    }
    fs::write(folder.join("history.md"), page).context("writing history.md")
}

fn read(folder: &Path, file: &str) -> anyhow::Result<Run> {
    let text = fs::read_to_string(folder.join(file)).with_context(|| format!("reading {file}"))?;
    let record: Value = serde_json::from_str(&text).with_context(|| format!("reading {file}"))?;
    let date = record["date"].as_str().unwrap_or_default();
    let name = date.get(..16).unwrap_or(date).replace('T', " ");
    let experiments = record["experiments"].as_array().into_iter().flatten();
    Ok(Run { file: file.to_owned(), name, figures: experiments.flat_map(judged).collect() })
}

/// Returns the figures of an experiment that have a target.
fn judged(experiment: &Value) -> Vec<Judged> {
    if let Some(targets) = experiment["targets"].as_array() {
        let judged = |target: &Value| {
            Some(Judged {
                what: target["what"].as_str()?.to_owned(),
                target: target["target"].as_str()?.to_owned(),
                limit: target["limit"].as_f64()?,
                value: target["measured"]["median"].as_f64()?,
                is_met: target["met"].as_bool()?,
            })
        };
        return targets.iter().filter_map(judged).collect();
    }
    let entries = experiment["entries"].as_array().into_iter().flatten();
    let squall = entries
        .filter(|entry| entry["label"].as_str().is_some_and(|label| label.starts_with("Squall")));
    let judged = |entry: &Value| {
        let what = format!("{}: {}", experiment["key"].as_str()?, entry["label"].as_str()?);
        if let Some(value) = entry["ratio_requests_per_cpu_s"]["median"].as_f64() {
            let target = "≥ 1".into();
            return Some(Judged { what, target, limit: 1.0, value, is_met: value >= 1.0 });
        }
        let limit = entry["target"].as_f64()?;
        let value =
            entry["ratio"]["median"].as_f64().or_else(|| entry["summary"]["median"].as_f64())?;
        Some(Judged {
            what,
            target: format!("≤ {}", number(limit)),
            limit,
            value,
            is_met: value <= limit,
        })
    };
    squall.filter_map(judged).collect()
}

/// Returns one trend per figure, in the order of the latest run that has it.
fn trends(runs: &[Run]) -> Vec<Trend> {
    let mut trends: Vec<Trend> = Vec::new();
    for figure in runs.iter().rev().flat_map(|run| &run.figures) {
        if trends.iter().any(|trend| figure.is_of(trend)) {
            continue;
        }
        let mut trend = Trend {
            label: figure.what.clone(),
            target: (figure.target.clone(), figure.limit),
            values: Vec::new(),
            is_met: figure.is_met,
        };
        let find = |run: &Run| {
            run.figures.iter().find(|other| other.is_of(&trend)).map(|found| found.value)
        };
        trend.values = runs.iter().map(find).collect();
        trends.push(trend);
    }
    trends
}

fn history(runs: &[Run], trends: &[Trend]) -> String {
    let latest = &runs[runs.len().saturating_sub(RUNS_MAX)..];
    let links: Vec<String> =
        latest.iter().map(|run| format!("[{}]({})", run.name, run.file)).collect();
    let head: Vec<&str> =
        ["figure", "target"].into_iter().chain(links.iter().map(String::as_str)).collect();
    let cell = |run: &Run, trend: &Trend| {
        let Some(figure) = run.figures.iter().find(|figure| figure.is_of(trend)) else {
            return String::new();
        };
        let value = number(figure.value);
        if figure.is_met { value } else { format!("**{value}**") }
    };
    let row = |trend: &Trend| {
        let cells = latest.iter().map(|run| cell(run, trend));
        [trend.label.clone(), trend.target.0.clone()].into_iter().chain(cells).collect()
    };
    table(&head, &trends.iter().map(row).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_has_every_figure_of_every_run() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let write =
            |name: &str, text: &str| fs::write(folder.path().join(name), text).expect("it is ours");
        write(
            "2026-01-01T000000-runtime-a.json",
            r#"{"date":"2026-01-01T00:00:00Z","experiments":[{"key":"yield","entries":[
                {"label":"Squall","ratio":{"median":0.5},"target":0.75},
                {"label":"tokio","ratio":{"median":1.0},"target":null}]}]}"#,
        );
        write(
            "2026-01-02T000000-store-b.json",
            r#"{"date":"2026-01-02T00:00:00Z","experiments":[{"targets":[
                {"what":"writes","target":"≥ 5 x etcd","limit":5,
                 "measured":{"median":4.0},"met":false},
                {"what":"writes","target":"≥ 1 x redis","limit":1,
                 "measured":{"median":1.5},"met":true}]}]}"#,
        );
        renew(folder.path()).expect("all is readable");
        let read =
            |name: &str| fs::read_to_string(folder.path().join(name)).expect("it was written");
        // Without the spaces that align the columns.
        let page = read("history.md").split_whitespace().collect::<Vec<_>>().join(" ");
        for wanted in [
            "| yield: Squall | ",
            "| writes | ≥ 5 x etcd |",
            "**4.00**",
            "| writes | ≥ 1 x redis |",
            "](2026-01-02T000000-store-b.json)",
        ] {
            assert!(page.contains(wanted), "{wanted}: {page}");
        }
        assert!(!page.contains("tokio |"), "{page}");
        assert!(
            read("store.svg").contains("≥ 5 x etcd") && read("runtime.svg").contains("<polyline")
        );
    }
}
