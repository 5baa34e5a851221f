//! Crates that start threads of their own, in the simulation.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::thread;
use std::time::{Duration, Instant};

/// Responds to `/slow` after a minute, and to other paths at once.
fn serve() {
    for stream in TcpListener::bind("0.0.0.0:80").unwrap().incoming() {
        let stream = stream.unwrap();
        thread::spawn(move || {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let request: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            if request[0].contains("/slow") {
                thread::sleep(Duration::from_secs(60));
            }
            let response = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nhi";
            _ = (&stream).write_all(response.as_bytes());
        });
    }
}

/// With a timeout, ureq resolves the name in a thread.
#[test]
fn ureq_with_a_timeout_reaches_a_simulated_server() {
    squall_sim::Check::new().seeds(20).run(|world| {
        let server = world.add_host("server");
        server.start("http", serve);
        thread::sleep(Duration::from_millis(100));
        let config = ureq::Agent::config_builder().proxy(None);
        let agent: ureq::Agent = config.timeout_global(Some(Duration::from_secs(5))).build().into();
        for host in [server.name(), server.address().to_string()] {
            let mut response = agent.get(format!("http://{host}/")).call().unwrap();
            assert_eq!(response.body_mut().read_to_string().unwrap(), "hi");
            let started = Instant::now();
            let error = agent.get(format!("http://{host}/slow")).call().unwrap_err();
            assert!(matches!(error, ureq::Error::Timeout(_)), "{error}");
            assert_eq!(started.elapsed().as_secs(), 5);
        }
    });
}
