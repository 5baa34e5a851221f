//! The last week of a node's load, and the elections that it saw. The console draws them.
//!
//! Points are merged as they age, so a week has fewer than 2,000. The file is [`MAGIC`], a [`Week`]
//! as a protobuf message, and the CRC-32C of both. It has no names of keys or clients.

use prost::Message;
use serde::{Deserialize, Serialize};
use squall_health::Sample;

use super::samples::SAMPLE_MS;

const MAGIC: &[u8] = b"squall history 1\n";
const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const WEEK_MS: u64 = 7 * 24 * HOUR_MS;
/// Up to each age, the length of a point. Each length divides the next.
const STEPS_MS: [(u64, u64); 4] = [
    (HOUR_MS, SAMPLE_MS),
    (6 * HOUR_MS, MINUTE_MS),
    (24 * HOUR_MS, 5 * MINUTE_MS),
    (WEEK_MS, 15 * MINUTE_MS),
];
/// Reached only by a node that is down hundreds of times in a week: each gap splits a point.
const POINTS_MAX: usize = 4096;
const ELECTIONS_MAX: usize = 1000;

#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
pub(crate) struct Week {
    /// Sorted by their ends.
    #[prost(message, repeated, tag = "1")]
    points: Vec<Point>,
    /// The oldest first.
    #[prost(message, repeated, tag = "2")]
    elections: Vec<Election>,
}

/// One or more adjacent [`Sample`]s. Rates and durations are their means, the rest their maxima.
#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
struct Point {
    #[prost(uint64, tag = "1")]
    start_ms: u64,
    #[prost(uint64, tag = "2")]
    end_ms: u64,
    #[prost(float, tag = "3")]
    commands_per_second: f32,
    /// The median, the 99th percentile and the maximum.
    #[prost(float, repeated, tag = "4")]
    latency_us: Vec<f32>,
    #[prost(float, repeated, tag = "5")]
    stages_us: Vec<f32>,
    #[prost(uint64, tag = "6")]
    connections: u64,
    #[prost(uint64, tag = "7")]
    resident_bytes: u64,
    #[prost(uint64, tag = "8")]
    disk_bytes: u64,
}

/// When this node first knew the leader of a term.
#[derive(Clone, Copy, PartialEq, Message, Serialize, Deserialize)]
struct Election {
    #[prost(uint64, tag = "1")]
    at_ms: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(uint64, tag = "3")]
    leader: u64,
}

impl Week {
    /// Reads the content of a file; `None` if it is damaged.
    pub(super) fn from_file(bytes: &[u8]) -> Option<Self> {
        let (checked, checksum) = bytes.split_last_chunk()?;
        let message = checked.strip_prefix(MAGIC)?;
        let is_intact = crc32c::crc32c(checked) == u32::from_le_bytes(*checksum);
        is_intact.then(|| Self::decode(message).ok())?
    }

    pub(super) fn to_file(&self) -> Vec<u8> {
        let mut bytes = [MAGIC, &self.encode_to_vec()].concat();
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// Adds a sample. It need not be the latest: the cluster's time can move back.
    pub(super) fn add(&mut self, sample: &Sample) {
        let point = Point::of(sample);
        match self.points.binary_search_by_key(&point.end_ms, |point| point.end_ms) {
            Ok(at) => self.points[at].absorb(&point),
            Err(at) => self.points.insert(at, point),
        }
        keep_last(&mut self.points, POINTS_MAX);
    }

    /// Records an election, unless it is the latest one already.
    pub(super) fn note_leader(&mut self, at_ms: u64, term: u64, leader: u64) {
        if self.elections.last().is_none_or(|last| last.term != term) {
            self.elections.push(Election { at_ms, term, leader });
            keep_last(&mut self.elections, ELECTIONS_MAX);
        }
    }

    /// Merges the points that have aged, and drops what is older than a week.
    pub(super) fn thin_out(&mut self, now_ms: u64) {
        *self = self.since(now_ms.saturating_sub(WEEK_MS), |point| {
            step_ms(now_ms.saturating_sub(point.end_ms))
        });
    }

    /// Returns the last `period_ms`, with all points as long as the oldest.
    pub(super) fn last(&self, period_ms: u64, now_ms: u64) -> Self {
        self.since(now_ms.saturating_sub(period_ms), |_| step_ms(period_ms))
    }

    fn since(&self, start_ms: u64, step_ms: impl Fn(&Point) -> u64) -> Self {
        let mut points = Vec::<Point>::new();
        for point in self.points.iter().filter(|point| point.end_ms > start_ms) {
            match points.last_mut() {
                Some(last) if last.is_continued_by(point, step_ms(point)) => last.absorb(point),
                _ => points.push(point.clone()),
            }
        }
        // The one before stays: a node that was down then has noted it at a later time.
        let earlier = self.elections.iter().take_while(|it| it.at_ms < start_ms).count();
        Self { points, elections: self.elections[earlier.saturating_sub(1)..].to_vec() }
    }
}

/// Returns the length of the points of this age.
pub(crate) fn step_ms(age_ms: u64) -> u64 {
    let [.., oldest] = STEPS_MS;
    STEPS_MS.into_iter().find(|(age_ms_max, _)| age_ms <= *age_ms_max).unwrap_or(oldest).1
}

fn keep_last<T>(items: &mut Vec<T>, count: usize) {
    items.drain(..items.len().saturating_sub(count));
}

impl Point {
    fn of(sample: &Sample) -> Self {
        let floats = |values: &[u64]| values.iter().map(|value| *value as f32).collect();
        Self {
            start_ms: sample.end_ms.saturating_sub(SAMPLE_MS),
            end_ms: sample.end_ms,
            commands_per_second: sample.commands_per_second as f32,
            latency_us: floats(&sample.latency_us),
            stages_us: floats(&sample.stages_us),
            connections: sample.connections,
            resident_bytes: sample.resident_bytes,
            disk_bytes: sample.disk_bytes,
        }
    }

    /// Whether both are in one step, without a gap that a chart of such steps could show.
    fn is_continued_by(&self, next: &Point, step_ms: u64) -> bool {
        self.start_ms / step_ms == next.start_ms / step_ms
            && next.start_ms.saturating_sub(self.end_ms) <= step_ms / 4
    }

    fn seconds(&self) -> f32 {
        self.end_ms.saturating_sub(self.start_ms) as f32 / 1000.0
    }

    fn absorb(&mut self, next: &Point) {
        let seconds = [self.seconds(), next.seconds()];
        let rates = [self.commands_per_second, next.commands_per_second];
        let commands = [rates[0] * seconds[0], rates[1] * seconds[1]];
        self.commands_per_second = weighted_mean(rates, seconds);
        if let ([quantiles @ .., max], [next_quantiles @ .., next_max]) =
            (&mut self.latency_us[..], &next.latency_us[..])
        {
            merge_durations(quantiles, next_quantiles, commands);
            *max = max.max(*next_max);
        }
        merge_durations(&mut self.stages_us, &next.stages_us, seconds);
        self.end_ms = self.end_ms.max(next.end_ms);
        self.connections = self.connections.max(next.connections);
        self.resident_bytes = self.resident_bytes.max(next.resident_bytes);
        self.disk_bytes = self.disk_bytes.max(next.disk_bytes);
    }
}

/// A duration of 0 means that nothing was measured, so it does not lower the mean.
fn merge_durations(own: &mut [f32], others: &[f32], weights: [f32; 2]) {
    for (own, other) in own.iter_mut().zip(others) {
        let are_both_measured = *own > 0.0 && *other > 0.0;
        *own =
            if are_both_measured { weighted_mean([*own, *other], weights) } else { *own + other };
    }
}

fn weighted_mean(values: [f32; 2], weights: [f32; 2]) -> f32 {
    let total = weights[0] + weights[1];
    let share = if total > 0.0 { weights[1] / total } else { 0.5 };
    values[0] + (values[1] - values[0]) * share
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(end_ms: u64, commands_per_second: f64, latency_us: u64) -> Sample {
        Sample {
            end_ms,
            commands_per_second,
            latency_us: [latency_us; 3],
            stages_us: vec![latency_us; 7],
            connections: 1000,
            resident_bytes: 1 << 34,
            disk_bytes: 1 << 36,
        }
    }

    #[test]
    fn week_is_small_and_keeps_its_peak_and_its_gap() {
        let now_ms = WEEK_MS + 2 * HOUR_MS;
        let down = 50 * HOUR_MS + MINUTE_MS..50 * HOUR_MS + 11 * MINUTE_MS;
        let mut week = Week::default();
        week.note_leader(MINUTE_MS, 1, 2);
        week.note_leader(HOUR_MS, 2, 3);
        week.note_leader(down.end, 3, 1);
        week.note_leader(now_ms, 3, 1);
        for end_ms in (SAMPLE_MS..=now_ms).step_by(SAMPLE_MS as usize) {
            if !down.contains(&(end_ms - 1)) {
                week.add(&sample(end_ms, 10.0, if end_ms == 30 * HOUR_MS { 9000 } else { 100 }));
            }
            if end_ms.is_multiple_of(2 * HOUR_MS) {
                week.thin_out(end_ms);
            }
        }
        assert!(week.points.len() < 2000 && week.to_file().len() < 200_000);
        assert_eq!(week.last(HOUR_MS, now_ms).points.len(), 720);

        let Week { points, elections } = week.last(WEEK_MS, now_ms);
        assert_eq!((points[0].start_ms, points.len()), (2 * HOUR_MS, 7 * 24 * 4 + 1));
        let between = points.windows(2).map(|pair| pair[0].end_ms..pair[1].start_ms);
        assert_eq!(Vec::from_iter(elections.iter().map(|it| it.at_ms)), [HOUR_MS, down.end]);
        assert_eq!(Vec::from_iter(between.filter(|gap| !gap.is_empty())), [down]);
        assert!(points.iter().all(|point| point.commands_per_second == 10.0));
        assert_eq!(points.iter().filter(|point| point.latency_us[2] == 9000.0).count(), 1);
    }

    #[test]
    fn idle_time_lowers_the_rate_but_no_duration() {
        let mut week = Week::default();
        // Out of order, as after a correction of the clock.
        for (end_ms, rate, latency_us) in [(15_000, 0.0, 0), (5000, 9.0, 100), (10_000, 3.0, 500)] {
            week.add(&sample(end_ms, rate, latency_us));
        }
        let [point] = &week.last(6 * HOUR_MS, MINUTE_MS).points[..] else { panic!() };
        assert_eq!((point.start_ms, point.end_ms, point.commands_per_second), (0, 15_000, 4.0));
        assert_eq!(point.latency_us, [200.0, 200.0, 500.0]);
        assert_eq!(point.stages_us, [300.0; 7]);
    }

    #[test]
    fn any_damage_to_the_file_is_found() {
        let mut week = Week::default();
        week.add(&sample(5000, 1.5, 100));
        week.note_leader(1000, 2, 3);
        let file = week.to_file();
        assert_eq!(Week::from_file(&file), Some(week));
        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            assert_eq!(Week::from_file(&damaged), None);
            assert_eq!(Week::from_file(&file[..at]), None);
        }
    }
}
