//! The rules on memory begin with their feature level, and survive a snapshot.

use squall_api::features::{SAFEGUARDS, USERS};

use super::*;

fn run(machine: &mut KvStateMachine, level: u32, lines: &str) -> Frame {
    let words = |line: &str| line.split(' ').map(|word| word.to_owned().into()).collect();
    let commands = lines.split(';').map(words).collect();
    let proposal = Proposal { commands, value_bytes_max: 16 << 20, ..Proposal::raise(level, 1) };
    apply(machine, &proposal.encode()).unwrap().pop().unwrap()
}

/// Returns the bytes of the store and of the user `app`, which a snapshot must keep.
fn sizes(machine: &KvStateMachine) -> [u64; 2] {
    let bytes = snapshot(machine);
    let restored = KvStateMachine::read_snapshot(OPTIONS, &mut &bytes[..]).unwrap();
    let [own, other] = [machine, &restored]
        .map(|machine| [machine.store.bytes(), machine.store.user_bytes(b"app")]);
    assert_eq!(own, other);
    own
}

#[test]
fn names_count_from_their_level_on() {
    let machine = &mut KvStateMachine::new(OPTIONS);
    let name = "x".repeat(10_000);
    let create = format!("XGROUP CREATE s {name} 0 MKSTREAM;XGROUP CREATECONSUMER s {name} {name}");
    run(machine, USERS, &format!("ACL SETUSER app ~s memory=1gb;{create}"));
    let [before, _] = sizes(machine);
    assert!(before < 1000);
    run(machine, SAFEGUARDS, "DBSIZE");
    assert_eq!(sizes(machine), [before + 20_000; 2]);
    run(machine, SAFEGUARDS, &format!("DEBUG RELOAD;FLUSHALL;{create}"));
    assert_eq!(sizes(machine), [before + 20_000; 2]);
    run(machine, SAFEGUARDS, &format!("XGROUP DELCONSUMER s {name} {name}"));
    assert!((10_000..11_000).contains(&sizes(machine)[0]));
    run(machine, SAFEGUARDS, "DEL s");
    assert_eq!(sizes(machine), [0; 2]);
}

#[test]
fn entries_of_an_earlier_level_have_no_budget() {
    let copies = String::from_iter((0..40).map(|key| format!("COPY large {key};")));
    let requests = [format!("{copies}SET a 1"), format!("MGET{}", " large".repeat(40))];
    for level in [USERS, SAFEGUARDS] {
        for lines in &requests {
            let machine = &mut KvStateMachine::new(OPTIONS);
            run(machine, level, "SETRANGE large 16000000 x");
            assert_eq!(run(machine, level, lines).is_error(), level == SAFEGUARDS, "{lines}");
        }
    }
}
