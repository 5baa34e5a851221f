//! Runs each program against local servers. The worker pool's test needs `redis-server`.

use std::fs;
use std::io::{BufRead, BufReader, Write, read_to_string};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Barrier};

const CLIENTS: usize = 200;

struct Server(Child);

impl Server {
    /// Returns when the program has printed `ready`, with the rest of that line.
    fn start(program: &str, arguments: &[&str], ready: &str) -> (Server, String) {
        let child = Command::new(program).args(arguments).stdout(Stdio::piped()).spawn();
        let mut server = Server(child.expect(program));
        let mut lines = BufReader::new(server.0.stdout.as_mut().unwrap()).lines();
        let rest = lines.find_map(|line| Some(line.ok()?.split_once(ready)?.1.to_owned()));
        (server, rest.expect("the server starts"))
    }

    fn has_thread_per_client(&self) -> bool {
        let threads = fs::read_dir(format!("/proc/{}/task", self.0.id())).unwrap().count();
        threads >= CLIENTS + std::thread::available_parallelism().unwrap().get()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Serves each connection on a thread, and returns the address.
fn listen(serve: impl Fn(TcpStream) + Clone + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for connection in listener.incoming() {
            let serve = serve.clone();
            std::thread::spawn(move || serve(connection.unwrap()));
        }
    });
    address
}

fn read_line(connection: &TcpStream) -> String {
    BufReader::with_capacity(1, connection).lines().next().unwrap().unwrap()
}

/// Connects the clients, and reads the greeting of each.
fn connect_all(address: &str) -> Vec<TcpStream> {
    let clients = (0..CLIENTS).map(|_| TcpStream::connect(address).unwrap());
    clients.inspect(|client| drop(read_line(client))).collect()
}

#[test]
fn proxy_forwards_replies_after_a_half_close() {
    let upstream = listen(|mut connection| {
        writeln!(connection, "hello").unwrap();
        let request = read_to_string(&connection).unwrap();
        write!(connection, "got {request}").unwrap();
    });
    let (proxy, address) =
        Server::start(env!("CARGO_BIN_EXE_proxy"), &["127.0.0.1:0", &upstream], "listening on ");
    let clients = connect_all(&address);
    assert!(!proxy.has_thread_per_client());
    for (id, mut client) in clients.iter().enumerate() {
        write!(client, "{id}").unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        assert_eq!(read_to_string(client).unwrap(), format!("got {id}"));
    }
}

#[test]
fn proxy_closes_its_connections_and_succeeds_after_a_signal() {
    let upstream = listen(|mut connection| {
        writeln!(connection, "hello").unwrap();
        drop(read_to_string(&connection));
    });
    let (mut proxy, address) =
        Server::start(env!("CARGO_BIN_EXE_proxy"), &["127.0.0.1:0", &upstream], "listening on ");
    let clients = connect_all(&address);
    let kill = Command::new("sh").arg("-c").arg(format!("kill {}", proxy.0.id())).status();
    assert!(kill.unwrap().success() && proxy.0.wait().unwrap().success());
    clients.iter().for_each(|client| assert_eq!(read_to_string(client).unwrap(), ""));
}

#[test]
fn chat_sends_a_line_to_every_client() {
    let (chat, address) =
        Server::start(env!("CARGO_BIN_EXE_chat"), &["127.0.0.1:0"], "listening on ");
    let clients = connect_all(&address);
    writeln!(&clients[7], "hello").unwrap();
    clients.iter().for_each(|client| assert_eq!(read_line(client), "7: hello"));
    assert_eq!(chat.has_thread_per_client(), cfg!(feature = "threads"));
}

#[test]
fn crawler_fetches_pages_concurrently_and_once() {
    // No numbered page is sent before all of them have been requested.
    let all = Arc::new(Barrier::new(50));
    let other_site = listen(drop);
    let site = listen(move |mut connection| {
        let request = read_line(&connection);
        while !read_line(&connection).is_empty() {}
        let (status, body) = match request.split(' ').nth(1).unwrap() {
            "/" => ("200 OK", (0..50).map(|page| format!("<a href='{page}'>x</a>")).collect()),
            "/moved" => ("302 Found\r\nLocation: /gone", String::new()),
            "/gone" => ("404 Not Found", String::new()),
            _ => {
                all.wait();
                ("200 OK", format!("<a href='/#top'><a href='moved'><a href='//{other_site}'>"))
            }
        };
        let headers = "Connection: close\r\nContent-Type: text/html\r\nContent-Length";
        let response = format!("HTTP/1.1 {status}\r\n{headers}: {}\r\n\r\n{body}", body.len());
        connection.write_all(response.as_bytes()).unwrap();
    });
    let mut crawler = Command::new(env!("CARGO_BIN_EXE_crawler"));
    let output = crawler.arg(format!("http://{site}/")).env_clear().output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "Error: 1 of 53 pages are broken\n");
    assert!(String::from_utf8_lossy(&output.stdout).contains("/gone: http status: 404"));
}

#[test]
fn worker_pool_counts_every_file_and_reports_failures() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().to_str().unwrap();
    let options = ["--port", "0", "--dir", dir, "--unixsocket", "socket"];
    let _database = Server::start("redis-server", &options, "to accept connections");
    fs::write(format!("{dir}/text"), "Rain, wind, rain.").unwrap();
    fs::write(format!("{dir}/list"), "text\n".repeat(1000) + "absent\n").unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_worker_pool"))
        .arg(format!("unix://{dir}/socket"))
        .current_dir(dir)
        .stdin(fs::File::open(format!("{dir}/list")).unwrap())
        .output()
        .unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "2000 rain\n1000 wind\n", "{output:?}");
    assert!(!output.status.success() && output.stderr.starts_with(b"absent: "), "{output:?}");
}
