//! The URL of a Redis server, as Redis's clients write it.
//!
//! A mistyped URL may have its password in any part, so no error repeats a part.

use std::fmt;
use std::net::Ipv6Addr;
use std::path::PathBuf;
use std::str::FromStr;

use bytes::Bytes;
use percent_encoding::percent_decode_str;

const PORT_DEFAULT: u16 = 6379;

/// Why the user's text is no URL of a server.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    #[error("the URL must begin with redis://, rediss:// or unix://")]
    Scheme,
    #[error("in the URL's user and password, write / as %2F, ? as %3F, # as %23 and @ as %40")]
    Unescaped,
    #[error("the URL's host must be a name, an IPv4 address, or an IPv6 address in brackets")]
    Host,
    #[error("the URL's port must be a number from 1 to 65535")]
    Port,
    #[error("the URL's database must be a number, as in redis://HOST:PORT/2")]
    Database,
    #[error("the URL must have the socket's absolute path, as in unix:///run/squall/redis.sock")]
    Path,
    #[error("the URL's parameters must be db, username or password")]
    Parameter,
}

/// Where a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    Tcp(HostPort),
    Tls(HostPort),
    Unix(PathBuf),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// A name or an address, without brackets.
    pub host: String,
    pub port: u16,
}

/// What a connection sends first. It has no `Debug`, because of the password.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Login {
    pub user: Option<Bytes>,
    pub password: Option<Bytes>,
    pub database: Option<u64>,
}

/// `redis[s]://[user[:password]@]host[:port][/database]`, `unix://[user[:password]@]/path[?db=N]`,
/// or only `host:port`. It is displayed as its address.
#[derive(Clone)]
pub struct RedisUrl {
    pub address: Address,
    pub login: Login,
}

impl RedisUrl {
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("redis", text));
        let (mut login, rest) = split_login(rest)?;
        let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
        let address = match &*scheme.to_ascii_lowercase() {
            "redis" | "valkey" => Address::Tcp(parse_location(location, &mut login)?),
            "rediss" | "valkeys" => Address::Tls(parse_location(location, &mut login)?),
            "unix" | "redis+unix" => Address::Unix(parse_path(location)?),
            _ => return Err(UrlError::Scheme),
        };
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            match parameter.split_once('=') {
                Some(("db", index)) => login.database = Some(parse_database(index)?),
                Some(("username" | "user", user)) => login.user = decode(user),
                Some(("password" | "pass", password)) => login.password = decode(password),
                _ => return Err(UrlError::Parameter),
            }
        }
        Ok(Self { address, login })
    }
}

/// Takes `user:password@` off the front.
fn split_login(text: &str) -> Result<(Login, &str), UrlError> {
    // The path of a socket may contain `@`.
    let Some((credentials, rest)) = text.rsplit_once('@').filter(|_| !text.starts_with('/')) else {
        return Ok((Login::default(), text));
    };
    if credentials.contains(['/', '?', '#']) {
        return Err(UrlError::Unescaped);
    }
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    Ok((Login { user: decode(user), password: decode(password), database: None }, rest))
}

/// Returns `None` for an empty text.
fn decode(text: &str) -> Option<Bytes> {
    (!text.is_empty()).then(|| percent_decode_str(text).collect())
}

/// Parses `host[:port][/database]`.
fn parse_location(text: &str, login: &mut Login) -> Result<HostPort, UrlError> {
    let (authority, database) = text.split_once('/').unwrap_or((text, ""));
    if !database.is_empty() {
        login.database = Some(parse_database(database)?);
    }
    authority.parse()
}

fn parse_database(text: &str) -> Result<u64, UrlError> {
    text.parse().map_err(|_| UrlError::Database)
}

fn parse_path(text: &str) -> Result<PathBuf, UrlError> {
    let path = percent_decode_str(text).decode_utf8().map_err(|_| UrlError::Path)?;
    if path.starts_with('/') { Ok(path.into_owned().into()) } else { Err(UrlError::Path) }
}

impl FromStr for HostPort {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Self, UrlError> {
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !text.ends_with(']') => (host, Some(port)),
            _ => (text, None),
        };
        let is_of_name = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(address) if address.parse::<Ipv6Addr>().is_ok() => address,
            None if host.is_empty() => "localhost",
            None if host.chars().all(is_of_name) => host,
            _ => return Err(UrlError::Host),
        };
        let port = port.map_or(Ok(PORT_DEFAULT), str::parse).ok().filter(|port| *port != 0);
        Ok(Self { host: host.to_owned(), port: port.ok_or(UrlError::Port)? })
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') {
            write!(out, "[{host}]:{port}")
        } else {
            write!(out, "{host}:{port}")
        }
    }
}

impl fmt::Display for RedisUrl {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.address {
            Address::Tcp(address) | Address::Tls(address) => address.fmt(out),
            Address::Unix(path) => path.display().fmt(out),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(text: &str) -> String {
        let url = RedisUrl::parse(text).unwrap();
        let Login { user, password, database } = url.login.clone();
        let [user, password] =
            [user, password].map(|part| part.unwrap_or("-".into()).escape_ascii().to_string());
        format!("{url} {user} {password} {}", database.unwrap_or(0))
    }

    #[test]
    fn urls_have_an_address_and_a_login() {
        for (url, expected) in [
            ("redis://db.example", "db.example:6379 - - 0"),
            ("db.example:7000", "db.example:7000 - - 0"),
            ("REDIS://:s:e@t@h:1/", "h:1 - s:e@t 0"),
            ("rediss://a%40b:p%2Fq%ff+@[::1]:7000/15", "[::1]:7000 a@b p/q\\xff+ 15"),
            ("redis://ann@[::1]?db=3&password=a%26b", "[::1]:6379 ann a&b 3"),
            ("unix:///run/a@b%20c.sock?db=2", "/run/a@b c.sock - - 2"),
            ("unix://ann:secret@/s", "/s ann secret 0"),
        ] {
            assert_eq!(parts(url), expected);
        }
    }

    #[test]
    fn faults_are_named() {
        for (url, expected) in [
            ("http://h", UrlError::Scheme),
            ("redis://:a/b@h", UrlError::Unescaped),
            ("redis://h?password=a@b", UrlError::Unescaped),
            ("redis://::1:7000", UrlError::Host),
            ("redis://[h]", UrlError::Host),
            ("redis://ann:secret", UrlError::Port),
            ("redis://h:0", UrlError::Port),
            ("redis://h/-1", UrlError::Database),
            ("unix://run/s", UrlError::Path),
            ("redis://h?ssl_cert_reqs=none", UrlError::Parameter),
        ] {
            assert_eq!(RedisUrl::parse(url).err(), Some(expected), "{url}");
        }
    }
}
