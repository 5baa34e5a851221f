//! Each crate under deadlines and cancellations at random moments. The README has the table.

use squall_compat::interruptions::{Error, FAILS_AND_CLOSES, FAILS_AND_RECOVERS, FINISHES, run};
use squall_compat::server::Server;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

const DELAY: Duration = Duration::from_millis(1);

/// Serves each connection on a thread, until the process ends.
fn listen(serve: impl Fn(TcpStream) + Send + Sync + 'static) -> SocketAddr {
    let (listener, serve) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(serve));
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = Arc::clone(&serve);
            stream.set_nodelay(true).unwrap();
            thread::spawn(move || serve(stream));
        }
    });
    address
}

/// Answers `GET /7` with 7, in two parts.
fn serve_http(stream: impl Read + Write) -> Option<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let lines = stream.by_ref().lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let number = head.first()?.split([' ', '/']).nth(2)?;
        let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", number.len());
        for part in [&head, number] {
            thread::sleep(DELAY);
            let stream = stream.get_mut();
            stream.write_all(part.as_bytes()).and_then(|()| stream.flush()).ok()?;
        }
    }
}

fn redis_echo(connection: &mut redis::Connection, number: u32) -> Result<u32, Error> {
    let first: u32 = redis::cmd("ECHO").arg(number).query(connection)?;
    assert_eq!(first, number);
    let mut pipeline = redis::pipe();
    pipeline.cmd("ECHO").arg(0).ignore().cmd("ECHO").arg(number);
    Ok(pipeline.query::<(u32,)>(connection)?.0)
}

#[test]
fn redis_alone_and_in_r2d2() {
    let Some(server) = Server::redis() else { return };
    let client = redis::Client::open(format!("redis://{}", server.address())).unwrap();
    let pool = r2d2::Pool::builder().max_size(4).build(client.clone()).unwrap();
    assert_eq!(
        run("redis", move || client.get_connection().unwrap(), redis_echo),
        FAILS_AND_CLOSES
    );
    let request = move |_: &mut (), number| redis_echo(&mut *pool.get()?, number);
    assert_eq!(run("redis in r2d2", || (), request), FAILS_AND_RECOVERS);
}

#[test]
fn memcache_with_its_pool() {
    let Some(server) = Server::memcached() else { return };
    let url = format!("memcache://{}?tcp_nodelay=true", server.address());
    let request = |client: &mut memcache::Client, number: u32| {
        client.set(&number.to_string(), number, 0)?;
        Ok(client.get(&number.to_string())?.expect("the key has been set"))
    };
    let outcome = run("memcache", move || memcache::connect(url.as_str()).unwrap(), request);
    assert_eq!(outcome, FAILS_AND_RECOVERS);
}

/// Inserts a row and its negative in one transaction.
fn postgres_echo(client: &mut postgres::Client, number: u32) -> Result<u32, Error> {
    let (mut transaction, number) = (client.transaction()?, number as i32);
    transaction.execute("INSERT INTO numbers VALUES ($1)", &[&-number])?;
    let row = transaction.query_one("INSERT INTO numbers VALUES ($1) RETURNING n", &[&number])?;
    transaction.commit()?;
    Ok(row.get::<_, i32>(0) as u32)
}

#[test]
fn postgres_alone_and_in_r2d2() {
    let Some(server) = Server::postgres() else { return };
    let url = format!("host=127.0.0.1 port={} user=postgres", server.address().port());
    let config: postgres::Config = url.parse().unwrap();
    let mut own = config.connect(postgres::NoTls).unwrap();
    own.batch_execute("CREATE TABLE numbers (n int)").unwrap();
    let manager = r2d2_postgres::PostgresConnectionManager::new(config.clone(), postgres::NoTls);
    let pool = r2d2::Pool::builder().max_size(4).build(manager).unwrap();
    let connect = move || config.connect(postgres::NoTls).unwrap();
    assert_eq!(run("postgres", connect, postgres_echo), FAILS_AND_CLOSES);
    let request = move |_: &mut (), number| postgres_echo(&mut *pool.get()?, number);
    assert_eq!(run("postgres in r2d2", || (), request), FAILS_AND_RECOVERS);
    assert_eq!(own.query_one("SELECT sum(n) FROM numbers", &[]).unwrap().get::<_, i64>(0), 0);
}

fn mysql_echo(mut transaction: mysql::Transaction<'_>, number: u32) -> Result<u32, Error> {
    use mysql::prelude::Queryable;
    for row in [-i64::from(number), number.into()] {
        transaction.exec_drop("INSERT INTO compat.numbers VALUES (?)", (row,))?;
    }
    let reply = transaction.query_first(format!("SELECT {number}"))?.expect("one row");
    Ok(transaction.commit().map(|()| reply)?)
}

#[test]
fn mysql_alone_and_in_its_pool() {
    use mysql::prelude::Queryable;
    let Some(server) = Server::mariadb() else { return };
    let url = format!("mysql://root@{}?prefer_socket=false", server.address());
    let mut own = mysql::Conn::new(url.as_str()).unwrap();
    own.query_drop("CREATE DATABASE compat; CREATE TABLE compat.numbers (n int)").unwrap();
    let pool = mysql::Pool::new(url.as_str()).unwrap();
    let request = |connection: &mut mysql::Conn, number| {
        mysql_echo(connection.start_transaction(mysql::TxOpts::default())?, number)
    };
    let connect = move || mysql::Conn::new(url.as_str()).unwrap();
    assert_eq!(run("mysql", connect, request), FAILS_AND_CLOSES);
    let request = move |_: &mut (), number| {
        mysql_echo(pool.start_transaction(mysql::TxOpts::default())?, number)
    };
    assert_eq!(run("mysql's pool", || (), request), FAILS_AND_RECOVERS);
    assert_eq!(own.query_first("SELECT sum(n) FROM compat.numbers").unwrap(), Some(0));
}

#[test]
fn rusqlite_finishes_its_commits() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("numbers");
    let own = rusqlite::Connection::open(&path).unwrap();
    own.execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE numbers (n int)").unwrap();
    let request = |connection: &mut rusqlite::Connection, number: u32| {
        let behavior = rusqlite::TransactionBehavior::Immediate;
        let transaction = connection.transaction_with_behavior(behavior)?;
        transaction.execute("INSERT INTO numbers VALUES (-?1), (?1)", [number])?;
        transaction.commit().expect("the disk is healthy");
        Ok(connection
            .query_row("SELECT n FROM numbers WHERE n = ?1", [number], |row| row.get(0))?)
    };
    let connect = move || {
        let connection = rusqlite::Connection::open(&path).unwrap();
        connection.busy_timeout(Duration::from_secs(60)).unwrap();
        connection
    };
    // An interrupted wait for another writer gives SQLITE_BUSY, if that writer is slow enough.
    assert!(!run("rusqlite", connect, request).loses_clients);
    let query = "SELECT sum(n), (SELECT * FROM pragma_integrity_check) FROM numbers";
    let state = own.query_row(query, [], |row| <(i64, String)>::try_from(row));
    assert_eq!(state.unwrap(), (0, "ok".into()));
}

#[test]
fn redb_finishes_its_commits() {
    use redb::{ReadableDatabase, ReadableTable};
    const TABLE: redb::TableDefinition<u32, u32> = redb::TableDefinition::new("numbers");
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("numbers");
    let database = redb::Database::create(&path).unwrap();
    let request = move |_: &mut (), number: u32| {
        let transaction = database.begin_write()?;
        transaction.open_table(TABLE)?.insert(number, number)?;
        transaction.commit()?;
        Ok(database.begin_read()?.open_table(TABLE)?.get(number)?.expect("committed").value())
    };
    assert_eq!(run("redb", || (), request), FINISHES);
    assert!(redb::Database::open(path).unwrap().check_integrity().unwrap());
}

fn get(agent: &ureq::Agent, url: &str, number: u32) -> Result<u32, Error> {
    Ok(agent.get(format!("{url}/{number}")).call()?.body_mut().read_to_string()?.parse()?)
}

#[test]
fn ureq_with_and_without_rustls() {
    let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let (certificate, key) = (certified.cert.der().clone(), certified.signing_key.serialize_der());
    let roots = [ureq::tls::Certificate::from_der(&certificate).to_owned()];
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(key).into();
    let config = rustls::ServerConfig::builder().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![certificate], key).unwrap());
    let plain = listen(|stream| _ = serve_http(stream));
    let secure = listen(move |stream| {
        let session = rustls::ServerConnection::new(Arc::clone(&config)).unwrap();
        serve_http(rustls::StreamOwned::new(session, stream));
    });
    for url in [format!("http://{plain}"), format!("https://localhost:{}", secure.port())] {
        let roots = ureq::tls::RootCerts::new_with_certs(&roots);
        let tls = ureq::tls::TlsConfig::builder().root_certs(roots).build();
        let agent = ureq::Agent::config_builder().proxy(None).tls_config(tls).build().into();
        let request = move |_: &mut (), number| get(&agent, &url, number);
        assert_eq!(run("ureq", || (), request), FAILS_AND_RECOVERS);
    }
}

#[test]
fn reqwest_blocking_waits_for_its_thread() {
    let address = listen(|stream| _ = serve_http(stream));
    let client = reqwest::blocking::Client::builder().no_proxy().build().unwrap();
    let request = move |_: &mut (), number| {
        Ok(client.get(format!("http://{address}/{number}")).send()?.text()?.parse()?)
    };
    assert_eq!(run("reqwest::blocking", || (), request), FINISHES);
}

#[test]
fn tiny_http_waits_for_its_threads() {
    let connect = || {
        let server = tiny_http::Server::http("127.0.0.1:0").unwrap();
        let address = server.server_addr().to_ip().unwrap();
        (server, address)
    };
    let request = |(server, address): &mut (tiny_http::Server, SocketAddr), number| {
        let url = format!("http://{address}");
        let agent = ureq::Agent::config_builder().proxy(None).build().into();
        let client = squall::spawn(move || get(&agent, &url, number));
        let request = server.recv()?;
        let response = tiny_http::Response::from_string(&request.url()[1..]);
        request.respond(response)?;
        client.join().unwrap()
    };
    assert_eq!(run("tiny_http", connect, request), FINISHES);
}

#[test]
fn tungstenite_as_a_client_of_requests() {
    let address = listen(|stream| {
        let mut socket = tungstenite::accept(stream).unwrap();
        while let Ok(message) = socket.read() {
            thread::sleep(DELAY);
            _ = socket.send(message);
        }
    });
    let connect = move || tungstenite::connect(format!("ws://{address}/")).unwrap().0;
    let outcome = run("tungstenite", connect, |socket, number| {
        socket.send(number.to_string().into())?;
        Ok(socket.read()?.into_text()?.parse()?)
    });
    assert_eq!(outcome, FAILS_AND_CLOSES);
}

#[test]
fn tokio_fails_its_sockets_and_finishes_its_timers() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::runtime::{Builder, Runtime};
    let address = listen(|mut stream| {
        let mut number = [0; 4];
        while stream.read_exact(&mut number).is_ok() {
            thread::sleep(DELAY);
            _ = stream.write_all(&number);
        }
    });
    let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
    let request = move |runtime: &mut Runtime, number| {
        runtime.block_on(async {
            let mut stream = tokio::net::TcpStream::connect(address).await?;
            stream.write_u32(number).await?;
            Ok(stream.read_u32().await?)
        })
    };
    assert_eq!(run("tokio, sockets", runtime, request), FAILS_AND_RECOVERS);
    let request = |runtime: &mut Runtime, number| {
        runtime.block_on(async {
            tokio::time::sleep(DELAY).await;
            Ok(tokio::task::spawn_blocking(move || number).await?)
        })
    };
    assert_eq!(run("tokio, timers and tasks", runtime, request), FINISHES);
}

#[test]
fn commands_and_lookups_of_std() {
    let output = |_: &mut (), number: u32| {
        let output = std::process::Command::new("echo").arg(number.to_string()).output()?;
        Ok(String::from_utf8(output.stdout)?.trim().parse()?)
    };
    assert_eq!(run("Command::output", || (), output), FAILS_AND_RECOVERS);
    let look_up = |_: &mut (), number: u32| {
        thread::sleep(DELAY);
        Ok(("localhost", number as u16)
            .to_socket_addrs()?
            .next()
            .expect("it has one")
            .port()
            .into())
    };
    assert_eq!(run("getaddrinfo", || (), look_up), FAILS_AND_RECOVERS);
}

#[test]
fn locks_and_channels_keep_waiting() {
    let lock = parking_lot::Mutex::new(());
    let request = move |_: &mut (), number| {
        let (_guard, cell) = (lock.lock(), Arc::new(once_cell::sync::OnceCell::new()));
        let ((first, from_first), (second, from_second)) =
            (mpsc::sync_channel(0), crossbeam_channel::bounded(0));
        let theirs = Arc::clone(&cell);
        squall::spawn(move || {
            thread::sleep(DELAY / 4);
            first.send(()).unwrap();
            second.send(()).unwrap();
            theirs.set(number).unwrap();
        });
        from_first.recv()?;
        from_second.recv()?;
        Ok(*cell.wait())
    };
    assert_eq!(run("std, parking_lot, crossbeam, once_cell", || (), request), FINISHES);
}
