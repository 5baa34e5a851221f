//! The cluster-wide keys of the file, and how each is parsed into [`Settings`].
//!
//! The numeric keys are the rows of `settings.rs`; this file has the others and the aliases.

use std::net::{IpAddr, SocketAddr};

use squall_api::partitions::check_place_name;

use super::FollowerRole;
use super::address::is_host_name;
use super::logging::{LOG_LEVEL_DEFAULT, set_log_format, set_log_level};
use super::problem::Problem;
use super::raw::RawSetting;
use super::settings::{NUMBERS, Number, SENTINEL_NAME_DEFAULT, ServerSettings, Settings};
use super::units::{Unit, UnitError};
use super::{audit, credentials};

/// The defaults of OTLP over HTTP.
const OTLP_PORT: u16 = 4318;
const OTLP_PATH: &str = "v1/traces";
const CLUSTER_ID_DIGITS: usize = 32;

/// Stores a value in the settings, or returns the problem with its remedy.
type Setter = fn(&mut Settings, &str) -> Result<(), String>;
/// As [`Setter`], for a setting that only nodes read.
type ServerSetter = fn(&mut ServerSettings, &str) -> Result<(), String>;

const TEXT_KEYS: &[(&str, Setter)] = &[
    ("cluster_id", set_cluster_id),
    ("listen", set_listen),
    ("admin_hosts", set_admin_hosts),
    ("read_mode", set_read_mode),
    ("otlp_endpoint", set_otlp_endpoint),
];

const SERVER_TEXT_KEYS: &[(&str, ServerSetter)] = &[
    ("sentinel_name", set_sentinel_name),
    ("follower_role", set_follower_role),
    ("standby_site", set_standby_site),
    ("log_format", set_log_format),
    ("log_level", set_log_level),
    ("unix_socket_permissions", set_unix_socket_permissions),
    ("backup_url", |server, value| set_text(&mut server.backup_url, value)),
    ("backup_key_file", |server, value| set_text(&mut server.backup_key_file, value)),
    ("backup_credentials_file", |server, value| {
        set_text(&mut server.backup_credentials_file, value)
    }),
    ("audit_dir", |server, value| set_text(&mut server.audit.dir, value)),
    ("audit_users", |server, value| audit::parse_patterns(value).map(|it| server.audit.users = it)),
    ("audit_keys", |server, value| audit::parse_patterns(value).map(|it| server.audit.keys = it)),
    ("audit_values", audit::set_values),
];

/// The defaults of the keys that are no numbers, unless that is none.
const TEXT_DEFAULTS: &[(&str, &str)] = &[
    ("audit_values", "no"),
    ("cluster_id", "derived"),
    ("listen", "the node's address"),
    ("follower_role", "master"),
    ("log_format", "text"),
    ("log_level", LOG_LEVEL_DEFAULT),
    ("password_mode", "require"),
    ("read_mode", "quorum"),
    ("sentinel_name", SENTINEL_NAME_DEFAULT),
    ("tls_auth_clients", "by the next setting"),
    ("tls_auth_clients_user", "off"),
    ("tls_mode", "require"),
    ("unix_socket_permissions", "by the umask"),
];

/// The keys of a node, as TOML spells them. The other form omits the underscores.
pub(super) const NODE_KEYS: &[&str] = &[
    "ip",
    "port",
    "redis_port",
    "admin_port",
    "sentinel_port",
    "cluster_port",
    "announce_ip",
    "announce_redis_port",
    "announce_sentinel_port",
    "announce_cluster_port",
    "unix_socket",
    "site",
    "rack",
    "hot_bytes_max",
];

/// Old keys that files may still use, each with its current name.
pub(super) const ALIASES: [(&str, &str); 4] = [
    ("heartbeat_ms", "heartbeat_interval_ms"),
    ("no_leader_wait_ms", "leader_wait_timeout_ms"),
    ("tls_authority", "tls_ca_certificate"),
    ("reads", "read_mode"),
];

/// A cluster-wide key.
pub(super) enum Key {
    Text(Setter),
    ServerText(ServerSetter),
    /// One of those that `credentials.rs` reads together.
    Credential,
    Number(&'static Number),
}

impl Key {
    /// Finds a key by its current name.
    pub fn find(name: &str) -> Option<Key> {
        if let Some((_, setter)) = TEXT_KEYS.iter().find(|(key, _)| *key == name) {
            return Some(Key::Text(*setter));
        }
        if let Some((_, setter)) = SERVER_TEXT_KEYS.iter().find(|(key, _)| *key == name) {
            return Some(Key::ServerText(*setter));
        }
        if credentials::KEYS.contains(&name) {
            return Some(Key::Credential);
        }
        NUMBERS.iter().find(|number| number.name == name).map(Key::Number)
    }

    /// Checks the value and stores it. Credentials are left to the caller.
    pub fn apply(
        &self,
        setting: &RawSetting,
        settings: &mut Settings,
        server: &mut ServerSettings,
    ) -> Result<(), Problem> {
        let result = match self {
            Key::Text(setter) => setter(settings, &setting.value),
            Key::ServerText(setter) => setter(server, &setting.value),
            Key::Credential => Ok(()),
            Key::Number(number) => parse_number(number, &setting.value)
                .map(|parsed| *(number.field)(settings, server) = parsed),
        };
        result.map_err(|problem| setting.malformed(problem))
    }
}

/// Returns the current names of all cluster-wide keys.
pub(super) fn names() -> Vec<&'static str> {
    let text = TEXT_KEYS.iter().map(|(name, _)| *name);
    let server_text = SERVER_TEXT_KEYS.iter().map(|(name, _)| *name);
    let numbers = NUMBERS.iter().map(|number| number.name);
    text.chain(server_text).chain(credentials::KEYS).chain(numbers).collect()
}

/// Resolves an alias.
pub(super) fn current_name(name: &str) -> &str {
    ALIASES.iter().find(|(old, _)| *old == name).map_or(name, |(_, current)| current)
}

/// Returns what holds without a key that is no number.
pub(super) fn text_default(name: &str) -> &'static str {
    TEXT_DEFAULTS.iter().find(|(key, _)| *key == name).map_or("none", |(_, default)| default)
}

pub(super) fn parse_ip(value: &str) -> Result<IpAddr, String> {
    value.parse().map_err(|_| format!("`{value}` is not an IP address such as 127.0.0.1 or ::1"))
}

/// Returns the numeric key of the cluster that a node's key of the same name overrides.
pub(super) fn overridden(name: &str) -> Option<&'static Number> {
    NUMBERS.iter().find(|number| number.name == name && NODE_KEYS.contains(&name))
}

/// Parses the value of a numeric key as a file would, with its unit and its range.
///
/// # Errors
/// The problem with its remedy.
pub fn parse_setting(name: &str, value: &str) -> Result<u64, String> {
    let number = NUMBERS.iter().find(|number| number.name == name);
    parse_number(number.ok_or_else(|| format!("{name} is no numeric setting"))?, value)
}

pub(super) fn parse_number(number: &Number, value: &str) -> Result<u64, String> {
    let Number { name, range, default, .. } = number;
    let unit = Unit::of_key(name);
    match unit.parse(value) {
        Ok(parsed) if range.contains(&parsed) => Ok(parsed),
        Ok(_) | Err(UnitError::NotANumber | UnitError::TooLarge) => {
            let (min, max) = (*range.start(), *range.end());
            let with_units = match unit {
                Unit::Count | Unit::Percent => String::new(),
                _ => format!("{} to {}; ", unit.format(min), unit.format(max)),
            };
            let default = unit.format(*default);
            Err(format!(
                "`{value}` is not a number from {min} to {max} ({with_units}the default is \
                 {default})"
            ))
        }
        Err(error) => Err(format!("`{value}` {error}")),
    }
}

fn set_cluster_id(settings: &mut Settings, value: &str) -> Result<(), String> {
    let digits = value.replace('-', "");
    // `from_str_radix` alone would accept a sign, and fewer digits.
    let is_complete =
        digits.len() == CLUSTER_ID_DIGITS && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    match u128::from_str_radix(&digits, 16) {
        Ok(id) if is_complete => {
            settings.cluster_id = id;
            Ok(())
        }
        // A mistyped id is nearly the real one, which admits a node to the cluster.
        _ => Err(format!("not an id of {CLUSTER_ID_DIGITS} hexadecimal digits")),
    }
}

fn set_unix_socket_permissions(server: &mut ServerSettings, value: &str) -> Result<(), String> {
    // As in Redis, 0 leaves them to the umask.
    match u32::from_str_radix(value, 8) {
        Ok(mode @ ..=0o777) => server.unix_socket_permissions = (mode > 0).then_some(mode),
        _ => return Err(format!("`{value}` is not a mode of octal digits, such as 770")),
    }
    Ok(())
}

fn set_text<T: From<String>>(field: &mut Option<T>, value: &str) -> Result<(), String> {
    if value.is_empty() {
        return Err("empty; remove the line".into());
    }
    *field = Some(value.to_owned().into());
    Ok(())
}

fn set_listen(settings: &mut Settings, value: &str) -> Result<(), String> {
    settings.listen = Some(parse_ip(value)?);
    Ok(())
}

fn set_admin_hosts(settings: &mut Settings, value: &str) -> Result<(), String> {
    for name in value.split(',').map(str::trim) {
        if !is_host_name(name) {
            return Err(format!("`{name}` is not a host name; separate names by commas"));
        }
        settings.admin_hosts.push(name.to_owned());
    }
    Ok(())
}

fn parse_name(value: &str) -> Result<String, String> {
    // Spaces separate the fields of Sentinel's events, and commas those of its `INFO`.
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    if value.is_empty() || !value.bytes().all(is_plain) {
        return Err(format!("`{value}` is not a name of letters, digits, `.`, `-` and `_`"));
    }
    Ok(value.to_owned())
}

fn set_sentinel_name(server: &mut ServerSettings, value: &str) -> Result<(), String> {
    server.sentinel_name = parse_name(value)?;
    Ok(())
}

fn set_follower_role(server: &mut ServerSettings, value: &str) -> Result<(), String> {
    server.follower_role = match value {
        "master" => FollowerRole::Master,
        "replica" => FollowerRole::Replica,
        _ => return Err(format!("`{value}` is neither `master` nor `replica`")),
    };
    Ok(())
}

fn set_standby_site(server: &mut ServerSettings, value: &str) -> Result<(), String> {
    check_place_name(value)?;
    server.standby_site = Some(value.to_owned());
    Ok(())
}

fn set_read_mode(settings: &mut Settings, value: &str) -> Result<(), String> {
    settings.lease_reads = match value.to_ascii_lowercase().as_str() {
        "quorum" => false,
        "lease" => true,
        _ => return Err(format!("`{value}` is neither `quorum` nor `lease`")),
    };
    Ok(())
}

fn set_otlp_endpoint(settings: &mut Settings, value: &str) -> Result<(), String> {
    let endpoint = parse_collector_url(value)
        .ok_or("write http://HOST:PORT; for https, forward through a local collector")?;
    settings.otlp_endpoint = Some(endpoint);
    Ok(())
}

/// Returns the `HOST:PORT` and the path of a collector's URL.
fn parse_collector_url(url: &str) -> Option<(String, String)> {
    let rest = url.strip_prefix("http://")?.trim_end_matches('/');
    let (authority, path) = rest.split_once('/').unwrap_or((rest, OTLP_PATH));
    let (host, port) = match authority.rsplit_once(':') {
        // The colons of `[::1]` introduce no port.
        Some((host, port)) if !authority.ends_with(']') => (host, port.parse().ok()?),
        _ => (authority, OTLP_PORT),
    };
    let address = format!("{host}:{port}");
    let has_host = is_host_name(host) || address.parse::<SocketAddr>().is_ok();
    let has_path = path.bytes().all(|byte| byte.is_ascii_graphic());
    (has_host && has_path).then(|| (address, format!("/{path}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_page_matches_the_code() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/configuration.md");
        let page = std::fs::read_to_string(path).unwrap();
        let rows = page.lines().filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
        let mut documented: Vec<_> = rows.map(|(key, _)| key).collect();
        documented.sort_unstable();
        let mut keys = names();
        keys.sort_unstable();
        assert_eq!(documented, keys);
        for Number { name, default, range, .. } in NUMBERS {
            let row = format!("| `{name}` | {default} | {} to {} |", range.start(), range.end());
            assert!(page.contains(&row), "the page lacks {row}");
        }
        for name in keys.into_iter().filter(|key| !matches!(Key::find(key), Some(Key::Number(_)))) {
            let row = format!("| `{name}` | {} |", text_default(name));
            assert!(page.contains(&row), "the page lacks {row}");
        }
        for (old, _) in ALIASES {
            assert!(page.contains(&format!("`{old}`")), "the page lacks the alias {old}");
        }
    }

    #[test]
    fn collector_url_has_the_defaults_of_otlp() {
        for (url, address, path) in [
            ("http://collector", "collector:4318", "/v1/traces"),
            ("http://[::1]/", "[::1]:4318", "/v1/traces"),
            ("http://[::1]:1/a/b", "[::1]:1", "/a/b"),
        ] {
            assert_eq!(parse_collector_url(url), Some((address.into(), path.into())));
        }
        for url in ["https://collector", "http://collector:x", "http://", "http://a/b c"] {
            assert_eq!(parse_collector_url(url), None, "{url}");
        }
    }
}
