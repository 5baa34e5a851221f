//! `HOTKEYS`: starts, stops and shows the measurement of `shared/hot_keys.rs`.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use squall_kvserver_core::command::prelude::{
    Options, Outcome, Parsed, SYNTAX_ERROR, at_least, ensure, is,
};
use squall_resp::{Frame, array, error, parse_integer};

use crate::Connection;
use crate::shared::{HotKeyOptions, HotKeySession, Ranking};

const SHOWN_KEYS_DEFAULT: usize = 10;
const SHOWN_KEYS: RangeInclusive<i64> = 1..=64;
const DURATION_SECONDS: RangeInclusive<i64> = 1..=1_000_000;
const LAST_SLOT: i64 = 16_383;

/// `HOTKEYS START METRICS count [CPU] [NET] [COUNT keys] [DURATION seconds] [SAMPLE ratio]`
pub fn start(connection: &mut Connection, args: &[Bytes]) -> Outcome {
    let options = parse_options(Options(&args[2..]))?;
    ensure!(
        connection.front.hot_keys.start(options),
        "ERR hotkey tracking session already in progress"
    );
    Ok(Frame::OK)
}

fn parse_options(mut words: Options) -> Parsed<HotKeyOptions> {
    ensure!(words.flag("METRICS"), "ERR METRICS parameter is required");
    let count = parse_integer(words.value()?).filter(|count| (1..=2).contains(count));
    let count = count.ok_or(Frame::error("ERR METRICS count must be > 0 and <= 2"))?;
    let metrics = words.values(count as usize).map_err(|_| {
        Frame::error("ERR METRICS count does not match number of metric types provided")
    })?;
    let has_metric = |name| match metrics.iter().filter(|metric| is(metric, name)).count() {
        times @ 0..=1 => Ok(times == 1),
        _ => Err(error!("ERR METRICS {name} defined more than once!")),
    };
    let mut options = HotKeyOptions {
        ranks_time: has_metric("CPU")?,
        ranks_bytes: has_metric("NET")?,
        shown_keys: SHOWN_KEYS_DEFAULT,
        duration: None,
        sample_ratio: 1,
    };
    ensure!(
        options.ranks_time || options.ranks_bytes,
        "ERR METRICS no valid metrics passed. Supported: CPU|NET"
    );
    while let Some(option) = words.keyword() {
        let value = words.value()?;
        let within = |range: RangeInclusive<i64>| {
            parse_integer(value).filter(|number| range.contains(number)).ok_or_else(|| {
                error!("ERR {} must be between {} and {}", &*option, range.start(), range.end())
            })
        };
        match &*option {
            "COUNT" => options.shown_keys = within(SHOWN_KEYS)? as usize,
            "DURATION" => {
                options.duration = Some(Duration::from_secs(within(DURATION_SECONDS)? as u64));
            }
            "SAMPLE" => {
                options.sample_ratio = at_least(1, value, "ERR SAMPLE ratio must be positive")?;
            }
            "SLOTS" => {
                return Err(Frame::error("ERR SLOTS parameter cannot be used in non-cluster mode"));
            }
            _ => return Err(SYNTAX_ERROR),
        }
    }
    Ok(options)
}

/// `HOTKEYS STOP`
pub fn stop(connection: &mut Connection) -> Outcome {
    let mut session = connection.front.hot_keys.lock();
    let Some(session) = session.as_mut().filter(|session| session.is_running()) else {
        return Ok(Frame::Nil);
    };
    session.stop();
    Ok(Frame::OK)
}

/// `HOTKEYS RESET`
pub fn reset(connection: &mut Connection) -> Outcome {
    let mut session = connection.front.hot_keys.lock();
    ensure!(
        !session.as_ref().is_some_and(HotKeySession::is_running),
        "ERR hotkey tracking session in progress, stop tracking first"
    );
    *session = None;
    Ok(Frame::OK)
}

/// `HOTKEYS GET`
pub fn get(connection: &mut Connection) -> Outcome {
    let session = connection.front.hot_keys.lock();
    Ok(session.as_ref().map_or(Frame::Nil, |session| array![describe(session)]))
}

fn describe(session: &HotKeySession) -> Frame {
    let HotKeyOptions { ranks_time, ranks_bytes, shown_keys, sample_ratio, .. } = session.options;
    let (start, end) = (session.start, session.latest());
    let top = |ranking: &Ranking| {
        let keys = ranking.top(shown_keys).into_iter();
        Frame::array(keys.flat_map(|(key, weight)| [Frame::bulk(key), weight.into()]))
    };
    let fields: [(bool, &str, Frame); 12] = [
        (true, "tracking-active", i64::from(session.is_running()).into()),
        (true, "sample-ratio", sample_ratio.into()),
        (true, "selected-slots", array![array![0_i64, LAST_SLOT]]),
        (true, "all-commands-all-slots-us", session.total_us.into()),
        (true, "net-bytes-all-commands-all-slots", session.total_bytes.into()),
        (true, "collection-start-time-unix-ms", (start.unix_time.as_millis() as u64).into()),
        (true, "collection-duration-ms", ((end.at - start.at).as_millis() as u64).into()),
        (ranks_time, "total-cpu-time-user-ms", (end.user_ms - start.user_ms).into()),
        (ranks_time, "total-cpu-time-sys-ms", (end.system_ms - start.system_ms).into()),
        (ranks_bytes, "total-net-bytes", session.total_bytes.into()),
        (ranks_time, "by-cpu-time-us", top(&session.by_time_us)),
        (ranks_bytes, "by-net-bytes", top(&session.by_bytes)),
    ];
    let shown = fields.into_iter().filter(|(is_shown, ..)| *is_shown);
    Frame::fields(shown.map(|(_, name, value)| (name, value)))
}
