//! Parses `s3://BUCKET/PREFIX?OPTIONS`, with defaults from AWS's environment variables.
//!
//! No message repeats a part of the URL, which may hold a secret by mistake.

use std::fmt;
use std::time::Duration;

use percent_encoding::{percent_decode_str, utf8_percent_encode};
use rusty_s3::UrlStyle;
use url::{Host, Url};

use super::Environment;
use crate::bucket::{BucketError, ESCAPED_IN_PATH};

const DEFAULT_REGION: &str = "us-east-1";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);
/// S3 allows 1024 bytes for the prefix and the name together.
const PREFIX_BYTES_MAX: usize = 800;
const NO_KEYS: &str = "the URL must not contain credentials; put them in a credentials file, or in \
    AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
const OPTIONS: &str =
    "the options are endpoint=, region=, style=, timeout=, sse=, kms-key= and storage-class=";

pub(super) struct Address {
    bucket: String,
    /// Empty, or ends with a slash.
    pub(super) prefix: String,
    /// The URL's query, as it was written.
    options: String,
    /// `None` is AWS, whose endpoint depends on the region.
    endpoint: Option<Url>,
    pub(super) region: String,
    style: UrlStyle,
    /// How long the service may be silent.
    pub(super) timeout: Duration,
    /// The encryption and the storage class of new objects, sorted by name.
    pub(super) object_headers: Vec<(&'static str, String)>,
}

impl Address {
    /// Parses what follows `s3:`.
    pub(super) fn parse(rest: &str, environment: Environment) -> Result<Self, BucketError> {
        Self::parse_parts(rest, environment).map_err(BucketError::address)
    }

    fn parse_parts(rest: &str, environment: Environment) -> Result<Self, &'static str> {
        let rest = rest.strip_prefix("//").ok_or("write s3://BUCKET/PREFIX")?;
        if rest.contains('#') {
            return Err("write # as %23");
        }
        let (location, options) = rest.split_once('?').unwrap_or((rest, ""));
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        // A secret key may contain a slash.
        if bucket.contains('@') || bucket.contains(':') && rest.contains('@') {
            return Err(NO_KEYS);
        }
        if !is_word(bucket, b".-_") || !bucket.starts_with(char::is_alphanumeric) {
            return Err(
                "a bucket's name of letters, digits, . and - follows s3://; name a server \
                with ?endpoint=https://HOST:PORT",
            );
        }
        // As a part of the prefix, a misplaced endpoint would send the archive to AWS.
        let names =
            ["endpoint=", "region=", "style=", "timeout=", "kms-key=", "storage-class=", "&sse="];
        if names.iter().any(|name| prefix.contains(name)) {
            return Err("the first option follows a ?; write = in a prefix as %3D");
        }

        let (mut endpoint, mut region, mut style, mut timeout) = (None, None, None, None);
        let (mut sse, mut kms_key, mut class) = (None, None, None);
        for option in options.split('&').filter(|option| !option.is_empty()) {
            let (slot, value) = match option.split_once('=') {
                Some(("endpoint", value)) => (&mut endpoint, value),
                Some(("region", value)) => (&mut region, value),
                Some(("style", value)) => (&mut style, value),
                Some(("timeout", value)) => (&mut timeout, value),
                Some(("sse", value)) => (&mut sse, value),
                Some(("kms-key", value)) => (&mut kms_key, value),
                Some(("storage-class", value)) => (&mut class, value),
                _ => return Err(OPTIONS),
            };
            if slot.replace(decode(value)?).is_some() {
                return Err("an option occurs twice");
            }
        }
        let first_of = |names: [&str; 2]| names.into_iter().find_map(environment);
        let endpoint = endpoint.or_else(|| first_of(["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
        let endpoint = endpoint.as_deref().map(parse_endpoint).transpose()?;
        let region = region.or_else(|| first_of(["AWS_REGION", "AWS_DEFAULT_REGION"]));
        let region = region.unwrap_or_else(|| DEFAULT_REGION.into());
        // AWS's certificates do not cover a name with dots.
        let fits_host = is_word(bucket, b"-") && !bucket.contains(char::is_uppercase);
        let style = match style.as_deref() {
            None if endpoint.is_none() && fits_host => UrlStyle::VirtualHost,
            None | Some("path") => UrlStyle::Path,
            Some("host") => UrlStyle::VirtualHost,
            Some(_) => return Err("the style is path or host"),
        };
        let timeout = timeout.map_or(Ok(DEFAULT_TIMEOUT), |text| parse_timeout(&text))?;
        let (bucket, prefix, options) = (bucket.into(), parse_prefix(prefix)?, options.into());
        let object_headers = object_headers(sse, kms_key, class)?;
        Ok(Self { bucket, prefix, options, endpoint, region, style, timeout, object_headers })
    }

    /// Returns where the requests go if the bucket is in `region`.
    pub(super) fn target(&self, region: &str) -> Result<rusty_s3::Bucket, BucketError> {
        if !is_word(region, b"-_") {
            return Err(BucketError::address("a region has letters, digits and -: eu-central-1"));
        }
        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        let endpoint = self.endpoint.clone();
        let endpoint = endpoint.or_else(|| format!("https://s3.{region}.{domain}").parse().ok());
        let (name, region) = (self.bucket.clone(), region.to_owned());
        endpoint
            .and_then(|endpoint| rusty_s3::Bucket::new(endpoint, self.style, name, region).ok())
            .ok_or_else(|| {
                BucketError::address("the bucket and endpoint form no host name; use style=path")
            })
    }

    pub(super) fn is_loopback(&self) -> bool {
        match self.endpoint.as_ref().and_then(Url::host) {
            Some(Host::Domain(name)) => name == "localhost",
            Some(Host::Ipv4(address)) => address.is_loopback(),
            Some(Host::Ipv6(address)) => address.is_loopback(),
            None => false,
        }
    }

    /// Names a key in messages.
    pub(super) fn describe(&self, key: &str) -> String {
        format!("s3://{}/{}", self.bucket, utf8_percent_encode(key, ESCAPED_IN_PATH))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.options.is_empty() { "" } else { "?" };
        write!(
            f,
            "{}{separator}{}",
            self.describe(&self.prefix).trim_end_matches('/'),
            self.options
        )
    }
}

fn object_headers(
    sse: Option<String>,
    kms_key: Option<String>,
    class: Option<String>,
) -> Result<Vec<(&'static str, String)>, &'static str> {
    let sse = match (sse.map(|sse| sse.to_lowercase()).as_deref(), &kms_key) {
        (None, None) => None,
        (Some("aes256"), None) => Some("AES256"),
        (None | Some("aws:kms" | "kms"), _) => Some("aws:kms"),
        (Some("aws:kms:dsse"), _) => Some("aws:kms:dsse"),
        _ => return Err("sse= is AES256, aws:kms or aws:kms:dsse, and kms-key= needs one of KMS"),
    };
    if kms_key.as_ref().is_some_and(|key| !is_word(key, b":/-_")) {
        return Err("kms-key= is the id, the ARN or the alias of a key");
    }
    let class = class.map(|class| class.to_uppercase().replace('-', "_"));
    match class.as_deref() {
        Some("GLACIER" | "DEEP_ARCHIVE") => {
            return Err("an archive must be readable at once; use GLACIER_IR, or a lifecycle rule");
        }
        Some(class) if !is_word(class, b"_") => {
            return Err("storage-class= is such as STANDARD_IA");
        }
        _ => {}
    }
    let headers = [
        ("x-amz-server-side-encryption", sse.map(String::from)),
        ("x-amz-server-side-encryption-aws-kms-key-id", kms_key),
        ("x-amz-storage-class", class),
    ];
    Ok(headers.into_iter().filter_map(|(name, value)| Some((name, value?))).collect())
}

fn is_word(text: &str, punctuation: &[u8]) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || punctuation.contains(&byte);
    (1..=255).contains(&text.len()) && text.bytes().all(is_allowed)
}

fn decode(text: &str) -> Result<String, &'static str> {
    let text = percent_decode_str(text).decode_utf8().ok();
    let text = text.filter(|text| !text.contains(char::is_control));
    text.map(String::from).ok_or("it has a control character, or an escape that is not UTF-8")
}

fn parse_prefix(text: &str) -> Result<String, &'static str> {
    match decode(text)?.trim_matches('/') {
        "" => Ok(String::new()),
        prefix if prefix.len() > PREFIX_BYTES_MAX => Err("the prefix has more than 800 bytes"),
        // Servers and proxies disagree about these.
        prefix if prefix.split('/').any(|part| matches!(part, "" | "." | "..")) => {
            Err("the prefix has a part that is empty, . or ..")
        }
        prefix => Ok(format!("{prefix}/")),
    }
}

fn parse_endpoint(text: &str) -> Result<Url, &'static str> {
    if text.contains('@') {
        return Err(NO_KEYS);
    }
    let url = Url::parse(&format!("{}/", text.trim_end_matches('/'))).ok();
    url.filter(|url| matches!(url.scheme(), "http" | "https") && !text.contains(['?', '#']))
        .ok_or("the endpoint, in the URL or AWS_ENDPOINT_URL, has the form https://HOST[:PORT]")
}

fn parse_timeout(text: &str) -> Result<Duration, &'static str> {
    let timeout = humantime::parse_duration(text).ok();
    timeout
        .filter(|timeout| !timeout.is_zero() && *timeout <= TIMEOUT_MAX)
        .ok_or("the timeout is a duration of up to 1h, as in timeout=30s")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the URL of the object `a/b` and the region, or the error.
    fn locate(rest: &str, variables: &[(&str, &str)]) -> String {
        let environment = |name: &str| Some(variables.iter().find(|v| v.0 == name)?.1.to_owned());
        let located = Address::parse(rest, &environment).and_then(|address| {
            let url = address.target(&address.region)?.object_url(&(address.prefix + "a/b"));
            Ok(format!("{} {}", url.unwrap(), address.region))
        });
        located.unwrap_or_else(|error| error.to_string())
    }

    #[test]
    fn style_and_endpoint_follow_the_url() {
        for (rest, expected) in [
            ("//b", "https://b.s3.us-east-1.amazonaws.com/a/b us-east-1"),
            ("//b/p/?region=eu-west-1", "https://b.s3.eu-west-1.amazonaws.com/p/a/b eu-west-1"),
            ("//b?region=cn-north-1", "https://b.s3.cn-north-1.amazonaws.com.cn/a/b cn-north-1"),
            ("//b.c/p", "https://s3.us-east-1.amazonaws.com/b.c/p/a/b us-east-1"),
            ("//B/p", "https://s3.us-east-1.amazonaws.com/B/p/a/b us-east-1"),
            ("//b?style=path", "https://s3.us-east-1.amazonaws.com/b/a/b us-east-1"),
            ("//b/p?endpoint=http://[::1]:9", "http://[::1]:9/b/p/a/b us-east-1"),
            ("//b?endpoint=https%3A%2F%2Fh.test/s3", "https://h.test/s3/b/a/b us-east-1"),
            ("//b?endpoint=https://h.test:9/&style=host", "https://b.h.test:9/a/b us-east-1"),
            ("//b/é +%25@?endpoint=http://h", "http://h/b/%C3%A9%20%2B%25%40/a/b us-east-1"),
        ] {
            assert_eq!(locate(rest, &[]), expected);
        }
    }

    #[test]
    fn url_overrides_the_specific_and_then_the_general_variables() {
        let variables = [
            ("AWS_ENDPOINT_URL", "http://all"),
            ("AWS_DEFAULT_REGION", "r1"),
            ("AWS_ENDPOINT_URL_S3", "http://s3"),
            ("AWS_REGION", "r2"),
        ];
        assert_eq!(locate("//b", &variables[..2]), "http://all/b/a/b r1");
        assert_eq!(locate("//b", &variables), "http://s3/b/a/b r2");
        assert_eq!(locate("//b?region=r3&endpoint=http://h", &variables), "http://h/b/a/b r3");
    }

    #[test]
    fn mistakes_are_explained_and_not_repeated() {
        for (rest, expected) in [
            ("//id:HIDDEN@b/p", "not contain credentials"),
            ("//id:HIDDEN/x@b/p", "not contain credentials"),
            ("//id:HIDDEN?x@b/p", "not contain credentials"),
            ("//b?endpoint=http://id:HIDDEN@h", "not contain credentials"),
            ("//b?secret_key=HIDDEN", "the options are"),
            ("//b?endpoint=http://h?key=HIDDEN", "has the form"),
            ("//b?endpoint=h:9000", "has the form"),
            ("//h:9000/b", "?endpoint="),
            ("//b/p&endpoint=http://h", "follows a ?"),
            ("///p", "bucket's name"),
            ("//../p", "bucket's name"),
            ("b/p", "s3://BUCKET"),
            ("//b/p/../q", "empty, . or .."),
            ("//b/p%0A", "control character"),
            ("//b?region=h.test/", "a region"),
            ("//b?region=a&region=b", "twice"),
            ("//b?style=virtual", "path or host"),
            ("//b?timeout=0s", "duration"),
            ("//b?endpoint=http://127.0.0.1&style=host", "style=path"),
            ("//b?endpoint=http://[::1]&style=host", "style=path"),
        ] {
            let message = locate(rest, &[]);
            assert!(message.contains(expected) && !message.contains("HIDDEN"), "{rest}: {message}");
        }
    }
}
