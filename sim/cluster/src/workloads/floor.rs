//! The highest number that clients had received at each time: a lower bound for later results.

use std::time::Duration;

/// Both the times and the numbers ascend.
#[derive(Default)]
pub(super) struct Floor(Vec<(Duration, u64)>);

impl Floor {
    pub fn raise(&mut self, now: Duration, number: u64) {
        if self.0.last().is_none_or(|(_, highest)| number > *highest) {
            self.0.push((now, number));
        }
    }

    /// Returns the highest number that is at least `age` old, or 0.
    pub fn older_than(&self, age: Duration, now: Duration) -> u64 {
        self.0.iter().rfind(|(at, _)| *at + age <= now).map_or(0, |(_, number)| *number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floor_ignores_recent_and_overtaken_numbers() {
        let (mut floor, seconds) = (Floor::default(), Duration::from_secs);
        for (at, number) in [(1, 5), (2, 4), (3, 6)] {
            floor.raise(seconds(at), number);
        }
        let floors = [0, 1, 2, 3].map(|age| floor.older_than(seconds(age), seconds(3)));
        assert_eq!(floors, [6, 5, 5, 0]);
    }
}
