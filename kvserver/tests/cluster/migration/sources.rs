//! Live imports from sources that allow no replicas, or need TLS.

use super::*;

/// Starts an import whose user may only read, and whatever `rules` add.
fn start_scan(cluster: &Cluster, source: &mut RedisServer, rules: &str) -> Migration {
    let rules = format!("-psync -replconf -client ~* +@read +select +function|dump {rules}");
    Migration::import(cluster, source, &rules, &["--flush"])
}

#[test]
#[ignore = "long: `make test-long`"]
fn import_by_scans_loses_nothing_through_failover_and_reconnection() {
    if !has_redis() {
        return;
    }
    let (mut cluster, mut source) = (Cluster::start_with_all_features(), RedisServer::filled());
    let (address, rounds) = (source.address, Arc::new(AtomicU64::new(0)));
    let counter = rounds.clone();
    let writer = thread::spawn(move || write_until_refused(address, &counter));
    let mut import = start_scan(&cluster, &mut source, "+config +client");
    let leader = cluster.wait_for_leader();
    cluster.kill_node(leader);
    assert_eq!(source.client.run("CLIENT KILL USER mover"), "1");
    import.expect("following");
    source.client.run("DEL list;SWAPDB 15 14;XACK large:stream first 1-8;EXPIRE string:2 7000");

    import.signal(Signal::SIGUSR1);
    let switched = import.expect("switched");
    assert_eq!(import.exit_code(), Some(0));
    assert!(writer.join().unwrap().contains("NOREPLICAS"));
    assert_eq!(source.client.run(switched["undo"][0].as_str().unwrap()), "OK");
    assert_eq!(cluster.redis(leader % 3 + 1).run("GET a"), rounds.load(Relaxed).to_string());
    assert_eq!(RedisServer::exported_from(&cluster).content(), source.content());
}

#[test]
fn import_from_a_locked_service_says_that_writes_continue() {
    if !has_redis() {
        return;
    }
    let (cluster, mut source) = (Cluster::single_node(&[]), RedisServer::start());
    source.client.call(&["FUNCTION", "LOAD", LIBRARY]);
    source.client.run("SET gone 1;SET lease 1 EX 9000");
    let mut import = start_scan(&cluster, &mut source, "-pexpiretime");
    let mut redis = cluster.redis(1);
    assert_eq!(redis.run("FCALL f 0;GET gone"), "42, 1");
    source.client.run("FUNCTION FLUSH;DEL gone;EXPIRE lease 500");
    import.signal(Signal::SIGUSR1);
    assert_eq!(import.expect("switched")["source_accepts_writes"], true);
    assert_eq!(redis.run("FUNCTION LIST;KEYS *"), "[], [lease]");
    assert!((400..=501).contains(&redis.call(&["TTL", "lease"]).integer()));
}

#[test]
#[ignore = "long: `make test-long`"]
fn another_cluster_is_a_source_and_a_target() {
    let clusters = [(); 2].map(|()| Cluster::single_node(&[]));
    let [here, there] = clusters.each_ref().map(|cluster| cluster.redis_address(1).to_string());
    let mut redis = clusters[0].redis(1);
    fill(&mut redis);
    redis.run("HEXPIRE hash 9000 FIELDS 1 a");
    let output = clusters[0].kvctl(&["import", "--flush", "--switch-over", "--from", &here]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("it is this cluster"));

    let probe = "DBSIZE;HPEXPIRETIME hash FIELDS 1 a;XPENDING large:stream first;FCALL f 0;GET a;\
                 ZRANGE large:zset 0 -1 WITHSCORES";
    clusters[1].kvctl_ok(&["import", "--switch-over", "--from", &here]);
    assert!(redis.run("SET a 1").contains("READONLY"));
    assert_eq!(clusters[1].redis(1).run(probe), redis.run(probe));
    redis.run("CONFIG SET read-only no;SET a 1");
    clusters[0].kvctl_ok(&["export", "--switch-over", "--flush", "--to", &there]);
    assert_eq!(clusters[1].redis(1).run(probe), redis.run(probe));
}

#[test]
#[ignore = "long: `make test-long`"]
fn data_moves_in_and_out_over_tls() {
    if !has_redis() || !has_program("openssl") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    for command in [
        format!("req -x509 {key} -subj /CN=authority -keyout ca.key -out ca.pem"),
        format!("req {key} -subj /CN=r -addext subjectAltName=DNS:redis.test -keyout key -out csr"),
        "x509 -req -in csr -CA ca.pem -CAkey ca.key -copy_extensions copy -out pem".into(),
    ] {
        let output = Command::new("openssl").args(command.split(' ')).current_dir(&dir).output();
        assert!(output.unwrap().status.success());
    }
    let [ca, certificate, key] =
        ["ca.pem", "pem", "key"].map(|name| dir.path().join(name).display().to_string());
    let (cluster, mut server) = (Cluster::single_node(&[]), RedisServer::filled());
    let port = free_ports(1)[0];
    let enable = format!(
        "CONFIG SET tls-ca-cert-file {ca} tls-cert-file {certificate} tls-key-file {key} \
         tls-port {port} requirepass secret"
    );
    assert_eq!(server.client.run(&enable), "OK");
    let url = format!("rediss://:secret@127.0.0.1:{port} --switch-over --flush --cacert {ca}");
    let run = |line: String| cluster.kvctl(&Vec::from_iter(line.split(' ')));
    let (identity, name) = (format!("--cert {certificate} --key {key}"), "--sni redis.test");
    for incomplete in [&*identity, name] {
        assert_eq!(run(format!("import --from {url} {incomplete}")).status.code(), Some(2));
    }
    let digest = server.client.run("DEBUG DIGEST");
    for way in ["import --from", "import --scan --from", "export --to"] {
        let output = run(format!("{way} {url} {identity} {name}"));
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        server.client.run("CONFIG SET min-replicas-to-write 0");
    }
    assert_eq!(server.client.run("DEBUG DIGEST"), digest);
}
