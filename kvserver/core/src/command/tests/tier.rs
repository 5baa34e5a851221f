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
use crate::store::{ColdRule, ColdSource, LostValue, SpillBatch, Unreadable};

/// A snapshot or a spill.
#[derive(Default)]
pub(super) struct Disk {
    bytes: Mutex<Vec<u8>>,
    reads: AtomicUsize,
    /// What a peer sends for any damaged value.
    of_peer: Mutex<Option<Vec<u8>>>,
}

impl ColdSource for Disk {
    fn read_value(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.reads.fetch_add(1, Relaxed);
        let rest = &self.bytes.lock().unwrap()[offset as usize..];
        Ok(rest[..length.min(rest.len())].to_vec())
    }

    fn recover(&self, _: &LostValue<'_>) -> Option<Vec<u8>> {
        self.of_peer.lock().unwrap().clone()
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

    fn oldest(&self, bytes: u64) -> SpillBatch {
        self.machine.store().spill_batch(bytes, |_| true).unwrap()
    }

    /// Writes a batch to a file of its own, and keeps no saved value in memory.
    fn spill(&mut self, batch: SpillBatch) -> Arc<Disk> {
        let mut bytes = vec![0; 9];
        let manifest = batch.write(&mut bytes, 9).unwrap();
        let disk = Arc::new(Disk { bytes: bytes.into(), ..Disk::default() });
        let file = self.machine.store().cold_file(disk.clone());
        self.machine.store_mut().adopt_spill(manifest, file);
        self.tidy(0);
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
            client.run(&format!("JSON.MERGE document $ '{{\"member-{number}\":[{number}]}}'"));
            client.run(&format!("BF.ADD filter element-{number}"));
        }
        client.run("XGROUP CREATE stream group 0");
        client.run("XREADGROUP GROUP group consumer COUNT 3 STREAMS stream >");
        client
    })
}

const KEYS: [&str; 9] =
    ["string", "list", "set", "zset", "hash", "stream", "array", "document", "filter"];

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
    for line in [
        "SADD set element-1",
        "ZREM zset absent",
        "LREM list 1 absent",
        "JSON.DEL document absent",
        "BF.ADD filter element-1",
    ] {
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

#[test]
fn spill_takes_the_value_that_was_written_longest_ago() {
    let mut client = Client::with_tier();
    for line in
        ["SET busy 1", "SET old first", "SWAPDB 0 1", "SET new second", "SWAPDB 0 1", "INCR busy"]
    {
        client.run(line);
    }
    for expected in ["first", "second", "2"] {
        assert_eq!(client.spill(client.oldest(1)).bytes()[9..], *expected.as_bytes());
    }
    assert!(client.machine.store().spill_batch(1, |_| true).is_none());
}

#[test]
fn changes_during_spills_and_snapshots_stay_and_a_snapshot_frees_the_earlier_spill() {
    let [mut tiered, mut plain] = filled();
    let mut change = |tiered: &mut Client, word: &str| {
        // A stream's consumers change without a new version of its key.
        for write in [
            "RPUSH list _",
            "APPEND string _",
            "XREADGROUP GROUP group _ STREAMS stream 0",
            "XREADGROUP GROUP group consumer STREAMS stream 0",
        ] {
            let line = write.replace('_', word);
            assert_eq!(tiered.run(&line), plain.run(&line));
        }
    };
    let batch = tiered.oldest(u64::MAX);
    change(&mut tiered, "early");
    let earlier = tiered.spill(batch);
    let view = tiered.machine.view();
    change(&mut tiered, "late");
    let later = tiered.spill(tiered.oldest(u64::MAX));
    tiered.adopt(view, 0);
    assert_eq!([earlier, later].map(|file| Arc::strong_count(&file)), [1, 2]);
    assert_eq!(tiered.machine.store().tier_sizes().cold_bytes, plain.machine.store().bytes());
    assert_eq!(tiered.snapshot(), plain.snapshot());
}

#[test]
fn pass_reads_together_although_its_values_alternate_between_files() {
    let mut client = Client::with_tier();
    client.run("DEBUG POPULATE 3000 key 1000");
    let files = [(); 3].map(|()| client.spill(client.oldest(1 << 20)));
    client.snapshot();
    assert!(files.iter().all(|file| file.take_reads() <= 4));
}

#[test]
fn checksum_is_that_of_the_snapshot_and_reads_no_cold_value() {
    let [mut tiered, plain] = filled();
    let (disk, snapshot) = (tiered.save(0), plain.snapshot());
    let expected = (u32::from_le_bytes(*snapshot.last_chunk().unwrap()), snapshot.len() as u64);
    for client in [tiered, plain] {
        assert_eq!(client.machine.view().checksum(&mut |_| ()).unwrap(), expected);
    }
    assert_eq!(disk.take_reads(), 0);
}

#[test]
fn only_the_same_value_from_a_peer_replaces_a_damaged_one() {
    let mut client = Client::with_tier();
    client.run("SET key precious");
    let disk = client.save(0);
    disk.damage("precious");
    for (sent, reply) in
        [("previous", &*format!("-ERR {Unreadable}")), ("precious", "\"precious\"")]
    {
        *disk.of_peer.lock().unwrap() = Some(sent.into());
        assert_eq!(client.show("GET key"), reply);
    }
}
