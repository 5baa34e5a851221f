//! Tests the front end against one state machine.

mod cluster;
mod leaving;

use std::sync::Arc;

use squall_api::limits::Limits;
use squall_client::config::Password;
use squall_kvserver_core::command;

use self::cluster::TestCluster;
use super::BatchKind::{Read, Write};
use super::connection::BATCH_COMMANDS_MAX;
use super::*;

struct Fixture {
    cluster: Arc<TestCluster>,
    front: FrontEnd,
}

impl Fixture {
    fn new() -> Self {
        Self::with_password(None)
    }

    fn with_password(password: Option<Password>) -> Self {
        let shared = Arc::new(SharedState::new(Default::default(), password.as_ref()));
        let cluster = Arc::new(TestCluster::new(Arc::clone(&shared)));
        let limits = Limits { key_bytes_max: 10, value_bytes_max: 100, request_bytes_max: 1 << 20 };
        let options = FrontEndOptions { password, limits, ..FrontEndOptions::default() };
        let front = FrontEnd::of_cluster(
            crate::cluster::cluster_of(cluster.clone()),
            shared,
            options,
            NodeLimits::default(),
        );
        Self { cluster, front }
    }

    /// Sends all input in one write, closes the stream, and returns the replies.
    fn talk(&self, input: &str) -> String {
        let address = "127.0.0.1:1000".parse().unwrap();
        let mut output = Vec::new();
        self.front.serve(&mut input.as_bytes(), &mut output, address, address).unwrap();
        String::from_utf8(output).unwrap()
    }
}

#[test]
fn consecutive_store_commands_are_one_batch() {
    let fixture = Fixture::new();
    let output = fixture.talk("SET a 1\nGET a\nINCR a\nPING\nGET a\nGET b\nNOSUCH\nGET a\n");
    assert_eq!(
        output,
        "+OK\r\n$1\r\n1\r\n:2\r\n+PONG\r\n$1\r\n2\r\n$-1\r\n-ERR unknown command 'NOSUCH', with \
         args beginning with: \r\n$1\r\n2\r\n"
    );
    assert_eq!(*fixture.cluster.batches.lock(), [(3, Write), (2, Read), (1, Read)]);
    assert_eq!(fixture.front.commands_total(), 7);
}

#[test]
fn a_long_pipeline_is_cut_into_batches() {
    let fixture = Fixture::new();
    let output = fixture.talk(&"GET a\n".repeat(2500));
    assert_eq!(output, "$-1\r\n".repeat(2500));
    let batches = fixture.cluster.batches.lock();
    assert!(batches.iter().all(|(commands, _)| *commands <= BATCH_COMMANDS_MAX));
}

#[test]
fn refused_commands_never_reach_the_cluster() {
    let fixture = Fixture::new();
    let output = fixture.talk("SET a\nSET a 1 EX x\nSET 01234567890 1\n");
    assert_eq!(
        output,
        "-ERR wrong number of arguments for 'set' command\r\n-ERR value is not an integer or out \
         of range\r\n-ERR key is 11 bytes, the limit is 10 (key_bytes_max)\r\n"
    );
    assert!(fixture.cluster.batches.lock().is_empty());
}

#[test]
fn a_failed_batch_answers_each_of_its_commands() {
    let fixture = Fixture::new();
    for (error, text) in [
        (BackendError::NoLeader, "-CLUSTERDOWN no leader\r\n"),
        (BackendError::Refused("why".into()), "-ERR why\r\n"),
    ] {
        *fixture.cluster.failure.lock() = Some(error);
        assert_eq!(fixture.talk("SET a 1\nSET b 2\nPING\n"), format!("{text}{text}+PONG\r\n"));
    }
}

#[test]
fn after_a_protocol_error_nothing_more_is_read() {
    let fixture = Fixture::new();
    let output = fixture.talk("SET a 1\n*1\r\n$10737418240\r\nPING\nPING\n");
    assert_eq!(output, "+OK\r\n-ERR Protocol error: invalid bulk length\r\n");
}

#[test]
fn an_oversized_argument_costs_only_its_own_request() {
    let fixture = Fixture::new();
    let value = "x".repeat(101);
    let output = fixture.talk(&format!(
        "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$101\r\n{value}\r\n*2\r\n$3\r\nGET\r\n$101\r\n{value}\r\n\
         PING\n"
    ));
    assert_eq!(
        output,
        "-ERR value is 101 bytes, the limit is 100 (value_bytes_max)\r\n\
             -ERR key is 101 bytes, the limit is 10 (key_bytes_max)\r\n+PONG\r\n"
    );
}

#[test]
fn queued_commands_run_as_one_transaction() {
    let fixture = Fixture::new();
    let output = fixture.talk(
        "SET a 1\nMULTI\nINCR a\nGET a\nNOSUCH2\nDISCARD\nMULTI\nINCR a\nGET b\nEXEC\nEXEC\n",
    );
    assert_eq!(
        output,
        "+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n-ERR unknown command 'NOSUCH2', with args beginning \
         with: \r\n+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:2\r\n$-1\r\n-ERR EXEC without \
         MULTI\r\n"
    );
    assert_eq!(*fixture.cluster.batches.lock(), [(1, Write), (1, Write)]);
    let output = fixture.talk(
        "MULTI\nGET a\nGET a\nEXEC\nMULTI\nEXEC\nMULTI\nCHANGES 0\nEXEC\nMULTI\nMULTI\nSET c\n\
         EXEC\nGET c\n",
    );
    assert_eq!(
        output,
        "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n$1\r\n2\r\n$1\r\n2\r\n+OK\r\n*0\r\n+OK\r\n-ERR Command \
         not allowed inside a transaction\r\n-EXECABORT Transaction discarded because of previous \
         errors.\r\n+OK\r\n-ERR MULTI calls can not be nested\r\n-ERR wrong number of arguments \
         for 'set' command\r\n-EXECABORT Transaction discarded because of previous errors.\r\n\
         $-1\r\n"
    );
}

#[test]
fn a_watched_key_that_was_changed_prevents_the_transaction() {
    let fixture = Fixture::new();
    let transaction = "MULTI\nSET b 1\nEXEC\n";
    let done = "+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n";
    let prevented = "+OK\r\n+QUEUED\r\n*-1\r\n";
    assert_eq!(fixture.talk(&format!("WATCH a\n{transaction}")), format!("+OK\r\n{done}"));
    assert_eq!(
        fixture.talk(&format!("WATCH a\nSET a 1\n{transaction}{transaction}")),
        format!("+OK\r\n+OK\r\n{prevented}{done}")
    );
    assert_eq!(
        fixture.talk(&format!("WATCH a b\nDEL a\n{transaction}")),
        format!("+OK\r\n:1\r\n{prevented}")
    );
    assert_eq!(
        fixture.talk(&format!("WATCH a\nSET a 1\nUNWATCH\n{transaction}")),
        format!("+OK\r\n+OK\r\n+OK\r\n{done}")
    );
    assert_eq!(
        fixture.talk("MULTI\nWATCH a\nDISCARD\nDISCARD\n"),
        "+OK\r\n-ERR WATCH inside MULTI is not allowed\r\n+OK\r\n-ERR DISCARD without MULTI\r\n"
    );
    *fixture.cluster.failure.lock() = Some(BackendError::NoLeader);
    assert_eq!(fixture.talk("WATCH a\n"), "-CLUSTERDOWN no leader\r\n");
}

#[test]
fn changes_arrive_in_order_from_any_revision() {
    let fixture = Fixture::new();
    fixture.talk("SET a 1 PXAT 90000\nAPPEND a 2\nSET b 1\nPERSIST a\nDEL a\nFLUSHALL\n");
    let output = fixture.talk("CHANGES 0 KEY a\n");
    assert_eq!(
        output,
        "*2\r\n:6\r\n*5\r\n\
             *5\r\n:1\r\n$3\r\nset\r\n$1\r\na\r\n$1\r\n1\r\n:90000\r\n\
             *4\r\n:2\r\n$6\r\nappend\r\n$1\r\na\r\n$1\r\n2\r\n\
             *4\r\n:4\r\n$6\r\nexpiry\r\n$1\r\na\r\n$-1\r\n\
             *3\r\n:5\r\n$3\r\ndel\r\n$1\r\na\r\n\
             *2\r\n:6\r\n$5\r\nclear\r\n"
    );
    assert_eq!(
        fixture.talk("CHANGES 5 PREFIX x\n"),
        "*2\r\n:6\r\n*1\r\n*2\r\n:6\r\n$5\r\nclear\r\n"
    );
    assert_eq!(fixture.talk("CHANGES 6 BLOCK 1\n"), "*2\r\n:6\r\n*0\r\n");
    assert!(fixture.talk("CHANGES 0 COUNT 1\n").starts_with("*2\r\n:1\r\n*1\r\n"));
    for bad in [
        "CHANGES x\n",
        "CHANGES -1\n",
        "CHANGES 1 KEY\n",
        "CHANGES 1 KEY a PREFIX b\n",
        "CHANGES 1 MATCH x\n",
    ] {
        assert!(fixture.talk(bad).starts_with("-ERR"), "{bad}");
    }
}

#[test]
fn databases_have_separate_keys() {
    let output = Fixture::new().talk("SET a 0\nSELECT 1\nGET a\nSET a 1\nSELECT 0\nGET a\n");
    assert_eq!(output, "+OK\r\n+OK\r\n$-1\r\n+OK\r\n+OK\r\n$1\r\n0\r\n");
}

#[test]
fn a_denied_command_is_logged_and_the_rest_of_the_pipeline_runs() {
    let fixture = Fixture::new();
    assert_eq!(fixture.talk("ACL SETUSER ann on >pw ~* +get\n"), "+OK\r\n");
    let output = fixture.talk("AUTH ann pw\nGET a\nDEL a\nGET a\n");
    assert!(
        output.starts_with("+OK\r\n$-1\r\n-NOPERM ") && output.ends_with("\r\n$-1\r\n"),
        "{output}"
    );
    let log = fixture.talk("ACL LOG\n").replace("\r\n", " ");
    let entry = "$7 command $7 context $8 toplevel $6 object $3 del $8 username $3 ann";
    assert!(log.contains(entry), "{log}");
}

#[test]
fn a_subscriber_receives_messages_before_its_next_reply() {
    let output = Fixture::new().talk("HELLO 3\nPSUBSCRIBE a*\nPUBLISH ab x\nPUBLISH b x\nPING\n");
    let end = ":1 :0 >4 $8 pmessage $2 a* $2 ab $1 x +PONG ";
    assert!(output.replace("\r\n", " ").ends_with(end), "{output}");
}

#[test]
fn quit_ends_the_connection_after_its_reply() {
    assert_eq!(Fixture::new().talk("PING\nQUIT\nPING\n"), "+PONG\r\n+OK\r\n");
}

#[test]
fn an_http_request_is_cut_off_before_its_body() {
    let fixture = Fixture::new();
    assert_eq!(fixture.talk("POST / HTTP/1.1\r\nHost: x\r\n\r\nSET a 1\r\n"), "");
    assert!(fixture.cluster.batches.lock().is_empty());
}

#[test]
fn a_password_guards_everything() {
    let fixture = Fixture::with_password(Some(Password::new("secret").unwrap()));
    let no_auth = "-NOAUTH Authentication required.\r\n";
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
    assert_eq!(fixture.talk("PING\nGET a\nINFO\n"), no_auth.repeat(3));
    assert_eq!(fixture.talk("AUTH wrong\nGET a\n"), format!("{wrong}{no_auth}"));
    assert_eq!(fixture.talk("AUTH other secret\n"), wrong);
    assert_eq!(fixture.talk("AUTH secret\nGET a\n"), "+OK\r\n$-1\r\n");
    assert_eq!(
        fixture.talk("AUTH default secret\nAUTH wrong\nGET a\n"),
        format!("+OK\r\n{wrong}$-1\r\n")
    );
    assert_eq!(fixture.talk("AUTH secret\nRESET\nGET a\n"), format!("+OK\r\n+RESET\r\n{no_auth}"));
    assert_eq!(fixture.talk("AUTH a b c\nQUIT\n"), "-ERR syntax error\r\n+OK\r\n");
    assert!(fixture.talk("HELLO 3\n").starts_with("-NOAUTH HELLO must be called"));
    assert!(fixture.talk("HELLO 3 AUTH default secret\nGET a\n").ends_with("_\r\n"));
    assert_eq!(fixture.talk("HELLO 3 AUTH default wrong\nPING\n"), format!("{wrong}{no_auth}"));
    assert_eq!(
        fixture.talk("*2\r\n$3\r\nGET\r\n$20000\r\n"),
        "-ERR Protocol error: unauthenticated bulk length\r\n"
    );
}

#[test]
fn auth_without_a_password() {
    let fixture = Fixture::new();
    assert!(
        fixture
            .talk("AUTH x\n")
            .starts_with("-ERR AUTH <password> called without any password configured")
    );
    assert_eq!(fixture.talk("AUTH default x\n"), "+OK\r\n");
}

#[test]
fn hello_switches_the_protocol() {
    let fixture = Fixture::new();
    let output = fixture.talk("HELLO 3\nGET a\nHELLO 2\nGET a\n");
    assert!(output.starts_with("%7\r\n$6\r\nserver\r\n$5\r\nredis\r\n"));
    assert!(output.contains("_\r\n*14\r\n$6\r\nserver\r\n"), "{output}");
    assert!(output.ends_with("$-1\r\n"));
    assert_eq!(fixture.talk("HELLO 4\n"), "-NOPROTO unsupported protocol version\r\n");
    assert_eq!(
        fixture.talk("HELLO x\n"),
        "-ERR Protocol version is not an integer or out of range\r\n"
    );
    assert_eq!(fixture.talk("HELLO 2 foo\n"), "-ERR Syntax error in HELLO option 'foo'\r\n");
    assert!(fixture.talk("HELLO 2 SETNAME me\nCLIENT GETNAME\n").ends_with("$2\r\nme\r\n"));
}

#[test]
fn client_and_its_subcommands() {
    let fixture = Fixture::new();
    assert_eq!(
        fixture.talk("CLIENT ID\nCLIENT GETNAME\nCLIENT SETNAME me\nCLIENT GETNAME\n"),
        ":1\r\n$-1\r\n+OK\r\n$2\r\nme\r\n"
    );
    assert_eq!(
        fixture.talk("CLIENT SETNAME \"a b\"\n"),
        "-ERR Client names cannot contain spaces, newlines or special characters.\r\n"
    );
    assert_eq!(
        fixture.talk("CLIENT SETINFO LIB-NAME x\nCLIENT SETINFO lib-ver 1\n"),
        "+OK\r\n+OK\r\n"
    );
    assert_eq!(fixture.talk("CLIENT SETINFO foo x\n"), "-ERR Unrecognized option 'foo'\r\n");
    assert_eq!(
        fixture.talk("CLIENT NO-EVICT on\nCLIENT NO-EVICT x\n"),
        "+OK\r\n-ERR syntax error\r\n"
    );
    assert_eq!(fixture.talk("CLIENT FOO\n"), "-ERR unknown subcommand 'FOO'. Try CLIENT HELP.\r\n");
    assert_eq!(
        fixture.talk("CLIENT SETNAME\n"),
        "-ERR wrong number of arguments for 'client|setname' command\r\n"
    );
    let list = fixture.talk("CLIENT SETNAME me\nCLIENT LIST\n");
    assert!(list.contains("addr=127.0.0.1:1000 laddr=127.0.0.1:1000 fd=-1 name=me"), "{list}");
    assert_eq!(fixture.front.clients().connected(), 0);
    assert_eq!(fixture.front.clients().total(), 8);
}

#[test]
fn the_commands_about_the_server() {
    let fixture = Fixture::new();
    assert_eq!(fixture.talk("ECHO hi\nPING hi\n"), "$2\r\nhi\r\n".repeat(2));
    assert_eq!(fixture.talk("PING a b\n"), "-ERR wrong number of arguments for 'ping' command\r\n");
    assert_eq!(fixture.talk("SELECT 15\nSELECT 16\n"), "+OK\r\n-ERR DB index is out of range\r\n");
    assert_eq!(fixture.talk("SELECT x\n"), "-ERR value is not an integer or out of range\r\n");
    assert_eq!(fixture.talk("CONFIG GET save\n"), "*2\r\n$4\r\nsave\r\n$0\r\n\r\n");
    assert_eq!(fixture.talk("CONFIG GET appendo*\n"), "*2\r\n$10\r\nappendonly\r\n$3\r\nyes\r\n");
    assert_eq!(fixture.talk("CONFIG GET nothing\n"), "*0\r\n");
    assert_eq!(
        fixture.talk("CONFIG GET\n"),
        "-ERR wrong number of arguments for 'config|get' command\r\n"
    );
    assert!(fixture.talk("COMMAND DOCS\n").contains("$5\r\ntoken\r\n$7\r\nKEEPTTL\r\n"));
    assert_eq!(fixture.talk("COMMAND COUNT\n"), format!(":{}\r\n", command::table().len()));
    assert!(
        fixture.talk("COMMAND INFO nosuch get\n").replace("\r\n", " ").starts_with(
            "*2 $-1 *10 $3 get :2 *2 +readonly +fast :1 :1 :1 *3 +@read +@string +@fast"
        )
    );
    assert!(fixture.talk("COMMAND\n").starts_with(&format!("*{}\r\n", command::table().len())));
}

#[test]
fn info_and_its_sections() {
    let fixture = Fixture::new();
    let all = fixture.talk("SET a 1\nINFO\n");
    for part in
        ["# Server\r\n", "redis_version:8.8.0\r\n", "\r\n\r\n# Raft\r\n", "raft_role:leader\r\n"]
    {
        assert!(all.contains(part), "{part:?} in {all}");
    }
    assert!(all.contains("# Keyspace\r\ndb0:keys=1,expires=0,avg_ttl=0,subexpiry=0\r\n"));
    assert!(all.contains("role:master\r\n"));
    let raft = fixture.talk("INFO raft\n");
    assert!(raft.contains("# Raft") && !raft.contains("# Server"));
    assert_eq!(fixture.talk("INFO nosuch\n"), "$0\r\n\r\n");
}

#[test]
fn only_loopback_may_connect_without_a_password() {
    for (peer, has_password, refused) in [
        ("127.0.0.1", false, false),
        ("127.1.2.3", false, false),
        ("::1", false, false),
        ("::ffff:127.0.0.1", false, false),
        ("10.0.0.1", false, true),
        ("::ffff:10.0.0.1", false, true),
        ("10.0.0.1", true, false),
    ] {
        let refusal = protected_mode_refusal(peer.parse().unwrap(), has_password);
        assert_eq!(refusal.is_some(), refused, "{peer}");
        assert!(refusal.is_none_or(|text| text.starts_with("-DENIED ") && text.ends_with("\r\n")));
    }
}
