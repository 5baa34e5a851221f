//! Snapshots, dumps and eviction.

use squall_resp::Frame;
use squall_script::Catalog;

use crate::Replica;

const LIBRARY: &str =
    "#!lua name=l\nredis.register_function{function_name = 'f', description = 'd',
    flags = {'no-writes'}, callback = function(keys) return keys[1] end}";

fn encoded(catalog: &Catalog) -> Vec<u8> {
    let mut bytes = Vec::new();
    catalog.encode(&mut bytes);
    bytes
}

fn sha(script: &str) -> String {
    sha1_smol::Sha1::from(script).digest().to_string()
}

#[test]
fn snapshot_restores_everything_and_refuses_truncation() {
    let mut first = Replica::new();
    first.eval("return 1");
    first.execute(&["FUNCTION", "LOAD", LIBRARY]);
    let bytes = encoded(&first.catalog);
    let mut second = Replica { catalog: Catalog::decode(&bytes).unwrap(), ..Replica::new() };
    assert_eq!(second.execute(&["EVALSHA", &sha("return 1"), "0"]), Frame::Integer(1));
    assert_eq!(second.execute(&["FCALL_RO", "f", "1", "k"]), "k".into());
    assert_eq!(encoded(&second.catalog), bytes);
    assert!((0..bytes.len()).all(|length| Catalog::decode(&bytes[..length]).is_none()));
}

#[test]
fn dump_restores_libraries_and_a_conflict_changes_nothing() {
    let mut first = Replica::new();
    let mut second = Replica::new();
    first.execute(&["FUNCTION", "LOAD", LIBRARY]);
    let Frame::Bulk(dump) = first.catalog.query(&["FUNCTION".into(), "DUMP".into()]) else {
        panic!()
    };
    let restore = [b"FUNCTION", &b"RESTORE"[..], &dump];
    assert_eq!(second.execute(&restore), Frame::OK);
    assert!(second.execute(&restore).is_error());
    assert!(second.execute(&["FUNCTION", "LOAD", &LIBRARY.replace("name=l", "name=m")]).is_error());
    assert_eq!(encoded(&second.catalog), encoded(&first.catalog));
}

#[test]
fn eviction_spares_loaded_and_recently_used_scripts() {
    let mut replica = Replica::new();
    replica.execute(&["SCRIPT", "LOAD", "return -1"]);
    for number in (0..9000).chain([0]).chain(9000..10_010) {
        replica.eval(&format!("return {number}"));
    }
    assert_eq!(replica.catalog.stats().scripts, 10_001);
    let is_gone = |script| replica.execute(&["EVALSHA", &sha(script), "0"]).is_error();
    assert_eq!(["return -1", "return 0", "return 1"].map(is_gone), [false, false, true]);
}
