//! What depends on the process: variables, the log, certificates and a proxy.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::{env, thread};

use squall_archive::bucket;
use squall_test_support::s3::{KEY_ID, SECRET, Server};
use tempfile::tempdir;

use crate::mock::{Mock, error, ok};
use crate::{get, list, put};

pub fn is_child() -> bool {
    env::var_os("SQUALL_TEST_CHILD").is_some()
}

/// Runs the calling test again, in an empty environment, after a line of shell. Returns its stderr.
pub fn run_child(setup: &str) -> String {
    let mut shell = Command::new("/bin/sh");
    shell
        .env_clear()
        .env("SQUALL_TEST_CHILD", "")
        .arg("-c")
        .arg(format!("{setup}; exec \"$0\" \"$@\""));
    shell.arg(env::current_exe().unwrap()).arg(thread::current().name().unwrap());
    let output = shell.args(["--exact", "--nocapture"]).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{errors}");
    errors
}

/// Prints what happens to an object at `$URL`.
fn report_round_trip() {
    let result = bucket::open(&env::var("URL").unwrap(), None).and_then(|bucket| {
        put(&*bucket, "log/1", b"data")?;
        assert_eq!(get(&*bucket, "log/1")?, b"data");
        list(&*bucket, "log")
    });
    match result {
        Ok(objects) => eprintln!("{}", objects.concat()),
        Err(error) => eprintln!("{error}\n{error:?}"),
    }
}

fn keys() -> String {
    format!("export AWS_ACCESS_KEY_ID={KEY_ID} AWS_SECRET_ACCESS_KEY='{SECRET}\n'")
}

#[test]
fn no_log_and_no_error_shows_a_secret() {
    struct Everything;
    impl log::Log for Everything {
        fn enabled(&self, _: &log::Metadata) -> bool {
            true
        }
        fn log(&self, record: &log::Record) {
            eprintln!("{} {}", record.target(), record.args());
        }
        fn flush(&self) {}
    }
    if is_child() {
        log::set_logger(&Everything).unwrap();
        log::set_max_level(log::LevelFilter::Trace);
        return report_round_trip();
    }
    let signature = "5a".repeat(32);
    let echo = format!("of {KEY_ID},\n{SECRET} ?t=TOKEN%2F1&amp;x TOKEN/1 was:{signature}. Sorry");
    let redirect = error(307, "TemporaryRedirect", &echo)
        .header("location", &format!("http://127.0.0.1:1/?X-Amz-Signature={signature}"));
    let mock = Mock::new([redirect, ok(""), error(403, "AccessDenied", &echo)]);
    let variables = format!("AWS_SESSION_TOKEN=TOKEN/1 AWS_ENDPOINT_URL={}", mock.endpoint());
    let log = run_child(&format!("{} {variables} AWS_REGION=r1 URL=s3://b/p", keys()));
    assert!(
        log.contains("ureq") && log.contains("AccessDenied: of *** *** *** *** *** Sorry"),
        "{log}"
    );
    for secret in [KEY_ID, SECRET, "TOKEN", "Signature", &signature] {
        assert!(!log.contains(secret), "{secret} in {log}");
    }
    let request = &mock.requests()[0];
    assert!(request.contains("X-Amz-Security-Token=TOKEN%2F1") && request.contains("%2Fr1%2Fs3"));
}

#[test]
fn variables_lose_the_quotes_of_an_env_file() {
    if is_child() {
        return report_round_trip();
    }
    let mock = Mock::new([error(403, "AccessDenied", "")]);
    let variables = r#"AWS_ACCESS_KEY_ID='"ID"' AWS_SECRET_ACCESS_KEY=S AWS_REGION="'r1'""#;
    let output =
        run_child(&format!("export {variables} URL='s3://b?endpoint={}'", mock.endpoint()));
    let request = mock.requests().concat();
    assert!(request.contains("Credential=ID%2F") && request.contains("%2Fr1%2Fs3"), "{output}");
}

#[test]
fn absent_keys_are_reported_without_a_request() {
    if is_child() {
        return report_round_trip();
    }
    let mock = Mock::new([]);
    let output = run_child(&format!("export URL='s3://b?endpoint={}'", mock.endpoint()));
    assert!(output.contains("set AWS_ACCESS_KEY_ID") && mock.requests().is_empty(), "{output}");
}

#[test]
fn tls_needs_a_trusted_certificate() {
    if is_child() {
        return report_round_trip();
    }
    if !squall_test_support::has_program("openssl") {
        return;
    }
    let folder = tempdir().unwrap();
    for name in ["server", "other"] {
        let words = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} \
             -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:false \
             -keyout {name}.key -out {name}.pem"
        );
        let openssl = Command::new("openssl").args(words.split(' ')).current_dir(&folder).output();
        assert!(openssl.unwrap().status.success());
    }
    let flags = ["--cert=server.pem", "--key=server.key"];
    let Some(server) = Server::rclone(folder.path(), &flags) else { return };
    let url = server.url("p").replace("http:", "https:");
    for (variable, file, expected) in [
        ("AWS_CA_BUNDLE", "server.pem", "log/1 4"),
        ("SSL_CERT_FILE", "server.pem", "log/1 4"),
        ("AWS_CA_BUNDLE", "other.pem", "TLS failed"),
        ("AWS_CA_BUNDLE", "absent.pem", "absent.pem has no CA certificates"),
    ] {
        let file = folder.path().join(file);
        let output = run_child(&format!("{} URL='{url}' {variable}={}", keys(), file.display()));
        assert!(output.contains(expected), "{output}");
    }
}

/// The proxy also spares the test a name server.
#[test]
fn host_style_works_through_a_proxy() {
    if is_child() {
        return report_round_trip();
    }
    let folder = tempdir().unwrap();
    let Some(server) = Server::rclone(folder.path(), &["--force-path-style=false"]) else { return };
    let (proxy, port) = (TcpListener::bind("127.0.0.1:0").unwrap(), server.port());
    let variables = format!("HTTP_PROXY=http://{}", proxy.local_addr().unwrap());
    thread::spawn(move || {
        for mut client in proxy.incoming().map(Result::unwrap) {
            let lines = BufReader::new(&client).lines().map(Result::unwrap);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            assert_eq!(head[0], "CONNECT archive.s3.invalid:9000 HTTP/1.1");
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
            let server = TcpStream::connect(("127.0.0.1", port)).unwrap();
            for (from, to) in [(&client, &server), (&server, &client)] {
                let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                thread::spawn(move || {
                    io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Write))
                });
            }
        }
    });
    let url = "s3://archive/p?endpoint=http://s3.invalid:9000&style=host";
    assert_eq!(run_child(&format!("{} {variables} URL='{url}'", keys())), "log/1 4\n");
    assert!(folder.path().join("data/archive/p/log/1").exists());
}
