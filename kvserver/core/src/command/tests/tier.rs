//! Commands on a store whose values leave memory.

use std::io;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use squall_api::features::LEVEL;
use squall_resp::Reply;

use super::{Client, OPTIONS, show, words};
use crate::command::Batch;
use crate::state_machine::{KvStateMachine, MachineView, Proposal};
use crate::store::export::Content;
use crate::store::{ColdRule, ColdSource, Unreadable};

/// A snapshot file.
#[derive(Default)]
pub(super) struct Disk {
    bytes: Mutex<Vec<u8>>,
    reads: AtomicUsize,
}

impl ColdSource for Disk {
    fn read_value(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.reads.fetch_add(1, Relaxed);
        let rest = &self.bytes.lock().unwrap()[offset as usize..];
        Ok(rest[..length.min(rest.len())].to_vec())
    }
}

impl Disk {
    pub(super) fn bytes(&self) -> Vec<u8> {
        self.bytes.lock().unwrap().clone()
    }

    fn take_reads(&self) -> usize {
        self.reads.swap(0, Relaxed)
    }

    fn damage(&self, value: &str) {
        let mut bytes = self.bytes.lock().unwrap();
        let at = memchr::memmem::find(&bytes, value.as_bytes()).unwrap();
        bytes[at] ^= 1;
    }
}

impl Client {
    /// Creates a client of a store in which every value can be cold.
    pub(super) fn with_tier() -> Self {
        let machine = KvStateMachine::with_tier(OPTIONS, ColdRule::within(1));
        let mut client = Self { machine, ..Self::new() };
        client.index = 0;
        client.apply(&Proposal::raise(LEVEL, 0).encode());
        client
    }

    /// Takes a snapshot, and keeps at most `warm_bytes_max` in memory.
    pub(super) fn save(&mut self, warm_bytes_max: u64) -> Arc<Disk> {
        self.adopt(self.machine.view(), warm_bytes_max)
    }

    fn adopt(&mut self, view: MachineView, warm_bytes_max: u64) -> Arc<Disk> {
        let mut bytes = Vec::new();
        let manifest = view.write_with_manifest(&mut bytes).unwrap();
        let disk = Arc::new(Disk { bytes: bytes.into(), ..Disk::default() });
        self.machine.adopt_snapshot(manifest, disk.clone());
        self.tidy(warm_bytes_max);
        disk
    }

    fn tidy(&mut self, warm_bytes_max: u64) {
        while self.machine.tidy(warm_bytes_max) {}
    }

    pub(super) fn snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.machine.view().write_snapshot(&mut bytes).unwrap();
        bytes
    }

    fn show(&mut self, line: &str) -> String {
        show(&self.run(line))
    }
}

/// Returns a store with a tier and one without, which have large values of every type.
fn filled() -> [Client; 2] {
    [Client::with_tier(), Client::new()].map(|mut client| {
        for number in 0..200 {
            for write in ["APPEND string", "RPUSH list", "SADD set", "ZADD zset 1", "HSET hash f"] {
                client.run(&format!("{write} element-{number}"));
            }
            client.run(&format!("HSET hash field-{number} value"));
            client.run(&format!("XADD stream * field {number}"));
            client.run(&format!("ARSET array {number} element-{number}"));
        }
        client.run("XGROUP CREATE stream group 0");
        client.run("XREADGROUP GROUP group consumer COUNT 3 STREAMS stream >");
        client
    })
}

const KEYS: [&str; 7] = ["string", "list", "set", "zset", "hash", "stream", "array"];

#[test]
fn restart_leaves_values_of_every_type_on_disk() {
    let [mut tiered, mut plain] = filled();
    let disk = tiered.save(0);
    let (rule, content) = (ColdRule::WORTHWHILE, &mut &disk.bytes()[..]);
    tiered.machine = KvStateMachine::read_cold_snapshot(OPTIONS, content, rule, disk).unwrap();
    assert_eq!(tiered.machine.store().tier_sizes().cold_bytes, plain.machine.store().bytes());
    assert_eq!(tiered.snapshot(), plain.snapshot());
    let rdb = |client: &Client| {
        let (view, mut out) = (client.machine.export_view(), Vec::new());
        view.write_rdb(Content::Everything, squall_rdb::Format::Redis74, &mut out).unwrap();
        out
    };
    assert_eq!(rdb(&tiered), rdb(&plain));
    for key in KEYS {
        for read in ["MEMORY USAGE", "DUMP"].map(|read| format!("{read} {key}")) {
            assert_eq!(tiered.run(&read), plain.run(&read), "{read}");
        }
    }
}

#[test]
fn commands_about_keys_read_no_value() {
    let [mut tiered, mut plain] = filled();
    let disk = tiered.save(0);
    let lines = KEYS.iter().flat_map(|key| {
        ["EXISTS _", "TYPE _", "EXPIRE _ 100", "TTL _", "MEMORY USAGE _", "PERSIST _", "SCAN 0"]
            .map(|line| line.replace('_', key))
    });
    for line in lines.chain(["SET string new", "DEL list", "MSET set 1"].map(String::from)) {
        assert_eq!(tiered.run(&line), plain.run(&line), "{line}");
        assert_eq!(tiered.machine.store().bytes(), plain.machine.store().bytes(), "{line}");
    }
    assert_eq!(disk.take_reads(), 0);
    assert_eq!(tiered.snapshot(), plain.snapshot());
}

#[test]
fn write_that_changes_nothing_needs_no_snapshot() {
    let [mut tiered, _] = filled();
    tiered.save(0);
    for line in ["SADD set element-1", "ZREM zset absent", "LREM list 1 absent"] {
        assert_eq!(tiered.show(line), "0");
    }
    assert_eq!(tiered.machine.store().tier_sizes().unsaved_bytes, 0);
}

#[test]
fn changes_during_a_snapshot_stay_in_memory_and_the_old_file_closes() {
    let [mut tiered, mut plain] = filled();
    let old = tiered.save(0);
    tiered.run("RPUSH list early");
    plain.run("RPUSH list early");
    let view = tiered.machine.view();
    for line in ["RPUSH list late", "APPEND string late", "EXPIRE set 100", "SWAPDB 0 3"] {
        assert_eq!(tiered.run(line), plain.run(line));
    }
    let _new = tiered.adopt(view, 0);
    assert_eq!(Arc::strong_count(&old), 1);
    assert!(tiered.machine.store().tier_sizes().unsaved_bytes > 0);
    assert_eq!(tiered.snapshot(), plain.snapshot());
}

#[test]
fn script_that_is_undone_leaves_values_that_can_go_cold() {
    let [mut tiered, mut plain] = filled();
    let script = "redis.call('rpush', 'list', 1) redis.call('strlen', 'string') \
                  redis.call('expire', 'string', 9) redis.call('append', 'string', 1) \
                  redis.call('hlen', 'hash') redis.call('flushall') while true do end";
    for warm_bytes_max in [0, u64::MAX] {
        tiered.save(warm_bytes_max);
        for line in ["CONFIG SET script-steps-max 1000000", &format!("EVAL \"{script}\" 0")] {
            assert_eq!(tiered.run(line), plain.run(line));
        }
        assert_eq!(plain.show("LLEN list"), "200");
        assert_eq!(tiered.snapshot(), plain.snapshot());
        tiered.tidy(0);
        assert_eq!(tiered.machine.store().tier_sizes().warm_bytes, 0);
    }
}

#[test]
fn damaged_value_fails_what_needs_it_and_nothing_else() {
    let mut client = Client::with_tier();
    client.run("MSET a intact b precious");
    client.run("RPUSH names b");
    client.save(0).damage("precious");
    let needing =
        ["GET b", "APPEND b x", "RANGE - +", "SORT names BY nosort GET *", "DEBUG DIGEST"];
    for line in needing {
        assert_eq!(client.show(line), format!("-ERR {Unreadable}"), "{line}");
        assert!(client.machine.view().write_snapshot(&mut Vec::new()).is_err());
        assert_eq!(client.machine.store().take_tier_failure(), Err(Unreadable));
    }
    assert!(client.machine.view().write_snapshot(&mut Vec::new()).is_err());
    assert_eq!(client.show("GET a"), "\"intact\"");
    client.run("SET b new");
    client.save(0);
    assert_eq!(client.show("GET b"), "\"new\"");
}

#[test]
fn fetched_values_spare_the_store_the_disk() {
    let [mut tiered, _] = filled();
    let disk = tiered.save(0);
    for (line, count) in [("SINTER set missing set", 1), ("RANGE - +", 1), ("SET string x GET", 1)]
    {
        let values = tiered.machine.cold_values_of_read(&Batch::from(vec![words(line)]));
        let fetched = Vec::from_iter(values.iter().map(|value| value.fetch().unwrap()));
        values.iter().for_each(|value| drop(value.fetch()));
        assert_eq!((fetched.len(), disk.take_reads()), (count, count), "{line}");
        assert!(!matches!(tiered.run(line), Reply::Error(_)));
        assert_eq!(disk.take_reads(), 0, "{line}");
    }
}

#[test]
fn scan_does_not_displace_the_hot_set() {
    let mut client = Client::with_tier();
    client.run("DEBUG POPULATE 5000 key 1000");
    let disk = client.save(0);
    let warm_bytes_max = client.machine.store().bytes() / 10;
    let mut read = |keys: std::ops::Range<usize>, commands: &[&str]| {
        for key in keys {
            commands.iter().for_each(|name| drop(client.run(&format!("{name} key:{key}"))));
            client.tidy(warm_bytes_max);
        }
        assert!(client.machine.store().tier_sizes().warm_bytes <= warm_bytes_max);
        disk.take_reads()
    };
    assert_eq!([(); 3].map(|()| read(0..400, &["GET"])), [400, 0, 0]);
    read(400..5000, &["STRLEN", "GET"]);
    read(400..5000, &["GET"]);
    assert_eq!(read(0..400, &["GET"]), 0);
    // Another hot set takes its place, also if it is read in a cycle.
    let misses = [(); 20].map(|()| read(1000..1400, &["GET"]));
    assert!(misses[19] < 40, "{misses:?}");
}

#[test]
fn pass_over_cold_values_reads_them_together() {
    let mut client = Client::with_tier();
    client.run("DEBUG POPULATE 5000 key 1000");
    let disk = client.save(0);
    assert_eq!(client.snapshot(), disk.bytes());
    assert!(disk.take_reads() < 20);
}
