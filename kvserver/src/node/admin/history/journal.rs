//! When this node served its clients. The file has one [`Span`] per line, as JSON.
//!
//! A request is known to be unanswered only when it ends, so recent ticks stay open to correction.

use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use squall_health::{Service, Span, Totals};
use squall_kvserver_core::host::paced;
use squall_kvserver_frontend::Outcomes;

/// A minute: longer than the timeout of a forwarded request.
const OPEN_TICKS_MAX: usize = 240;
/// A longer tick means that the process did not run.
const TICK_MS_MAX: u64 = 5000;
/// Ticks that are closer than this are adjacent: the cluster's time is corrected in small steps.
const JITTER_MS: u64 = 200;
/// A tick fails if at least one in this many of its commands is unanswered.
const FAILING_ONE_IN: u64 = 5;
const SPAN_MS_MAX: u64 = 3_600_000;
/// More than a year, unless outages are frequent.
const SPANS_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Journal {
    /// The oldest first, as is `open`. Adjacent ticks with the same service are merged.
    closed: VecDeque<Span>,
    open: VecDeque<OpenTick>,
    /// The sums over the ticks that this process has closed.
    totals: Totals,
}

struct OpenTick {
    span: Span,
    /// The unanswered commands that waited during it.
    waiting: u64,
}

impl OpenTick {
    fn add_waiting(&mut self, commands: u64) {
        self.waiting += commands;
        let answered = self.span.commands - self.span.unanswered;
        if FAILING_ONE_IN * self.waiting >= self.waiting + answered {
            self.span.service = Service::Failing;
        }
    }
}

impl Journal {
    /// Reads what is readable. A damaged record must not keep a node from starting.
    pub fn load(file: &Path) -> Self {
        let bytes = fs::read(file).unwrap_or_default();
        let lines = bytes.split(|byte| *byte == b'\n');
        let closed = lines.filter_map(|line| serde_json::from_slice(line).ok()).collect();
        Self { closed, ..Self::default() }
    }

    /// Records a tick. `service` is what the node offered, whatever became of the commands.
    pub fn tick(&mut self, end_ms: u64, length: Duration, service: Service, outcomes: &Outcomes) {
        // The record begins when the node has first joined its cluster.
        if service == Service::Leaderless && self.closed.is_empty() && self.open.is_empty() {
            return;
        }
        let start_ms = self.start_of_tick(end_ms, length);
        let unanswered: u64 = outcomes.unanswered.values().sum();
        let commands = outcomes.answered + unanswered;
        let span = Span { start_ms, end_ms, service, commands, unanswered };
        self.open.push_back(OpenTick { span, waiting: 0 });
        for (waited, count) in &outcomes.unanswered {
            let sent_ms = end_ms.saturating_sub(waited.as_millis() as u64);
            for tick in self.open.iter_mut().filter(|tick| tick.span.end_ms >= sent_ms) {
                tick.add_waiting(*count);
            }
        }
        self.close_old_ticks();
    }

    fn start_of_tick(&self, end_ms: u64, length: Duration) -> u64 {
        let start_ms = end_ms.saturating_sub((length.as_millis() as u64).min(TICK_MS_MAX));
        match self.open.back() {
            Some(last) if last.span.end_ms.abs_diff(start_ms) < JITTER_MS => last.span.end_ms,
            _ => start_ms,
        }
    }

    fn close_old_ticks(&mut self) {
        for tick in self.open.drain(..self.open.len().saturating_sub(OPEN_TICKS_MAX)) {
            self.totals = self.totals.plus(&tick.span);
            append(&mut self.closed, tick.span);
        }
        self.closed.drain(..self.closed.len().saturating_sub(SPANS_MAX));
    }

    /// Returns the spans from `start_ms` on, and the one before: a gap after it is an outage.
    pub fn spans(&self, start_ms: u64) -> Vec<Span> {
        let earlier = self.closed.iter().take_while(|span| span.end_ms < start_ms).count();
        let mut spans = self.closed.range(earlier.saturating_sub(1)..).copied().collect();
        for tick in &self.open {
            append(&mut spans, tick.span);
        }
        spans.into()
    }

    /// Returns whether the record has begun, and has nothing from a file or from a minute ago.
    pub fn is_new(&self) -> bool {
        self.closed.is_empty() && !self.open.is_empty()
    }

    /// Returns the sums since the process started.
    pub fn totals(&self) -> Totals {
        self.open.iter().fold(self.totals, |sum, tick| sum.plus(&tick.span))
    }
}

/// Adds a tick to the last span, or as a new one.
fn append(spans: &mut VecDeque<Span>, tick: Span) {
    match spans.back_mut() {
        Some(last)
            if last.service == tick.service
                && last.end_ms == tick.start_ms
                && last.length_ms() < SPAN_MS_MAX =>
        {
            last.end_ms = tick.end_ms;
            last.commands += tick.commands;
            last.unanswered += tick.unanswered;
        }
        _ => spans.push_back(tick),
    }
}

/// Returns the content of the file.
pub(super) fn to_file(spans: &[Span]) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for span in paced(spans) {
        serde_json::to_writer(&mut text, span)?;
        text.push(b'\n');
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs 1000 ticks with `answered` commands each. One command waits for 8 of them.
    fn with_one_late_command(answered: u64) -> Journal {
        let mut journal = Journal::default();
        for tick in 1..=1000 {
            let unanswered = (tick == 20).then_some((Duration::from_millis(1900), 1));
            let outcomes = Outcomes { answered, unanswered: unanswered.into_iter().collect() };
            journal.tick(250 * tick, Duration::from_millis(251), Service::Serving, &outcomes);
        }
        journal
    }

    #[test]
    fn wait_counts_if_it_affects_a_fifth_of_the_commands() {
        for (answered, expected_ms, spans) in [(4, 2000, 3), (5, 0, 1)] {
            let journal = with_one_late_command(answered);
            let Totals { running_ms, unavailable_ms, unanswered, .. } = journal.totals();
            assert_eq!((running_ms, unavailable_ms, unanswered), (250_000, expected_ms, 1));
            assert_eq!(journal.spans(0).len(), spans);
        }
    }

    #[test]
    fn stored_record_opens_despite_a_damaged_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let line = br#"{"start_ms":1,"end_ms":2,"service":"failing","commands":4,"unanswered":3}"#;
        fs::write(&file, [b"{\"start\xff\n", &line[..]].concat()).unwrap();
        let span =
            Span { start_ms: 1, end_ms: 2, service: Service::Failing, commands: 4, unanswered: 3 };
        assert_eq!(Journal::load(file.path()).spans(0), [span]);
    }
}
