//! What Redis's own suite cannot judge: Squall's commands, and the encoding of users.

use proptest::prelude::*;

use super::*;
use crate::command::prelude::*;
use crate::command::{Call, Spec, flag};
use crate::store::users::{Edition, Users};

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| word.to_owned().into()).collect()
}

fn permits(rules: &str, command: &str) -> bool {
    let mut users = Users::default();
    set_user(&mut users, b"app", &words(rules)).unwrap();
    users.resolve(b"app").permit(&Call::find(words(command)).unwrap()).is_ok()
}

#[test]
fn ranges_feeds_and_transactions_stay_within_the_patterns() {
    for (allowed, denied) in [
        ("PREFIX app:x", "PREFIX ap"),
        ("RANGE [app:a (app:z", "RANGE [app:a +"),
        ("RANGE [app:z [app:a REV", "RANGE [app:a [b"),
        ("CHANGES 0 PREFIX app:", "CHANGES 0"),
        ("CHANGES 0 COUNT 1 KEY app:1", "CHANGES 0 COUNT KEY KEY other"),
        ("TRANSACTION 1 app:1 0 2 GET app:2", "TRANSACTION 1 other 0 2 GET app:2"),
        ("TRANSACTION 0 2 DEL app:2", "TRANSACTION 0 2 DEL other"),
        ("SORT app:1 BY nosort GET #", "SORT app:1 GET app:*"),
    ] {
        assert!(permits("+@all ~app:*", allowed), "{allowed}");
        assert!(!permits("+@all ~app:*", denied), "{denied}");
    }
    assert!(!permits("+@all ~a\\*", "PREFIX a\\"));
    assert!(!permits("+@all %W~app:*", "PREFIX app:"));
}

#[test]
fn values_that_resemble_options_hide_no_key() {
    assert!(!permits("+@all ~a*", "SORT a STORE other BY STORE alpha"));
    assert!(!permits("+@all ~s*", "XREADGROUP GROUP g c GROUP streams s streams other >"));
    assert!(permits("+@all ~a", "XREADGROUP NOACK GROUP g streams STREAMS a >"));
}

#[test]
fn every_write_needs_the_permission_to_write_a_key_or_is_dangerous() {
    // These change no key, or contain other commands. Redis counts XREADGROUP as a read of its key.
    let exempt = ["function", "nextid", "transaction", "xreadgroup"];
    for spec in Spec::all().filter(|spec| spec.has(flag::WRITE) && !exempt.contains(&spec.word)) {
        let writes =
            |access: &str| ["insert", "update", "delete"].iter().any(|w| access.contains(w));
        let is_dangerous = spec.has(flag::ADMIN | flag::DANGEROUS);
        assert!(is_dangerous || spec.keys.iter().any(|keys| writes(keys.access)), "{spec:?}");
    }
}

proptest! {
    /// A replica that loads a snapshot must decide, and encode, as one that has applied the log.
    #[test]
    fn users_survive_their_encoding(rules in prop::collection::vec(prop::sample::select(words(
        "on off nopass resetpass +@all -@all +@read -@read -@string +@slow +get -get +get|a \
         +client -client +client|id -client|id ~* %R~* %W~* ~a %R~a %W~b resetkeys &a &* \
         resetchannels (+set) (~b) clearselectors memory=1kb connections=0"
    )), 0..12)) {
        let mut applied = Users::default();
        let mut loaded = Users::default();
        for rule in rules.chunks(1) {
            prop_assert_eq!(
                set_user(&mut applied, b"app", rule),
                set_user(&mut loaded, b"app", rule)
            );
            loaded = decode_users(&loaded.encode()).unwrap();
            prop_assert_eq!(applied.resolve(b"app").rules(), loaded.resolve(b"app").rules());
            prop_assert!(applied.iter().eq(loaded.iter()));
        }
    }
}

#[test]
fn encoded_users_with_an_invalid_rule_are_refused() {
    let mut users = Users::default();
    set_user(&mut users, b"app", &words("+get")).unwrap();
    let mut encoded = users.encode();
    assert!(decode_users(&encoded).is_some());
    let rule = encoded.windows(4).position(|word| word == b"+get").unwrap();
    encoded[rule..rule + 4].copy_from_slice(b"+xyz");
    assert!(decode_users(&encoded).is_none());
}

#[test]
fn categories_are_those_of_redis_8_and_earlier_entries_keep_theirs() {
    for (rules, command, was_allowed) in [
        ("+@connection", "COMMAND DOCS get", false),
        ("+@connection", "WAIT 0 0", false),
        ("+@sortedset ~*", "SORT_RO queue", false),
        ("+@keyspace ~*", "SORT queue STORE other", true),
        ("+@all -@admin", "ROLE", true),
    ] {
        let mut users = Users::default();
        set_user(&mut users, b"app", &words(rules)).unwrap();
        let user = decode_users(&users.encode()).unwrap().resolve(b"app");
        let call = Call::find(words(command)).unwrap();
        assert_eq!(user.permit_in(Edition::First, &call).is_ok(), was_allowed, "{command}");
        assert_eq!(user.permit(&call).is_ok(), !was_allowed, "{command}");
    }
}

/// They decide what the scripts of stored entries may call. To correct a category, add a flag that
/// only a later edition reads.
#[test]
fn categories_of_the_first_edition_never_change() {
    let specs = Spec::all().filter(|spec| Edition::of_level(spec.level) == Edition::First);
    let pairs = specs.flat_map(|spec| {
        spec.categories_in(Edition::First).map(|category| format!("{} {category}\n", spec.name))
    });
    let text = String::from_iter(std::collections::BTreeSet::from_iter(pairs));
    assert_eq!(crc32c::crc32c(text.as_bytes()), 2794106547);
}
