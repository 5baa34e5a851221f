//! Generates the page and the plots that track the main figures across recorded runs.

use crate::plot::{self, Trend};
use crate::report::{number, table};
use anyhow::Context;
use serde_json::Value;
use std::fs;
use std::path::Path;

/// Record subjects and the titles of their plots.
const SUBJECTS: [(&str, &str); 2] = [
    ("runtime", "The runtime: ratios to its peers, and bytes"),
    ("store", "The store: ratios to etcd and redis-server, and seconds"),
];
/// The tables show this many of the latest runs.
const RUNS_MAX: usize = 8;

/// A figure of one run.
#[derive(Debug, Clone, PartialEq)]
struct Figure {
    what: String,
    unit: String,
    value: f64,
}

impl Figure {
    /// Compares the unit too, because one figure can have ratios to several peers.
    fn is_of(&self, trend: &Trend) -> bool {
        self.what == trend.label && self.unit == trend.unit
    }
}

struct Run {
    file: String,
    /// Date and time.
    name: String,
    figures: Vec<Figure>,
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
         round of a run, the machine and the command. Runs can differ in machine and background\n\
         load, which affects ratios less than absolute figures.\n",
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
    Ok(Run { file: file.to_owned(), name, figures: experiments.flat_map(figures).collect() })
}

/// Returns the main figures of an experiment.
fn figures(experiment: &Value) -> Vec<Figure> {
    // Records of every release list the store's figures under this key.
    if let Some(tracked) = experiment["targets"].as_array() {
        let figure = |tracked: &Value| {
            Some(Figure {
                what: tracked["what"].as_str()?.to_owned(),
                // The unit follows a sign and a number.
                unit: tracked["target"].as_str()?.splitn(3, ' ').nth(2)?.to_owned(),
                value: tracked["measured"]["median"].as_f64()?,
            })
        };
        return tracked.iter().filter_map(figure).collect();
    }
    let figure = |entry: &Value| {
        let label = entry["label"].as_str().filter(|label| label.starts_with("Squall"))?;
        let median = |key: &str| entry[key]["median"].as_f64();
        let (unit, value) = match experiment["baseline"].as_str() {
            Some(baseline) => {
                (format!("x {baseline}"), median("ratio").or(median("ratio_requests_per_cpu_s"))?)
            }
            None => (experiment["figure"].as_str()?.to_owned(), median("summary")?),
        };
        Some(Figure { what: format!("{}: {label}", experiment["key"].as_str()?), unit, value })
    };
    experiment["entries"].as_array().into_iter().flatten().filter_map(figure).collect()
}

/// Returns one trend per figure, in the order of the latest run that has it.
fn trends(runs: &[Run]) -> Vec<Trend> {
    let mut trends: Vec<Trend> = Vec::new();
    for figure in runs.iter().rev().flat_map(|run| &run.figures) {
        if trends.iter().any(|trend| figure.is_of(trend)) {
            continue;
        }
        let mut trend =
            Trend { label: figure.what.clone(), unit: figure.unit.clone(), values: Vec::new() };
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
        ["figure", "unit"].into_iter().chain(links.iter().map(String::as_str)).collect();
    let cell = |run: &Run, trend: &Trend| {
        let figure = run.figures.iter().find(|figure| figure.is_of(trend));
        figure.map_or(String::new(), |figure| number(figure.value))
    };
    let row = |trend: &Trend| {
        let cells = latest.iter().map(|run| cell(run, trend));
        [trend.label.clone(), trend.unit.clone()].into_iter().chain(cells).collect()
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
            r#"{"date":"2026-01-01T00:00:00Z","experiments":[
                {"key":"yield","baseline":"tokio","entries":[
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
            "| yield: Squall | x tokio | 0.50 |",
            "| writes | x etcd | 4.00 |",
            "| writes | x redis | 1.50 |",
            "](2026-01-02T000000-store-b.json)",
        ] {
            assert!(page.contains(wanted), "{wanted}: {page}");
        }
        assert!(!page.contains("yield: tokio") && !page.contains('≥'), "{page}");
        assert!(
            read("store.svg").contains(">x etcd<") && read("runtime.svg").contains("<polyline")
        );
    }
}
