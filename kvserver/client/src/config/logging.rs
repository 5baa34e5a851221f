//! The settings of the server's log.

use log::LevelFilter;

use super::ServerSettings;

/// The level of the modules that a filter does not name.
pub(super) const LOG_LEVEL_DEFAULT: &str = "info";
const FILTER_BYTES_MAX: usize = 4096;

/// The form of the server's log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogFormat {
    /// Time, level, node and message, separated by spaces.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

pub(super) fn set_log_format(server: &mut ServerSettings, value: &str) -> Result<(), String> {
    server.log_format = match value {
        "text" => LogFormat::Text,
        "json" => LogFormat::Json,
        _ => return Err(format!("`{value}` is neither `text` nor `json`")),
    };
    Ok(())
}

pub(super) fn set_log_level(server: &mut ServerSettings, value: &str) -> Result<(), String> {
    server.log_level = parse_log_filter(value)?;
    Ok(())
}

/// Checks a filter such as `warn,squall_raft=debug`, and returns it with a level for all modules.
///
/// Unlike in `RUST_LOG`, a word must be a level: as a module, a mistyped one would silence the log.
///
/// # Errors
/// The problem, with its remedy.
#[doc(hidden)]
pub fn parse_log_filter(text: &str) -> Result<String, String> {
    if text.len() > FILTER_BYTES_MAX {
        return Err(format!("a filter has at most {FILTER_BYTES_MAX} bytes"));
    }
    let parse_level = |word: &str| match (word.parse::<LevelFilter>(), word) {
        (Ok(_), _) => Ok(word.to_ascii_lowercase()),
        // Redis's names.
        (_, "verbose") => Ok("debug".into()),
        (_, "notice") => Ok("info".into()),
        (_, "warning") => Ok("warn".into()),
        (_, "nothing") => Ok("off".into()),
        _ => Err(format!(
            "`{}` is none of off, error, warn, info, debug and trace; a module's level is \
             written as in info,squall_raft=debug",
            word.escape_debug()
        )),
    };
    let is_in_path = |byte: u8| byte.is_ascii_alphanumeric() || b"_:".contains(&byte);
    let mut parts = vec![LOG_LEVEL_DEFAULT.to_owned()];
    for part in text.split(',').map(str::trim) {
        match part.split_once('=') {
            None => parts[0] = parse_level(part)?,
            Some((module, level)) if !module.is_empty() && module.bytes().all(is_in_path) => {
                parts.push(format!("{module}={}", parse_level(level)?));
            }
            Some((module, _)) => {
                let module = module.escape_debug();
                return Err(format!("`{module}` is not a module such as squall_raft::wal"));
            }
        }
    }
    Ok(parts.join(","))
}
