//! Whole files, and the errors that they give.

use super::settings::NUMBERS;
use super::*;
use crate::limits::Limits;

const TWO_NODES: &str = "node0ip=127.0.0.1\nnode0port=29016\nnode1ip=127.0.0.1\nnode1port=29017\n";

fn lines(text: &str) -> Result<ClusterConfig, ConfigError> {
    ClusterConfig::parse(Path::new("test.conf"), text)
}

fn toml(text: &str) -> Result<ClusterConfig, ConfigError> {
    ClusterConfig::parse(Path::new("test.toml"), text)
}

#[test]
fn the_form_of_lines_with_its_default_ports() {
    let config = lines(TWO_NODES).unwrap();
    let node = |id, rpc_port| NodeConfig {
        id,
        ip: "127.0.0.1".parse().unwrap(),
        rpc_port,
        redis_port: rpc_port + 1000,
        admin_port: rpc_port + 2000,
    };
    assert_eq!(config.nodes, [node(1, 29016), node(2, 29017)]);
    assert_eq!(config.settings.election_timeout_ms, 500);
    assert!(config.settings.password.is_none());
    assert_eq!(config.bind_ip(&config.nodes[0]), config.nodes[0].ip);
    assert_eq!(config.node(2).unwrap().redis_address(), "127.0.0.1:30017".parse().unwrap());
    assert_eq!(
        config.node(0).unwrap_err().to_string(),
        "there is no node 0 among the 2 of the configuration, whose node0 is node 1"
    );
}

#[test]
fn both_forms_are_equivalent() {
    let settings = "password=secret\nlisten=0.0.0.0\nelection_timeout_ms=900\n\
        value_bytes_max=1000\ncluster_id=01234567-89ab-cdef-0123-456789abcdef\n";
    let a = lines(&format!("{settings}{TWO_NODES}node1redisport=1\nnode1adminport=2\n")).unwrap();
    let b = toml(
        "password = \"secret\"\nlisten = \"0.0.0.0\"\nelection_timeout_ms = 900\n\
         value_bytes_max = 1000\ncluster_id = \"0123456789ABCDEF0123456789abcdef\"\n[[node]]\n\
         ip = \"127.0.0.1\"\nport = 29016\n[[node]]\nip = \"127.0.0.1\"\nport = 29017\n\
         redis_port = 1\nadmin_port = 2\n",
    )
    .unwrap();
    assert_eq!(a.nodes, b.nodes);
    for config in [a, b] {
        assert!(config.settings.password.as_ref().unwrap().matches(b"secret"));
        assert_eq!(config.settings.cluster_id, 0x0123_4567_89ab_cdef_0123_4567_89ab_cdef);
        assert_eq!(config.settings.cluster_id_short(), "01234567");
        assert_eq!(config.bind_ip(&config.nodes[1]), IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        assert_eq!((config.nodes[1].redis_port, config.nodes[1].admin_port), (1, 2));
        assert_eq!(config.settings.limits().value_bytes_max, 1000);
    }
}

#[test]
fn old_keys_are_aliases() {
    let parse = |text: &str| lines(&format!("{text}\n{TWO_NODES}"));
    for text in [
        "heartbeat_ms=7\nno_leader_wait_ms=8\nreads=lease",
        "heartbeat_interval_ms=7\nleader_wait_timeout_ms=8\nread_mode=lease",
    ] {
        let set = parse(text).unwrap().settings;
        assert_eq!((set.heartbeat_ms, set.no_leader_wait_ms, set.lease_reads), (7, 8, true));
    }
    let error = parse("tls_authority=a\ntls_ca_certificate=b").unwrap_err().to_string();
    assert!(error.contains("set twice, first on line 1"), "{error}");
}

#[test]
fn without_an_id_the_addresses_make_one() {
    let id = |text: &str| lines(text).unwrap().settings.cluster_id;
    assert_eq!(id(TWO_NODES), id(&format!("heartbeat_ms=50\n{TWO_NODES}")));
    assert_ne!(id(TWO_NODES), id(&TWO_NODES.replace("29017", "29018")));
}

#[test]
fn errors_name_the_file_the_line_the_key_and_the_remedy() {
    for (extra, expected) in [
        ("foo=1", "test.conf:5: foo: unknown; the keys are node0ip, node0port"),
        ("reads=stale", "test.conf:5: reads: `stale` is neither `quorum` nor `lease`"),
        ("node0foo=1", "test.conf:5: node0foo: unknown; the keys are"),
        ("nonsense", "test.conf:5: expected `key=value`; begin a comment with #"),
        ("node0ip=127.0.0.2", "test.conf:5: node0ip: set twice, first on line 1; remove one"),
        ("node2ip=10.0.0.256", "test.conf:5: node2ip: `10.0.0.256` is not an IP address"),
        (
            "node2ip=0.0.0.0",
            "test.conf:5: node2ip: an address at which the others reach the node is needed",
        ),
        ("node2ip=127.0.0.1", "test.conf: node2port: missing; every node needs an ip and a port"),
        ("node2port=1", "test.conf: node2ip: missing"),
        ("node3port=1", "test.conf: node3ip: missing"),
        ("node100port=1", "test.conf:5: node100port: a cluster has at most 100 nodes"),
        ("node0redisport=0", "test.conf:5: node0redisport: `0` is not a port from 1 to 65535"),
        (
            "node0redisport=65536",
            "test.conf:5: node0redisport: `65536` is not a port from 1 to 65535",
        ),
        ("node0redisport=-1", "test.conf:5: node0redisport: `-1` is not a port"),
        (
            "node0redisport=29017",
            "test.conf:4: node1port: node1port is 29017, and so is node0redisport at \
             127.0.0.1; give each its own port",
        ),
        (
            "node0adminport=30016",
            "test.conf:5: node0adminport: node0adminport is 30016, and so is node0redisport",
        ),
        (
            "election_timeout_ms=10",
            "test.conf:5: election_timeout_ms: `10` is not a number from 50 to 60000",
        ),
        ("election_timeout_ms=1gb", "test.conf:5: election_timeout_ms: `1gb` has a unit that does"),
        ("timeout=1500ms", "test.conf:5: timeout: `1500ms` is not a whole number of seconds"),
        ("tls_mode=allow", "test.conf:5: tls_mode: needs tls_certificate"),
        ("second_password=a", "test.conf:5: second_password: needs password"),
        ("password=a\npassword_mode=on", "test.conf:6: password_mode: write `allow`, `prefer` or"),
        ("password=a\npassword_file=b", "test.conf:6: password_file: line 5 sets password too"),
        (
            "election_timeout_ms=200",
            "test.conf:5: election_timeout_ms: heartbeat_interval_ms is 100, but may be at \
             most",
        ),
        (
            "heartbeat_ms=400",
            "test.conf:5: heartbeat_ms: heartbeat_interval_ms is 400, but may be at most a \
             third",
        ),
        (
            "value_bytes_max=99999999999999999999",
            "test.conf:5: value_bytes_max: `99999999999999999999` is not",
        ),
        ("password=", "test.conf:5: password: a password has 1 to 16384 bytes"),
        ("cluster_id=xyz", "test.conf:5: cluster_id: not an id of 32 hexadecimal digits"),
        (
            "tls_key=node.key",
            "test.conf:5: tls_key: encryption needs all three of tls_certificate, tls_key, \
             tls_ca_certificate",
        ),
        (
            "tls_certificate=/none.pem\ntls_key=/none.key\ntls_authority=/ca.pem",
            "test.conf:5: tls_certificate: /none.pem: no certificate in PEM form can be read",
        ),
        ("listen=everywhere", "test.conf:5: listen: `everywhere` is not an IP address"),
    ] {
        let error = lines(&format!("{TWO_NODES}{extra}\n")).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{extra}: {error}");
    }
}

#[test]
fn errors_in_toml_and_in_whole_files() {
    for (text, expected) in [
        ("", "test.toml: no nodes; add a [[node]] with ip and port"),
        ("foo = 1\n", "test.toml:1: foo: unknown; the keys are [[node]], cluster_id"),
        (
            "[[node]]\nip = \"::1\"\nredisport = 1\n",
            "test.toml:3: node[0].redisport: unknown; did you mean `node[0].redis_port`?",
        ),
        ("[[node]]\nip = \"::1\"\n", "test.toml: node[0].port: missing"),
        ("heartbeat_ms = 1.5\n", "test.toml:1: heartbeat_ms: expected a string or an integer"),
        ("timeout = 1\nb = \n", "test.toml:2: "),
        ("[[node]]\ntimeout = 1\n", "test.toml:2: node[0].timeout: not a key of a node; move it"),
    ] {
        let error = toml(text).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
    assert!(
        lines("# nothing\n")
            .unwrap_err()
            .to_string()
            .starts_with("test.conf: no nodes; add node0ip=")
    );
    let high = "node0ip=127.0.0.1\nnode0port=65000\n";
    assert_eq!(
        lines(high).unwrap_err().to_string(),
        "test.conf:2: node0port: 66000, the default redis_port for it, is above 65535; set \
         node0redisport"
    );
    let error = ClusterConfig::load(Path::new("/nonexistent/test.conf")).unwrap_err().to_string();
    assert!(
        error.starts_with("/nonexistent/test.conf: cannot read the configuration: "),
        "{error}"
    );
}

#[test]
fn the_default_cluster() {
    let config = ClusterConfig::default_cluster(3, 7).unwrap();
    let ports: Vec<_> =
        config.nodes.iter().map(|node| (node.rpc_port, node.redis_port, node.admin_port)).collect();
    assert_eq!(ports, [(7001, 7379, 7479), (7002, 7380, 7480), (7003, 7381, 7481)]);
    for nodes in [0, NODES_MAX + 1] {
        assert!(ClusterConfig::default_cluster(nodes, 7).is_err());
    }
}

#[test]
fn largest_default_cluster_uses_no_port_twice() {
    let nodes = ClusterConfig::default_cluster(NODES_MAX, 7).unwrap().nodes;
    let ports = (0..).zip(&nodes).flat_map(|(index, node)| {
        let optional = [DEFAULT_CLUSTER_PORT + index, DEFAULT_SENTINEL_PORT + index];
        [node.rpc_port, node.redis_port, node.admin_port].into_iter().chain(optional)
    });
    assert_eq!(std::collections::BTreeSet::from_iter(ports).len(), 5 * NODES_MAX);
}

#[test]
fn the_defaults_are_within_their_bounds_and_the_limits_agree() {
    assert!(NUMBERS.iter().all(|number| number.range.contains(&number.default)));
    let limits = Settings::defaults().limits();
    assert_eq!(
        (limits.key_bytes_max, limits.value_bytes_max),
        (Limits::DEFAULT.key_bytes_max, Limits::DEFAULT.value_bytes_max)
    );
}

#[test]
fn server_settings_come_from_the_same_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cluster.conf");
    std::fs::write(&path, "node0ip=127.0.0.1\nnode0port=7001\ncompare_interval_ms=7\n").unwrap();
    let file = super::ConfigFile::load(&path).unwrap();
    assert_eq!(file.server.compare_interval_ms, 7);
    assert_eq!(file.server.compare_bytes_per_second, 128 << 20);
    assert_eq!(ClusterConfig::load(&path).unwrap().nodes, file.cluster.nodes);
}

/// Returns all errors and warnings of a file.
fn problems(name: &str, text: &str) -> Vec<String> {
    let path = Path::new(name);
    let mut found = validate::validate(path, text.as_bytes()).problems;
    found.errors.sort_by_key(Problem::position);
    let all = found.errors.iter().chain(&found.warnings);
    all.map(|problem| problem.in_file(path).to_string()).collect()
}

#[test]
fn sizes_and_times_take_units_in_both_forms() {
    let settings = "memory_bytes_max='2GB'\nelection_timeout_ms='1.5 s'\ntimeout='5m'\n";
    let node = "[[node]]\nip='::1'\nport=1";
    for config in [lines(&format!("{settings}{TWO_NODES}")), toml(&format!("{settings}{node}"))] {
        let set = config.unwrap().settings;
        assert_eq!(
            (set.memory_bytes_max, set.election_timeout_ms, set.timeout_seconds),
            (2 << 30, 1500, 300)
        );
    }
    let found = problems("a.toml", &format!("memory_bytes_max = 2gb\n{node}"));
    assert!(matches!(&found[..], [only] if only.contains("needs quotes")), "{found:?}");
}

#[test]
fn wrong_keys_get_the_right_one() {
    for (line, remedy) in [
        ("pasword=x", "pasword: unknown; did you mean `password`?"),
        ("Election-Timeout-MS=1", "did you mean `election_timeout_ms`?"),
        ("election_timeout=1", "did you mean `election_timeout_ms`?"),
        ("max_connections=1", "did you mean `connections_max`?"),
        ("node1redis_port=1", "did you mean `node1redisport`?"),
        ("node1host=a", "did you mean `node1ip`?"),
        ("Node_1_IP=a", "did you mean `node1ip`?"),
        ("maxmemroy=1", "did you mean `memory_bytes_max`?"),
        ("tcp-keepalive=1", "did you mean `tcp_keepalive`?"),
        ("maxmemory=2gb", "a key of Redis: write `memory_bytes_max=…`"),
        ("MAXMEMORY 2gb", "a key of Redis: write `memory_bytes_max=…`"),
        ("port 6379", "write `node0redisport=…`"),
        ("maxmemory-policy allkeys-lru", "run `CONFIG SET maxmemory-policy …`"),
        ("appendonly yes", "remove it, because"),
        ("timeout 300", "expected `key=value`; write `timeout=…`"),
        ("read_mode=“lease”", "typographic quotes"),
        ("password=“a”", "the typographic quotes are part of the password"),
        ("# a\rtimeout=1", "carriage return"),
    ] {
        let found = problems("a.conf", &format!("{TWO_NODES}{line}\n"));
        assert!(matches!(&found[..], [only] if only.contains(remedy)), "{line}: {found:?}");
    }
    for name in ["a.conf", "a.toml"] {
        let found = problems(name, &format!("# head\n{TWO_NODES}").replace('\n', "\r"));
        assert!(matches!(&found[..], [only] if only.contains("(CR)")), "{found:?}");
    }
}

#[test]
fn one_run_finds_all_errors_and_none_that_only_follows() {
    let text = "foo=1\nheartbeat_ms=400\nelection_timeout_ms=x\nnode0ip ::1\nnode0port=0\n\
        node0adminport=x\nnode1ip=::1\npassword='a\n";
    let found = problems("a.conf", text);
    let places: Vec<_> = found.iter().map(|error| error.split(": ").next().unwrap()).collect();
    let on_lines = [1, 3, 4, 5, 6, 8].map(|line| format!("a.conf:{line}"));
    assert_eq!(places, [&on_lines[..], &["a.conf".into()]].concat(), "{found:#?}");

    let found = problems("a.toml", "timeout = 5s\nhz 1\nfoo = 1\n[[node]]\nip = ::1\nport = 0\n");
    assert_eq!(found.len(), 5, "{found:#?}");
}

#[test]
fn no_problem_repeats_a_password() {
    for line in [
        "password S3CRET",
        "password: S3CRET",
        "password: S3CRET=",
        "passwordS3CRET=1",
        "pasword=S3CRET",
        "pasword='S3CRET'",
        "requirepass S3CRET=1",
        "requirepass='S3CRET'",
        "masterauth S3CRET",
        "user a on >S3CRET",
        "S3CRET",
        "S3CRET==",
        "[S3CRET",
        "password=\"S3CRET",
        "password=\"S3CRET\\q\"",
        "password=“S3CRET”",
        "password='a' S3CRET",
        "password='S3CRET'\npassword='S3CRET'",
        "second_password='S3CRET'",
        "password_file='S3CRET'",
        "password='a'\npassword_mode='S3CRET'",
        "listen='::1 password=S3CRET'",
        "admin_hosts='a b=S3CRET,c'",
        "timeout=1\rrequirepass S3CRET",
        "node2ip='redis://:S3CRET@host'",
    ] {
        for name in ["a.conf", "a.toml"] {
            let found = problems(name, &format!("{line}\n# end\n")).join("\n");
            assert!(found.contains(&format!("{name}:")), "{line}");
            assert!(!found.to_uppercase().contains("S3CRET"), "{line}: {found}");
        }
    }
}

#[test]
fn password_comes_from_a_file_beside_the_configuration() {
    let dir = tempfile::tempdir().unwrap();
    let parse = |content: &str| {
        std::fs::write(dir.path().join("secret"), content).unwrap();
        let text = format!("password_file=secret\n{TWO_NODES}");
        ClusterConfig::parse(&dir.path().join("a.conf"), &text)
    };
    for content in ["a #'b", "a #'b\n", "\u{feff}a #'b\r\n\r\n"] {
        assert!(parse(content).unwrap().settings.password.unwrap().matches(b"a #'b"));
    }
    for (content, problem) in [("\n", "1 to 16384 bytes"), ("a\nb\n", "on one line")] {
        assert!(parse(content).unwrap_err().to_string().contains(problem));
    }
}

#[test]
fn node_overrides_the_limit_of_hot_bytes() {
    let limits = |name: &str, text: &str| {
        let server = ConfigFile::check(Path::new(name), text.as_bytes()).unwrap().server;
        [1, 2, 3].map(|id| server.hot_bytes_max_of(id).map(u64::from))
    };
    let of_lines = |text: &str| limits("a.conf", &format!("{text}\n{TWO_NODES}"));
    assert_eq!(of_lines(""), [None; 3]);
    assert_eq!(of_lines("node1hotbytesmax=1"), [None, Some(1), None]);
    // Node 3 joins later, and the file does not list it.
    let both = "hot_bytes_max=1kb\nnode0hot_bytes_max=0\nnode1hot_bytes_max=2k";
    assert_eq!(of_lines(both), [None, Some(2000), Some(1024)]);
    let tables = "hot_bytes_max=5\n[[node]]\nip='::1'\nport=1\nhot_bytes_max='1mb'";
    assert_eq!(limits("a.toml", tables), [Some(1 << 20), Some(5), Some(5)]);

    for (text, problem) in [
        ("node0hotbytesmax=5s", "has a unit that does not fit"),
        ("node0hotbytesmax=-1", "is not a number from 0"),
        ("node0hotbytesmax=1\nnode0hot_bytes_max=2", "set twice"),
    ] {
        let error = lines(&format!("{text}\n{TWO_NODES}")).unwrap_err().to_string();
        assert!(error.contains(problem), "{error}");
    }
}
