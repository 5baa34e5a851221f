//! Parses the output of `perf script`, with its default fields or those that `mod.rs` requests.

use std::time::Duration;

/// A failure to read the output of `perf script`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ScriptError {
    /// A line is neither the header of a sample nor a frame.
    #[error(
        "line {number} is neither `COMMAND PID TIME: …` nor `ADDRESS FUNCTION (FILE)`: {line:?}; \
         run `perf script` without --fields"
    )]
    NotASample {
        /// Counted from 1.
        number: usize,
        /// The start of the line.
        line: String,
    },
    /// No sample has a frame.
    #[error("the samples have no call chains: record with `perf record -g`")]
    NoCallChains,
}

#[derive(Debug)]
pub(super) struct Sample<'a> {
    pub(super) thread: &'a str,
    /// By default perf prints the thread's id instead.
    pub(super) pid: u32,
    pub(super) time: Duration,
    pub(super) stack_pointer: Option<u64>,
    /// Innermost first.
    pub(super) sites: Vec<Site<'a>>,
}

/// A line of a call chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Site<'a> {
    /// In user space, the offset in `file`.
    pub(super) address: u64,
    pub(super) symbol: &'a str,
    /// A path, a name such as `[vdso]`, or `inlined`.
    pub(super) file: &'a str,
    /// The address is a return address.
    pub(super) is_caller: bool,
}

impl Site<'_> {
    pub(super) fn is_in_kernel(&self) -> bool {
        self.address >> 63 == 1 || self.file.starts_with("[kernel") || self.file.ends_with(".ko")
    }

    pub(super) fn is_inlined(&self) -> bool {
        self.file == "inlined"
    }
}

/// Returns the lines that have content, and their numbers.
pub(super) fn lines(text: &str) -> impl Iterator<Item = (&str, usize)> {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
    lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
}

pub(super) fn is_from_perf(line: &str) -> bool {
    header(line).is_some() || site(line).is_some()
}

pub(super) fn parse(text: &str) -> Result<Vec<Sample<'_>>, ScriptError> {
    let mut samples: Vec<Sample> = Vec::new();
    for (line, number) in lines(text) {
        let wrong = || ScriptError::NotASample { number, line: line.chars().take(100).collect() };
        if let Some(sample) = header(line) {
            samples.push(sample);
            continue;
        }
        let sample = samples.last_mut().ok_or_else(wrong)?;
        if line.starts_with("ABI:") {
            // The names are in upper case on x86-64, and in lower case on ARM64.
            let line = line.to_ascii_lowercase();
            let value = line.split_whitespace().find_map(|word| word.strip_prefix("sp:0x"));
            sample.stack_pointer = value.and_then(|value| u64::from_str_radix(value, 16).ok());
        } else {
            let site = site(line).ok_or_else(wrong)?;
            let callee = sample.sites.last();
            let is_caller = callee.is_some_and(|callee| match callee.is_inlined() {
                true => callee.is_caller,
                false => !callee.is_in_kernel(),
            });
            sample.sites.push(Site { is_caller, ..site });
        }
    }
    if !samples.is_empty() && samples.iter().all(|sample| sample.sites.is_empty()) {
        return Err(ScriptError::NoCallChains);
    }
    Ok(samples)
}

/// Parses `COMMAND PID[/TID] [[CPU]] SECONDS: …`. The command may contain spaces and colons.
fn header(line: &str) -> Option<Sample<'_>> {
    line.match_indices(':').find_map(|(end, _)| {
        let (rest, seconds) = line[..end].rsplit_once(' ')?;
        let time = Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?;
        let rest = rest.trim_end();
        let rest = if rest.ends_with(']') { rest.rsplit_once(" [")?.0.trim_end() } else { rest };
        let (thread, ids) = rest.rsplit_once(' ')?;
        // A thread that is exiting has the id -1.
        let pid = ids.split('/').next()?.parse::<i32>().ok()?.try_into().unwrap_or(0);
        Some(Sample { thread: thread.trim_end(), pid, time, stack_pointer: None, sites: vec![] })
    })
}

/// Parses `ADDRESS SYMBOL[+0xOFFSET] (FILE)`.
fn site(line: &str) -> Option<Site<'_>> {
    let (address, rest) = line.strip_suffix(')')?.split_once(' ')?;
    let start = rest.rfind(" (/").or_else(|| rest.rfind(" ("))?;
    let (symbol, file) = (&rest[..start], &rest[start + 2..]);
    let symbol = symbol.rsplit_once("+0x").map_or(symbol, |(symbol, _)| symbol);
    Some(Site { address: u64::from_str_radix(address, 16).ok()?, symbol, file, is_caller: false })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stack_pointer_is_read_on_both_processors() {
        for registers in [" ABI:2    SP:0xff10 ", " ABI:2    lr:0xaa04    sp:0xff10 "] {
            let text = format!("a: b 7/8  1.25: cpu-clock: \n\tc2 f (/app)\n{registers}\n");
            let sample = &parse(&text).expect("one sample")[0];
            assert_eq!((sample.thread, sample.pid), ("a: b", 7));
            assert_eq!((sample.time.as_millis(), sample.stack_pointer), (1250, Some(0xff10)));
        }
    }
}
