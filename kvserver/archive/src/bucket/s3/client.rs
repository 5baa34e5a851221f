//! Signs, sends and repeats requests. It learns the service's clock and the bucket's region.
//!
//! A signed URL is a secret, so every failure loses its secrets before it leaves this file.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::{SignedDuration, Timestamp};
use md5::{Digest, Md5};
use parking_lot::Mutex;
use rusty_s3::{Credentials, Method};
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, ProxyProtocol};

use super::address::Address;
use super::credentials::Keys;
use super::failure::{Backoff, Failure, Kind};
use super::xml::{self, Element};
use super::{Environment, proxy};
use crate::bucket::BucketError;

const SIGNATURE_LIFETIME_SECONDS: u64 = 15 * 60;
/// The `Date` header has whole seconds, and needs time to arrive.
const SKEW_MIN: Duration = Duration::from_secs(5);
/// Before a longer body, the service may refuse. It would otherwise just close the connection.
const EXPECT_BYTES_MIN: usize = 256 << 10;
/// AWS closes a connection after 20 s without a request.
const IDLE_MAX: Duration = Duration::from_secs(15);
/// A restore reads several objects at a time.
const IDLE_CONNECTIONS_MAX: usize = 32;

pub(super) type Response = ureq::http::Response<ureq::Body>;

pub(super) struct Request<'a> {
    pub(super) method: Method,
    /// Empty for the bucket itself.
    pub(super) key: &'a str,
    pub(super) query: &'a [(&'a str, &'a str)],
    pub(super) body: &'a [u8],
    /// The first byte to download.
    pub(super) offset: u64,
    /// How many timeouts the response may take.
    pub(super) timeouts: u32,
    /// It carries the address's options for new objects.
    pub(super) creates_object: bool,
}

impl<'a> Request<'a> {
    pub(super) fn new(method: Method, key: &'a str, query: &'a [(&'a str, &'a str)]) -> Self {
        Self { method, key, query, body: &[], offset: 0, timeouts: 1, creates_object: false }
    }
}

/// What a signature depends on, and an error response can correct.
#[derive(Clone, PartialEq)]
struct Route {
    target: rusty_s3::Bucket,
    /// The service's clock minus this machine's.
    skew: SignedDuration,
}

pub(super) struct Client {
    pub(super) address: Address,
    keys: Keys,
    agent: Agent,
    route: Mutex<Route>,
}

impl Client {
    /// Prepares the client for what follows `s3:` in a URL.
    pub(super) fn new(
        rest: &str,
        credentials_file: Option<&Path>,
        environment: Environment,
    ) -> Result<Self, BucketError> {
        let address = Address::parse(rest, environment)?;
        let target = address.target(&address.region)?;
        let keys = Keys::find(credentials_file, environment)?;
        let url = target.base_url();
        let proxy = if address.is_loopback() { None } else { proxy::find(url, environment)? };
        let is_tls = url.scheme() == "https"
            || proxy.as_ref().is_some_and(|proxy| proxy.protocol() == ProxyProtocol::Https);
        let roots = if is_tls { trusted_roots(environment)? } else { Vec::new() };
        #[expect(deprecated, reason = "post-quantum key exchange needs a C++ toolchain")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(provider)
            .root_certs(RootCerts::Specific(Arc::new(roots)));
        let timeout = Some(address.timeout);
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .max_idle_age(IDLE_MAX)
            .max_idle_connections_per_host(IDLE_CONNECTIONS_MAX)
            .user_agent(concat!("squall/", env!("CARGO_PKG_VERSION")))
            .proxy(proxy)
            .tls_config(tls.build())
            .timeout_resolve(timeout)
            .timeout_connect(timeout)
            .timeout_per_write(timeout);
        let route = Mutex::new(Route { target, skew: SignedDuration::ZERO });
        Ok(Self { address, keys, agent: config.build().new_agent(), route })
    }

    pub(super) fn backoff(&self) -> Backoff {
        Backoff::new(self.address.timeout)
    }

    /// Repeats a request until `read` accepts a successful response.
    pub(super) fn send<T>(
        &self,
        request: &Request,
        read: impl Fn(Response) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut backoff = self.backoff();
        loop {
            match self.send_once(request, &read) {
                Err(failure) => backoff.wait(failure)?,
                result => return result,
            }
        }
    }

    /// Like `send`, for a response with the element `root`. `read` also gets the service's time.
    pub(super) fn send_for_xml<T>(
        &self,
        request: &Request,
        root: &str,
        read: impl Fn(Element, SystemTime) -> Option<T>,
    ) -> Result<T, Failure> {
        self.send(request, |mut response| {
            let now = date(&response).unwrap_or_else(SystemTime::now);
            xml::receive(response.body_mut(), |element| match element.name() {
                // A slow request can fail after its status was sent.
                "Error" => Err(element.failure(200)),
                // rclone omits the suffix of one name.
                name => (name.trim_end_matches("Result") == root.trim_end_matches("Result"))
                    .then(|| read(element, now))
                    .flatten()
                    .ok_or_else(|| Failure::not_s3(&format!("has no valid {root}"))),
            })?
        })
    }

    pub(super) fn send_once<T>(
        &self,
        request: &Request,
        read: impl Fn(Response) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let (keys, route) = (self.keys.current(), self.route.lock().clone());
        let result = self.exchange(request, &keys, &route).and_then(|response| {
            if response.status().is_success() {
                return read(response);
            }
            let mut failure = self.learn_from(response);
            if failure.kind == Kind::Refused
                && (*self.route.lock() != route || self.keys.current() != keys)
            {
                failure.kind = Kind::Passing;
            }
            Err(failure)
        });
        result.map_err(|failure| failure.without_secrets(&keys))
    }

    fn exchange(
        &self,
        request: &Request,
        keys: &Credentials,
        Route { target, skew }: &Route,
    ) -> Result<Response, Failure> {
        let Request { method, body, .. } = *request;
        let md5 = (method == Method::Put).then(|| STANDARD.encode(Md5::digest(body)));
        let of_object = self.address.object_headers.iter().filter(|_| request.creates_object);
        // The signature needs them sorted by name.
        let signed_headers = md5.iter().map(|md5| ("content-md5", md5.as_str()));
        let signed_headers = signed_headers.chain(of_object.map(|(name, value)| (*name, &**value)));
        let mut query = request.query.to_vec();
        query.sort_unstable();
        let url = rusty_s3::signing::sign(
            &Timestamp::now().checked_add(*skew).unwrap_or(Timestamp::MAX),
            method,
            target.object_url(request.key).map_err(Failure::refused)?,
            keys.key(),
            keys.secret(),
            keys.token(),
            target.region(),
            SIGNATURE_LIFETIME_SECONDS,
            query.into_iter(),
            signed_headers.clone(),
        );

        let mut head = ureq::http::Request::builder().method(method.to_str()).uri(url.as_str());
        for (name, value) in signed_headers {
            head = head.header(name, value);
        }
        if request.offset > 0 {
            head = head.header("range", format!("bytes={}-", request.offset));
        }
        if body.len() >= EXPECT_BYTES_MIN {
            head = head.header("expect", "100-continue");
        }
        // At the level TRACE, ureq logs the signed URL and every byte, whatever the logger.
        log::set_max_level(log::max_level().min(log::LevelFilter::Debug));
        let timeout = self.address.timeout * request.timeouts;
        let result = match method {
            Method::Put | Method::Post => self.run(head.body(body), timeout),
            Method::Head | Method::Get | Method::Delete => self.run(head.body(()), timeout),
        };
        result.map_err(|error| {
            let Failure { kind, reason } = error.into();
            Failure { kind, reason: format!("{}: {reason}", url.origin().ascii_serialization()) }
        })
    }

    fn run(
        &self,
        request: ureq::http::Result<ureq::http::Request<impl ureq::AsSendBody>>,
        timeout: Duration,
    ) -> Result<Response, ureq::Error> {
        let request = self.agent.configure_request(request?).timeout_per_read(Some(timeout));
        self.agent.run(request.build())
    }

    /// Interprets an error response, and corrects the route by it.
    fn learn_from(&self, mut response: Response) -> Failure {
        let status = response.status().as_u16();
        // Services report a wrong clock with various codes, and a response may have no body.
        let time = date(&response).and_then(|time| Timestamp::try_from(time).ok());
        let skew = time.map(|time| time.duration_since(Timestamp::now()));
        let read = |error: Element| (error.failure(status), error.text("Region").map(String::from));
        let (failure, region) = xml::receive(response.body_mut(), read)
            .unwrap_or_else(|_| (Failure::from_response(status, "", ""), None));
        let region = header(&response, "x-amz-bucket-region").or(region.as_deref());

        let mut route = self.route.lock();
        if let Some(skew) = skew.filter(|skew| (*skew - route.skew).unsigned_abs() >= SKEW_MIN) {
            log::warn!("the clock of S3 differs from this machine's by {:+} s", skew.as_secs());
            route.skew = skew;
        }
        // Only the region is taken over: no request follows a redirect to an arbitrary host.
        if matches!(status, 301 | 307 | 400)
            && let Some(target) = region.and_then(|region| self.address.target(region).ok())
            && target != route.target
        {
            log::info!("{} is in the region {}", self.address, target.region());
            route.target = target;
        }
        failure
    }
}

pub(super) fn header<'a>(response: &'a Response, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

fn date(response: &Response) -> Option<SystemTime> {
    httpdate::parse_http_date(header(response, "date")?).ok()
}

fn trusted_roots(environment: Environment) -> Result<Vec<Certificate<'static>>, BucketError> {
    let (found, place) = match environment("AWS_CA_BUNDLE") {
        Some(file) => (rustls_native_certs::load_certs_from_paths(Some(file.as_ref()), None), file),
        None => (rustls_native_certs::load_native_certs(), "this system".into()),
    };
    if found.certs.is_empty() {
        let cause = found.errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
        let advice = "install ca-certificates, or name a PEM file in AWS_CA_BUNDLE";
        let reason = format!("{place} has no CA certificates{cause}: {advice}");
        return Err(BucketError::Credentials { reason });
    }
    Ok(found.certs.iter().map(|der| Certificate::from_der(der).to_owned()).collect())
}
