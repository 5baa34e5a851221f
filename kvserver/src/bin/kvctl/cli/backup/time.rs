//! Parses times and durations as operators write them.

use std::time::Duration;

use jiff::civil::DateTime;
use jiff::fmt::{rfc2822, strtime};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, Zoned};

pub const HELP: &str = "\
A TIME is one of:
  2026-03-01T14:05:30Z    2026-03-01T22:05:30.250+08:00    '10 min ago'    @1772373930
  '2026-03-01 14:05:30', or 14:05:30 for today, in this machine's time zone";

/// Returns milliseconds since the Unix epoch.
pub fn parse_time(text: &str) -> Result<u64, String> {
    let time = parse_at(text.trim(), Timestamp::now(), TimeZone::try_system().ok())?;
    time.as_millisecond().try_into().map_err(|_| "it is before 1970".into())
}

fn parse_at(text: &str, now: Timestamp, zone: Option<TimeZone>) -> Result<Timestamp, String> {
    const FORMS: &str = "write it as 2026-03-01T14:05:30Z, '10 min ago' or @UNIX-SECONDS";
    if text == "now" {
        return Ok(now);
    }
    if let Some(age) = text.strip_suffix("ago") {
        let age = parse_duration(age).map_err(|_| FORMS)?;
        return now.checked_sub(age).map_err(|error| error.to_string());
    }
    if let Some(seconds) = text.strip_prefix('@') {
        let since_epoch: SignedDuration = format!("PT{seconds}S").parse().map_err(|_| FORMS)?;
        return Timestamp::from_duration(since_epoch).map_err(|_| FORMS.into());
    }
    // As `date` prints it where the zone is UTC, and `date -R` anywhere.
    let of_date = strtime::parse("%a %b %e %T UTC %Y", text).and_then(|it| it.to_datetime());
    let of_date = of_date.and_then(|time| TimeZone::UTC.to_timestamp(time));
    if let Ok(time) = of_date.or_else(|_| rfc2822::parse(text).map(|time| time.timestamp())) {
        return Ok(time);
    }
    let text = text.replace(" UTC", "Z").replace("UTC", "Z").replace(" +", "+").replace(" -", "-");
    if let Ok(time) = text.parse::<Timestamp>() {
        return Ok(time);
    }
    if let Ok(time) = text.parse::<Zoned>() {
        return Ok(time.timestamp());
    }
    // A container often has no time zone, and its clock shows UTC.
    let zone = zone.unwrap_or(TimeZone::UTC);
    let is_time_of_day = text.find(|c: char| !c.is_ascii_digit()) == Some(2)
        && text.chars().all(|c| c.is_ascii_digit() || matches!(c, ':' | '.'));
    let local: DateTime = if is_time_of_day {
        zone.to_datetime(now).date().to_datetime(text.parse().map_err(|_| FORMS)?)
    } else {
        text.parse().map_err(|_| FORMS)?
    };
    let time = zone.to_ambiguous_timestamp(local).unambiguous();
    time.map_err(|_| "the clocks change at that time; add the offset, such as +01:00".into())
}

pub fn parse_duration(text: &str) -> Result<Duration, String> {
    /// Longer ones would overflow the clocks.
    const YEARS_100: Duration = Duration::from_secs(100 * 366 * 24 * 3600);
    match humantime::parse_duration(text.trim()) {
        Ok(duration) if duration <= YEARS_100 => Ok(duration),
        Ok(_) => Err("it is longer than 100 years".into()),
        Err(_) => Err("write it with a unit, such as 10s, 15min, 24h or 7d".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_gives_the_same_time_and_an_ambiguous_one_is_refused() {
        let now = Timestamp::from_second(1_772_374_530).unwrap();
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let parse = |text| parse_at(text, now, Some(berlin.clone())).map(Timestamp::as_millisecond);
        for text in [
            "2026-03-01T14:05:30Z",
            "2026-03-01 14:05:30 UTC",
            "2026-03-01T22:05:30+08:00",
            "2026-03-01 15:05:30",
            "2026-03-01 22:05:30 +0800",
            "2026-03-01 09:05:30 -05:00",
            "Sun Mar  1 14:05:30 UTC 2026",
            "Sun, 01 Mar 2026 22:05:30 +0800",
            "15:05:30",
            "10 min ago",
            "@1772373930",
        ] {
            assert_eq!(parse(text), Ok(1_772_373_930_000), "{text}");
        }
        assert_eq!(parse("@1772373930.25"), Ok(1_772_373_930_250));
        for text in ["2026-10-25 02:30:00", "14:05+08:00", "1405", "1772373930", "10 ago", ""] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
