//! Reports whether every hook is live in this process, and which mechanisms are in use.
//!
//! An inactive hook causes no error: the program works, but one fiber at a time. `symbols.rs`
//! checks symbol resolution, `mechanisms.rs` probes the kernel, and `trials.rs` tests that a
//! waiting call lets another fiber run. This file holds the report.

mod mechanisms;
mod symbols;
mod trials;

use core::fmt::{self, Write as _};
use std::collections::BTreeSet;
use std::io::{self, Write};

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Level {
    /// Works as intended.
    Good,
    /// Works, with a limit.
    Notice,
    /// Fibers block their workers.
    Bad,
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Level::Good => "ok",
            Level::Notice => "note",
            Level::Bad => "DEAD",
        })
    }
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// What was checked.
    pub subject: String,
    /// What was found.
    pub found: String,
    /// How severe that is.
    pub level: Level,
    /// The remedy; empty if none is needed.
    pub advice: String,
}

impl Finding {
    fn good(subject: &str, found: impl Into<String>) -> Self {
        Self {
            subject: subject.into(),
            found: found.into(),
            level: Level::Good,
            advice: String::new(),
        }
    }

    fn notice(subject: &str, found: impl Into<String>, advice: &str) -> Self {
        Self { level: Level::Notice, advice: advice.into(), ..Self::good(subject, found) }
    }

    fn bad(subject: &str, found: impl Into<String>, advice: &str) -> Self {
        Self { level: Level::Bad, ..Self::notice(subject, found, advice) }
    }

    fn to_json(&self) -> String {
        format!(
            "{{\"subject\":{},\"found\":{},\"level\":{},\"advice\":{}}}",
            quoted(&self.subject),
            quoted(&self.found),
            quoted(&self.level.to_string().to_lowercase()),
            quoted(&self.advice)
        )
    }
}

/// One hooked function.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HookedSymbol {
    /// The name in libc.
    pub name: String,
    /// The file whose definition the name resolves to.
    pub resolves_to: String,
    /// Whether that is the hook.
    pub is_live: bool,
    /// Cause and remedy; empty if the hook is live.
    pub advice: String,
    /// The loaded modules whose calls reach the hook.
    pub callers: Vec<String>,
    /// The loaded modules whose calls bypass the hook, each with the file that it calls instead.
    pub bypassed_by: Vec<String>,
}

impl HookedSymbol {
    fn is_healthy(&self) -> bool {
        self.is_live && self.bypassed_by.is_empty()
    }

    fn to_json(&self) -> String {
        let names = |names: &[String]| list(names.iter().map(|name| quoted(name)));
        format!(
            "{{\"name\":{},\"live\":{},\"resolves_to\":{},\"advice\":{},\
             \"callers\":{},\"bypassed_by\":{}}}",
            quoted(&self.name),
            self.is_live,
            quoted(&self.resolves_to),
            quoted(&self.advice),
            names(&self.callers),
            names(&self.bypassed_by)
        )
    }
}

/// The doctor's findings. `{}` lists only the dead hooks, `{:#}` lists all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The program's file.
    pub program: String,
    /// The machine and the mechanisms in use.
    pub mechanisms: Vec<Finding>,
    /// Every hooked function, by name.
    pub symbols: Vec<HookedSymbol>,
    /// One finding per family of calls; empty if no trial ran.
    pub trials: Vec<Finding>,
}

impl Report {
    /// Returns whether no hook or mechanism is dead.
    pub fn is_healthy(&self) -> bool {
        let mut findings = self.mechanisms.iter().chain(&self.trials);
        self.symbols.iter().all(HookedSymbol::is_healthy)
            && findings.all(|finding| finding.level != Level::Bad)
    }

    /// Formats the report as one line of JSON, which begins with `{"healthy":`.
    ///
    /// ```
    /// assert!(squall_hook::doctor::examine().to_json().starts_with("{\"healthy\":"));
    /// ```
    pub fn to_json(&self) -> String {
        format!(
            "{{\"healthy\":{},\"program\":{},\"mechanisms\":{},\"symbols\":{},\"trials\":{}}}",
            self.is_healthy(),
            quoted(&self.program),
            list(self.mechanisms.iter().map(Finding::to_json)),
            list(self.symbols.iter().map(HookedSymbol::to_json)),
            list(self.trials.iter().map(Finding::to_json))
        )
    }
}

fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(","))
}

fn quoted(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            // Writing to a string cannot fail.
            c if c.is_control() => drop(write!(out, "\\u{:04x}", c as u32)),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

fn write_findings(f: &mut fmt::Formatter<'_>, findings: &[Finding]) -> fmt::Result {
    for finding in findings {
        writeln!(f, "  {:<5}{:<26}{}", finding.level, finding.subject, finding.found)?;
        if !finding.advice.is_empty() {
            writeln!(f, "       -> {}", finding.advice)?;
        }
    }
    Ok(())
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "squall doctor: {}", self.program)?;
        writeln!(f, "mechanisms")?;
        write_findings(f, &self.mechanisms)?;
        let live = self.symbols.iter().filter(|symbol| symbol.is_live).count();
        writeln!(f, "hooks: {live} of {} functions are live", self.symbols.len())?;
        let all = f.alternate();
        let mut advised = BTreeSet::new();
        for symbol in self.symbols.iter().filter(|symbol| all || !symbol.is_healthy()) {
            // One cause can affect every hook.
            let is_new_cause = symbol.advice.is_empty() || advised.insert(&symbol.advice);
            if !is_new_cause && !all {
                continue;
            }
            let level = if symbol.is_healthy() { Level::Good } else { Level::Bad };
            write!(f, "  {level:<5}{:<26}{}", symbol.name, symbol.resolves_to)?;
            if !symbol.callers.is_empty() {
                write!(f, "; called by {}", symbol.callers.join(", "))?;
            }
            writeln!(f)?;
            if !symbol.advice.is_empty() && is_new_cause {
                let affected =
                    self.symbols.iter().filter(|other| other.advice == symbol.advice).count();
                if affected > 1 {
                    writeln!(f, "       and {} more functions", affected - 1)?;
                }
                writeln!(f, "       -> {}", symbol.advice)?;
            }
            for module in &symbol.bypassed_by {
                writeln!(
                    f,
                    "       -> calls from {module} bypass the hook: it was loaded with \
                     RTLD_DEEPBIND or linked with -Bsymbolic; load or link it without"
                )?;
            }
        }
        if !self.trials.is_empty() {
            writeln!(f, "trials: does another fiber run while one waits in the call?")?;
            write_findings(f, &self.trials)?;
        }
        f.write_str(match self.is_healthy() {
            true => "healthy\n",
            false => "NOT healthy: see the lines marked DEAD\n",
        })
    }
}

/// Checks the mechanisms and symbols without running trials. Works even before `main`.
///
/// # Blocking
/// Reads files below `/proc`.
pub fn examine() -> Report {
    Report {
        program: symbols::program(),
        mechanisms: mechanisms::examine(),
        symbols: symbols::examine(),
        trials: Vec::new(),
    }
}

/// Runs [`examine`], then tests each family of calls in fibers on a separate scheduler.
///
/// ```
/// let report = squall_hook::doctor();
/// assert!(report.is_healthy(), "{report}");
/// ```
///
/// # Blocking
/// Suspends the fiber or blocks the thread: under 1 s, plus 2 s for each dead family.
pub fn doctor() -> Report {
    let report = examine();
    // Without a live hook every trial would repeat the same finding.
    let has_hooks = report.symbols.iter().any(|symbol| symbol.is_live);
    Report { trials: if has_hooks { trials::run() } else { Vec::new() }, ..report }
}

const VARIABLE: &str = "SQUALL_DOCTOR";
/// `squall-doctor` searches a file for this marker to detect the hooks without running it.
#[used]
static MARK: [u8; 27] = *b"squall-hook: is linked in.\0";

/// Writes the report to standard error if `SQUALL_DOCTOR` is set. The values `only`, `all` (every
/// function) and `json` then exit before `main`, with status 0 if healthy, else 1.
pub(crate) fn report_if_asked() {
    let Ok(value) = std::env::var(VARIABLE) else { return };
    if value.is_empty() || value == "0" {
        return;
    }
    let report = examine();
    let text = match value.as_str() {
        "json" => report.to_json() + "\n",
        "all" => format!("{report:#}"),
        _ => report.to_string(),
    };
    let _ = io::stderr().write_all(text.as_bytes());
    if matches!(value.as_str(), "json" | "all" | "only") {
        // SAFETY: nothing needs cleanup before `main`.
        unsafe { libc::_exit(i32::from(!report.is_healthy())) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_strings_are_escaped() {
        assert_eq!(quoted("a\"b\\c\n"), "\"a\\\"b\\\\c\\u000a\"");
    }

    #[test]
    fn dead_hook_is_reported_with_advice() {
        let symbol = HookedSymbol {
            name: "read".into(),
            resolves_to: "libother.so".into(),
            is_live: false,
            advice: "take it away".into(),
            callers: Vec::new(),
            bypassed_by: vec!["plugin.so (to libc.so.6)".into()],
        };
        let report = Report { symbols: vec![symbol], ..Report::default() };
        assert!(!report.is_healthy());
        let text = report.to_string();
        for wanted in ["DEAD", "libother.so", "-> take it away", "calls from plugin.so"] {
            assert!(text.contains(wanted), "{wanted}: {text}");
        }
        assert!(report.to_json().starts_with("{\"healthy\":false"));
    }

    #[test]
    #[cfg_attr(fiberize, ignore = "this build exports no hooks")]
    fn only_the_alternate_form_names_what_is_live() {
        let report = examine();
        assert!(report.is_healthy(), "{report}");
        assert!(!report.to_string().contains("epoll_pwait"));
        assert!(format!("{report:#}").contains("epoll_pwait"));
    }
}
