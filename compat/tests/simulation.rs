//! Crates in the simulation: one that starts threads of its own, and a database.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::mpsc;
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

/// Adds rows that sum to 0, for ever. Reports how many transactions are durable.
fn write_pairs(pragmas: &str, committed: mpsc::Sender<()>) {
    let mut database = open(pragmas);
    for number in 1.. {
        let behavior = rusqlite::TransactionBehavior::Immediate;
        let transaction = database.transaction_with_behavior(behavior).unwrap();
        for row in [number, -number] {
            transaction.execute("INSERT INTO numbers VALUES (?1)", [row]).unwrap();
        }
        transaction.commit().unwrap();
        committed.send(()).unwrap();
        thread::sleep(Duration::from_millis(20));
    }
}

fn open(pragmas: &str) -> rusqlite::Connection {
    let database = rusqlite::Connection::open("/numbers.db").unwrap();
    database.busy_timeout(Duration::from_secs(60)).unwrap();
    database.execute_batch(pragmas).unwrap();
    database.execute_batch("CREATE TABLE IF NOT EXISTS numbers (n int)").unwrap();
    database
}

/// Two hosts have a database at the same path. Their processes are killed, or lose power.
#[test]
fn sqlite_keeps_its_commits_through_kills_and_power_losses() {
    const MODES: [(&str, usize); 2] = [
        ("PRAGMA synchronous = EXTRA", 2),
        ("PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL", 1),
    ];
    squall_sim::Check::new().seeds(20).run(|world| {
        let hosts =
            MODES.map(|mode| (world.add_host(&format!("host{}", mode.1)), mode, mpsc::channel()));
        for round in 0..4 {
            let start = |(host, (pragmas, writers), (sender, _)): &(
                _,
                (&'static str, _),
                (mpsc::Sender<()>, _),
            )| {
                let (host, pragmas): (&squall_sim::Host, _) = (host, *pragmas);
                let senders = std::iter::repeat_n(sender.clone(), *writers);
                Vec::from_iter(
                    senders.map(|it| host.start("writer", move || write_pairs(pragmas, it))),
                )
            };
            let writers: Vec<_> = hosts.iter().flat_map(start).collect();
            thread::sleep(Duration::from_millis(300 + 7 * round));
            assert!(writers.iter().all(|writer| writer.exit().is_none()));
            if round % 2 == 0 {
                writers.iter().for_each(|writer| writer.kill());
            } else {
                for (host, ..) in &hosts {
                    host.power_off();
                    host.power_on();
                }
            }
        }
        for (host, (pragmas, _), (_, committed)) in hosts {
            let least = 2 * committed.try_iter().count() as i64;
            let reader = host.start("reader", move || {
                let query =
                    "SELECT sum(n), count(*), (SELECT * FROM pragma_integrity_check) FROM numbers";
                let row =
                    open(pragmas).query_row(query, [], |row| <(i64, i64, String)>::try_from(row));
                let (sum, rows, integrity) = row.unwrap();
                assert!(sum == 0 && rows >= least && least > 0, "{sum}, {rows} of {least}");
                assert_eq!(integrity, "ok");
            });
            assert_eq!(reader.wait(), squall_sim::Exit::Returned);
        }
    });
}
