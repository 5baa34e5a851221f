//! Contains the panic of a command. Otherwise its entry would stop every node, and again at each
//! start, and a read would stop one node after another as its client retries.
//!
//! Commands are deterministic, so all replicas panic at the same point and keep the same partial
//! result. The leader's comparison of the replicas finds an exception.

use core::panic::AssertUnwindSafe;

use super::prelude::*;
use crate::host::catch_unwind;
use crate::store::Store;

/// Reports a panic of [`catch`], and returns the reply. The panic hook has logged the cause.
#[cold]
pub(super) fn reply(store: &Store, command: &str) -> Frame {
    store.panics.add(1);
    log::error!(
        "command '{command}' panicked and got an error reply; the node continues. Please report \
         this bug with the lines above, and run `kvctl check`"
    );
    error!("ERR internal error in '{command}': the command may have been executed in part")
}

/// Returns `None` if `command` panics.
#[inline]
pub(super) fn catch<R>(command: impl FnOnce() -> R) -> Option<R> {
    catch_unwind(AssertUnwindSafe(command)).ok()
}

#[cfg(test)]
mod tests {
    use squall_api::features::LEVEL;

    use super::super::spec::Action;
    use super::super::{Batch, Call, Random, Spec, guarded};
    use super::*;
    use crate::state_machine::{Entry, KvStateMachine, MachineOptions, Proposal};

    fn faulty(action: Action) -> Call {
        let ping = Spec::named(b"ping").unwrap();
        let spec = Box::leak(Box::new(Spec { name: "faulty", action, ..*ping }));
        Call { spec, args: vec!["faulty".into()], inner: Vec::new() }
    }

    #[test]
    fn a_panic_fails_only_its_command() {
        let options = MachineOptions { hash_key: 1, sessions: Default::default() };
        let mut machine = KvStateMachine::new(options);
        let write = faulty(Action { update: Some(|_, _| panic!("a bug")), ..Action::NONE });
        let read = faulty(Action { query: Some(|_, _| panic!("a bug")), ..Action::NONE });
        let increment = Call::of("incr", &["count".into()]);
        let inner = vec![write.clone(), increment.clone()];
        let transaction = guarded(0, std::iter::empty(), inner).unwrap();
        let batch = Batch { calls: vec![write, increment, transaction], ..Batch::default() };
        let proposal = Proposal::raise(LEVEL, 1).map(|_| batch);
        let entry = Entry { proposal, is_full: false, memory_bytes_max: 0 };

        let failure = reply(&Store::at_level(1, LEVEL), "faulty");
        assert_eq!(
            machine.apply_entry(&entry, (1, 1), None).unwrap(),
            [failure.clone(), Frame::Integer(1), array![failure.clone(), 2_i64]]
        );
        let calls = vec![read, Call::of("get", &["count".into()])];
        let reads = Batch { calls, ..Batch::default() };
        assert_eq!(machine.query_batch(1, &reads, &mut Random(0)), [failure, "2".into()]);
        assert_eq!(machine.store().take_panics(), 3);
    }
}
