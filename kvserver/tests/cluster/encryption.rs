//! TLS on all ports. A node needs a certificate from the cluster's CA to be a member.

use std::path::Path;
use std::process::{Command, Output};

use squall_client::{CacheOptions, CachingClient};
use squall_kvserver::resp::{Reply as Answer, RespClient};

use crate::harness::{Cluster, Redis, TIMEOUT, eventually};

/// The commands from docs/operations.md.
const COMMANDS: [&str; 3] = [
    "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 -subj \
     /CN=authority -keyout ca.key -out ca.pem",
    "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node -addext \
     subjectAltName=IP:127.0.0.1 -keyout node.key -out node.csr",
    "x509 -req -in node.csr -CA ca.pem -CAkey ca.key -CAcreateserial -days 3650 \
     -copy_extensions copy -out node.pem",
];

pub fn make_certificates(folder: &Path) {
    make_certificates_for(folder, [3650; 2]);
}

pub fn make_certificates_for(folder: &Path, [ca_days, node_days]: [u32; 2]) {
    std::fs::create_dir(folder).unwrap();
    for (command, days) in COMMANDS.into_iter().zip([ca_days, 0, node_days]) {
        let command = command.replace("3650", &days.to_string());
        let output =
            Command::new("openssl").args(command.split(' ')).current_dir(folder).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

/// Makes a key and a certificate for `ip`, signed by the CA in `folder`. Returns both.
pub fn issue(folder: &Path, ip: &str, days: i32) -> [Vec<u8>; 2] {
    for command in &COMMANDS[1..] {
        let command = command.replace("3650", &days.to_string()).replace("127.0.0.1", ip);
        done(
            &Command::new("openssl").args(command.split(' ')).current_dir(folder).output().unwrap(),
        );
    }
    ["node.key", "node.pem"].map(|name| std::fs::read(folder.join(name)).unwrap())
}

/// Skips the test unless it can make certificates.
pub fn has_openssl() -> bool {
    squall_test_support::has_program("openssl")
}

pub fn settings(folder: &str) -> [String; 3] {
    [("certificate", "node.pem"), ("key", "node.key"), ("ca_certificate", "ca.pem")]
        .map(|(key, file)| format!("tls_{key}={folder}/{file}"))
}

#[track_caller]
fn done(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout.clone()).unwrap()
}

#[test]
fn caching_client_uses_the_configured_certificates() {
    if !has_openssl() {
        return;
    }
    let mut cluster = Cluster::prepare(&[]);
    make_certificates(&cluster.config_file().with_file_name("ours"));
    cluster.write_config("127.0.0.1", &settings("ours").each_ref().map(String::as_str));
    cluster.ids().into_iter().for_each(|id| cluster.start_node(id));
    let options = CacheOptions { timeout: TIMEOUT, node_timeout: TIMEOUT, ..Default::default() };
    let (cache, value) = (CachingClient::new(&cluster.config(), options), vec![7; 100_000]);
    cache.put("key", &value).unwrap();
    assert_eq!(cache.get("key").unwrap().unwrap(), value);
}

#[test]
fn log_and_doctor_warn_before_a_certificate_expires() {
    if !has_openssl() {
        return;
    }
    // From 2050 on, a date has another encoding.
    for (days, [key, other]) in [
        ([36_500, 3], ["tls_certificate", "tls_ca_certificate"]),
        ([3, 36_500], ["tls_ca_certificate", "tls_certificate"]),
    ] {
        let mut cluster = Cluster::prepare(&[]);
        let [ours, retired] =
            ["ours", "retired"].map(|name| cluster.config_file().with_file_name(name));
        make_certificates_for(&ours, days);
        // A CA that has signed nothing does not count.
        std::fs::create_dir(&retired).unwrap();
        let command = COMMANDS[0].replace("3650", "1").replace("authority", "retired");
        done(
            &Command::new("openssl")
                .args(command.split(' '))
                .current_dir(&retired)
                .output()
                .unwrap(),
        );
        let both = [&retired, &ours].map(|folder| std::fs::read(folder.join("ca.pem")).unwrap());
        std::fs::write(ours.join("ca.pem"), both.concat()).unwrap();
        cluster.write_config_of(1, &settings("ours").each_ref().map(String::as_str));
        let doctor =
            |cluster: &Cluster| String::from_utf8(cluster.kvctl(&["doctor"]).stdout).unwrap();
        assert!(doctor(&cluster).contains(&format!("`{key}` of kvctl expires in 2.9 days")));

        cluster.start_node(1);
        cluster.kvctl_ok(&["status", "--wait"]);
        let text = doctor(&cluster);
        assert!(text.contains(&format!("`{key}` of node 1 expires in 2.9 days")), "{text}");
        assert!(!text.contains(other) && !text.contains("of kvctl"), "{text}");
        let log = eventually("it logs", || {
            Some(cluster.log("node-1")).filter(|log| log.contains(&format!("{key} expires in 2.9")))
        });
        assert!(!log.contains(other), "{log}");
    }
}

#[test]
fn doctor_does_not_take_a_refused_certificate_for_an_outage() {
    if !has_openssl() {
        return;
    }
    let mut cluster = Cluster::prepare(&[]);
    for name in ["ours", "theirs"] {
        make_certificates(&cluster.config_file().with_file_name(name));
    }
    let [ours, theirs] = ["ours", "theirs"].map(settings);
    let [ours, theirs] = [&ours, &theirs].map(|lines| lines.each_ref().map(String::as_str));
    cluster.write_config_of(1, &ours);
    cluster.start_node(1);
    cluster.redis(1);
    for lines in [&theirs[..], &[theirs[0], theirs[1], ours[2]], &[]] {
        cluster.write_config_of(1, lines);
        eventually(&format!("the doctor names the cause with {lines:?}"), || {
            let text = String::from_utf8(cluster.kvctl(&["doctor"]).stdout).unwrap();
            (text.contains("`tls_` keys") && !text.contains("No leader")).then_some(())
        });
    }
}

#[test]
fn all_connections_use_tls_and_reject_other_authorities() {
    if !has_openssl() {
        return;
    }
    let mut cluster = Cluster::prepare(&[]);
    let folder = cluster.config_file().parent().unwrap().to_owned();
    make_certificates(&folder.join("ours"));
    make_certificates(&folder.join("theirs"));
    let [ours, theirs] = ["ours", "theirs"].map(settings);
    let write = |cluster: &Cluster, settings: &[String; 3]| {
        cluster.write_config("127.0.0.1", &settings.iter().map(String::as_str).collect::<Vec<_>>());
    };
    write(&cluster, &theirs);
    cluster.start_node(3);
    // It has read its configuration once it listens.
    cluster.redis(3);
    write(&cluster, &ours);
    cluster.start_node(1);
    cluster.redis(1);
    // Node 2 and the clients use the released name of the key.
    write(&cluster, &ours.clone().map(|line| line.replace("tls_ca_certificate", "tls_authority")));
    cluster.start_node(2);
    // Two nodes trust each other and elect a leader. The third trusts neither.
    done(&cluster.kvctl(&["--timeout", "50", "put", "greeting", "hello"]));
    let status = cluster.kvctl(&["--timeout", "2", "status", "--wait"]);
    assert_eq!(status.status.code(), Some(2));
    assert!(
        String::from_utf8_lossy(&status.stderr).contains("node 3: no encrypted connection"),
        "{status:?}"
    );
    assert!(cluster.log("node-1").contains("rpc: no encrypted connection with 127.0.0.1"));
    cluster.kill_node(3);
    cluster.start_node(3);
    done(&cluster.kvctl(&["--timeout", "50", "status", "--wait"]));
    assert_eq!(done(&cluster.kvctl(&["get", "greeting"])), "hello\n");

    // Plaintext clients fail, and any client that trusts the CA succeeds.
    for node in cluster.ids() {
        assert!(
            Redis::connect(cluster.redis_address(node))
                .unwrap()
                .try_call(&["GET", "greeting"])
                .is_err()
        );
    }
    let url = format!("https://{}/status", cluster.admin_address(1));
    if let Ok(output) = Command::new("curl")
        .args(["-sS", "--cacert", "ours/ca.pem", &url])
        .current_dir(&folder)
        .output()
    {
        assert!(done(&output).contains("\"feature_level\""));
    }

    // With a slow reader, buffered output must be encrypted once and sent in order.
    const REPLIES: usize = 300;
    let config = cluster.config();
    let mut client =
        RespClient::connect(cluster.redis_address(2), config.settings.tls.as_ref(), None, TIMEOUT)
            .unwrap();
    let value = "0123456789".repeat(10_000);
    assert_eq!(client.call(&[b"SET", b"large", value.as_bytes()]).unwrap(), Answer::OK);
    for number in 0..REPLIES {
        client.push(&[b"GET", b"large"]);
        client.push(&[b"ECHO", number.to_string().as_bytes()]);
    }
    client.flush().unwrap();
    std::thread::sleep(std::time::Duration::from_millis(300));
    for number in 0..REPLIES {
        assert!(client.receive().unwrap() == Answer::bulk(&value), "reply {number}");
        assert_eq!(client.receive().unwrap(), Answer::bulk(number.to_string()));
    }
}

#[test]
fn kvctl_verifies_the_server_of_a_url() {
    if !has_openssl() {
        return;
    }
    let mut cluster = Cluster::prepare(&[]);
    let [ours, theirs] = ["ours", "theirs"].map(|name| cluster.config_file().with_file_name(name));
    make_certificates(&ours);
    make_certificates(&theirs);
    cluster.write_config("127.0.0.1", &settings("ours").each_ref().map(String::as_str));
    cluster.ids().into_iter().for_each(|id| cluster.start_node(id));
    done(&cluster.kvctl(&["--timeout", "60", "set", "key", "value"]));
    done(&cluster.kvctl(&["exec", "CLIENT", "ID"]));
    let url = format!("rediss://{}", cluster.redis_address(1));
    let get = |folder: &Path| {
        let mut command = Command::new(crate::harness::KVCTL);
        command.args(["--url", &url, "get", "key", "--cacert"]).arg(folder.join("ca.pem"));
        command.output().unwrap()
    };
    assert_eq!(
        eventually("a read", || Some(get(&ours)).filter(|it| it.status.success())).stdout,
        b"value\n"
    );
    let refusal = String::from_utf8(get(&theirs).stderr).unwrap();
    assert!(refusal.contains("invalid peer certificate"), "{refusal}");
}
