//! Compression, encryption and keys.

use std::fs;
use std::io::{self, Read, Write};
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use squall_archive::envelope::{EnvelopeError, Key, KeyError, Reader, Writer};

use crate::noise;

const NAME: &str = "log/1";
const HEX: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1dfeff";
const BASE64: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwd/v8=";
const HEADER_BYTES: usize = 52;
const CHUNK_BYTES: usize = 4 + 65_536 + 16;

fn key_from(content: impl AsRef<[u8]>) -> Result<Key, KeyError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, content).unwrap();
    Key::from_file(file.path())
}

fn keys() -> [Option<Key>; 2] {
    [None, Some(key_from(HEX).unwrap())]
}

fn pack(data: &[u8], key: Option<&Key>) -> Vec<u8> {
    let mut writer = Writer::new(Vec::new(), NAME, key).unwrap();
    writer.write_all(data).unwrap();
    writer.finish().unwrap()
}

fn unpack(object: impl Read, name: &str, key: Option<&Key>) -> io::Result<Vec<u8>> {
    let (mut reader, mut data) = (Reader::new(object, name, key)?, Vec::new());
    let result = reader.read_to_end(&mut data);
    assert_eq!(
        reader.read(&mut [0]).is_ok(),
        result.is_ok(),
        "an error is never followed by an end"
    );
    result.map(|_| data)
}

fn fault(object: &[u8], key: Option<&Key>) -> EnvelopeError {
    let error: EnvelopeError = unpack(object, NAME, key).unwrap_err().downcast().unwrap();
    assert!(error.to_string().starts_with(NAME));
    error
}

#[test]
fn objects_of_any_size_come_back() {
    for key in keys() {
        for bytes in [0, 1, 65_535, 65_536, 65_537, 300_000] {
            for data in [noise(bytes), vec![7; bytes]] {
                let object = pack(&data, key.as_ref());
                assert!(unpack(&object[..], NAME, key.as_ref()).unwrap() == data);
            }
        }
        assert!(pack(&[7; 100_000], key.as_ref()).len() < 2000);
    }
}

/// Python's `cryptography` made this object from the specification in the module's header.
#[test]
fn version_1_stays_readable() {
    let object = "\
        U1FVQUxMRQFkZWZnaGlqa2xtbm9wcXJzdHV2d3h5ent8fX5/gIGCg3hauMDzcy3ve4U4igAAABQf8PYJk8M7I8qb\
        n+IynFWsgz3ysE+LroSfmxNQyCd2GTgXya+AAAAPWXg6icE49fSP0XLgFdETiglSrGVbPFf3Cgjh1ua3vQ==";
    let object = BASE64_STANDARD.decode(object).unwrap();
    let data = unpack(&object[..], NAME, Some(&key_from(HEX).unwrap())).unwrap();
    assert_eq!(data, b"stored for ever");
}

/// Noise is stored as it is. The text after it must not refer to the text before.
#[test]
fn gunzip_reads_text_between_noise_however_it_was_written() {
    let text = |bytes: usize| b"the same words ".repeat(bytes / 15);
    let data = [text(40_000), noise(200_000), text(3 << 20), noise(1_300_000), text(900)].concat();
    for piece_bytes in [997, 8192, 65_535, 65_536, usize::MAX] {
        let mut writer = Writer::new(Vec::new(), NAME, None).unwrap();
        data.chunks(piece_bytes).for_each(|piece| writer.write_all(piece).unwrap());
        let object = writer.finish().unwrap();
        assert!(object.len() < data.len() * 6 / 10, "{} bytes", object.len());
        assert!(unpack(&object[..], NAME, None).unwrap() == data);
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, object).unwrap();
        let output = Command::new("gunzip").stdin(file.reopen().unwrap()).output().unwrap();
        assert!(output.status.success() && output.stdout == data);
    }
}

#[test]
fn noise_grows_by_less_than_a_percent() {
    assert!(pack(&noise(4_000_000), None).len() < 4_040_000);
}

#[test]
fn every_cut_and_every_extension_is_reported() {
    for key in keys() {
        let key = key.as_ref();
        let mut object = pack(&noise(200), key);
        for end in 0..object.len() {
            assert!(matches!(fault(&object[..end], key), EnvelopeError::Cut { .. }), "at {end}");
        }
        assert!(matches!(fault(&object.repeat(2), key), EnvelopeError::Damaged { .. }));
        object.push(0);
        assert!(matches!(fault(&object, key), EnvelopeError::Damaged { .. }));
    }
}

#[test]
fn changed_bit_never_yields_other_data_or_blames_the_key() {
    for key in keys() {
        let (key, data) = (key.as_ref(), noise(60));
        let object = pack(&data, key);
        for bit in 0..object.len() * 8 {
            let mut changed = object.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            match unpack(&changed[..], NAME, key).map_err(|error| error.downcast().unwrap()) {
                // No checksum covers gzip's time stamp and padding.
                Ok(read) => assert!(key.is_none() && read == data, "bit {bit}"),
                Err(EnvelopeError::Damaged { .. } | EnvelopeError::Cut { .. }) => {}
                Err(error) => panic!("bit {bit}: {error}"),
            }
        }
    }
}

#[test]
fn moved_chunks_and_renamed_objects_are_damaged() {
    let key = key_from(HEX).unwrap();
    let object = pack(&noise(300_000), Some(&key));
    let (header, chunks) = object.split_at(HEADER_BYTES);
    let (first, rest) = chunks.split_at(CHUNK_BYTES);
    let other = pack(&noise(300_000), Some(&key));
    for parts in [&[header, rest][..], &[header, first, chunks], &[&other[..HEADER_BYTES], chunks]]
    {
        assert!(matches!(fault(&parts.concat(), Some(&key)), EnvelopeError::Damaged { .. }));
    }
    let error = unpack(&object[..], "log/2", Some(&key)).unwrap_err();
    assert!(error.to_string().contains("renamed"), "{error}");
}

#[test]
fn wrong_absent_and_needless_keys_differ() {
    let (key, other) = (key_from(HEX).unwrap(), key_from("ab".repeat(32)).unwrap());
    let mut sealed = pack(b"data", Some(&key));
    assert!(matches!(fault(&sealed, Some(&other)), EnvelopeError::WrongKey { .. }));
    assert!(matches!(fault(&sealed, None), EnvelopeError::NeedsKey { .. }));
    assert!(matches!(fault(&pack(b"data", None), Some(&key)), EnvelopeError::NotEncrypted { .. }));

    sealed[7] = 2;
    let sum = ring::digest::digest(&ring::digest::SHA256, &sealed[..48]);
    sealed[48..52].copy_from_slice(&sum.as_ref()[..4]);
    assert!(matches!(fault(&sealed, Some(&key)), EnvelopeError::NewerFormat { version: 2, .. }));
}

#[test]
fn unfinished_object_is_cut() {
    for key in keys() {
        let mut object = Vec::new();
        Writer::new(&mut object, NAME, key.as_ref()).unwrap().write_all(&noise(300_000)).unwrap();
        assert!(matches!(fault(&object, key.as_ref()), EnvelopeError::Cut { .. }));
    }
}

#[test]
fn failure_of_the_input_is_not_damage() {
    struct Broken;
    impl Read for Broken {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection broke"))
        }
    }
    for key in keys() {
        let object = pack(&noise(100), key.as_ref());
        for end in 0..=object.len() {
            let error = unpack(object[..end].chain(Broken), NAME, key.as_ref()).unwrap_err();
            assert_eq!(error.to_string(), "the connection broke");
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        }
    }
}

#[test]
fn key_is_read_as_people_save_it() {
    let object = pack(b"data", Some(&key_from(HEX).unwrap()));
    for key in [HEX, &HEX.to_uppercase(), BASE64, &BASE64.replace('/', "_").replace('=', "")] {
        for text in [format!("{key}\n"), format!("\u{feff}\"{key}\" \r\n"), format!("'{key}'")] {
            let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
            for file in
                [text.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
            {
                assert_eq!(
                    unpack(&object[..], NAME, Some(&key_from(file).unwrap())).unwrap(),
                    b"data"
                );
            }
        }
    }
}

#[test]
fn no_message_repeats_a_key() {
    assert_eq!(format!("{:?}", key_from(HEX).unwrap()), "Key(..)");
    for text in ["", &HEX[..32], &HEX[1..], &format!("{HEX}\n{HEX}"), &HEX.replace('f', "g")] {
        let message = key_from(text).unwrap_err().to_string();
        assert!(message.contains("openssl rand") && !message.contains(&HEX[2..12]), "{message}");
    }
    assert!(matches!(Key::from_file(HEX.as_ref()), Err(KeyError::KeyAsPath)));
    assert!(matches!(Key::from_file("/dev/zero".as_ref()), Err(KeyError::Unreadable { .. })));
}
