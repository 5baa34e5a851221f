//! Passwords, and the refusal of remote clients without one.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use squall_kvserver::client::KvClient;
use squall_kvserver::config::Password;

use crate::harness::{Cluster, Redis, Reply, TIMEOUT, http_get, http_get_as};

const PASSWORD: &str = "password=correct horse";

#[test]
fn password_is_required_once_configured() {
    let cluster = Cluster::start(&[PASSWORD]);
    let error = |text: &str| Reply::Error(text.into());
    for node in cluster.ids() {
        let mut redis = cluster.redis(node);
        assert_eq!(redis.call(&["SET", "a", "1"]), error("NOAUTH Authentication required."));
        let wrong = error("WRONGPASS invalid username-password pair or user is disabled.");
        assert_eq!(redis.call(&["AUTH", "wrong"]), wrong);
        assert_eq!(redis.call(&["HELLO", "2", "AUTH", "default", "wrong"]), wrong);
        assert_eq!(redis.call(&["GET", "a"]), error("NOAUTH Authentication required."));
        assert_eq!(redis.call(&["AUTH", "correct horse"]), Reply::ok());
        assert_eq!(redis.call(&["SET", "a", "1"]), Reply::ok());

        let mut redis = cluster.redis(node);
        let hello = redis.call(&["HELLO", "2", "AUTH", "default", "correct horse"]);
        assert!(matches!(hello, Reply::Array(_)), "{hello:?}");
        assert_eq!(redis.call(&["GET", "a"]), Reply::bulk("1"));
    }
    let output = cluster.kvctl(&["get", "a"]);
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b"1\n"[..]), "{output:?}");
}

/// The RPC port serves `KvClient` and `AdminClient` too.
#[test]
fn the_clusters_id_without_its_password_opens_no_port() {
    let cluster = Cluster::start(&[PASSWORD]);
    cluster.wait_for_leader();
    let mut config = cluster.config();
    assert_eq!(KvClient::new(&config).unwrap().with_timeout(TIMEOUT).get("a").unwrap(), None);
    let get =
        |config| KvClient::new(&config).unwrap().with_timeout(Duration::from_secs(1)).get("a");
    config.settings.password = None;
    assert!(get(config.clone()).is_err());
    config.settings.password = Password::new("wrong");
    assert!(get(config).is_err());
}

/// Finds a local non-loopback address. Connecting a UDP socket only looks up the route.
fn outside_address() -> Option<IpAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect("192.0.2.1:9").ok()?;
    let ip = socket.local_addr().ok()?.ip();
    (!ip.is_loopback() && !ip.is_unspecified()).then_some(ip)
}

#[test]
fn without_a_password_another_machine_is_refused_with_a_message() {
    let Some(ip) = outside_address() else {
        squall_test_support::skip!("this machine has only a loopback address");
        return;
    };
    let mut cluster = Cluster::start(&["listen=0.0.0.0"]);
    let outside = SocketAddr::new(ip, cluster.ports[0].redis);
    let refusal = Redis::connect(outside).unwrap().rest();
    assert!(refusal.starts_with("-DENIED") && refusal.contains("protected mode"), "{refusal}");
    let (code, body) = http_get(SocketAddr::new(ip, cluster.ports[0].admin), "/status").unwrap();
    assert_eq!(code, 403, "{body}");
    assert_eq!(cluster.redis(1).call(&["SET", "a", "1"]), Reply::ok());

    // With a password, the same address is accepted.
    for id in cluster.ids() {
        assert_eq!(cluster.stop_node(id).code(), Some(0));
    }
    cluster.write_config("127.0.0.1", &["listen=0.0.0.0", PASSWORD]);
    for id in cluster.ids() {
        cluster.start_node(id);
    }
    cluster.wait_for_leader();
    let admin = SocketAddr::new(ip, cluster.ports[0].admin);
    let code = |password| http_get_as(admin, "/status", password).unwrap().0;
    assert_eq!([None, Some("wrong"), Some("correct horse")].map(code), [401, 401, 200]);
    let mut redis = Redis::connect(outside).unwrap();
    assert_eq!(redis.call(&["AUTH", "correct horse"]), Reply::ok());
    assert_eq!(redis.call(&["GET", "a"]), Reply::bulk("1"));
}

#[test]
fn only_this_machine_may_omit_a_password_that_is_being_set() {
    let Some(ip) = outside_address() else {
        squall_test_support::skip!("this machine has only a loopback address");
        return;
    };
    let mut cluster = Cluster::prepare(&[]);
    cluster.write_config_of(1, &["listen=0.0.0.0", PASSWORD, "password_mode=allow"]);
    cluster.start_all();
    assert_eq!(cluster.redis(1).run("SET a 1"), "OK");
    let mut redis = Redis::connect(SocketAddr::new(ip, cluster.ports[0].redis)).unwrap();
    assert!(redis.run("GET a").contains("NOAUTH"));
    assert_eq!(redis.call(&["AUTH", "correct horse"]), Reply::ok());
    assert_eq!(redis.call(&["GET", "a"]), Reply::bulk("1"));
    let admin = SocketAddr::new(ip, cluster.ports[0].admin);
    let code = |password| http_get_as(admin, "/status", password).unwrap().0;
    assert_eq!([None, Some("wrong"), Some("correct horse")].map(code), [401, 401, 200]);
}

#[test]
fn client_without_a_login_gets_a_bounded_amount_of_errors() {
    let cluster = Cluster::start(&["password=secret"]);
    let mut redis = cluster.redis(1);
    redis.send(&b"PING\r\n".repeat(10_000)).unwrap();
    let replies = (0..10_000).take_while(|_| redis.receive().is_ok()).count();
    assert!((1000..5000).contains(&replies), "{replies}");
}
