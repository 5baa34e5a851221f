//! Reads real, constructed and damaged files. Each file in `dumps/` is what its server saved after
//! `redis-cli < commands.txt`.

use std::collections::BTreeMap;

use proptest::prelude::*;
use squall_rdb::{Cause, Element, Encoder, Error, Format, Item, Payload, Reader, Writer};

const DUMPS: [&[u8]; 4] = [
    include_bytes!("dumps/redis-6.2.rdb"),
    include_bytes!("dumps/redis-7.0.rdb"),
    include_bytes!("dumps/redis-8.8.rdb"),
    include_bytes!("dumps/valkey-9.1.rdb"),
];

/// A zipmap with padding, scores as text, a ziplist with an expiry in seconds, and no checksum.
const OLD: &[u8] = b"REDIS0003\x09\x01h\x09\x01\x01a\x01\x02b..\xff\
    \x03\x01z\x02\x01a\x031.5\x01b\xfe\
    \xfd\x02\0\0\0\x0a\x01l\x0d\x0d\0\0\0\x0a\0\0\0\x01\0\0\xf8\xff\xff";

fn show(element: Element) -> String {
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    match element {
        Element::Bytes(bytes) => text(bytes),
        Element::Scored { member, score } => format!("{}={score}", text(member)),
        Element::Field { name, value, expiry_ms } => {
            format!("{}={}@{}", text(name), text(value), expiry_ms.unwrap_or(0))
        }
        Element::Entry { id, fields } => {
            format!("{}-{}:{}", id >> 64, id as u64, text(&fields.concat()))
        }
        other => format!("{other:?}"),
    }
}

/// Returns the values as text, and the file in another format.
fn convert(file: &[u8], format: Format) -> Result<(BTreeMap<String, String>, Vec<u8>), Error> {
    let (mut reader, mut values) = (Reader::new(file)?, BTreeMap::new());
    let mut writer = Writer::new(Vec::new(), format).unwrap();
    while let Some(item) = reader.next_item()? {
        let Item::Key(key) = item else { continue };
        let mut words = Vec::from_iter(key.expiry_ms.map(|at_ms| format!("@{at_ms}")));
        let mut encoder = Encoder::new(key.kind);
        reader.read_value(|element| {
            words.push(show(element));
            encoder.push(element);
            Ok::<_, Error>(())
        })?;
        writer.write_key(key.database, &key.name, key.expiry_ms, encoder).unwrap();
        values.insert(format!("{}/{}", key.database, key.name.escape_ascii()), words.join(" "));
    }
    Ok((values, writer.finish().unwrap()))
}

fn read(file: &[u8]) -> Result<BTreeMap<String, String>, Error> {
    Ok(convert(file, Format::Redis74)?.0)
}

#[test]
fn files_of_all_servers_have_the_same_values() {
    let long = "a".repeat(70);
    let list = format!("a 0 12 -100 4000 -30000 8000000 -2000000000 {}  {long}", i64::MAX);
    for (file, expiry_ms) in DUMPS.into_iter().zip([0_u64, 0, 4000000000000, 4000000000000]) {
        let values = read(file).unwrap();
        assert_eq!((&values["0/string"], &values["0/list"]), (&long, &list));
        assert_eq!(values["0/integer"], "@4000000000000 -70000");
        assert_eq!(values["0/intset"], "-1 70000");
        assert_eq!(values["0/set"], "a");
        assert_eq!(values["0/zset"], "a=-inf b=1.5 c=2");
        assert_eq!(values["0/skiplist"], format!("{long}=0.1"));
        assert_eq!(values["0/hash"], "a=1@0");
        assert!(values["1/stream"].starts_with("1-5:a1 3-0:b3c4 Counters"));
        assert_eq!(values["1/stream"].matches("Pending").count(), 3);
        for key in ["1/packed", "1/table"] {
            assert!(
                values[key].contains(&format!("a=1@{expiry_ms}")) && values[key].contains("@0")
            );
        }
        for format in [Format::Redis74, Format::Valkey9] {
            assert_eq!(read(&convert(file, format).unwrap().1).unwrap(), values);
        }
    }
}

#[test]
fn encodings_of_redis_2_are_readable() {
    assert!(read(OLD).unwrap().values().eq(["a=b@0", "@2000 7", "a=1.5 b=inf"]));
}

#[test]
fn module_key_is_named_or_skipped() {
    let file = b"REDIS0009\x07\x03doc\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x02{}\x02\x07\0\
        \xfa\x03lua\x08return 1\xff\0\0\0\0\0\0\0\0";
    let message = read(file).unwrap_err().to_string();
    assert!(
        message.starts_with("at byte 23: key \"doc\" has the module type ReJSON-RL"),
        "{message}"
    );
    let mut reader = Reader::new(&file[..]).unwrap().skip_module_keys(true);
    assert!(matches!(reader.next_item(), Ok(Some(Item::Skipped { key: Some(_), .. }))));
    assert_eq!(reader.next_item().unwrap(), Some(Item::Script(b"return 1".into())));
    assert_eq!(reader.next_item().unwrap(), None);
}

#[test]
fn truncation_and_claimed_lengths_are_errors() {
    let cause = |file: &[u8]| read(file).unwrap_err().cause;
    assert!((0..DUMPS[2].len()).all(|end| matches!(cause(&DUMPS[2][..end]), Cause::Truncated)));
    assert!(matches!(cause(b"*1\r\n$4\r\nPING"), Cause::NotRdb));
    assert!(matches!(cause(b"REDIS0009\0\x80\xff\xff\xff\xff"), Cause::Truncated));
    assert!(matches!(cause(b"REDIS0009\0\x81\xff\0\0\0\0\0\0\0"), Cause::TooLarge { .. }));
    assert!(matches!(cause(b"REDIS0009\0\xc3\x02\x80\xff\xff\xff\xff\0a"), Cause::Malformed(_)));
    assert!(matches!(cause(b"REDIS0015\x63"), Cause::UnknownType { code: 99, version: 15 }));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    #[test]
    fn damaged_file_causes_no_panic(
        file in prop::sample::select([&DUMPS[..], &[OLD]].concat()),
        changes in prop::collection::vec(any::<(usize, u8, bool)>(), 1..4),
    ) {
        let mut bytes = file.to_vec();
        for (at, byte, is_long) in changes {
            let run = bytes[at % file.len()..].iter_mut().take(if is_long { 9 } else { 1 });
            run.for_each(|old| *old = byte);
        }
        if let Err(error) = read(&bytes) {
            prop_assert!(error.offset <= bytes.len() as u64);
        }
    }

    #[test]
    fn stream_entries_survive_splitting(
        entries in prop::collection::btree_map(any::<u128>(), (0..200_usize, any::<bool>()), 0..6),
    ) {
        let mut encoder = Encoder::new(squall_rdb::Kind::Stream);
        let (mut written, mut payloads, mut found) = (Vec::new(), Vec::new(), Vec::new());
        for (id, (length, splits)) in entries {
            let entry = Element::Entry { id, fields: &[&b"a"[..length % 2], &vec![b'v'; length]] };
            written.push(show(entry));
            encoder.push(entry);
            payloads.extend(splits.then(|| encoder.take_payload()));
        }
        for payload in payloads.into_iter().chain([encoder.take_payload()]) {
            Payload::new(&payload, 1 << 20)?.read_value(|element| {
                found.extend(matches!(element, Element::Entry { .. }).then(|| show(element)));
                Ok::<_, Error>(())
            })?;
        }
        prop_assert_eq!(found, written);
    }
}
