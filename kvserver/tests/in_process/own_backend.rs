//! The released trait `Backend`: a program puts the front end before a store of its own.

use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use squall_kvserver::change_feed::{ChangeFeed, Compacted, Filter, Page};
use squall_kvserver::resp::{
    Backend, BackendError, ClientSession, FrontEnd, FrontEndOptions, Limits, OutputBuffer,
    RedisServer, Reply, ServerInfo,
};
use squall_kvserver::session::SessionLimits;
use squall_kvserver::state_machine::{KvStateMachine, MachineOptions, Proposal};

use crate::resp_connection::{connect, exchange, rest};

const NOW_MS: u64 = 1000;

/// A backend without replication.
struct Unreplicated {
    machine: Mutex<KvStateMachine>,
    change_feed: ChangeFeed,
}

impl Backend for Unreplicated {
    fn execute(
        &self,
        _session: &mut ClientSession,
        batch: Vec<Vec<Bytes>>,
        read_only: bool,
    ) -> Result<Vec<Reply>, BackendError> {
        let mut machine = self.machine.lock().unwrap();
        if read_only {
            return Ok(machine.query(NOW_MS, &batch));
        }
        let proposal = Proposal {
            now_ms: NOW_MS,
            value_bytes_max: Limits::DEFAULT.value_bytes_max,
            commands: batch,
            ..Proposal::default()
        };
        let result = machine.apply(&proposal.encode());
        self.change_feed.record(machine.take_changes());
        result.map_err(|error| BackendError::Refused(error.to_string()))
    }

    fn changes(
        &self,
        seen: u64,
        filter: &Filter,
        count_max: usize,
        wait: Duration,
    ) -> Result<Page, Compacted> {
        self.change_feed.read(seen, filter, count_max, wait)
    }

    fn info(&self) -> ServerInfo {
        ServerInfo { machine: self.machine.lock().unwrap().stats(NOW_MS), ..ServerInfo::default() }
    }
}

fn front_end() -> FrontEnd {
    let options = MachineOptions { hash_key: 1, sessions: SessionLimits::DEFAULT };
    let machine = Mutex::new(KvStateMachine::new(options));
    let backend = Unreplicated { machine, change_feed: ChangeFeed::new(1 << 20) };
    FrontEnd::new(Arc::new(backend), FrontEndOptions::default())
}

/// Serves one connection, and returns its replies with spaces for line ends.
fn talk(front_end: &FrontEnd, input: &str) -> String {
    let address = "127.0.0.1:1000".parse().unwrap();
    let mut output = Vec::new();
    front_end.serve(&mut input.as_bytes(), &mut output, address, address).unwrap();
    String::from_utf8(output).unwrap().replace("\r\n", " ")
}

#[test]
fn backend_executes_reads_writes_and_transactions() {
    let front_end = front_end();
    assert_eq!(talk(&front_end, "SET a 1\nPING\nGET a\n"), "+OK +PONG $1 1 ");
    assert_eq!(
        talk(&front_end, "WATCH a\nMULTI\nINCR a\nGET b\nEXEC\n"),
        "+OK +OK +QUEUED +QUEUED *2 :2 $-1 "
    );
    assert_eq!(
        talk(&front_end, "WATCH a\nDEL a\nMULTI\nINCR a\nEXEC\n"),
        "+OK :1 +OK +QUEUED *-1 "
    );
}

#[test]
fn backend_reports_changes_and_statistics() {
    let front_end = front_end();
    talk(&front_end, "SET a 1\n");
    assert_eq!(talk(&front_end, "CHANGES 0\n"), "*2 :1 *1 *5 :1 $3 set $1 a $1 1 $-1 ");
    assert!(talk(&front_end, "INFO keyspace\n").contains("db0:keys=1,expires=0"));
}

#[test]
fn backend_has_one_database_and_no_snapshots() {
    assert_eq!(
        talk(&front_end(), "SELECT 1\nGET a\nSAVE\n"),
        "+OK -ERR DB index is out of range -ERR this server takes no snapshots "
    );
}

#[test]
fn server_with_a_backend_serves_sockets_and_stops_twice() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = RedisServer::start(listener, Arc::new(front_end())).unwrap();
    let mut stream = connect(server.address());
    exchange(&mut stream, b"incr a\r\n", ":1\r\n");
    server.stop();
    assert_eq!(rest(stream), "");
    assert!(TcpStream::connect(server.address()).is_err());
    server.stop();
}

#[test]
#[allow(deprecated, reason = "tests the alias")]
fn output_buffer_keeps_its_released_name() {
    let _: fn(OutputBuffer) = squall_kvserver::resp::BacklogWriter::finish;
}
