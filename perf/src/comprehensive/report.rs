//! Writes the report as Markdown, and as one HTML file with embedded plots and flame graphs.

use super::parts::{Entry, Session};
use crate::machine::Machine;
use crate::plot::{self, escaped};
use crate::report::{grouped, number, table};
use anyhow::Context;
use serde_json::Value;
use std::fmt::Write;
use std::fs;
use std::path::PathBuf;

pub struct Written {
    pub text: PathBuf,
    pub html: PathBuf,
}

/// The figures of one program.
struct Section<'a> {
    entry: &'a Entry,
    columns: Vec<&'static str>,
    rows: Vec<Vec<String>>,
    plots: Vec<String>,
}

pub fn write(session: &Session) -> anyhow::Result<Written> {
    let written = Written {
        text: session.folder.join("COMPREHENSIVE_TEST_REPORT.md"),
        html: session.folder.join("report.html"),
    };
    for (path, contents) in [(&written.text, markdown(session)), (&written.html, html(session))] {
        fs::write(path, contents).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(written)
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Number(figure) if figure.is_f64() => number(figure.as_f64().unwrap_or_default()),
        // Counts are exact.
        Value::Number(figure) => figure
            .as_u64()
            .map_or_else(|| figure.to_string(), |figure| grouped(&figure.to_string())),
        other => other.to_string(),
    }
}

/// Turns a program's JSON into a table and plots.
fn section(entry: &Entry) -> Option<Section<'_>> {
    let figures = entry.figures.as_ref()?;
    let (mut columns, mut rows, mut plots) = (Vec::new(), Vec::new(), Vec::new());
    let list = |name: &str| figures[name].as_array();
    let bars = |items: &[Value], name: &str, title: &str, unit: &str, field: &str, factor: f64| {
        let value =
            |item: &Value| Some((item[name].as_str()?.to_owned(), item[field].as_f64()? * factor));
        plot::bars(title, unit, &items.iter().filter_map(value).collect::<Vec<_>>())
    };
    if let Some(phases) = list("phases") {
        columns = vec!["phase", "operations", "failed", "operations/s"];
        let cells = ["phase", "operations", "failed", "operations_per_second"];
        rows = phases.iter().map(|phase| cells.map(|cell| text(&phase[cell])).to_vec()).collect();
        plots.push(bars(
            phases,
            "phase",
            &entry.title,
            "operations/s",
            "operations_per_second",
            1.0,
        ));
    } else if let Some(tests) = list("tests") {
        columns = vec!["test", "MiB/s"];
        let row = |test: &Value| {
            let figure =
                if test["skipped"].is_null() { &test["mib_per_second"] } else { &test["skipped"] };
            vec![text(&test["test"]), text(figure)]
        };
        rows = tests.iter().map(row).collect();
        plots.push(bars(tests, "test", &entry.title, "MiB/s", "mib_per_second", 1.0));
    } else if let Some(loads) = list("loads") {
        columns = vec!["load", "requests/s", "p50 ms", "p99 ms", "p99.9 ms", "errors"];
        let row = |load: &Value| {
            let ms = |field: &str| {
                load[field].as_f64().map_or_else(String::new, |us| number(us / 1000.0))
            };
            let name = format!("{}: {}", text(&load["load"]), text(&load["what"]));
            let (rate, errors) = (text(&load["requests_per_second"]), text(&load["errors"]));
            vec![name, rate, ms("p50_us"), ms("p99_us"), ms("p99.9_us"), errors]
        };
        rows = loads.iter().map(row).collect();
        plots.push(bars(loads, "load", &entry.title, "requests/s", "requests_per_second", 1.0));
        plots.push(bars(loads, "load", "99th percentile of latency", "ms", "p99_us", 0.001));
        let series: Vec<_> = loads.iter().filter_map(timeline).collect();
        if series.iter().any(|(_, values)| values.len() > 2) {
            plots.push(plot::lines(&entry.title, "requests/s", &series));
        }
    } else if let Some(experiments) = list("experiments") {
        columns = vec!["load", "requests/s", "p50 ms", "p99 ms", "servers' CPU µs each"];
        for experiment in experiments {
            let entries = experiment["entries"].as_array().map(Vec::as_slice).unwrap_or_default();
            let row = |entry: &Value| {
                let median = |field: &str, factor: f64| {
                    entry[field]["median"]
                        .as_f64()
                        .map_or_else(String::new, |value| number(value * factor))
                };
                let name = format!("{}: {}", text(&experiment["title"]), text(&entry["label"]));
                let (rate, cpu) = (median("requests_per_s", 1.0), median("server_cpu_us", 1.0));
                vec![name, rate, median("p50_us", 0.001), median("p99_us", 0.001), cpu]
            };
            rows.extend(entries.iter().map(row));
            let rate = |entry: &Value| {
                Some((text(&entry["label"]), entry["requests_per_s"]["median"].as_f64()?))
            };
            let rates: Vec<_> = entries.iter().filter_map(rate).collect();
            plots.push(plot::bars(&text(&experiment["title"]), "requests/s", &rates));
        }
    } else if let Some(parts) = figures.as_object() {
        columns = vec!["figure", "value"];
        let row = |(key, value): (&String, &Value)| match key.as_str() {
            "broken_met" => vec!["broken connections replaced".into(), text(value)],
            _ => vec![key.replace('_', " "), text(value)],
        };
        rows = parts.iter().map(row).collect();
    }
    Some(Section { entry, columns, rows, plots })
}

/// Returns the name of a load and its requests in each second.
fn timeline(load: &Value) -> Option<(String, Vec<f64>)> {
    let seconds = load["timeline"].as_array()?.iter();
    Some((
        load["load"].as_str()?.to_owned(),
        seconds.filter_map(|second| second[0].as_f64()).collect(),
    ))
}

fn machine(session: &Session) -> String {
    let Machine { processor, processors, memory_mib, kernel } = Machine::this();
    let length = if session.quick { "quick run" } else { "full run" };
    let (date, took) = (&session.date, session.started.elapsed().as_secs());
    let memory_gib = number(memory_mib as f64 / 1024.0);
    format!(
        "{date} · {processors} x {processor} · {memory_gib} GiB · Linux {kernel} · {length} of \
         {took} s"
    )
}

fn summary(session: &Session) -> String {
    let (all, failed, skipped) =
        (session.entries.len(), session.failures().len(), session.skipped.len());
    let checks = match failed {
        0 => format!("All {all} programs passed their checks."),
        _ => format!("{failed} of {all} programs FAILED."),
    };
    if skipped == 0 { checks } else { format!("{checks} Skipped: {skipped}, see the end.") }
}

const CHECKS: [&str; 5] = ["program", "command", "result", "seconds", "output"];

fn checks(session: &Session) -> Vec<Vec<String>> {
    let row = |entry: &Entry| {
        let result = entry
            .outcome
            .failure
            .as_ref()
            .map_or("passed".into(), |failure| format!("FAILED: {failure}"));
        let seconds = format!("{:.1}", entry.outcome.took.as_secs_f64());
        vec![entry.title.clone(), entry.command.clone(), result, seconds, entry.file.clone()]
    };
    session.entries.iter().map(row).collect()
}

const FLAMES: &str = "Each box is a function, below the one that called it; its width is its \
    share of the time. On the CPU, time is what processors worked; where fibers wait, it is what \
    they spent waiting, which no profile of threads shows.";

fn markdown(session: &Session) -> String {
    let mut out =
        format!("# Comprehensive test report\n\n{}\n\n{}\n", machine(session), summary(session));
    let escape = |rows: Vec<Vec<String>>| -> Vec<Vec<String>> {
        rows.into_iter()
            .map(|row| row.iter().map(|cell| cell.replace('|', "\\|")).collect())
            .collect()
    };
    out += &format!("\n## Checks\n\n{}", table(&CHECKS, &escape(checks(session))));
    for Section { entry, columns, rows, .. } in session.entries.iter().filter_map(section) {
        out += &format!(
            "\n## {}\n\n{}\n\n{}",
            entry.title,
            entry.what,
            table(&columns, &escape(rows))
        );
    }
    if !session.graphs.is_empty() {
        // Writing to a string cannot fail.
        let _ = write!(
            out,
            "\n## Where the time goes\n\nFlame graphs, in report.html and as files in {}:\n\n",
            session.perf_folder.display()
        );
        session.graphs.iter().for_each(|graph| out += &format!("- {}\n", graph.title));
    }
    if !session.skipped.is_empty() {
        out += "\n## Skipped\n\n";
        session.skipped.iter().for_each(|what| out += &format!("- {what}\n"));
    }
    out
}

const STYLE: &str = "\
    body{font:15px/1.5 sans-serif;max-width:1280px;margin:2em auto;padding:0 1em;color:#222}\
    h2{margin:1.6em 0 .3em;border-bottom:1px solid #ddd}p{max-width:60em;margin:.4em 0}\
    .machine{color:#666}.good,.bad{font-weight:bold}.good{color:#3f6b41}.bad{color:#b3402c}\
    .pair{display:flex;flex-wrap:wrap;gap:1em 2.5em;align-items:flex-start}\
    table{border-collapse:collapse;margin:.5em 0}\
    td,th{border-bottom:1px solid #ddd;padding:.25em .7em;text-align:right}\
    td:first-child,th:first-child,.words td,.words th{text-align:left}\
    td{font-variant-numeric:tabular-nums}iframe{width:100%;border:1px solid #ccc}\
    pre{background:#f6f6f6;padding:.6em;overflow:auto;max-height:24em}";

fn html_table(class: &str, columns: &[&str], rows: &[Vec<String>]) -> String {
    let mut out = format!("<table class='{class}'><tr>");
    columns.iter().for_each(|column| out += &format!("<th>{}</th>", escaped(column)));
    for row in rows {
        out += "</tr>\n<tr>";
        row.iter().for_each(|cell| out += &format!("<td>{}</td>", escaped(cell)));
    }
    out + "</tr></table>\n"
}

fn html(session: &Session) -> String {
    let mut out = format!(
        "<!DOCTYPE html>\n<html lang='en'><head><meta charset='utf-8'><meta name='viewport' \
         content='width=device-width'><title>Comprehensive test report {}</title>\
         <style>{STYLE}</style></head><body>\n<h1>Comprehensive test report</h1>\n<p \
         class='machine'>{}</p>\n<p class='{}'>{}</p>\n",
        session.time,
        escaped(&machine(session)),
        if session.failures().is_empty() { "good" } else { "bad" },
        escaped(&summary(session))
    );
    out += &format!("<h2>Checks</h2>\n{}", html_table("words", &CHECKS, &checks(session)));
    for Section { entry, columns, rows, plots } in session.entries.iter().filter_map(section) {
        let (title, what) = (escaped(&entry.title), escaped(entry.what));
        out += &format!(
            "<h2>{title}</h2>\n<p>{what}</p>\n<div class='pair'>{}",
            html_table("", &columns, &rows)
        );
        out += &format!("<div>{}</div></div>\n", plots.join("<br>"));
    }
    if !session.graphs.is_empty() {
        out += &format!(
            "<h2>Where the time goes</h2>\n<p>{FLAMES} Click to zoom, Ctrl-F to search.</p>\n"
        );
    }
    for graph in &session.graphs {
        // Each graph needs an iframe, because their scripts use the same names.
        let _ = writeln!(
            out,
            "<h3>{0}</h3><iframe title='{0}' height='{1}' src='data:image/svg+xml;\
             charset=utf-8,{2}'></iframe>",
            escaped(&graph.title),
            height(&graph.svg),
            percent_encoded(&graph.svg)
        );
    }
    if !session.skipped.is_empty() {
        out += "<h2>Skipped</h2><ul>";
        session.skipped.iter().for_each(|what| out += &format!("<li>{}</li>", escaped(what)));
        out += "</ul>\n";
    }
    out += "<h2>Output</h2>\n";
    for entry in &session.entries {
        let (title, output) = (escaped(&entry.title), escaped(&entry.transcript));
        let _ = writeln!(out, "<details><summary>{title}</summary><pre>{output}</pre></details>");
    }
    out + "</body></html>\n"
}

/// Returns the iframe height in pixels: enough to avoid a scroll bar, at most a screen.
fn height(svg: &str) -> u32 {
    let height =
        svg.split_once("height=\"").and_then(|(_, rest)| rest.split_once('"')?.0.parse().ok());
    height.map_or(600, |height: u32| (height + 20).min(900))
}

/// Encodes text for a data URL.
fn percent_encoded(text: &str) -> String {
    let mut out = String::with_capacity(text.len() * 3 / 2);
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_.~/:=;,() ".contains(&byte) {
            out.push(char::from(byte));
        } else {
            let _ = write!(out, "%{byte:02X}");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_graph_is_as_high_as_it_says() {
        assert_eq!(height("<svg version=\"1.1\" width=\"1200\" height=\"214\" onload"), 234);
        assert_eq!((height("<svg height=\"5000\">"), height("<svg>")), (900, 600));
    }

    #[test]
    fn an_address_has_no_quotes_and_no_line_ends() {
        assert_eq!(percent_encoded("<a b='#1'>\n\u{e4}%"), "%3Ca b=%27%231%27%3E%0A%C3%A4%25");
    }
}
