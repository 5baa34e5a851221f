//! The forms of the values of `CONFIG SET`. Errors are worded as in Redis.

use squall_kvserver_core::store::parse_amount;
use squall_resp::{parse_double, parse_integer};

/// The text that `CONFIG GET` shows for a value, or the cause of its refusal.
pub type Checked = Result<String, String>;

/// The classes of `client-output-buffer-limit`, in the order of its value.
const CLIENT_CLASSES: [&str; 3] = ["normal", "slave", "pubsub"];
/// Redis's limits for replicas.
const REPLICA_LIMITS: &str = "268435456 67108864 60";

#[derive(Clone, Copy)]
pub enum Syntax {
    Switch,
    /// The lowest and the highest value.
    Integer(i64, i64),
    /// A size with an optional unit, and the lowest value.
    Bytes(i64),
    /// The words, separated by a comma and a space.
    OneOf(&'static str),
    Text,
    Custom(fn(&str) -> Checked),
}

impl Syntax {
    pub fn check(self, value: &str) -> Checked {
        let word = || value.to_ascii_lowercase();
        match self {
            Syntax::Switch if matches!(&*word(), "yes" | "no") => Ok(word()),
            Syntax::Switch => Err("argument must be 'yes' or 'no'".into()),
            Syntax::Integer(min, max) => within(integer(value)?.into(), min, max),
            Syntax::Bytes(min) => {
                let bytes = amount(value).ok_or("argument must be a memory value")?;
                within(bytes.into(), min, i64::MAX)
            }
            Syntax::OneOf(words) if words.split(", ").any(|known| known == word()) => Ok(word()),
            Syntax::OneOf(words) => {
                Err(format!("argument(s) must be one of the following: {words}"))
            }
            Syntax::Text => Ok(value.into()),
            Syntax::Custom(check) => check(value),
        }
    }
}

fn integer(text: &str) -> Result<i64, &'static str> {
    parse_integer(text.as_bytes()).ok_or("argument couldn't be parsed into an integer")
}

fn amount(text: &str) -> Option<u64> {
    parse_amount(text.as_bytes())
}

fn within(number: i128, min: i64, max: i64) -> Checked {
    if (min.into()..=max.into()).contains(&number) {
        return Ok(number.to_string());
    }
    Err(format!("argument must be between {min} and {max} inclusive"))
}

fn words(value: &str) -> Vec<&str> {
    value.split_whitespace().collect()
}

/// `hz`, which Redis brings into its range.
pub fn frequency(value: &str) -> Checked {
    Syntax::Integer(0, i32::MAX.into()).check(value)?;
    Ok(integer(value)?.clamp(1, 500).to_string())
}

/// `array-slice-size`
pub fn slice_size(value: &str) -> Checked {
    let size = Syntax::Integer(256, 65_536).check(value)?;
    let is_valid = integer(value)?.count_ones() == 1;
    is_valid.then_some(size).ok_or("array-slice-size must be a power of two".into())
}

/// `save`: pairs of seconds and changes.
pub fn save_points(value: &str) -> Checked {
    let words = words(value);
    let is_point = |[seconds, changes]: &[&str; 2]| {
        matches!((integer(seconds), integer(changes)), (Ok(1..), Ok(0..)))
    };
    match words.as_chunks() {
        (points, []) if points.iter().all(is_point) => Ok(words.join(" ")),
        _ => Err("Invalid save parameters".into()),
    }
}

/// `oom-score-adj-values`
pub fn oom_scores(value: &str) -> Checked {
    let scores = words(value);
    if scores.len() != 3 {
        return Err("wrong number of arguments".into());
    }
    if !scores.iter().all(|score| matches!(integer(score), Ok(-2000..=2000))) {
        return Err("Invalid oom-score-adj-values, elements must be between -2000 and 2000.".into());
    }
    Ok(scores.join(" "))
}

/// `shutdown-on-sigint` and `shutdown-on-sigterm`
pub fn shutdown_options(value: &str) -> Checked {
    let check = |word| match word {
        // Only Valkey has these.
        "safe" | "failover" => Ok(word.to_owned()),
        _ => Syntax::OneOf("default, save, nosave, now, force").check(word),
    };
    let options = value.split(' ').map(check).collect::<Result<Vec<_>, _>>()?;
    if ["save", "nosave"].iter().all(|word| options.iter().any(|option| option == word)) {
        return Err("shutdown options SAVE and NOSAVE can't be used simultaneously".into());
    }
    Ok(options.join(" "))
}

/// `latency-tracking-info-percentiles`
pub fn percentiles(value: &str) -> Checked {
    const NAME: &str = "latency-tracking-info-percentiles";
    let check = |word: &str| match parse_double(word.as_bytes()) {
        Some(percent @ 0.0..=100.0) => Ok(percent.to_string()),
        Some(_) => Err(format!("{NAME} parameters should sit between [0.0,100.0]")),
        None => Err(format!("Invalid {NAME} parameters")),
    };
    Ok(value.split_whitespace().map(check).collect::<Result<Vec<_>, _>>()?.join(" "))
}

/// `maxmemory-clients`
pub fn bytes_or_percent(value: &str) -> Checked {
    match (value.strip_suffix('%').map(integer), amount(value)) {
        (Some(Ok(0..=100)), _) => Ok(value.into()),
        (Some(Ok(101..)), _) => Err("percentage argument must be less or equal to 100".into()),
        (_, Some(bytes)) => Ok(bytes.to_string()),
        _ => Err("argument must be a memory or percent value".into()),
    }
}

/// Returns `client-output-buffer-limit` before a client has set it.
pub fn default_buffer_limits(message_bytes_max: usize) -> String {
    format!("normal 0 0 0 slave {REPLICA_LIMITS} pubsub {message_bytes_max} 0 0")
}

/// `client-output-buffer-limit`: groups of a class, a hard limit, a soft limit and its seconds. The
/// classes that `value` lacks keep what they have in `present`.
pub fn buffer_limits(present: &str, value: &str) -> Checked {
    let words = [words(present), words(value)].concat();
    let (groups, []) = words.as_chunks() else {
        return Err("Wrong number of arguments in buffer limit configuration.".into());
    };
    let mut limits = CLIENT_CLASSES.map(String::from);
    for [class, hard, soft, seconds] in groups {
        let class = class.to_ascii_lowercase().replace("replica", "slave");
        let at = CLIENT_CLASSES.iter().position(|known| *known == class);
        let at = at.ok_or("Invalid client class specified in buffer limit configuration.")?;
        let (Some(hard), Some(soft), Ok(seconds @ 0..)) =
            (amount(hard), amount(soft), integer(seconds))
        else {
            return Err(
                "Error in hard, soft or soft_seconds setting in buffer limit configuration.".into(),
            );
        };
        limits[at] = format!("{class} {hard} {soft} {seconds}");
    }
    Ok(limits.join(" "))
}

/// Returns the hard limit of subscribers in a result of [`buffer_limits`]; `None` for no limit.
pub fn message_bytes_max(limits: &str) -> Option<usize> {
    limits.rsplit(' ').nth(2)?.parse().ok().filter(|bytes| *bytes > 0)
}
