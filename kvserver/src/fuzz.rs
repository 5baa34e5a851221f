//! Feeds mutations of valid input to every decoder of what comes from outside. Tests only.
//!
//! A test run is short and has a fixed seed. `SQUALL_FUZZ_SECONDS=3600 cargo test -p
//! squall-kvserver --lib fuzz` runs each decoder for an hour with a fresh one.
//! A failure prints its input, which belongs among that decoder's samples.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use squall_api::limits::Limits;
use squall_api::limits::SessionLimits;
use squall_kvserver_core::command::Call;
use squall_kvserver_core::state_machine::{KvStateMachine, MachineOptions, Proposal};
use squall_kvserver_frontend::{Request, RequestParser};
use squall_raft::core::types::{Entry, EntryKind, HardState, SnapshotMeta};
use squall_raft::core::{Body, Config, Membership, Message, Raft};
use squall_raft::snapshot::{SnapshotOptions, SnapshotStore};
use squall_raft::wal::{Identity, Wal, WalOptions};
use squall_resp::{Reply, split_inline};
use squall_rpc::frame::{FrameReader, Header, Kind};
use squall_rpc::proto::kv::ExecuteRequest;
use squall_rpc::proto::raft::MessageBatch;
use squall_rpc::proto::{self};

use crate::config::{ClusterConfig, MemberAddress};
use crate::node::{http, wire};
use crate::{backup, features};

const OPTIONS: MachineOptions = MachineOptions { hash_key: 1, sessions: SessionLimits::DEFAULT };
const IDENTITY: Identity = Identity { cluster_id: [1; 16], node_id: 1 };

const COMMANDS: &str = "SET a 1 PX 100 GET\nMSET b 2 c 3\nINCRBY b 7\nAPPEND c \"x\\x41\"\n\
    EXPIREAT c 9 GT\nEXSET d 1 VER 2 EXAT 5\nCAS b 9 1 EX 1\nRANGE [a (z REV LIMIT 2\nPREFIX a \
    FROM (b\nTTL d\nSCAN 0 MATCH [^a-c]*\\? COUNT 5\nTRANSACTION 1 e 0 2 DEL b 2 PEXPIRETIME a\n\
    RPUSH l a b\nLPOP l\nSADD s 1 a\nSPOP s\nHSET h f 1\nHEXPIRE h 9 FIELDS 1 f\nZADD z 1 a 2 b\n\
    ZREVRANK z a\nXADD x * f v\nXGROUP CREATE x g 0\nXREADGROUP GROUP g c STREAMS x >\nXINFO \
    STREAM x FULL\nSORT z ALPHA\n";

const SCRIPT: &str = "local t, k = {1, 2, x = 0x10}, {} t[k], t[type] = 2.5 ^ 1e-1, (7) % .3 \
    --[[c]]\n\
    t[k], t[1] = nil for key, v in pairs(t) do t.x = t.x .. tostring(key) .. v end -- 'd\n\
    return redis.call('SET', [=[a]=], t.x .. #t .. \"\\\"\" .. math.random(9))";

/// Values at the edges of numbers, lengths and syntax.
const TOKENS: [&[u8]; 12] = [
    b"\r\n",
    b"-1",
    b"0",
    b"9223372036854775807",
    b"-9223372036854775808",
    b"18446744073709551615",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
    b"\xff\xff\xff\xff\x07",
    b"\0\0\0\0",
    b"\"",
    b" #",
    "é".as_bytes(),
];

fn mutate(input: &mut Vec<u8>, random: &mut Rng) {
    let at = random.usize(..=input.len());
    let next = input.len().min(at + 1);
    let end = input.len().min(at + random.usize(..24));
    match random.u8(..12) {
        0..3 => input[at..next].iter_mut().for_each(|byte| *byte ^= 1 << random.u8(..8)),
        3..5 => input[at..next].fill(random.u8(..)),
        5..8 => drop(input.splice(at..next, TOKENS[random.usize(..TOKENS.len())].iter().copied())),
        8 => drop(input.drain(at..end)),
        9 => input.truncate(at),
        _ => {
            let piece = input[at..end].repeat(1 << random.u8(..6));
            let to = random.usize(..=input.len());
            input.splice(to..to, piece);
        }
    }
}

/// Runs `decode` on the samples, and on `rounds` mutations or for the time that the environment
/// names.
fn fuzz(rounds: usize, samples: &[&[u8]], mut decode: impl FnMut(&[u8])) {
    let time = std::env::var("SQUALL_FUZZ_SECONDS")
        .ok()
        .map(|seconds| Duration::from_secs(seconds.parse().unwrap()));
    let mut random = if time.is_some() { Rng::new() } else { Rng::with_seed(1) };
    samples.iter().for_each(|sample| decode(sample));
    let started = Instant::now();
    let mut round = 0;
    while time.map_or(round < rounds, |time| started.elapsed() < time) {
        let mut input = samples[round % samples.len()].to_vec();
        (0..random.u8(1..5)).for_each(|_| mutate(&mut input, &mut random));
        let result = catch_unwind(AssertUnwindSafe(|| decode(&input)));
        assert!(result.is_ok(), "the input was b\"{}\"", input.escape_ascii());
        round += 1;
    }
    println!("{round} inputs");
}

fn entry() -> Bytes {
    let commands: Vec<_> =
        COMMANDS.lines().map(|line| split_inline(line.as_bytes()).unwrap()).collect();
    Proposal {
        session: Some((7, 1)),
        value_bytes_max: 100,
        commands,
        ..Proposal::raise(features::LEVEL, 10)
    }
    .encode()
}

fn state() -> Vec<u8> {
    let mut machine = KvStateMachine::new(OPTIONS);
    let mut bytes = Vec::new();
    machine.apply(&entry()).unwrap();
    machine.view().write_snapshot(&mut bytes).unwrap();
    bytes
}

fn entries() -> Vec<Entry> {
    let members = Membership::of_voters([1, 2, 3]).encode();
    vec![
        Entry { index: 1, term: 1, kind: EntryKind::Members, data: members },
        Entry { index: 2, term: 1, kind: EntryKind::Command, data: "command".into() },
    ]
}

#[test]
fn redis_protocol() {
    let limits = Limits { key_bytes_max: 20, value_bytes_max: 40, request_bytes_max: 2000 };
    let request = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$2\r\nbc\r\n*1\r\n$6\r\nDBSIZE\r\n";
    let reply = b"*3\r\n%1\r\n+a\r\n_\r\n:12\r\n*1\r\n$1\r\nx\r\n";
    fuzz(1000, &[COMMANDS.as_bytes(), request, reply], |input| {
        let _ = Reply::decode(&mut Bytes::copy_from_slice(input));
        let parse = |piece_bytes| {
            let mut parser = RequestParser::new(limits);
            let mut requests = Vec::new();
            let _ = input.chunks(piece_bytes).try_for_each(|piece| {
                parser.feed(piece);
                std::iter::from_fn(|| parser.next_request().transpose())
                    .try_for_each(|request| request.map(|request| requests.push(request)))
            });
            requests
        };
        let requests = parse(usize::MAX);
        assert_eq!(requests, parse(3), "the pieces must not matter");
        let valid = requests.into_iter().filter_map(|request| match request {
            Request::Command(arguments)
                if Call::find(arguments.clone())
                    .is_ok_and(|call| call.check_limits(&limits).and(call.check()).is_ok()) =>
            {
                Some(arguments)
            }
            _ => None,
        });
        let proposal = Proposal {
            commands: valid.collect(),
            value_bytes_max: 40,
            ..Proposal::raise(features::LEVEL, 10)
        };
        KvStateMachine::new(OPTIONS).apply(&proposal.encode()).unwrap();
    });
}

#[test]
fn log_entries() {
    let next = entry();
    let batch = Proposal::decode(&next).unwrap().commands.into();
    let by_numbers = Proposal::tick(10).map(|_| &batch).encode_batch(Default::default());
    fuzz(1000, &[&next, &by_numbers, &Proposal::set_skew(5, 10).encode()], |input| {
        let mut machine = KvStateMachine::new(OPTIONS);
        let input = Bytes::copy_from_slice(input);
        machine.apply(&Proposal::raise(features::LEVEL, 1).encode()).unwrap();
        machine.expect([&input].into_iter());
        if let Ok(proposal) = Proposal::decode(&input) {
            assert!(input[0] == 2 || proposal.encode() == input);
            let _ = (machine.apply(&input), machine.apply(&next));
        }
    });
}

#[test]
fn scripts_on_two_replicas() {
    let mut machines = [OPTIONS; 2].map(KvStateMachine::new);
    fuzz(300, &[SCRIPT.as_bytes()], |input| {
        let limit = split_inline(b"CONFIG SET script-steps-max 200000").unwrap();
        let script = vec!["EVAL".into(), Bytes::copy_from_slice(input), "0".into()];
        let commands = vec![limit, script, vec!["GET".into(), "a".into()]];
        let proposal =
            Proposal { commands, value_bytes_max: 1000, ..Proposal::raise(features::LEVEL, 10) };
        let [first, second] = machines.each_mut().map(|machine| {
            let replies = machine.apply(&proposal.encode()).unwrap();
            (replies, Vec::from_iter(machine.take_changes()))
        });
        assert!(input != SCRIPT.as_bytes() || first.0[1] == Reply::OK, "{first:?}");
        assert_eq!(first, second);
    });
}

#[test]
fn state_with_a_right_checksum() {
    let state = state();
    let next = Proposal { session: Some((8, 1)), ..Proposal::decode(&entry()).unwrap() };
    let session_ahead = [&b"SQUALLKV\x02\0\0\0\0\0\0\x01"[..], &[7; 16], b"\x01\x7f\0"].concat();
    let last_revision = b"SQUALLKV\x02\0\0\0\0\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\0\0";
    fuzz(2000, &[&state[..state.len() - 4], &session_ahead, last_revision], |input| {
        let summed = [input, &crc32c::crc32c(input).to_le_bytes()].concat();
        if let Ok(mut machine) = KvStateMachine::read_snapshot(OPTIONS, &mut &summed[..]) {
            let _ = machine.apply(&next.encode());
            let mut written = Vec::new();
            machine.view().write_snapshot(&mut written).unwrap();
            KvStateMachine::read_snapshot(OPTIONS, &mut &written[..]).unwrap();
        }
    });
}

#[test]
fn frames_and_messages() {
    let bodies = [
        Body::Append { prev_index: 0, prev_term: 0, entries: entries(), commit: 1 },
        Body::Heartbeat { commit: 2, context: 1, quiesce_ticks: 3 },
        Body::TimeoutNow,
        Body::Vote { last_index: 2, last_term: 1, transfer: true },
    ];
    let messages = bodies
        .map(|body| wire::to_wire(Message { from: 2, to: 1, incarnation: 5, term: 1, body }))
        .into();
    let batch = proto::encode(&MessageBatch {
        messages,
        sender_address: "::1 1 2 3 a.b".into(),
        ..MessageBatch::default()
    });
    let frame = [&Header::new(Kind::OneWay, &batch).encode()[..], &batch].concat();
    fuzz(20_000, &[&batch, &frame], |input| {
        let mut reader = FrameReader::new(input, 1000);
        if let Ok(body) = reader.read_header().and_then(|header| reader.read_body(&header)) {
            assert_eq!(body, batch);
        }
        let _ = proto::decode::<ExecuteRequest>(Bytes::copy_from_slice(input));
        let Ok(batch) = proto::decode::<MessageBatch>(Bytes::copy_from_slice(input)) else {
            return;
        };
        MemberAddress::decode(2, &batch.sender_address);
        let (hard_state, snapshot, members) = Default::default();
        let mut core =
            Raft::new(Config::new(1), hard_state, snapshot, members, Vec::new()).unwrap();
        for message in batch.messages.into_iter().filter_map(wire::from_wire) {
            let _ = (core.step(message), core.tick(0), core.ready(0));
        }
    });
}

#[test]
fn log_files() {
    let options = WalOptions { zeroed_slice_bytes: 0, reserve_bytes: 0, ..WalOptions::default() };
    let dir = tempfile::tempdir().unwrap();
    let name = "00000000000000000001.wal";
    let (mut wal, _) = Wal::open(dir.path(), IDENTITY, options).unwrap();
    for entry in entries() {
        wal.append(Some(&HardState { term: 1, vote: None, commit: entry.index - 1 }), &[entry])
            .unwrap();
        wal.sync().unwrap();
    }
    let file = fs::read(dir.path().join(name)).unwrap();
    let (header, records) = file[..wal.size_bytes() as usize].split_at(4096);
    fuzz(200, &[records], |input| {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(name), [header, input].concat()).unwrap();
        let _ = squall_raft::wal::inspect::inspect(dir.path(), false, &mut |_, _| ());
        if let Ok((_, recovered)) = Wal::open_or_repair(dir.path(), IDENTITY, options) {
            assert!(entries().starts_with(&recovered.entries));
        }
    });
}

#[test]
fn snapshot_files_and_backups() {
    let dir = tempfile::tempdir().unwrap();
    let store =
        SnapshotStore::open(dir.path(), IDENTITY, SnapshotOptions { block_bytes: 64 }).unwrap();
    let mut out =
        store.create(SnapshotMeta { index: 2, term: 1 }, &Membership::of_voters([1])).unwrap();
    std::io::Write::write_all(&mut out, &state()).unwrap();
    let path = out.finish().unwrap();
    let file = fs::read(&path).unwrap();
    fuzz(500, &[&file], |input| {
        fs::write(&path, input).unwrap();
        assert_eq!(backup::verify(&path).is_ok(), input == file);
    });
}

#[test]
fn configuration() {
    let lines = b"password=\"a\\tb\" # c\nreads='lease'\ntimeout=5 #s\nadmin_hosts=a,b\n\
        node0ip=db.test\nnode0port=7\n";
    let toml =
        b"password = 'a'\nheartbeat_ms = 0x10\n[[node]]\nip = \"::1\"\nport = 7\nredis_port = 8\n";
    let nested = [&b"a="[..], &[b'['; 5000]].concat();
    fuzz(3000, &[lines, toml, &nested], |input| {
        for name in ["a.conf", "a.toml"] {
            assert!(
                ClusterConfig::check(Path::new(name), input)
                    .err()
                    .is_none_or(|error| error.to_string().starts_with(name))
            );
        }
    });
}

#[test]
fn admin_requests() {
    let request = b"GET /metrics?a=1 HTTP/1.1\r\nHost: [::1]:80\r\nAuthorization: Bearer a\r\n\
        Accept: text/plain;q=0.5,*/*\r\n\r\n";
    fuzz(20_000, &[request], |input| drop(http::read_request(input, |_| true)));
}
