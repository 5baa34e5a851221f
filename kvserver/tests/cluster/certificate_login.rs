//! A name in a client's certificate selects its user.

use std::process::Command;
use std::time::{Duration, SystemTime};

use serde_json::json;
use squall_kvserver::resp::{Reply, RespClient};
use squall_rpc::tls::Tls;

use crate::audit::{ON, expect, matching};
use crate::encryption::{has_openssl, make_certificates, settings};
use crate::harness::{Cluster, KVCTL, TIMEOUT, eventually};

const BY_NAME: &str = "tls_auth_clients_user=CN";
const CLIENT_CA: &str = "tls_client_ca_certificate=clients/ca.pem";

fn configure(cluster: &Cluster, more: &[&str]) {
    let tls = settings("nodes");
    let common = [ON, "password=sesame", &tls[0], &tls[1], &tls[2]];
    cluster.write_config("127.0.0.1", &[more, &common].concat());
}

/// Makes three CAs, for nodes, clients and strangers, and starts the nodes.
fn start(nodes: usize, more: &[&str]) -> Option<Cluster> {
    let mut cluster = has_openssl().then(|| Cluster::prepare_to_grow(nodes, nodes, &[]))?;
    for name in ["nodes", "clients", "strangers"] {
        make_certificates(&cluster.config_file().with_file_name(name));
    }
    configure(&cluster, more);
    cluster.ids().into_iter().for_each(|id| cluster.start_node(id));
    cluster.kvctl_ok(&["status", "--wait"]);
    for rules in ["ann on ~* +@all", "off off", "spiffe://shop/cart on +@all"] {
        let command =
            Vec::from_iter(["exec", "ACL", "SETUSER"].into_iter().chain(rules.split(' ')));
        eventually("a user is made", || cluster.kvctl(&command).status.success().then_some(()));
    }
    Some(cluster)
}

/// Has the CA in `authority` sign a certificate. `names` are options of `openssl req`.
fn issue(cluster: &Cluster, authority: &str, names: &str) -> Tls {
    let folder = cluster.config_file().with_file_name(authority);
    for command in [
        &format!(
            "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes {names} -addext \
             extendedKeyUsage=clientAuth -keyout app.key -out app.csr"
        ),
        "x509 -req -in app.csr -CA ca.pem -CAkey ca.key -CAcreateserial -days 365 \
         -copy_extensions copy -out app.pem",
    ] {
        let output = Command::new("openssl").args(command.split(' ')).current_dir(&folder).output();
        assert!(output.as_ref().unwrap().status.success(), "{output:?}");
    }
    let own = |name| {
        let path = tempfile::NamedTempFile::new_in(&folder).unwrap().keep().unwrap().1;
        std::fs::copy(folder.join(name), &path).unwrap();
        path
    };
    // A `Tls` follows its files, which the next certificate would replace.
    Tls::load(&own("app.pem"), &own("app.key"), &folder.with_file_name("nodes/ca.pem")).unwrap()
}

fn connect(cluster: &Cluster, id: u64, tls: &Tls) -> RespClient {
    eventually("a handshake", || {
        RespClient::connect(cluster.redis_address(id), Some(tls), None, TIMEOUT).ok()
    })
}

/// Returns a reply as text, or `closed`.
fn run(client: &mut RespClient, command: &str) -> String {
    fn show(reply: &Reply) -> String {
        match reply {
            Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into(),
            Reply::Status(text) | Reply::Error(text) => text.to_string(),
            Reply::Array(items) => Vec::from_iter(items.iter().map(show)).join(" "),
            other => format!("{other:?}"),
        }
    }
    let reply = client.call(&Vec::from_iter(command.split(' ').map(str::as_bytes)));
    reply.as_ref().map_or("closed".into(), show)
}

/// Whether `kvctl` gets a reply with the password, but without a certificate.
fn admits_password_alone(cluster: &Cluster) -> bool {
    let url = format!("rediss://default:sesame@{}", cluster.redis_address(1));
    let authority = cluster.config_file().with_file_name("nodes/ca.pem");
    let mut kvctl = Command::new(KVCTL);
    kvctl.args(["--url", &url, "--cacert"]).arg(authority).args(["exec", "PING"]);
    kvctl.output().unwrap().status.success()
}

#[test]
fn common_name_selects_the_user_until_reset_or_deletion() {
    let Some(cluster) = start(1, &[BY_NAME, CLIENT_CA]) else { return };
    let tls = issue(&cluster, "clients", "-subj /O=shop/CN=ann");
    let ann = &mut connect(&cluster, 1, &tls);
    assert_eq!(run(ann, "ACL WHOAMI"), "ann");
    assert_eq!(run(ann, "CONFIG GET tls-auth-clients-user"), "tls-auth-clients-user CN");
    let details = json!({ "certificate": "ann" });
    expect(&cluster, 1, json!({ "user": "ann", "details": details, "outcome": "ok" }));
    assert_eq!(run(ann, "RESET"), "RESET");
    assert!(run(ann, "ACL WHOAMI").starts_with("NOAUTH"));
    assert!(run(ann, "AUTH ann any").starts_with("WRONGPASS"));
    assert!(admits_password_alone(&cluster));

    let (ann, other) = (&mut connect(&cluster, 1, &tls), &mut connect(&cluster, 1, &tls));
    assert_eq!(run(other, "AUTH sesame"), "OK");
    assert_eq!(run(other, "ACL SETUSER ann >password"), "OK");
    assert_eq!(run(ann, "ACL WHOAMI"), "ann");
    run(other, "ACL DELUSER ann");
    assert_eq!(run(ann, "ACL WHOAMI"), "closed");
    // The RPC port has no users, but the audit log has the name.
    expect(&cluster, 1, json!({ "event": "login", "port": "rpc", "user": "node" }));
}

#[test]
fn other_names_log_no_client_in_and_are_in_the_acl_log() {
    let Some(cluster) = start(1, &[BY_NAME, CLIENT_CA]) else { return };
    for name in ["unknown", "off", "ANN"] {
        let tls = issue(&cluster, "clients", &format!("-subj /CN={name}"));
        let client = &mut connect(&cluster, 1, &tls);
        assert!(run(client, "ACL WHOAMI").starts_with("NOAUTH"));
        assert_eq!(run(client, "AUTH sesame"), "OK");
        let entry = run(client, "ACL LOG 1");
        assert!(entry.contains(&format!("tls-cert context toplevel object  username {name} ")));
        assert!(run(client, "INFO stats").contains("acl_access_denied_tls_cert:"));
        assert!(!run(client, "INFO stats").contains("acl_access_denied_tls_cert:0"));
        expect(&cluster, 1, json!({ "details": { "certificate": name }, "error": "NOUSER" }));
    }
    let stranger = issue(&cluster, "strangers", "-subj /CN=ann");
    assert_eq!(run(&mut connect(&cluster, 1, &stranger), "ACL WHOAMI"), "closed");
    expect(&cluster, 1, json!({ "event": "refusal", "port": "redis", "error": "TLS" }));

    // The clients' CA admits no program to the RPC port, even with the password.
    let file = std::fs::read_to_string(cluster.config_file()).unwrap();
    std::fs::write(cluster.config_file(), file.replace("nodes/node.", "clients/node.")).unwrap();
    assert!(!cluster.kvctl(&["--timeout", "1", "put", "k", "v"]).status.success());
    expect(&cluster, 1, json!({ "event": "login", "port": "rpc", "error": "TLS" }));
}

#[test]
fn first_uri_of_an_enabled_user_counts_and_a_certificate_can_be_required() {
    let Some(cluster) = start(1, &["tls_auth_clients_user=uri", "tls_auth_clients=yes"]) else {
        return;
    };
    let names = "DNS:ann,URI:spiffe://shop/other,URI:spiffe://shop/cart";
    let tls = issue(&cluster, "nodes", &format!("-subj /CN=ann -addext subjectAltName={names}"));
    assert_eq!(run(&mut connect(&cluster, 1, &tls), "ACL WHOAMI"), "spiffe://shop/cart");
    assert!(!admits_password_alone(&cluster));
}

#[test]
fn expired_certificate_resumes_no_session() {
    const AUTHORITY: &str = "[ca]\ndefault_ca=own\n[own]\ndatabase=index\nnew_certs_dir=.\n\
        rand_serial=yes\ndefault_md=sha256\ncopy_extensions=copy\npolicy=any\n\
        [any]\ncommonName=supplied\n";
    let Some(cluster) = start(1, &[BY_NAME, CLIENT_CA]) else { return };
    issue(&cluster, "clients", "-subj /CN=ann");
    let file = |name| cluster.config_file().with_file_name("clients").join(name);
    std::fs::write(file("ca.cnf"), AUTHORITY).unwrap();
    std::fs::write(file("index"), "").unwrap();
    let end = SystemTime::now() + Duration::from_secs(5);
    let date = humantime::format_rfc3339_seconds(end).to_string().replace(['-', ':', 'T'], "");
    let command = "ca -batch -notext -config ca.cnf -cert ca.pem -keyfile ca.key -in app.csr -out \
                   app.pem -enddate";
    let mut openssl = Command::new("openssl");
    let output = openssl.args(command.split(' ')).arg(date).current_dir(file("")).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    // A `Tls` keeps the sessions that its server offers.
    let tls = Tls::load(&file("app.pem"), &file("app.key"), &file("../nodes/ca.pem")).unwrap();
    assert_eq!(run(&mut connect(&cluster, 1, &tls), "ACL WHOAMI"), "ann");
    let left = end.duration_since(SystemTime::now()).unwrap_or_default();
    std::thread::sleep(left + Duration::from_millis(1100));
    assert_eq!(run(&mut connect(&cluster, 1, &tls), "ACL WHOAMI"), "closed");
}

#[test]
fn certificates_of_nodes_cause_no_refusal() {
    let Some(cluster) = start(1, &[BY_NAME]) else { return };
    // `kvctl` has presented the certificate of this node. Another node may have its own.
    let folder = cluster.config_file().with_file_name("other");
    std::fs::create_dir(&folder).unwrap();
    for name in ["ca.pem", "ca.key"] {
        std::fs::copy(folder.with_file_name("nodes").join(name), folder.join(name)).unwrap();
    }
    crate::encryption::issue(&folder, "127.0.0.2", 1);
    let [certificate, key, authority] =
        ["node.pem", "node.key", "ca.pem"].map(|it| folder.join(it));
    let other = &mut connect(&cluster, 1, &Tls::load(&certificate, &key, &authority).unwrap());
    assert_eq!(run(other, "AUTH sesame"), "OK");
    assert_eq!(run(other, "ACL LOG"), "");

    let unknown = issue(&cluster, "nodes", "-subj /CN=node -addext subjectAltName=DNS:app");
    run(&mut connect(&cluster, 1, &unknown), "PING");
    expect(&cluster, 1, json!({ "error": "NOAUTH" }));
    assert_eq!(matching(&cluster, 1, &json!({ "error": "NOUSER" })).len(), 1);
}

#[test]
fn certificate_has_no_effect_by_default() {
    let Some(cluster) = start(1, &[]) else { return };
    let tls = issue(&cluster, "nodes", "-subj /CN=ann");
    assert!(run(&mut connect(&cluster, 1, &tls), "ACL WHOAMI").starts_with("NOAUTH"));
}

#[test]
fn node_without_a_leader_logs_the_client_in_later() {
    let Some(mut cluster) = start(3, &[BY_NAME]) else { return };
    let tls = issue(&cluster, "nodes", "-subj /CN=bob");
    cluster.kill_node(1);
    let set_user = ["exec", "ACL", "SETUSER", "bob", "on", "+@all"];
    eventually("a user is made", || cluster.kvctl(&set_user).status.success().then_some(()));
    cluster.kill_all();
    configure(&cluster, &[BY_NAME, "leader_wait_timeout_ms=200"]);
    cluster.start_node(1);
    let bob = &mut connect(&cluster, 1, &tls);
    assert!(run(bob, "HELLO 2").starts_with("LOADING"));
    cluster.start_node(2);
    cluster.start_node(3);
    let mut bob = connect(&cluster, 1, &tls);
    eventually("the login", || match run(&mut bob, "ACL WHOAMI").as_str() {
        "bob" => Some(()),
        // A node that is cut off ends its connections.
        "closed" => {
            bob = connect(&cluster, 1, &tls);
            None
        }
        other => {
            assert!(other.starts_with("LOADING"), "{other}");
            None
        }
    });
}

#[test]
fn wrong_settings_name_line_cause_and_remedy() {
    let cluster = Cluster::prepare_to_grow(1, 1, &[]);
    for (settings, message) in [
        (&[BY_NAME][..], ":1: tls_auth_clients_user: needs tls_certificate; set it too"),
        (&["tls_auth_clients_user=O"], ":1: tls_auth_clients_user: write `CN`, `URI` or `off`"),
        (&["tls_auth_clients=no", BY_NAME], ":1: tls_auth_clients: tls_auth_clients_user needs"),
        (&[CLIENT_CA], ":1: tls_client_ca_certificate: no client is asked for a certificate"),
    ] {
        cluster.write_config_of(1, settings);
        let (code, log) = cluster.run_node_to_exit(1);
        assert!(code == Some(2) && log.contains(message), "{log}");
    }
}

#[test]
fn check_config_warns_if_a_withdrawn_certificate_would_act_as_default() {
    if !has_openssl() {
        return;
    }
    let cluster = Cluster::prepare_to_grow(1, 1, &[]);
    make_certificates(&cluster.config_file().with_file_name("nodes"));
    let warns = || {
        let output = cluster.kvserver(&["check-config"]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).contains("acts as `default`")
    };
    configure(&cluster, &[BY_NAME]);
    assert!(!warns());
    let tls = settings("nodes");
    cluster.write_config("127.0.0.1", &[BY_NAME, &tls[0], &tls[1], &tls[2]]);
    assert!(warns());
}
