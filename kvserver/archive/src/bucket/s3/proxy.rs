//! Chooses the proxy from the environment.
//!
//! ureq's own choice ignores the endpoint's scheme, and subdomains and networks in `NO_PROXY`. It
//! also bypasses a proxy that it cannot use. No message repeats a value, which may hold a password.

use std::net::IpAddr;

use ureq::{Proxy, ProxyProtocol};
use url::Url;

use super::Environment;
use crate::bucket::BucketError;

/// Returns the proxy for requests to `url`.
pub(super) fn find(url: &Url, environment: Environment) -> Result<Option<Proxy>, BucketError> {
    let variable = |kind: &str| {
        let name = format!("{kind}_proxy");
        [name.clone(), name.to_uppercase()].into_iter().find_map(|name| {
            let value = environment(&name)?;
            Some((name, value))
        })
    };
    let exceptions = variable("no").map(|(_, list)| list).unwrap_or_default();
    if exceptions.split([',', ' ']).any(|exception| covers(exception, url)) {
        return Ok(None);
    }
    let Some((name, value)) = variable(url.scheme()).or_else(|| variable("all")) else {
        return Ok(None);
    };
    match Proxy::new(&value) {
        Ok(proxy) if matches!(proxy.protocol(), ProxyProtocol::Http | ProxyProtocol::Https) => {
            Ok(Some(proxy))
        }
        _ => Err(BucketError::Credentials {
            reason: format!(
                "{name} must have the form http://[USER:PASSWORD@]HOST:PORT; to connect directly, \
                 unset it or add the endpoint to NO_PROXY"
            ),
        }),
    }
}

/// An exception is `*`, a network, or a host with its subdomains and an optional port.
fn covers(exception: &str, url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    if let Some((network, bits)) = exception.split_once('/') {
        return is_in_network(host, network, bits).unwrap_or(false);
    }
    let port = format!(":{}", url.port_or_known_default().unwrap_or_default());
    let name = exception.strip_suffix(port.as_str()).unwrap_or(exception);
    let name = name.trim_start_matches(['*', '.']).trim_matches(['[', ']']).to_ascii_lowercase();
    exception == "*" || (!name.is_empty() && format!(".{host}").ends_with(&format!(".{name}")))
}

fn is_in_network(host: &str, network: &str, bits: &str) -> Option<bool> {
    let equal_bits = match (host.parse::<IpAddr>().ok()?, network.parse::<IpAddr>().ok()?) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (u32::from(a) ^ u32::from(b)).leading_zeros(),
        (IpAddr::V6(a), IpAddr::V6(b)) => (u128::from(a) ^ u128::from(b)).leading_zeros(),
        _ => return None,
    };
    Some(equal_bits >= bits.parse::<u32>().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the proxy's host, `direct`, or the error.
    fn route(url: &str, variables: &[(&str, &str)]) -> String {
        let environment = |name: &str| Some(variables.iter().find(|v| v.0 == name)?.1.to_owned());
        match find(&Url::parse(url).unwrap(), &environment) {
            Ok(Some(proxy)) => proxy.host().to_owned(),
            Ok(None) => "direct".to_owned(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn variable_of_the_scheme_precedes_the_general_one() {
        let variables =
            [("HTTPS_PROXY", "http://tls:1"), ("ALL_PROXY", "all:1"), ("http_proxy", "plain:1")];
        assert_eq!(route("https://s3.test", &variables), "tls");
        assert_eq!(route("http://s3.test", &variables), "plain");
        assert_eq!(route("http://s3.test", &variables[..2]), "all");
        assert_eq!(route("http://s3.test", &variables[..1]), "direct");
    }

    #[test]
    fn exceptions_cover_subdomains_ports_and_networks() {
        for (url, exceptions, expected) in [
            ("https://s3.corp.test", "localhost, Corp.test", "direct"),
            ("https://s3.corp.test", "*.corp.test", "direct"),
            ("https://corp.test", ".corp.test", "direct"),
            ("https://corp.test", "*", "direct"),
            ("https://s3.test:9000", "s3.test:9000", "direct"),
            ("https://10.1.2.3", "10.0.0.0/8", "direct"),
            ("https://[fd00::1]", "fd00::1", "direct"),
            ("https://[fd00::1]", "fd00::/8", "direct"),
            ("https://mycorp.test", "corp.test,,", "proxy"),
            ("https://s3.test", "s3.test:9000", "proxy"),
            ("https://11.1.2.3", "10.0.0.0/8,::/0", "proxy"),
        ] {
            let variables = [("HTTPS_PROXY", "http://proxy:1"), ("NO_PROXY", exceptions)];
            assert_eq!(route(url, &variables), expected, "{url} with {exceptions}");
        }
    }

    #[test]
    fn unusable_proxy_is_reported_without_its_password() {
        for value in ["socks5://user:HIDDEN@proxy:1", "http://user:HIDDEN word@proxy:1"] {
            let message = route("https://s3.test", &[("ALL_PROXY", value)]);
            assert!(message.contains("ALL_PROXY must") && !message.contains("HIDDEN"), "{message}");
        }
    }
}
