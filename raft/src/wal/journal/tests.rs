//! Two logs and their journal, through crashes, failed calls and damage.

use std::fs;

use super::attachment::Journaling;
use super::replay::JournalSource;
use super::*;
use crate::core::types::{HardState, Term};
use crate::wal::Load;
use crate::wal::Recovered;
use crate::wal::crash_disk::{CrashDisk, EIO, ENOSPC, Rng};
use crate::wal::inspect::{Verdict, inspect, read_only};

const IDENTITY: Identity = Identity { cluster_id: [7; 16], node_id: 1 };
const OPTIONS: WalOptions = WalOptions {
    segment_bytes: 20_000,
    zeroed_slice_bytes: 4096,
    spare_segments_max: 1,
    reserve_bytes: 0,
};
const DIRS: [&str; 3] = ["group-1/wal", "group-2/wal", DIR_NAME];
const JOURNAL: usize = 2;
const VOTED: HardState = HardState { term: 1, vote: Some(2), commit: 0 };

/// The files of a node. Each directory has a disk of its own.
struct Node {
    dir: tempfile::TempDir,
    disks: [Arc<CrashDisk>; 3],
}

struct Running {
    journal: Arc<Journal>,
    logs: [Wal; 2],
    found: [Recovered; 2],
}

impl Node {
    fn new() -> Node {
        let node = Node { dir: tempfile::tempdir().unwrap(), disks: Default::default() };
        (0..DIRS.len()).for_each(|at| fs::create_dir_all(node.path(at)).unwrap());
        node
    }

    fn path(&self, at: usize) -> PathBuf {
        self.dir.path().join(DIRS[at])
    }

    fn start(&self, repairs: Repairs) -> Result<Running> {
        let disk = self.disks[JOURNAL].clone();
        let journal = Arc::new(Journal { disk, ..Journal::new(self.dir.path(), IDENTITY, 8192) });
        let open = |at: usize| {
            let (disk, source) = (self.disks[at].clone(), JournalSource::Open(&journal));
            Wal::open_from(disk, &self.path(at), IDENTITY, OPTIONS, repairs, source, Load::All)
        };
        let (first, second) = (open(0)?, open(1)?);
        let journaling = || Some(Journaling::new(journal.clone()));
        let logs = [first.0, second.0].map(|log| Wal { journaling: journaling(), ..log });
        journal.enable();
        Ok(Running { journal, logs, found: [first.1, second.1] })
    }

    fn after_power_loss(&self, rng: &mut Rng) -> Node {
        let mut next = Node::new();
        for (at, disk) in self.disks.iter().enumerate() {
            disk.lose_power(rng, &next.path(at));
            next.disks[at] = Arc::new(disk.after_the_loss(&next.path(at)));
        }
        next
    }

    /// Each log has entries 1 and 2 in its own files, and 3 to 6 in the journal.
    fn with_journaled_entries() -> (Node, Running) {
        let node = Node::new();
        let mut running = node.start(Repairs::None).unwrap();
        for log in &mut running.logs {
            log.append(Some(&VOTED), &[entry(1, 1), entry(2, 1)]).unwrap();
            log.sync_in_company().unwrap();
        }
        let own_calls = node.disks[0].calls();
        for index in 3..=6 {
            for log in &mut running.logs {
                let hard_state = HardState { commit: index - 1, ..VOTED };
                log.append(Some(&hard_state), &[entry(index, 1)]).unwrap();
                log.sync_in_company().unwrap();
            }
        }
        assert_eq!((node.disks[0].calls(), running.journal.write_count()), (own_calls, 8));
        (node, running)
    }

    /// Flips a bit in each copy of this entry in the first segment of a directory.
    fn damage(&self, at: usize, index: Index) {
        let path = self.path(at).join(format!("{:020}.wal", 1));
        let (mut bytes, data) = (fs::read(&path).unwrap(), entry(index, 1).data);
        while let Some(start) = bytes.windows(data.len()).position(|window| window == data) {
            bytes[start] ^= 1;
        }
        fs::write(path, bytes).unwrap();
    }
}

impl Wal {
    /// Syncs as if another log were busy and no time had passed, however slow the host is.
    fn sync_in_company(&mut self) -> Result<()> {
        let later = Instant::now() + Duration::from_secs(3600);
        let journaling = self.journaling.as_mut().unwrap();
        journaling.journal.state().lone_syncs_left = LONE_SYNCS_MAX;
        journaling.on_disk.iter_mut().for_each(|(_, due)| *due = later);
        self.sync()
    }
}

fn entry(index: Index, term: Term) -> Entry {
    let data = format!("{:.<200}", format!("entry {index} of term {term}")).into();
    Entry { index, term, kind: EntryKind::Command, data }
}

fn entries(last: Index) -> Vec<Entry> {
    (1..=last).map(|index| entry(index, 1)).collect()
}

#[test]
fn start_and_tools_find_the_entries_that_only_the_journal_has() {
    let (node, _) = Node::with_journaled_entries();
    assert_eq!(read_only(&node.path(0), Load::All).unwrap().recovered.entries, entries(6));
    let inspection = inspect(&node.path(0), false, &mut |_, _| ()).unwrap();
    assert_eq!(inspection.segments[0].entries, Some((1, 2)));
    assert_eq!(inspection.state.unwrap().last_index, 6);
    // The first start copies them, so the second needs no journal.
    for _ in 0..2 {
        for found in node.start(Repairs::None).unwrap().found {
            assert_eq!((found.entries, found.hard_state.commit), (entries(6), 5));
        }
        let _ = fs::remove_dir_all(node.path(JOURNAL));
    }
}

#[test]
fn log_that_is_idle_or_closed_needs_no_journal() {
    let (node, Running { logs: [mut idle, mut closed], .. }) = Node::with_journaled_entries();
    idle.journaling.as_mut().unwrap().on_disk.as_mut().unwrap().1 = Instant::now();
    idle.sync().unwrap();
    closed.flush().unwrap();
    assert_eq!([idle, closed].map(|log| log.flush_due()), [None; 2]);
    fs::remove_dir_all(node.path(JOURNAL)).unwrap();
    assert!(node.start(Repairs::None).unwrap().found.iter().all(|it| it.entries == entries(6)));
}

#[test]
fn votes_replaced_entries_and_large_appends_bypass_the_journal() {
    let large = Entry { data: vec![1; 64 << 10].into(), ..entry(7, 1) };
    let voted_again = HardState { term: 2, ..VOTED };
    for (hard_state, new) in [(voted_again, entry(7, 1)), (VOTED, entry(5, 2)), (VOTED, large)] {
        let (node, mut running) = Node::with_journaled_entries();
        running.logs[0].append(Some(&hard_state), std::slice::from_ref(&new)).unwrap();
        running.logs[0].sync_in_company().unwrap();
        assert_eq!(running.journal.write_count(), 8);
        drop(running);
        let [found, _] = node.start(Repairs::None).unwrap().found;
        assert_eq!((found.hard_state, found.entries.last()), (hard_state, Some(&new)));
    }
}

#[test]
fn logs_that_sync_in_turn_create_no_journal() {
    let node = Node::new();
    let mut logs = node.start(Repairs::None).unwrap().logs;
    for entry in entries(5) {
        for log in &mut logs {
            log.append(None, std::slice::from_ref(&entry)).unwrap();
            log.sync().unwrap();
        }
    }
    assert_eq!(node.disks[JOURNAL].calls(), 0);
}

#[test]
fn logs_that_wait_together_share_one_write() {
    let (_node, Running { journal, mut logs, .. }) = Node::with_journaled_entries();
    std::thread::scope(|scope| {
        let _previous_write = journal.files.lock();
        for log in &mut logs {
            log.append(None, &[entry(7, 1)]).unwrap();
            scope.spawn(|| log.sync_in_company().unwrap());
        }
        while journal.state().batch.len() < 2 {
            std::thread::yield_now();
        }
    });
    assert_eq!(journal.write_count(), 9);
}

#[test]
fn damage_before_the_last_write_gives_an_exact_vote_floor() {
    // In the journal, and in the log's own segment.
    for (at, damaged, kept) in [(JOURNAL, 4, 2), (0, 1, 0)] {
        let (node, _) = Node::with_journaled_entries();
        node.damage(at, damaged);
        assert!(node.start(Repairs::None).is_err_and(|error| error.is_damage()));
        assert!(at != JOURNAL || node.start(Repairs::WithPeers).is_err());
        for _ in 0..2 {
            assert!(read_only(&node.path(0), Load::All).unwrap().damage.is_some());
            let [found, _] = node.start(Repairs::WithQuorumOfPeers).unwrap().found;
            assert_eq!(found.entries, entries(kept));
            assert_eq!(found.hard_state, HardState { commit: kept, ..VOTED });
            // A damaged record of the log itself has only a bound.
            let SnapshotMeta { index, term } = found.vote_floor;
            assert!(term == 1 && (index == 6 || (at != JOURNAL && index > 6)), "{index}");
        }
    }
}

#[test]
fn journal_without_its_end_needs_a_quorum_of_the_peers() {
    let harms: [fn(&Node); 4] = [
        |node| node.damage(JOURNAL, 6),
        |node| fs::remove_file(node.path(JOURNAL).join(format!("{:020}.wal", 1))).unwrap(),
        |node| {
            let segment = node.path(JOURNAL).join(format!("{:020}.wal", 1));
            fs::File::options().write(true).open(segment).unwrap().set_len(4096).unwrap();
        },
        |node| {
            let (other, _) = Node::with_journaled_entries();
            fs::remove_dir_all(node.path(JOURNAL)).unwrap();
            fs::rename(other.path(JOURNAL), node.path(JOURNAL)).unwrap();
        },
    ];
    for harm in harms {
        let (node, _) = Node::with_journaled_entries();
        harm(&node);
        let calls = node.disks[0].calls();
        let refusal = node.start(Repairs::WithPeers).err();
        assert!(matches!(refusal, Some(WalError::JournalLost { index: 3, .. })), "{refusal:?}");
        assert_eq!(node.disks[0].calls(), calls);
        let verdict = inspect(&node.path(0), false, &mut |_, _| ()).unwrap().verdict;
        assert!(matches!(verdict, Verdict::Mendable { .. }), "{verdict:?}");
        for found in node.start(Repairs::WithQuorumOfPeers).unwrap().found {
            assert_eq!((found.entries, found.hard_state.term), (entries(2), 2));
            assert_eq!(found.vote_floor, SnapshotMeta { index: 1, term: 2 });
        }
    }
}

#[test]
fn missing_last_segment_and_missing_directory_are_noticed() {
    let (node, mut running) = Node::with_journaled_entries();
    for index in 7..=12 {
        running.logs[0].append(None, &[entry(index, 1)]).unwrap();
        running.logs[0].sync_in_company().unwrap();
    }
    drop(running);
    fs::remove_file(node.path(JOURNAL).join(format!("{:020}.wal", 2))).unwrap();
    assert!(matches!(node.start(Repairs::None), Err(WalError::JournalLost { .. })));
    fs::remove_dir_all(node.path(JOURNAL)).unwrap();
    assert!(matches!(node.start(Repairs::WithQuorumOfPeers), Err(WalError::JournalMissing { .. })));
}

#[test]
fn damaged_log_is_not_repaired_while_its_journal_is_missing() {
    let (node, _) = Node::with_journaled_entries();
    node.damage(0, 1);
    fs::remove_dir_all(node.path(JOURNAL)).unwrap();
    let calls = node.disks[0].calls();
    assert!(matches!(node.start(Repairs::WithQuorumOfPeers), Err(WalError::JournalMissing { .. })));
    assert_eq!(node.disks[0].calls(), calls);
}

#[test]
fn idle_journal_keeps_its_files_only_for_an_attached_log() {
    let (node, Running { journal, mut logs, .. }) = Node::with_journaled_entries();
    journal.state().last_attachment = Some(Instant::now() - IDLE_AFTER);
    for log in &mut logs {
        assert_ne!(file_names(&node.path(JOURNAL)).unwrap(), [LOCK_NAME]);
        log.flush().unwrap();
        journal.close_if_idle();
    }
    assert_eq!(file_names(&node.path(JOURNAL)).unwrap(), [LOCK_NAME]);
    assert!(journal.attach().is_some());
}

#[test]
fn stuck_log_neither_stops_the_other_nor_lets_the_journal_grow() {
    let (node, mut running) = Node::with_journaled_entries();
    for index in 7..=200 {
        running.logs[1].append(None, &[entry(index, 1)]).unwrap();
        running.logs[1].sync_in_company().unwrap();
    }
    assert_eq!(running.journal.files.lock().log.as_ref().unwrap().segments(), SEGMENTS_MAX + 1);
    drop(running);
    let found = node.start(Repairs::None).unwrap().found;
    assert_eq!(found.map(|it| it.entries), [entries(6), entries(200)]);
}

#[test]
fn space_returns_when_the_last_log_has_detached() {
    let (node, mut running) = Node::with_journaled_entries();
    running.logs[0].release_space().unwrap();
    for log in &mut running.logs {
        assert_ne!(file_names(&node.path(JOURNAL)).unwrap(), [LOCK_NAME]);
        log.flush().unwrap();
    }
    assert_eq!(file_names(&node.path(JOURNAL)).unwrap(), [LOCK_NAME]);
}

/// Appends and syncs at random. `possible` has each log's synced entries, and those in doubt.
fn work(running: &mut Running, possible: &mut [Vec<Vec<Entry>>; 2], rng: &mut Rng) -> Result<()> {
    for _ in 0..30 {
        let at = rng.below(2) as usize;
        let (log, mut all) = (&mut running.logs[at], possible[at][0].clone());
        if rng.percent(10) {
            all.truncate(all.len().saturating_sub(3));
        }
        let new = entry(all.len() as u64 + 1, rng.below(1000));
        all.push(new.clone());
        possible[at].push(all);
        log.append(None, &[new])?;
        if rng.percent(10) { log.flush() } else { log.sync_in_company() }?;
        possible[at].remove(0);
    }
    Ok(())
}

/// One call of one disk fails, also during a start. Returns false if there were fewer calls.
fn survives_failure(disk: usize, call: usize) -> bool {
    let (mut steps, mut crashes) = (Rng::new(1), Rng::new(call as u64));
    let (mut node, mut possible) = (Node::new(), [vec![Vec::new()], vec![Vec::new()]]);
    node.disks[disk].fail_call(call, if crashes.percent(70) { EIO } else { ENOSPC });
    for _ in 0..4 {
        node.disks[disk].keep_unsynced(crashes.percent(70));
        let outcome = node.start(Repairs::None).and_then(|mut running| {
            for (possible, found) in possible.iter_mut().zip(&running.found) {
                assert!(possible.contains(&found.entries), "disk {disk}, call {call}");
                *possible = vec![found.entries.clone()];
            }
            work(&mut running, &mut possible, &mut steps)
        });
        if let Err(error) = outcome {
            assert!(disk != JOURNAL && !error.is_damage(), "disk {disk}, call {call}: {error}");
        }
        if crashes.percent(70) {
            node = node.after_power_loss(&mut crashes);
        }
    }
    node.disks[disk].calls() >= call
}

#[test]
fn synced_entries_survive_failed_calls_and_crashes() {
    for call in (1..70).step_by(5) {
        assert!(survives_failure(0, call) && survives_failure(JOURNAL, call));
    }
}

#[test]
#[ignore = "long: `make test-long`"]
fn synced_entries_survive_a_failure_and_a_crash_at_every_call() {
    for disk in [0, JOURNAL] {
        assert!((1..).take_while(|call| survives_failure(disk, *call)).count() > 70);
    }
}
