//! The last report about each archive, and what follows from it as time passes.
//!
//! A node judges by the cluster's time alone, so an archive ages while its backup process is dead.
//! `mod.rs` reads and writes the file.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use squall_api::ArchiveReport;
use squall_api::status::{ArchiveState, ArchiveStatus};

/// Each archive is a label value in the metrics.
const ARCHIVES_MAX: usize = 16;
const TEXT_CHARS_MAX: usize = 1024;
/// An archive may miss this many uploads, and be `DELAY_MS_MAX` late besides.
const MISSED_UPLOADS_MAX: u64 = 3;
const DELAY_MS_MAX: u64 = 60_000;
const FIRST_SNAPSHOT_MS_MAX: u64 = 6 * 3_600_000;

/// The record of each archive, by its location. The JSON of this type is the file's content.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Archives(BTreeMap<String, Record>);

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    first_report_ms: u64,
    last_report_ms: u64,
    log_every_ms: u64,
    newest_ms: Option<u64>,
    failure: Option<String>,
}

impl Archives {
    /// Returns the location that had to make room, which is the one with the oldest report.
    pub fn record(&mut self, report: &ArchiveReport, now_ms: u64) -> Option<String> {
        let location = one_line(&report.location);
        let mut dropped = None;
        if self.0.len() >= ARCHIVES_MAX && !self.0.contains_key(&location) {
            let oldest = self.0.iter().min_by_key(|(_, record)| record.last_report_ms);
            dropped = oldest.map(|(location, _)| location.clone());
            self.0.retain(|location, _| Some(location) != dropped.as_ref());
        }
        let earlier = self.0.get(&location);
        let record = Record {
            first_report_ms: earlier.map_or(now_ms, |earlier| earlier.first_report_ms),
            last_report_ms: now_ms,
            log_every_ms: report.log_every.as_millis().try_into().unwrap_or(u64::MAX),
            // A process that restarts during an outage of the bucket does not know the time.
            newest_ms: report.newest_unix_ms.or(earlier.and_then(|earlier| earlier.newest_ms)),
            failure: report.failure.as_deref().map(one_line),
        };
        if record.newest_ms.is_some() && record.failure.is_none() {
            self.0.retain(|_, other| !other.was_mistake(&record));
        }
        self.0.insert(location, record);
        dropped
    }

    /// Forgets one location or all, and returns those that were known.
    pub fn forget(&mut self, location: Option<&str>) -> Vec<String> {
        let is_meant = |known: &String| {
            location.is_none_or(|given| given.trim_end_matches('/') == known.trim_end_matches('/'))
        };
        let forgotten = self.0.keys().filter(|known| is_meant(known)).cloned().collect();
        self.0.retain(|known, _| !is_meant(known));
        forgotten
    }

    pub fn has_locations_of(&self, other: &Self) -> bool {
        self.0.keys().eq(other.0.keys())
    }

    pub fn statuses(&self, now_ms: u64) -> Vec<ArchiveStatus> {
        self.0.iter().map(|(location, record)| record.status(location, now_ms)).collect()
    }
}

impl Record {
    /// Whether this archive has never worked, and its process has ended while another one works.
    fn was_mistake(&self, working: &Record) -> bool {
        let has_ended = self.last_report_ms < working.first_report_ms
            || self.status("", working.last_report_ms).state == ArchiveState::Silent;
        self.newest_ms.is_none() && self.failure.is_some() && has_ended
    }

    fn status(&self, location: &str, now_ms: u64) -> ArchiveStatus {
        let report_age_ms = now_ms.saturating_sub(self.last_report_ms);
        // A time in the future must not hide that the reports have ended.
        let age_ms = now_ms.saturating_sub(self.newest_ms.unwrap_or(self.first_report_ms));
        let age_ms = age_ms.max(report_age_ms);

        let pause_ms_max =
            self.log_every_ms.saturating_mul(MISSED_UPLOADS_MAX).saturating_add(DELAY_MS_MAX);
        let (state, age_ms_max) = if report_age_ms > pause_ms_max {
            (ArchiveState::Silent, pause_ms_max)
        } else if self.failure.is_some() {
            (ArchiveState::Failing, pause_ms_max)
        } else {
            let (in_time, age_ms_max) = match self.newest_ms {
                Some(_) => (ArchiveState::Current, pause_ms_max),
                None => (ArchiveState::Starting, pause_ms_max.max(FIRST_SNAPSHOT_MS_MAX)),
            };
            (if age_ms > age_ms_max { ArchiveState::Behind } else { in_time }, age_ms_max)
        };
        ArchiveStatus {
            location: location.to_owned(),
            state,
            newest_unix_ms: self.newest_ms,
            age_ms,
            age_ms_max,
            report_age_ms,
            failure: self.failure.clone(),
        }
    }
}

/// A failure may quote a server's whole response, and ends up on an operator's terminal.
fn one_line(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::ArchiveState::*;
    use super::*;

    fn report(location: &str, newest_ms: Option<u64>, failure: Option<&str>) -> ArchiveReport {
        let mut report = ArchiveReport::new(location.into(), Duration::from_secs(10));
        report.newest_unix_ms = newest_ms;
        report.failure = failure.map(str::to_owned);
        report
    }

    fn state_and_age(archives: &Archives, now_ms: u64) -> (ArchiveState, u64) {
        let status = &archives.statuses(now_ms)[0];
        (status.state, status.age_ms)
    }

    #[test]
    fn state_follows_the_reports_and_the_time() {
        const HOUR: u64 = 3_600_000;
        let mut archives = Archives::default();
        for (reported_ms, newest_ms, failure, now_ms, expected) in [
            (1000, None, None, 2000, (Starting, 1000)),
            (HOUR, None, None, HOUR, (Starting, HOUR - 1000)),
            (HOUR, None, None, HOUR + 90_001, (Silent, HOUR + 89_001)),
            (7 * HOUR, None, None, 7 * HOUR, (Behind, 7 * HOUR - 1000)),
            (8 * HOUR, Some(8 * HOUR), None, 8 * HOUR + 90_000, (Current, 90_000)),
            (9 * HOUR, Some(8 * HOUR), None, 9 * HOUR, (Behind, HOUR)),
            (9 * HOUR, None, Some("503"), 9 * HOUR, (Failing, HOUR)),
            (9 * HOUR, Some(u64::MAX), None, 10 * HOUR, (Silent, HOUR)),
        ] {
            archives.record(&report("s3://b", newest_ms, failure), reported_ms);
            assert_eq!(state_and_age(&archives, now_ms), expected);
        }
    }

    #[test]
    fn wrong_address_is_forgotten_once_another_works_unless_it_keeps_failing() {
        let mut archives = Archives::default();
        archives.record(&report("s3://wrong", None, Some("refused")), 1000);
        archives.record(&report("s3://right", Some(2000), None), 2000);
        assert_eq!(archives.statuses(2000).len(), 1);
        archives.record(&report("s3://second", None, Some("refused")), 3000);
        archives.record(&report("s3://right", Some(4000), None), 4000);
        assert_eq!(archives.statuses(4000).len(), 2);
    }

    #[test]
    fn rare_uploads_may_be_older() {
        let mut archives = Archives::default();
        for log_every in [Duration::from_secs(3600), Duration::MAX] {
            let mut report = report("s3://b", Some(0), None);
            report.log_every = log_every;
            archives.record(&report, 0);
            assert_eq!(state_and_age(&archives, 7_200_000), (Current, 7_200_000));
        }
    }

    #[test]
    fn archives_and_texts_are_bounded() {
        let mut archives = Archives::default();
        let failure = "\x1b[2J\n长".repeat(1000);
        for number in 0..20_u64 {
            let report = report(&format!("s3://{number}"), None, Some(&failure));
            let expected = number.checked_sub(16).map(|oldest| format!("s3://{oldest}"));
            assert_eq!(archives.record(&report, number), expected);
            assert_eq!(archives.record(&report, number), None);
        }
        let statuses = archives.statuses(20);
        assert_eq!(statuses.len(), ARCHIVES_MAX);
        let kept = statuses[0].failure.as_ref().unwrap();
        assert!(kept.starts_with(" [2J 长") && kept.chars().count() == TEXT_CHARS_MAX);
    }
}
