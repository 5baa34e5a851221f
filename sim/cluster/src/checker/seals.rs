//! Checks at the end of a run that the children of each seal together equal their parent, and that
//! no partition has had a key outside its scope.
//!
//! No replica shows its state just before the seal, so this replays the parent's log.

use super::Checker;
use super::groups::is_seal;
use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use squall_api::partitions::Scope;
use squall_kvserver_core::command::{Batch, Call, Random};
use squall_kvserver_core::state_machine::{
    Entry as Request, KvStateMachine, LogPosition, MachineOptions, Proposal,
};
use squall_kvserver_core::store::hash::key_slot;
use std::collections::BTreeMap;
use std::thread;

/// Enough for scripts.
const STACK_BYTES: usize = 16 << 20;

/// A description of each record, by database and key.
type Records = BTreeMap<(u8, Bytes), String>;

impl Checker {
    /// Returns the violations of this group's seal, and of those of its descendants.
    pub fn check_seals(&self, options: MachineOptions) -> Vec<String> {
        if self.children().is_empty() {
            return Vec::new();
        }
        let check = |group: &Checker| {
            let result = group.check_scope(options).and_then(|()| group.check_seal(options));
            Some(format!("group {}: {:#}", group.partition().group, result.err()?))
        };
        let groups = self.descendants();
        let check_all = || groups.iter().map(|group| &**group).chain([self]).filter_map(check);
        thread::scope(|scope| {
            let builder = thread::Builder::new().stack_size(STACK_BYTES);
            let thread = builder.spawn_scoped(scope, || check_all().collect());
            let joined = thread.expect("a simulated host has threads").join();
            joined.unwrap_or_else(|_| vec!["the replay of a group has panicked".into()])
        })
    }

    fn check_scope(&self, options: MachineOptions) -> Result<()> {
        let (scope, states) = (self.partition().scope, self.seen().states.clone());
        for (index, (_, state)) in states.iter().filter(|_| scope != Scope::EVERYTHING) {
            let machine = KvStateMachine::read_snapshot(options, &mut &state[..])
                .with_context(|| format!("the state after entry {index} is unreadable"))?;
            for (database, key) in records(&machine).into_keys() {
                let is_own = scope.has(database, key_slot(&key) as u16);
                ensure!(is_own, "after entry {index} it has {key:?} of database {database}");
            }
        }
        Ok(())
    }

    fn check_seal(&self, options: MachineOptions) -> Result<()> {
        let children = self.children();
        if children.is_empty() {
            return Ok(());
        }
        let (mut parent, seal, position) = self.replay_until_seal(options)?;
        let (mut wanted, expected) = (records(&parent), heritage(&parent));
        let had = sessions_at_seal(&mut parent, &seal, position)?;
        for child in children {
            let (group, machine) = (child.partition().group, child.first_state(options)?);
            let found = heritage(&machine);
            ensure!(found == expected, "child {group} starts with {found}, not {expected}");
            let has = machine.stored_stats().sessions;
            ensure!(has == had, "child {group} starts with {has} of {had} sessions");
            for (key, found) in records(&machine) {
                let expected = wanted.remove(&key);
                ensure!(
                    expected.as_ref() == Some(&found),
                    "child {group} starts with {key:?} as {found}, not {expected:?}"
                );
            }
        }
        wanted.keys().next().map_or(Ok(()), |key| bail!("no child has {key:?}"))
    }

    fn first_state(&self, options: MachineOptions) -> Result<KvStateMachine> {
        let Some(birth) = self.seen().birth else { return Ok(KvStateMachine::new(options)) };
        let (group, state) = (birth.partition.group, self.seen().states.get(&birth.index).cloned());
        let (_, state) = state.with_context(|| format!("no node has started child {group}"))?;
        KvStateMachine::read_snapshot(options, &mut &state[..])
            .with_context(|| format!("the first state of child {group} is unreadable"))
    }

    /// Returns the state before the seal, and the seal.
    fn replay_until_seal(
        &self,
        options: MachineOptions,
    ) -> Result<(KvStateMachine, Request, LogPosition)> {
        let (mut machine, commands) = (self.first_state(options)?, self.seen().commands.clone());
        // Locks have stopped any earlier seal.
        let seal_index = commands.last().map(|entry| entry.index);
        for entry in commands {
            let position = LogPosition { index: entry.index, term: entry.term };
            for request in Request::decode_all(&entry.data)? {
                if Some(entry.index) == seal_index && request.batch().calls.iter().any(is_seal) {
                    // Like any entry, the seal first raises the level and removes expired keys.
                    let Proposal { level, now_ms, .. } = request.proposal;
                    let tick = Proposal { level, ..Proposal::tick(now_ms) };
                    let tick = Request::decode(&tick.encode())?;
                    machine.apply_entry(&tick, position, None)?;
                    return Ok((machine, request, position));
                }
                // Every replica skips a request that its session rejects.
                drop(machine.apply_entry(&request, position, None));
                drop(machine.take_notifications());
                machine.flush_changes(|_| ());
            }
        }
        bail!("its log has no seal")
    }
}

/// Counts the sessions that each child must get. The seal may change them only by its replies to
/// the waits that it ends: each can create a session again, and evict others.
fn sessions_at_seal(
    parent: &mut KvStateMachine,
    seal: &Request,
    position: LogPosition,
) -> Result<u64> {
    let before = parent.stored_stats().sessions;
    drop(parent.take_notifications());
    parent.apply_entry(seal, position, None)?;
    let has_ended_waits = !parent.take_notifications().wakeups.is_empty();
    Ok(if has_ended_waits { parent.stored_stats().sessions } else { before })
}

/// Describes what each child inherits whole.
fn heritage(machine: &KvStateMachine) -> String {
    let (stats, revision) = (machine.stored_stats(), machine.revision());
    let shared = machine.store().encode_shared();
    format!("revision {revision}, log time {}, shared state {shared:02x?}", stats.log_time_ms)
}

fn records(machine: &KvStateMachine) -> Records {
    let mut records = Records::new();
    for (database, stored) in (0..).zip(machine.store().used_databases()) {
        for record in stored.records_from(0) {
            let key = Bytes::copy_from_slice(record.key());
            let calls = vec![Call::of("dump", std::slice::from_ref(&key))];
            let batch = Batch { database, calls, ..Batch::default() };
            let value = machine.query_batch(0, &batch, &mut Random(0)).replies;
            let (version, expiry) = (record.version(), record.expires_at_ms());
            records.insert((database, key), format!("version {version}, {expiry:?}, {value:?}"));
        }
    }
    records
}

#[cfg(test)]
mod tests {
    use super::super::groups::tests::{entry, seal};
    use super::*;
    use squall_raft::core::types::Entry;
    use squall_raft::group::Observer;

    fn set(index: u64, key: &'static str, value: &'static str) -> Entry {
        entry(index, Call::of("set", &[key.into(), value.into()]))
    }

    /// The parent's log sets `a` to 1. The children come from a replica that has applied `wrong`
    /// instead, and start as the groups in `order`.
    fn violations(wrong: Entry, order: [u8; 3]) -> Vec<String> {
        let options = MachineOptions { hash_key: 1, sessions: Default::default() };
        let (root, mut machine) = (Checker::default(), KvStateMachine::new(options));
        for (logged, applied) in [(set(1, "a", "1"), wrong), (seal(2), seal(2))] {
            root.applies(1, &logged);
            machine.apply(&applied.data).unwrap();
        }
        for (group, child) in order.into_iter().zip(machine.take_split_result().unwrap().children) {
            let mut state = Vec::new();
            child.view().write_snapshot(&mut state).unwrap();
            root.of_group(group).unwrap().state(1, 2, &state);
        }
        root.check_seals(options)
    }

    #[test]
    fn children_that_differ_from_their_parent_are_detected() {
        assert_eq!(violations(set(1, "a", "1"), [1, 2, 3]), Vec::<String>::new());
        for (wrong, order, symptom) in [
            (set(1, "a", "2"), [1, 2, 3], "child 3 starts with"),
            (set(1, "b", "1"), [1, 2, 3], "child 2 starts with"),
            (entry(1, Call::of("del", &["a".into()])), [1, 2, 3], "revision 0"),
            (set(1, "a", "1"), [1, 3, 2], "it has b\"a\" of database 0"),
        ] {
            let found = violations(wrong, order);
            assert!(found.len() == 1 && found[0].contains(symptom), "{found:?}");
        }
    }
}
