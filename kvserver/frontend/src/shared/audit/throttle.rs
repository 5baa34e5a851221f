//! Limits the lines of one event, host and user, and counts the others. A client without a password
//! or without permissions could otherwise make rotation delete the whole log.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::line::{Actor, Event, Line, Outcome};

const PERIOD: Duration = Duration::from_secs(60);
const LINES_MAX: u64 = 100;
/// Further sources share one count for each event and result.
const SOURCES_MAX: usize = 256;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Source {
    event: Event,
    /// A flood of failed logins must not hide the one that succeeds, nor the reverse.
    has_succeeded: bool,
    host: Option<IpAddr>,
    user: Option<String>,
}

#[derive(Default)]
pub(super) struct Throttle {
    /// The end of the period, which begins with its first line.
    end: Option<Instant>,
    lines: BTreeMap<Source, u64>,
}

impl Throttle {
    /// Counts a line, and returns whether it is written.
    pub fn admits(&mut self, line: &Line, now: Instant) -> bool {
        self.end.get_or_insert(now + PERIOD);
        let mut source = Source {
            event: line.event,
            has_succeeded: line.outcome == Outcome::Ok,
            host: line.actor.host,
            user: line.actor.user.clone(),
        };
        if self.lines.len() >= SOURCES_MAX && !self.lines.contains_key(&source) {
            source = Source { host: None, user: None, ..source };
        }
        let count = self.lines.entry(source).or_default();
        *count += 1;
        *count <= LINES_MAX
    }

    pub fn end_period(&mut self) {
        self.end = None;
    }

    /// After the end of the period, returns a line for each source that has exceeded its limit.
    pub fn take_summaries(&mut self, now: Instant) -> Vec<Line> {
        if self.end.is_some_and(|end| now < end) {
            return Vec::new();
        }
        let lines = std::mem::take(self).lines.into_iter().filter(|(_, count)| *count > LINES_MAX);
        let summary = |(Source { event, has_succeeded, host, user }, count): (Source, u64)| Line {
            details: Some(serde_json::json!({ "succeeded": has_succeeded })),
            count: Some(count - LINES_MAX),
            ..Line::new(event, Actor::of_host(host, user), Outcome::Omitted)
        };
        lines.map(summary).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::Entrance;
    use super::*;

    fn refusal(host: u32) -> Line {
        let actor = Actor::at((host.to_be_bytes(), 1).into(), Entrance::Redis);
        Line::new(Event::Refusal, actor, Outcome::Refused("NOAUTH".into()))
    }

    #[test]
    fn one_host_does_not_silence_another_or_the_next_period() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        assert_eq!((0..130).filter(|_| throttle.admits(&refusal(1), now)).count(), 100);
        assert!(throttle.admits(&refusal(2), now));
        assert!(throttle.take_summaries(now + PERIOD / 2).is_empty());
        let summaries = throttle.take_summaries(now + PERIOD);
        assert_eq!(Vec::from_iter(summaries.iter().map(|line| line.count)), [Some(30)]);
        assert!(throttle.admits(&refusal(1), now + PERIOD));
    }

    #[test]
    fn many_hosts_share_one_limit() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        let admitted = (0..10_000).filter(|host| throttle.admits(&refusal(*host), now)).count();
        assert_eq!(admitted, SOURCES_MAX + LINES_MAX as usize);
    }
}
