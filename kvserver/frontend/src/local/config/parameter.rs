//! The parameters of a node: what each shows, which values it accepts, and what they change.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use squall_client::config::{LogFormat, parse_log_filter};
use squall_kvserver_core::command::prelude::{Parsed, integer, is};
use squall_kvserver_core::store::users::DEFAULT_USER;
use squall_kvserver_core::store::{AnySetting, DATABASES, Setting, Settings};
use squall_rpc::tls::{Demand, NameField, Tls};

use super::syntax::{self, Checked, Syntax};
use super::table::{FIXED, INERT, TUNABLES, remedy};
use crate::local::{acl, tracking};
use crate::settings::Tunable;
use crate::{Connection, FrontEnd};

/// Longer values are refused, since the node keeps them.
const VALUE_BYTES_MAX: usize = 64 * 1024;
/// Redis's log levels, each with the one that it is here.
const LOG_LEVELS: [(&str, &str); 6] = [
    ("debug", "trace"),
    ("verbose", "debug"),
    ("notice", "info"),
    ("warning", "warn"),
    ("warning", "error"),
    ("nothing", "off"),
];

pub enum Parameter {
    Replicated(AnySetting),
    Tunable(Tunable, Syntax),
    /// Only its present value is accepted.
    Fixed {
        value: String,
        remedy: Option<&'static str>,
    },
    /// Valid values are accepted, and this one stays: nothing makes the store less durable, and the
    /// limits of requests are those of the configuration file.
    Overruled(String, Syntax),
    /// It has a default, and the node only keeps the text of another value.
    Remembered(&'static str, Syntax),
    /// The default user's password. Only its hash is stored, so it cannot be read.
    Password,
    /// The limit of `clients/memory.rs`.
    ClientMemory,
    /// Of these, only the hard limit of subscribers has an effect.
    BufferLimits,
    /// The level of all modules, by Redis's name.
    LogLevel,
    /// The levels by module, as `log_level` in the configuration file.
    LogFilter,
}

/// By name, in lower case, without the aliases.
pub type Parameters = BTreeMap<&'static str, Parameter>;

pub const LATENCY_TRACKING: (&str, &str) = ("latency-tracking", "yes");
pub const LATENCY_PERCENTILES: (&str, &str) = ("latency-tracking-info-percentiles", "50 99 99.9");

pub fn all(connection: &Connection) -> Parameters {
    let mut all = Parameters::new();
    for &(name, default, syntax) in INERT {
        all.insert(name, Parameter::Remembered(default, syntax));
    }
    for &(remedy, values) in FIXED {
        let fixed =
            |&(name, value)| (name, Parameter::Fixed { value: String::from(value), remedy });
        all.extend(values.iter().map(fixed));
    }
    for (name, tunable, range) in TUNABLES {
        let syntax = Syntax::Integer(*range.start(), *range.end());
        all.insert(*name, Parameter::Tunable(*tunable, syntax));
    }
    all.extend(AnySetting::all().map(|(setting, name)| (name, Parameter::Replicated(setting))));
    all.extend(of_node(connection));
    all
}

fn of_node(connection: &Connection) -> Parameters {
    let address = connection.client.local;
    let options = connection.front.options();
    let node = &connection.front.config.node;
    let (tls, tls_port) = if options.tls.is_some() { ("yes", address.port()) } else { ("no", 0) };
    let user_auth = options.tls.as_ref().map(Tls::user_auth).unwrap_or_default();
    let certificate = match user_auth.certificate {
        Demand::No => "no",
        Demand::Optional => "optional",
        Demand::Yes => "yes",
    };
    let name_field = match user_auth.name {
        None => "off",
        Some(NameField::CommonName) => "CN",
        Some(NameField::Uri) => "URI",
    };
    let socket_path = node.unix_socket.clone().unwrap_or_default();
    let socket_mode = format!("{:o}", node.unix_socket_permissions.unwrap_or(0));
    let log_format = if node.log_format == LogFormat::Json { "json" } else { "legacy" };
    let fixed =
        |value: &dyn ToString, remedy| Parameter::Fixed { value: value.to_string(), remedy };
    let limit = |bytes: u64| Parameter::Overruled(bytes.to_string(), Syntax::Bytes(1 << 20));
    let sync_modes = Syntax::OneOf("everysec, always, no");
    let percentiles = Syntax::Custom(syntax::percentiles);
    Parameters::from([
        ("appendfsync", Parameter::Overruled("always".into(), sync_modes)),
        ("appendonly", Parameter::Overruled("yes".into(), Syntax::Switch)),
        ("bind", fixed(&address.ip(), Some(remedy::ADDRESSES))),
        ("client-output-buffer-limit", Parameter::BufferLimits),
        ("client-query-buffer-limit", limit(options.limits.request_bytes_max)),
        ("databases", fixed(&DATABASES, None)),
        ("dir", fixed(&node.data_dir, Some(remedy::FILES))),
        (LATENCY_TRACKING.0, Parameter::Remembered(LATENCY_TRACKING.1, Syntax::Switch)),
        (LATENCY_PERCENTILES.0, Parameter::Remembered(LATENCY_PERCENTILES.1, percentiles)),
        ("log-filter", Parameter::LogFilter),
        ("log-format", fixed(&log_format, Some(remedy::LOG))),
        ("loglevel", Parameter::LogLevel),
        ("maxmemory-clients", Parameter::ClientMemory),
        ("port", fixed(&address.port(), Some(remedy::ADDRESSES))),
        ("proto-max-bulk-len", limit(options.limits.value_bytes_max)),
        ("requirepass", Parameter::Password),
        ("tls-auth-clients", fixed(&certificate, Some(remedy::TLS))),
        ("tls-auth-clients-user", fixed(&name_field, Some(remedy::TLS))),
        ("tls-cluster", fixed(&tls, Some(remedy::TLS))),
        ("tls-port", fixed(&tls_port, Some(remedy::TLS))),
        ("tls-replication", fixed(&tls, Some(remedy::TLS))),
        ("unixsocket", fixed(&socket_path.display(), Some(remedy::ADDRESSES))),
        ("unixsocketperm", fixed(&socket_mode, Some(remedy::ADDRESSES))),
    ])
}

impl Parameter {
    pub fn is_replicated(&self) -> bool {
        matches!(self, Parameter::Replicated(_))
    }

    pub fn value(&self, name: &str, front: &FrontEnd, settings: &Settings) -> String {
        match self {
            Parameter::Replicated(AnySetting::Released(Setting::MemoryBytesMax)) => {
                front.config.memory_bytes_max(settings.get(Setting::MemoryBytesMax)).to_string()
            }
            Parameter::Replicated(setting) => settings.format_any(*setting),
            Parameter::Tunable(tunable, _) => front.config.get(*tunable).to_string(),
            Parameter::Fixed { value, .. } | Parameter::Overruled(value, _) => value.clone(),
            Parameter::Remembered(default, _) => front.config.remembered((name, default)),
            Parameter::Password => String::new(),
            Parameter::ClientMemory => {
                let bytes_max = front.clients().memory.bytes_max.load(Relaxed);
                front.config.remembered((name, &bytes_max.to_string()))
            }
            Parameter::BufferLimits => buffer_limits(name, front),
            Parameter::LogLevel => {
                let filter = front.shared.log_filter.get().to_ascii_lowercase();
                let named = |word| LOG_LEVELS.iter().find(|(_, level)| *level == word);
                filter.rsplit(',').find_map(named).map_or("nothing", |(name, _)| name).into()
            }
            Parameter::LogFilter => front.shared.log_filter.get(),
        }
    }

    /// Returns the value in its usual form, or the cause for which `CONFIG SET` refuses it.
    pub fn check(&self, name: &str, front: &FrontEnd, value: &Bytes) -> Result<Bytes, String> {
        if value.len() > VALUE_BYTES_MAX {
            return Err(format!("argument must have at most {VALUE_BYTES_MAX} bytes"));
        }
        let text = &*String::from_utf8_lossy(value);
        let checked: Checked = match self {
            Parameter::Replicated(setting) => {
                if name.ends_with("-entries") {
                    Syntax::Integer(0, i64::MAX).check(text)?;
                }
                setting.parse(value)?;
                Ok(text.into())
            }
            Parameter::Tunable(_, syntax)
            | Parameter::Overruled(_, syntax)
            | Parameter::Remembered(_, syntax) => syntax.check(text),
            Parameter::Fixed { value: present, .. } if is(value, present) => Ok(text.into()),
            Parameter::Fixed { remedy: None, .. } => Err("can't set immutable config".into()),
            Parameter::Fixed { remedy: Some(remedy), .. } => {
                Err(format!("can't set immutable config: {remedy}"))
            }
            // It need not be text.
            Parameter::Password => return Ok(value.clone()),
            Parameter::ClientMemory => syntax::bytes_or_percent(text),
            Parameter::BufferLimits => syntax::buffer_limits(&buffer_limits(name, front), text),
            Parameter::LogLevel => {
                Syntax::OneOf("debug, verbose, notice, warning, nothing").check(text)
            }
            Parameter::LogFilter => parse_log_filter(text),
        };
        checked.map(Bytes::from)
    }

    /// Applies a result of [`Self::check`], unless it is one of the store's settings.
    pub fn set_on_node(&self, name: &str, connection: &mut Connection, value: &[u8]) -> Parsed<()> {
        let front = connection.front;
        let memory = &front.clients().memory;
        let text = &*String::from_utf8_lossy(value);
        match self {
            Parameter::Tunable(tunable, _) => set_tunable(front, *tunable, integer(value)?),
            Parameter::Password => {
                let rule = match value {
                    b"" => Bytes::from("nopass"),
                    password => [b">", password].concat().into(),
                };
                acl::set_user(connection, DEFAULT_USER, &["resetpass".into(), rule])?;
            }
            Parameter::ClientMemory => {
                let bytes_max = match value.strip_suffix(b"%") {
                    Some(percent) => {
                        let limit = front
                            .cluster
                            .status
                            .store_stats()
                            .settings
                            .get(Setting::MemoryBytesMax);
                        front.config.memory_bytes_max(limit) / 100 * integer(percent)? as u64
                    }
                    None => text.parse().unwrap_or(u64::MAX),
                };
                memory.bytes_max.store(bytes_max as usize, Relaxed);
                front.config.remember(name, text);
            }
            Parameter::BufferLimits => {
                let bytes_max = syntax::message_bytes_max(text).unwrap_or(usize::MAX);
                memory.message_bytes_max.store(bytes_max, Relaxed);
                front.config.remember(name, text);
            }
            Parameter::LogLevel => {
                if let Some((_, level)) = LOG_LEVELS.iter().find(|(name, _)| *name == text) {
                    front.shared.log_filter.set(level);
                }
            }
            Parameter::LogFilter => front.shared.log_filter.set(text),
            Parameter::Remembered(..) => front.config.remember(name, text),
            Parameter::Replicated(_) | Parameter::Fixed { .. } | Parameter::Overruled(..) => {}
        }
        Ok(())
    }
}

fn buffer_limits(name: &str, front: &FrontEnd) -> String {
    let default = syntax::default_buffer_limits(front.options().output_bytes_max);
    front.config.remembered((name, &default))
}

fn set_tunable(front: &FrontEnd, tunable: Tunable, value: i64) {
    front.config.set(tunable, value);
    match tunable {
        // Turning one of these logs off must not reveal values in the others.
        Tunable::LargeRequestBytesMin | Tunable::LargeReplyBytesMin if value < 0 => {}
        Tunable::SlowLogThresholdUs
        | Tunable::LargeRequestBytesMin
        | Tunable::LargeReplyBytesMin => front.config.shows_values.store(true, Relaxed),
        Tunable::TrackedKeysMax => tracking::apply_limit(front),
        Tunable::LfuLogFactor => front.shared.key_use.log_factor.store(value as u32, Relaxed),
        Tunable::LfuDecayMinutes => front.shared.key_use.decay_minutes.store(value as u32, Relaxed),
        _ => {}
    }
}
